//! Seeded defects: deliberate bugs that test the checkers.
//!
//! Debug builds and builds with the feature `seeded-defects` can enable them. The simulator must catch
//! each one (see `sim/src/defects.rs`). In other builds, the compiler removes them.
//!
//! The descriptions use the words of `docs/glossary.md` and `docs/internals/terms.md`.

macro_rules! seeded_defects {
    ($($(#[$doc:meta])* $name:ident,)+) => {
        /// A deliberate bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum SeededDefect {
            $($(#[$doc])* $name,)+
        }

        impl SeededDefect {
            pub const ALL: &[Self] = &[$(Self::$name),+];
        }
    };
}

seeded_defects! {
    /// Acknowledge a write before its commit is durable.
    AckBeforeFsync,
    /// Acknowledge a merge that equals what is queued, before that is durable.
    AckEqualMergeEarly,
    /// Go on under the same actor after a restart.
    KeepActorAfterRestart,
    /// Count the time in which a link is busy toward the timeouts of what it carries.
    BusyLinkIgnored,
    /// Send the new sibling alone instead of the whole record.
    LoneSibling,
    /// Count acknowledgements, not distinct nodes in distinct quorum slots.
    CountNodeTwice,
    /// Delete a hint on its acknowledgement even if it has changed since.
    DeleteChangedHint,
    /// Answer a conditional read with only those siblings that the asker lacks.
    AnswerOnlyMissing,
    /// Run a forwarded request each time that it arrives.
    RunForwardedTwice,
    /// Start the clock at the wall clock, below its last value.
    ClockBelowLast,
    /// Start a write after its client's deadline.
    StartLate,
    /// Acknowledge a write that was forwarded twice while its first attempt can still start.
    AckBeforeAttemptsExpire,
    /// Let a range delete or an import conflict with a plain write.
    BulkWriteCompetes,
    /// Drop the context that a client supplied from what the record has seen.
    LoseContext,
    /// Refuse a record whose stamps lie far ahead.
    RefuseFarStamps,
    /// Delete a hint as soon as it is sent.
    DropHintBeforeAck,
    /// Take a late answer of the store for what is stored now.
    KeepLateRead,
    /// Answer a scan with what the first replica holds.
    ScanFirstReplica,
    /// Give a key no entry in the name index if it is written over a tombstone.
    RecreatedKeyNotIndexed,
    /// Skip the first leaf that differs when two trees are compared.
    SkipLeaf,
    /// Change a leaf of the tree when a commit is queued, not when it is done.
    TreeBeforeCommit,
    /// Let a copy that is being rebuilt count toward R.
    CountRebuilding,
    /// Collect dead records as soon as they are found, without a round.
    CollectEarly,
    /// Take in records of a round that is over.
    AcceptOverRound,
    /// Say that nothing older is held, and go on taking older hints.
    ConfirmWithoutBarrier,
    /// Apply a round to records that have changed since it was opened.
    CutChangedRecord,
    /// Go on under the same actor after a commit was refused.
    KeepActorAfterRefusal,
    /// Go on under the same actor after a record was lost.
    KeepActorAfterLoss,
    /// Found the cluster with a majority of its founders.
    FoundWithoutAll,
    /// Count a replica and the hint for it twice toward W.
    CountReplicaAndHint,
    /// Delete a hint when any replica acknowledges what is in it.
    DeleteHintOnAnyAck,
    /// Show a recent record as it was before the newest commit, while more are on their way.
    LagRecent,
    /// Write to the replicas of the newest live placement version only.
    SkipOlderVersion,
    /// Say that all was brought to a new version as soon as it is known.
    SyncEarly,
    /// What an early copy has pushed is not compared again after the last acknowledgement.
    SkipSecondPass,
    /// Go on under the same actor after a partition was gained or given up.
    KeepActorAfterMove,
    /// Retire a placement version once the next one is synced, while others still read it.
    RetireEarly,
    /// Take writes under a new node ID before it has been told where the rounds are.
    TakeUntold,
    /// A new replica opens a GC round, or ends a ring change, before every member has reported its GC state.
    SkipStateCheck,
    /// Let trackers count by the number of a placement version, whatever its hash.
    BareTrackers,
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
    /// A vote outlives its node ID.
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
    /// Members that have not been heard hardly count, so a minority that starts first confirms the time.
    MinorityConfirmsTime,
    /// A coordinator or proposer ignores the time in its replicas' answers.
    IgnorePeerTime,
    /// A forwarded write's start deadline allows for clock rates that differ by only 2%.
    SlewIgnored,
    /// A vote still counts after its replica has reported a loss.
    LossNoticeIgnored,
    /// A node that is known to be slow is used like any other.
    SlowNodeKeepsWork,
    /// A request without a place passes the empty places of its key.
    PlaceIgnored,
    /// A place's request may see a write that a deposed proposer began after the grant.
    LateWriteKeepsPlaces,
    /// `min_zones` counts a hint for its holder's zone, wherever it will be delivered.
    HintStaysInZone,
    /// Hints count toward R and W for a request that is not sloppy.
    CountHints,
    /// A sloppy write leaves older values that it has not seen in place.
    SloppyDeleteLoses,
    /// Writes need only one zone unless `min_zones` is set.
    IgnoreZones,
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
    /// A restart trusts a saved Merkle tree without replaying the change log.
    StaleTree,
    /// A restart replays a log entry that builds on a refused commit.
    ReplayAfterRefusal,
    /// The merged page of a forward query goes on after the shortest of its replicas' pages has ended.
    ShortReadForward,
    /// The same for a backward query.
    ShortReadBackward,
    /// A client repeats a `DeleteRange` call that was not answered.
    RepeatDeleteRange,
    /// A range delete succeeds after its first page.
    DeleteOnePage,
    /// A range delete ignores the end of its range.
    DeletePastRange,
    /// A transfer skips every node that was a member before, even a new replica of the partition.
    SkipTooManyReplicas,
    /// A transfer waits for every replica, and for every recipient of a hint, even if it is full.
    WaitForFullDisks,
    /// A member is healed although another one is down.
    HealWithTwoDown,
    /// A dead member is removed before the others have copied its partitions.
    FenceBeforeCopy,
    /// The healing delay also runs while a guard blocks healing.
    DelayRunsWhileBlocked,
    /// New nodes do not help to replace a dead member while the ring is changing.
    JoinsWaitForDeadMember,
    /// Empty initial members create a cluster without `coterie init`, and without asking their seeds.
    BootstrapWithoutInit,
    /// A removed node believes only a majority of the present members.
    RemovalNeedsMajority,
    /// An empty node whose name was removed joins with all partitions marked as lost.
    RejoinWithMarkers,
    /// A returning node deletes its old engine although another disk has been lost since.
    DeleteEngineAfterLoss,
    /// A returning node offers its old hints and records as if they were current.
    RelabelLateWrites,
    /// A turn writes its registers together with its journal.
    ApplyWithCommit,
    /// A replica that has lost the journal grants a Prepare.
    PrepareWhileRebuilding,
    /// The first journal of a partition already has entries.
    NoMarker,
    /// A new proposer that finds an empty journal serves at once.
    EmptyJournalNotSettled,
    /// A replayed TTL gets no margin for skew.
    ReplayDropsMargin,
    /// The journal is cleared while the registers are written.
    ClearWithApply,
    /// A blind Set runs in a closed slot.
    SetPassesTurn,
    /// A read runs in a closed slot.
    ReadPassesTurn,
    /// A turn uses a base that is not final.
    LoadDoesNotSettle,
    /// A turn without writes does not confirm its ballot.
    ReadOnlyUnconfirmed,
    /// A transaction is answered as soon as its journal is committed.
    AnswerBeforeApply,
    /// A transaction that has waited runs after its start deadline.
    DeadlineOnArrival,
    /// A term that ends reports its committing transactions as not started.
    CommitCalledNotStarted,
    /// A full disk refuses to store a journal again.
    ReplayNeedsRoom,
    /// A query lists only the proposer's registers.
    QueryListsLocally,
    /// A turn begins while its slots have places.
    TurnSplitsWindow,
    /// A group keeps its version when it is written, so pages are joined without a check.
    GroupVersionStays,
    /// A write of one register does not keep its earlier state for a snapshot.
    WriteNotKept,
    /// The same for a transaction.
    TransactionNotKept,
    /// A Set without a condition does not read the state that a snapshot needs.
    BlindSetInSnapshot,
    /// A proposer goes on with a snapshot that it has not kept, as if nothing had changed meanwhile.
    SnapshotGapIgnored,
    /// It does so although GC may have removed the tombstones of such changes.
    GapSurvivesGc,
    /// A run of deleted items stays when an item is created in it.
    DeletedRunStays,
    /// A new proposer forgets which groups are closed for a restore.
    TakeoverReopens,
    /// A scan takes no snapshot, whatever the journal and the replicas show.
    PageTakenForOneInstant,
    /// A counter's lower bound is ignored.
    AtLeastIgnored,
    /// A counter's upper bound is ignored.
    AtMostIgnored,
    /// A range that must be empty is not listed.
    EmptyRangeNotListed,
    /// A range that must be unchanged is not listed.
    UnchangedRangeNotListed,
    /// A range that is deleted is not listed.
    DeletedRangeNotListed,
    /// A Get reports no conflict, so it shows only the latest sibling.
    HideConflict,
    /// A peer that was away attests to a restarted node's disk, like a witness.
    AbsentPeerVouches,
    /// A read of several slots takes no places, and compares no versions.
    ReadKeyByKey,
}

impl SeededDefect {
    /// Whether this build can enable defects.
    pub const ENABLED: bool = cfg!(any(test, debug_assertions, feature = "seeded-defects"));

    /// The defect with this name, in any case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|defect| format!("{defect:?}").eq_ignore_ascii_case(name))
    }

    /// Whether it shows only while nodes join or leave.
    pub fn is_of_the_ring(self) -> bool {
        matches!(
            self,
            Self::SkipOlderVersion
                | Self::SyncEarly
                | Self::KeepActorAfterMove
                | Self::RetireEarly
                | Self::TakeUntold
                | Self::BareTrackers
                | Self::SkipTooManyReplicas
                | Self::WaitForFullDisks
        )
    }

    /// Whether it shows only when a member dies for good.
    pub fn is_of_healing(self) -> bool {
        matches!(self, Self::HealWithTwoDown | Self::FenceBeforeCopy | Self::RelabelLateWrites)
    }

    /// Whether only the simulator's clients that delete ranges can show it.
    pub fn is_of_range_deletes(self) -> bool {
        matches!(
            self,
            Self::RepeatDeleteRange
                | Self::DeleteOnePage
                | Self::DeletePastRange
                | Self::BulkWriteCompetes
        )
    }

    /// Whether loss notices, which are a second defence, would hide it.
    fn is_masked_by_loss_notices(self) -> bool {
        matches!(
            self,
            Self::RebuildIgnoresQueue
                | Self::OwnVoteOptional
                | Self::FencedVoteCounts
                | Self::LeavingProposer
                | Self::RebuildSurvivesView
        )
    }
}

/// The defects that are enabled in a state machine, one bit each.
#[derive(Clone, Copy, Debug, Default)]
pub struct Defects([u64; SeededDefect::ALL.len().div_ceil(64)]);

impl Defects {
    #[inline]
    pub fn has(self, defect: SeededDefect) -> bool {
        SeededDefect::ENABLED && self.0[defect as usize / 64] & (1 << (defect as u8 % 64)) != 0
    }

    pub fn insert(&mut self, defect: SeededDefect) {
        self.0[defect as usize / 64] |= 1 << (defect as u8 % 64);
        if defect.is_masked_by_loss_notices() {
            self.insert(SeededDefect::LossNoticeIgnored);
        }
    }
}

impl From<Option<SeededDefect>> for Defects {
    fn from(defect: Option<SeededDefect>) -> Self {
        let mut defects = Self::default();
        if let Some(defect) = defect {
            defects.insert(defect);
        }
        defects
    }
}
