//! Looking at some records of the own copy: which of them are still what someone saw, ripe and on disk.

use std::collections::BTreeMap;

use super::super::Worker;
use super::super::cells::{CellId, Task};
use crate::protocol::message::RoundMessage;
use crate::protocol::record::Record;
use crate::protocol::rounds::{Cut, Ghosts, PastCut};
use crate::protocol::step::Effect;
use crate::types::{NodeId, Now, Partition, RecordHash, RoundNumber};

/// Looks under way at a time: one a round, of the rounds that other homes drive here. Further ones are
/// not begun, and are asked for again.
const LOOKS_MAX: usize = 256;

/// Names a look under way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::protocol::worker) struct LookId(u64);

/// The looks under way.
#[derive(Debug, Default)]
pub(super) struct Looks {
    under_way: BTreeMap<LookId, Look>,
    last: LookId,
}

/// What somebody wants to know of a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LookFor {
    /// Which of its records are held.
    Survey,
    /// That all of them are: then it is confirmed.
    Open,
}

#[derive(Debug)]
struct Look {
    from: NodeId,
    partition: Partition,
    number: RoundNumber,
    /// The cut that is confirmed if all of it is held; none if only an answer is wanted.
    open: Option<Cut>,
    missing: usize,
    /// What each of those that are held has superseded.
    held: Vec<Option<Ghosts>>,
}

impl Worker {
    /// Looks at the records of a cut.
    pub(super) fn look(
        &mut self,
        from: NodeId,
        partition: Partition,
        number: RoundNumber,
        cut: &Cut,
        purpose: LookFor,
        out: &mut Vec<Effect>,
    ) {
        let open = purpose == LookFor::Open;
        let looks = &mut self.collect.looks;
        let again = looks.under_way.values().any(|look| {
            look.partition == partition && look.number == number && look.open.is_some() == open
        });
        if again || looks.under_way.len() >= LOOKS_MAX {
            return;
        }
        looks.last.0 += 1;
        let (look, missing) = (looks.last, cut.entries().len());
        let (open, held) = (open.then(|| cut.clone()), vec![None; missing]);
        looks.under_way.insert(look, Look { from, partition, number, open, missing, held });
        for (at, (key, hash)) in cut.entries().iter().enumerate() {
            let task = Task::Look { look, at, hash: *hash };
            self.with_cell(CellId::own(partition, key), task);
        }
        if missing == 0 {
            self.look_over(look, out);
        }
    }

    /// What a record has superseded, if it is the one with this hash, and ripe by this node's clock.
    pub(in crate::protocol::worker) fn ghosts_of_ripe(
        &self,
        now: Now,
        id: &CellId,
        record: &Record,
        hash: RecordHash,
    ) -> Option<Ghosts> {
        let is_ripe = record.seal(id.partition, &id.key).hash() == hash
            && self.ripe(now, record).is_some()
            && !self.is_rebuilding(id.partition, &id.key);
        is_ripe.then(|| Ghosts::of(record))
    }

    /// One of the records of a look is known.
    pub(in crate::protocol::worker) fn looked(
        &mut self,
        look: LookId,
        at: usize,
        held: Option<Ghosts>,
        out: &mut Vec<Effect>,
    ) {
        let Some(found) = self.collect.looks.under_way.get_mut(&look) else { return };
        found.held[at] = held;
        found.missing -= 1;
        if found.missing == 0 {
            self.look_over(look, out);
        }
    }

    /// All records of a look are known.
    fn look_over(&mut self, look: LookId, out: &mut Vec<Effect>) {
        let look = self.collect.looks.under_way.remove(&look);
        let Some(Look { from, partition, number, open, held, .. }) = look else { return };
        let Some(cut) = open.filter(|_| held.iter().all(Option::is_some)) else {
            let held = held.iter().map(Option::is_some).collect();
            return self.say_of_round(from, partition, RoundMessage::Surveyed(number, held), out);
        };
        // The state may have moved while the records were read.
        if !self.collect.is_busy(partition) && number > self.collect.state(partition).number {
            let keys = cut.entries().iter().map(|(key, _)| key.clone());
            let ghosts = PastCut(keys.zip(held.into_iter().flatten()).collect());
            self.open_round(from, partition, number, cut.id(), Some((cut, ghosts)), out);
        }
    }
}
