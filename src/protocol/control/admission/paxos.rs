//! The state of single-decree Paxos: an acceptor's vote and a proposer's round.

use coterie_base::{NodeId, SmallMap};

use crate::codec::{DecodeError, Reader};
use crate::control::wire::admission::{
    Admission, Ballot, Claim, Ruling, decode_voted, encode_voted,
};
use crate::control::wire::encoding::put_u64;
use crate::model::majority;

/// The key prefix of the stored admissions. The number follows, big-endian.
pub(crate) const ADMISSION_PREFIX: &[u8] = b"control/admission/";
/// Where this member's vote is stored.
pub(crate) const VOTE_KEY: &[u8] = b"control/vote";
/// What a member has promised and voted for in the instance of one number.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Vote {
    pub(crate) number: u64,
    pub(crate) promised: Ballot,
    pub(crate) accepted: Option<(Ballot, Admission)>,
}

impl Vote {
    /// Handles a prepare or accept request for the instance `number`. The vote must be durable before the reply.
    pub(crate) fn judge(&mut self, number: u64, claim: &Claim) -> Ruling {
        // The caller passes the number after its durable log, so an earlier instance is decided and needs no vote.
        if self.number != number {
            *self = Self { number, ..Self::default() };
        }
        if claim.ballot < self.promised {
            return Ruling::Outbid(self.promised);
        }
        self.promised = claim.ballot;
        if !claim.accept {
            return Ruling::Promised(self.accepted.clone());
        }
        self.accepted = Some((claim.ballot, claim.admission.clone()));
        Ruling::Accepted
    }
}

/// One ballot of a proposer, through both phases of Paxos.
#[derive(Debug)]
pub(crate) struct Bid {
    pub(crate) ballot: Ballot,
    /// The proposer's own value.
    own: Admission,
    /// A value that was vetoed recently. It is not proposed again while more promises may rule it out.
    vetoed: Option<Admission>,
    /// The members that have promised, each with its last vote.
    promised: SmallMap<NodeId, Option<(Ballot, Admission)>>,
    /// In the second phase: the proposed value, and the members that have accepted it.
    vote: Option<(Admission, Vec<NodeId>)>,
}

/// The proposer's next step after a reply.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BidProgress {
    Waiting,
    /// Start the second phase with this value.
    Ask(Admission),
    /// This value is decided.
    Chosen(Admission),
}

impl Bid {
    pub(crate) fn new(ballot: Ballot, own: Admission, vetoed: Option<Admission>) -> Self {
        Self { ballot, own, vetoed, promised: SmallMap::new(), vote: None }
    }

    pub(crate) fn number(&self) -> u64 {
        self.own.number
    }

    pub(crate) fn own(&self) -> &Admission {
        &self.own
    }

    /// The value of the second phase, if it was adopted from another proposer.
    pub(crate) fn anothers(&self) -> Option<&Admission> {
        self.vote
            .as_ref()
            .map(|(admission, _)| admission)
            .filter(|admission| **admission != self.own)
    }

    /// How many members agree so far.
    pub(crate) fn agreed(&self) -> usize {
        self.vote.as_ref().map_or(self.promised.len(), |(_, voters)| voters.len())
    }

    /// Counts the promise of the member `by`, whose last vote was `before`.
    pub(crate) fn promised(
        &mut self,
        by: NodeId,
        before: Option<(Ballot, Admission)>,
        members: usize,
    ) -> BidProgress {
        // A ballot has only one value, so a late promise must not change it.
        if self.vote.is_some() {
            return BidProgress::Waiting;
        }
        self.promised.insert(by, before);
        if self.promised.len() < majority(members) {
            return BidProgress::Waiting;
        }
        if let Some(chosen) = self.chosen(members) {
            return BidProgress::Chosen(chosen.clone());
        }
        let bound = self.maybe_chosen(members);
        // The value would only be vetoed again. More promises may prove that it was never chosen.
        if bound.is_some() && bound == self.vetoed.as_ref() && self.promised.len() < members {
            return BidProgress::Waiting;
        }
        // A value that may have been chosen takes precedence, or one number could get two different admissions.
        let admission = bound.unwrap_or(&self.own).clone();
        self.vote = Some((admission.clone(), Vec::new()));
        BidProgress::Ask(admission)
    }

    /// The value that a majority reports to have accepted in one ballot.
    fn chosen(&self, members: usize) -> Option<&Admission> {
        let given = || self.promised.values().flatten();
        let voters = |ballot| given().filter(|(other, _)| *other == ballot).count();
        let vote = given().find(|(ballot, _)| voters(*ballot) >= majority(members));
        vote.map(|(_, admission)| admission)
    }

    /// The value of the highest ballot that a majority may have accepted. A member may have accepted it if it reports
    /// that ballot or a higher one, or has not answered.
    fn maybe_chosen(&self, members: usize) -> Option<&Admission> {
        let silent = members.saturating_sub(self.promised.len());
        let given = || self.promised.values().flatten();
        let enough = |ballot: Ballot| {
            given().filter(|(other, _)| *other >= ballot).count() + silent >= majority(members)
        };
        let highest =
            given().filter(|(ballot, _)| enough(*ballot)).max_by_key(|(ballot, _)| *ballot);
        highest.map(|(_, voted)| voted)
    }

    pub(crate) fn accepted(&mut self, by: NodeId, members: usize) -> BidProgress {
        let Some((admission, voters)) = &mut self.vote else { return BidProgress::Waiting };
        if !voters.contains(&by) {
            voters.push(by);
        }
        if voters.len() < majority(members) {
            return BidProgress::Waiting;
        }
        BidProgress::Chosen(admission.clone())
    }
}

impl Vote {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.number);
        self.promised.encode(out);
        encode_voted(self.accepted.as_ref(), out);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let number = r.u64()?;
        Ok(Self { number, promised: Ballot::decode(r)?, accepted: decode_voted(r)? })
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::NodeName;
    use proptest::prelude::*;

    use super::*;
    use crate::wire::PlacementTag;

    const MEMBERS: usize = 5;

    fn admission(claimant: u128) -> Admission {
        let name = NodeName::new(&format!("node-{claimant}")).unwrap();
        let (id, predecessor) = (NodeId(100 + claimant), NodeId(claimant));
        Admission { number: 1, name, id, predecessor, note: None }
    }

    /// One thing that happens: a claimant begins anew, or it is heard by a member, or not.
    fn events() -> impl Strategy<Value = Vec<(bool, usize, usize)>> {
        proptest::collection::vec((proptest::bool::weighted(0.1), 0..3usize, 0..MEMBERS), 0..120)
    }

    proptest! {
        /// Three claimants whose processes and messages come and go as they like, and who hear more than a
        /// majority to be free of another's vote.
        #[test]
        fn an_instance_chooses_one_value_in_any_order_of_messages(events in events()) {
            let mut votes: Vec<Vote> = (0..MEMBERS).map(|_| Vote::default()).collect();
            let mut bids: Vec<Option<Bid>> = vec![None, None, None];
            let mut asked: [Option<Admission>; 3] = [None, None, None];
            let (mut boots, mut chosen) = (0, Vec::new());
            for (anew, claimant, member) in events {
                let bid = &mut bids[claimant];
                if anew || bid.is_none() {
                    boots += 1;
                    let ballot = Ballot { round: boots / 2, boot: boots };
                    let vetoed = (boots % 3 > 0).then(|| admission((claimant as u128 + 1) % 3));
                    *bid = Some(Bid::new(ballot, admission(claimant as u128), vetoed));
                    asked[claimant] = None;
                }
                let Some(bid) = bid else { continue };
                let (ballot, by) = (bid.ballot, NodeId(member as u128));
                let accept = asked[claimant].is_some();
                let own = admission(claimant as u128);
                let admission = asked[claimant].clone().unwrap_or(own);
                let newest = PlacementTag::default();
                let claim = Claim { ballot, admission, accept, newest, commanded: false };
                let progress = match votes[member].judge(1, &claim) {
                    Ruling::Promised(before) => bid.promised(by, before, MEMBERS),
                    Ruling::Accepted => bid.accepted(by, MEMBERS),
                    Ruling::Outbid(_) | Ruling::Lives(_) | Ruling::IsMember | Ruling::NotYet => {
                        BidProgress::Waiting
                    }
                };
                match progress {
                    BidProgress::Waiting => {}
                    BidProgress::Ask(admission) => asked[claimant] = Some(admission),
                    BidProgress::Chosen(admission) => chosen.push(admission),
                }
            }
            chosen.dedup();
            prop_assert!(chosen.len() <= 1, "{chosen:?}");
        }
    }

    /// Member 0 has voted for another's admission, which the others refuse.
    #[test]
    fn enough_promises_free_a_proposer_from_a_value_that_cannot_have_been_chosen() {
        let ballot = |round| Ballot { round, boot: 1 };
        let given = Some((ballot(1), admission(1)));
        let answers = |vetoed| {
            let mut bid = Bid::new(ballot(2), admission(0), vetoed);
            let mut progress = vec![bid.promised(NodeId(0), given.clone(), MEMBERS)];
            progress.extend((1..5).map(|by| bid.promised(NodeId(by), None, MEMBERS)));
            progress
        };
        let (waiting, ask) = (|| BidProgress::Waiting, |of| BidProgress::Ask(admission(of)));
        // The two who are silent may have voted for it, too.
        let bound = [waiting(), waiting(), ask(1), waiting(), waiting()];
        assert_eq!(answers(None), bound);
        assert_eq!(answers(Some(admission(2))), bound);
        // Four have answered: it has two votes at the most.
        assert_eq!(
            answers(Some(admission(1))),
            [waiting(), waiting(), waiting(), ask(0), waiting()]
        );
    }

    #[test]
    fn promises_reveal_a_value_that_a_majority_accepted_in_one_ballot_as_chosen() {
        let voted = |round| Some((Ballot { round, boot: 1 }, admission(1)));
        let mut bid = Bid::new(Ballot { round: 9, boot: 1 }, admission(0), Some(admission(1)));
        let answers = [voted(1), voted(1), voted(2), None, voted(1)];
        let progress = answers.into_iter().zip(0..);
        let progress = progress.map(|(before, by)| bid.promised(NodeId(by), before, MEMBERS));
        let [_, _, _, fourth, fifth] = progress.collect::<Vec<_>>().try_into().unwrap();
        assert_eq!((fourth, fifth), (BidProgress::Waiting, BidProgress::Chosen(admission(1))));
    }

    #[test]
    fn a_vote_does_not_carry_over_to_the_next_instance() {
        let ballot = |round| Ballot { round, boot: 1 };
        let claim = |round, accept| {
            let (ballot, newest) = (ballot(round), PlacementTag::default());
            Claim { ballot, admission: admission(0), accept, newest, commanded: false }
        };
        let mut vote = Vote::default();
        assert_eq!(vote.judge(1, &claim(5, true)), Ruling::Accepted);
        assert_eq!(vote.judge(1, &claim(4, false)), Ruling::Outbid(ballot(5)));
        let given = Some((ballot(5), admission(0)));
        assert_eq!(vote.judge(1, &claim(6, false)), Ruling::Promised(given));
        assert_eq!(vote.judge(2, &claim(1, false)), Ruling::Promised(None));
    }
}
