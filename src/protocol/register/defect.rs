//! Seeded defects of the register protocol. They work like those in [`crate::protocol::defect`], whose
//! enum is released and cannot grow.

/// A mistake that a worker makes on purpose, to show that the simulator notices it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RegisterDefect {
    /// A replica accepts a state from a ballot below its promise.
    AcceptIgnoresPromise,
    /// A replica that never answers an Accept counts as in sync.
    LostAcceptIgnored,
    /// A replica votes before its commit is durable.
    AckBeforeSync,
    /// The ballot of an Accept is checked on arrival, not when its merge runs.
    BallotCheckedOnArrival,
    /// A Prepare for the promised ballot is granted again.
    GrantEqualBallot,
    /// The proposer answers a read from its own copy alone.
    ReadWithoutCheck,
    /// A read is answered after a check that began before the read arrived.
    JoinRunningCheck,
    /// Any promise that comes with a forwarded read counts as a vote.
    AnyPromiseConfirms,
    /// Such a vote also counts for the other requests of its batch.
    ConfirmationShared,
    /// Such a vote is cast while several placement versions are live.
    ConfirmDuringRingChange,
    /// Equal Merkle roots on a majority settle a partition.
    MajoritySettles,
    /// A replica reports its Merkle root while commits are queued.
    RootIgnoresQueue,
    /// A partition stays settled when a repair or GC changes the proposer's copy.
    SettledSurvivesRepair,
    /// A partition stays settled when its replicas change or lose data.
    SettledSurvivesView,
    /// The proposer trusts its own copy from an earlier ballot.
    TrustColdCopy,
    /// Equal copies on a majority count as final.
    EqualMeansChosen,
    /// The proposer keeps its ballot after one of its records is found corrupt.
    BallotSurvivesLoss,
    /// An incomplete copy votes.
    VoteWhileRebuilding,
    /// A rebuild copies states but not the promise.
    RebuildSkipsPromise,
    /// A record is rebuilt without the queued commits of its sources.
    RebuildIgnoresQueue,
    /// Any majority is a quorum, without the proposer's own vote.
    OwnVoteOptional,
    /// A vote outlives its disk.
    FencedVoteCounts,
    /// A round needs a majority of the newest placement version only.
    NewestVersionOnly,
    /// A round keeps its old quorum when a placement version is added.
    RoundSurvivesView,
    /// A transfer copies states but not the promise.
    TransferSkipsPromise,
    /// The proposer continues after reads have left its placement version.
    LeavingProposer,
    /// A rebuild keeps its progress when the live placement versions change.
    RebuildSurvivesView,
    /// A state from before a closed GC round is merged.
    AcceptAfterClose,
    /// A key that only a majority lacks is reported absent without a tombstone.
    MissIsFinal,
    /// A Read is answered before the key's queued commits are durable.
    ReadIgnoresQueue,
    /// A write that may have started is sent again.
    ResendUnknown,
    /// An expired value is reported absent without a tombstone.
    ExpiryNotAgreed,
    /// A replica frees the values that have expired by its own clock.
    FreeByLocalClock,
    /// A node uses its own wall clock instead of the cluster time, in both key spaces.
    TrustLocalClock,
    /// A vote still counts after its replica has reported a loss.
    LossNoticeIgnored,
    /// A node that is known to be slow is used like any other.
    SlowNodeKeepsWork,
    /// `min_zones` counts a hint for its holder's zone, wherever it will be delivered.
    HintStaysInZone,
    /// A register write ignores `min_zones` once a majority has accepted it.
    MajorityInOneZone,
    /// A peer refuses an offer unless its copy equals the base.
    OfferNeedsEqualCopy,
    /// The coordinator stores its offer before a peer has matched it.
    OfferStoredEarly,
    /// One refusal of an offer counts for both peers.
    FirstRefusalDecides,
    /// Offers use the actor of the other writes.
    OfferSharesActor,
    /// The actor of an abandoned offer is used again.
    OfferKeepsActor,
    /// A peer matches an offer whose dot it only covers.
    CoveredOfferMatches,
    /// The record that is built after an offer does not supersede it.
    OfferNotSuperseded,
}

impl RegisterDefect {
    /// Whether a worker with this defect also has `other`. Loss notices are a second defence against some.
    pub(crate) fn includes(self, other: Self) -> bool {
        let is_hidden = matches!(
            self,
            Self::RebuildIgnoresQueue
                | Self::OwnVoteOptional
                | Self::FencedVoteCounts
                | Self::LeavingProposer
                | Self::RebuildSurvivesView
        );
        self == other || is_hidden && other == Self::LossNoticeIgnored
    }
}
