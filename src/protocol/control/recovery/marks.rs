//! What nodes remember of each other's commits, so that a rolled-back disk is detected.
//!
//! Every message of a node carries the number of its highest synced commit. Each peer stores the highest that it
//! has heard as a *mark*: {generation, boot, number}, and sends it back when the node reconnects. A disk with fewer
//! commits may have lost acknowledged writes, as after a restored snapshot or an ignored fsync. It gets a new node
//! ID and is rebuilt. [`super::starts`] makes that comparison.
//!
//! A process is *confirmed* only if a majority of the members attests that its disk was not rolled back. A member
//! that the disk does not know cannot attest, because it may have joined after the lost commits. The disk knows the
//! members that its last confirmed process stored. An unconfirmed process may have learned of newer ones.
//!
//! *Idle clusters.* Storing a mark is itself a commit. If that raised the announced number, two idle nodes would
//! never stop writing. Marks are therefore written with `ControlEffect::Note`, which does not raise it.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{Boot, CommitNumber, Generation, NodeId, SmallMap};

use crate::codec::{DecodeError, Reader, Write};
use crate::control::wire::encoding::{put, whole};
use crate::control::wire::messages::CommitMark;
use crate::step::{Change, Space};

/// The key prefix of the stored marks. The node ID follows.
pub(crate) const MARK_PREFIX: &[u8] = b"control/mark/";
/// Bounds the memory that peers can make this node use.
const MARKS_MAX: usize = 4096;

pub(crate) const CONFIRMED_KEY: &[u8] = b"control/confirmed";

/// The membership that a disk knew when it was last confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Confirmed {
    /// The generation of the confirmed process.
    pub(crate) generation: Generation,
    /// The members' node IDs, in order of name.
    pub(crate) members: Vec<NodeId>,
}

impl Confirmed {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.varint(self.generation.0);
        out.varint(self.members.len() as u64);
        self.members.iter().for_each(|id| out.extend_from_slice(&id.0.to_le_bytes()));
        out.into()
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let generation = Generation(r.varint()?);
        let count = r.count(16)?;
        let members = (0..count).map(|_| r.u128().map(NodeId)).collect::<Result<_, _>>()?;
        Ok(Self { generation, members })
    }
}

/// Marks of all peers, and which peers have answered this process.
#[derive(Default)]
pub(crate) struct Marks {
    of: SmallMap<NodeId, CommitMark>,
    /// The boot in each mark that was on the disk at the start.
    stored_boots: SmallMap<NodeId, u64>,
    dirty: BTreeSet<NodeId>,
    /// None: this disk was never confirmed, and has nothing to forget.
    confirmed: Option<Confirmed>,
    /// The members in `confirmed`, as a set.
    known: BTreeSet<NodeId>,
    /// The peers whose mark of this node has passed the check since startup.
    answered: BTreeSet<NodeId>,
    /// Those of them that would have noticed a rollback.
    attesting: BTreeSet<NodeId>,
}

/// Counts the members that attest, among those asked.
#[derive(Default)]
struct Poll {
    asked: usize,
    attesting: usize,
}

impl Poll {
    fn take(&mut self, attests: bool) {
        self.asked += 1;
        self.attesting += usize::from(attests);
    }

    fn has_majority(&self) -> bool {
        self.attesting > self.asked / 2
    }
}

impl Marks {
    pub(crate) fn restore(&mut self, key: &[u8], value: &Bytes) -> Option<()> {
        let id: [u8; 16] = key.strip_prefix(MARK_PREFIX)?.try_into().ok()?;
        let (id, mark) = (NodeId(u128::from_be_bytes(id)), whole(value, CommitMark::decode)?);
        self.of.insert(id, mark);
        self.stored_boots.insert(id, mark.boot);
        Some(())
    }

    pub(crate) fn of(&self, id: NodeId) -> CommitMark {
        self.of.get(&id).copied().unwrap_or_default()
    }

    /// Records that a peer's process has synced a commit. Returns whether any mark needs storing.
    pub(crate) fn synced(
        &mut self,
        id: NodeId,
        generation: Generation,
        boot: Boot,
        number: CommitNumber,
    ) -> bool {
        let known = self.of(id);
        // A mark never falls, or a rolled-back process could erase the evidence against it. At an equal number it moves
        // to the new process, because `has_kept_running` compares the stored boot.
        let newer = number > known.number || (number == known.number && known.boot != boot.0);
        let room = self.of.len() < MARKS_MAX || self.of.contains_key(&id);
        if newer && room && number > CommitNumber(0) {
            self.of.insert(id, CommitMark { generation, boot: boot.0, number });
            self.dirty.insert(id);
        }
        !self.dirty.is_empty()
    }

    /// The writes for the marks that have changed since the last call.
    pub(crate) fn flush(&mut self) -> Vec<Change> {
        let change = |id: NodeId| {
            put([MARK_PREFIX, &id.0.to_be_bytes()].concat(), |out| {
                self.of.get(&id).copied().unwrap_or_default().encode(out);
            })
        };
        std::mem::take(&mut self.dirty).into_iter().map(change).collect()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.dirty.len()
    }

    pub(crate) fn was_confirmed(&mut self, confirmed: Confirmed) {
        self.known = confirmed.members.iter().copied().collect();
        self.confirmed = Some(confirmed);
    }

    /// Whether a peer has accepted this process, and sent a mark that shows no rollback.
    pub(crate) fn has_answered(&self, id: NodeId) -> bool {
        self.answered.contains(&id)
    }

    /// Whether a peer has answered that the disk knew, or that remembers one of its confirmed processes.
    pub(crate) fn is_attested_by(&self, id: NodeId) -> bool {
        self.attesting.contains(&id)
    }

    /// Whether this process of a member has run since before this disk was last written. It cannot
    /// have been rolled back together with it.
    pub(crate) fn has_kept_running(&self, id: NodeId, boot: Boot) -> bool {
        self.known.contains(&id) && self.stored_boots.get(&id) == Some(&boot.0)
    }

    /// The last process that was confirmed on this disk.
    pub(crate) fn last_confirmed(&self) -> Option<Generation> {
        self.confirmed.as_ref().map(|confirmed| confirmed.generation)
    }

    /// The members when this disk was last confirmed.
    pub(crate) fn known(&self) -> impl Iterator<Item = NodeId> {
        self.known.iter().copied()
    }

    fn knows(&self, id: NodeId) -> bool {
        self.confirmed.is_none() || self.known.contains(&id)
    }

    /// Records a peer whose mark of this node shows no rollback. The peer attests if the disk knew it when it was last
    /// confirmed, or if the mark is no newer than that confirmed process.
    pub(crate) fn answered(&mut self, id: NodeId, mark: CommitMark, boot: Boot) {
        if self.answered.len() >= MARKS_MAX {
            return;
        }
        self.answered.insert(id);
        let last = self.last_confirmed();
        let was_confirmed = mark.boot != boot.0 && last.is_none_or(|last| mark.generation <= last);
        if self.knows(id) || (mark.number > CommitNumber(0) && was_confirmed) {
            self.attesting.insert(id);
        }
    }

    /// Whether enough members attest to this disk: a majority of all, or of those that the disk knows. It is also
    /// enough that all have answered, because then nobody is left who could know more.
    pub(crate) fn confirm(&self, me: NodeId, members: impl Iterator<Item = NodeId>) -> bool {
        let (mut all, mut known) = (Poll::default(), Poll::default());
        let mut silent = 0;
        for id in members {
            let attests = id == me || self.attesting.contains(&id);
            all.take(attests);
            if self.knows(id) {
                known.take(attests);
            }
            silent += usize::from(id != me && !self.answered.contains(&id));
        }
        // The second case needs another known member, or the disk would attest to itself.
        all.has_majority() || (known.asked > 1 && known.has_majority()) || silent == 0
    }

    /// The write that records the members of a confirmed process, unless they are stored already.
    pub(crate) fn note_confirmed(
        &mut self,
        generation: Generation,
        members: impl Iterator<Item = NodeId> + Clone,
    ) -> Option<Change> {
        let is_noted = |it: &Confirmed| {
            it.generation == generation && it.members.iter().copied().eq(members.clone())
        };
        if self.confirmed.as_ref().is_some_and(is_noted) {
            return None;
        }
        let confirmed = Confirmed { generation, members: members.collect() };
        let (key, value) = (Bytes::from_static(CONFIRMED_KEY), Some(confirmed.encode()));
        self.was_confirmed(confirmed);
        Some(Change { space: Space::Meta, key, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOT: Boot = Boot(7);

    fn mark(generation: u64, boot: u64, number: u64) -> CommitMark {
        CommitMark { generation: Generation(generation), boot, number: CommitNumber(number) }
    }

    /// A disk that was rolled back and one that is new would confirm each other, while all who know better are away.
    #[test]
    fn who_is_new_to_a_disk_does_not_attest_to_it_unless_nobody_else_is_left() {
        let [me, old, new] = [1, 2, 3].map(NodeId);
        let marks = |known: &[NodeId], answers: &[(NodeId, CommitMark)]| {
            let mut marks = Marks::default();
            let (generation, members) = (Generation(4), known.to_vec());
            if !known.is_empty() {
                marks.was_confirmed(Confirmed { generation, members });
            }
            answers.iter().for_each(|&(id, mark)| marks.answered(id, mark, BOOT));
            marks.confirm(me, [me, old, new].into_iter())
        };
        let nothing = CommitMark::default();
        assert!(!marks(&[me, old], &[(new, nothing)]));
        assert!(!marks(&[me, old], &[(new, mark(5, BOOT.0, 101))]), "of this very process");
        assert!(!marks(&[me, old], &[(new, mark(5, 1, 99))]), "of one that nobody confirmed");
        assert!(marks(&[me, old], &[(new, mark(4, 1, 99))]), "it remembers one that was");
        assert!(marks(&[me, old], &[(old, nothing)]));
        assert!(marks(&[me, old, new], &[(new, nothing)]));
        assert!(marks(&[], &[(new, nothing)]), "there is nothing to forget before the founding");
        assert!(marks(&[me, NodeId(9)], &[(old, nothing), (new, nothing)]), "nobody else is left");
    }

    /// Else it could stay unconfirmed for ever: one of three is dead, and a fourth has joined while this one was away.
    #[test]
    fn a_majority_of_the_members_that_a_disk_knows_confirms_it() {
        let [me, lives, dead, new] = [1, 2, 3, 4].map(NodeId);
        let mut marks = Marks::default();
        let members = vec![me, lives, dead];
        marks.was_confirmed(Confirmed { generation: Generation(4), members });
        marks.answered(new, CommitMark::default(), BOOT);
        let present = || [me, lives, dead, new].into_iter();
        assert!(!marks.confirm(me, present()));
        marks.answered(lives, CommitMark::default(), BOOT);
        assert!(marks.confirm(me, present()));
        let strangers = [me, new, NodeId(9)].into_iter();
        assert!(!marks.confirm(me, strangers), "it alone is no majority of anything");
    }

    #[test]
    fn the_members_at_a_confirmation_are_stored_once_and_restored() {
        let mut marks = Marks::default();
        let members = [1, 2, 3].map(NodeId);
        let mut note =
            |count| marks.note_confirmed(Generation(4), members.iter().copied().take(count));
        let change = note(3).unwrap();
        assert_eq!(note(3), None);
        assert!(note(2).is_some(), "one has left");
        let mut r = Reader::new(change.value.unwrap());
        let (generation, members) = (Generation(4), members.to_vec());
        assert_eq!(Confirmed::decode(&mut r), Ok(Confirmed { generation, members }));
    }

    #[test]
    fn marks_only_rise_and_come_back_from_disk() {
        let (mut marks, id) = (Marks::default(), NodeId(3));
        assert!(marks.synced(id, Generation(1), BOOT, CommitNumber(5)));
        let changes = marks.flush();
        assert!(!marks.synced(id, Generation(2), BOOT, CommitNumber(4)));
        assert_eq!(marks.of(id), mark(1, 7, 5));
        let mut other = Marks::default();
        let stored = changes[0].value.clone().unwrap();
        assert_eq!(other.restore(&changes[0].key, &stored), Some(()));
        assert_eq!(other.of(id), mark(1, 7, 5));
        assert_eq!(other.restore(b"control/mark/short", &stored), None);
    }
}
