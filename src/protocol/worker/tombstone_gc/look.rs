//! A *look* reads the records of a cut, and finds those that the local replica holds unchanged, collectable and
//! durable. A replica runs one to answer a survey, and another before it opens the round.

use coterie_base::{NodeId, Partition, RecordHash, RoundNumber, SmallMap};

use super::candidates::collectable;
use crate::model::Record;
use crate::model::rounds::{Cut, Ghosts};
use crate::worker::continuation::{LookId, RecordId, Task};
use crate::worker::services::Context;

/// Concurrent looks, one for each round that a replica drives. Further requests are ignored, and
/// their drivers resend them.
const LOOKS_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Looks {
    /// Each running look, with the number of records still to check.
    running: SmallMap<LookId, (Look, usize)>,
    last: LookId,
}

#[derive(Debug)]
pub struct Look {
    pub from: NodeId,
    pub partition: Partition,
    pub number: RoundNumber,
    /// The cut to confirm if all of it is held; `None` for a survey.
    pub to_open: Option<Cut>,
    /// For each entry of the cut, the record's ghosts if it is held.
    pub held: Vec<Option<Ghosts>>,
}

impl Look {
    pub fn survey(from: NodeId, partition: Partition, number: RoundNumber) -> Self {
        Self { from, partition, number, to_open: None, held: vec![] }
    }

    pub fn open(from: NodeId, partition: Partition, number: RoundNumber, cut: &Cut) -> Self {
        Self { to_open: Some(cut.clone()), ..Self::survey(from, partition, number) }
    }
}

impl Looks {
    /// Starts a look unless the same one is running. Returns it at once if the cut is empty.
    pub fn start(&mut self, mut look: Look, cut: &Cut, cx: &mut Context) -> Option<Look> {
        let purpose = |look: &Look| (look.partition, look.number, look.to_open.is_some());
        let is_running = self.running.values().any(|(other, _)| purpose(other) == purpose(&look));
        if is_running || self.running.len() >= LOOKS_MAX {
            return None;
        }
        if cut.is_empty() {
            return Some(look);
        }
        self.last.0 += 1;
        for (at, (key, hash)) in cut.entries().iter().enumerate() {
            let task = Task::Look { look: self.last, at, hash: *hash };
            cx.store.submit(RecordId::own(look.partition, key), task);
        }
        look.held = vec![None; cut.entries().len()];
        self.running.insert(self.last, (look, cut.entries().len()));
        None
    }

    /// Records the result for one entry. Returns the look after the last one.
    pub fn on_looked(&mut self, id: LookId, at: usize, held: Option<Ghosts>) -> Option<Look> {
        let (look, left) = self.running.get_mut(&id)?;
        look.held[at] = held;
        *left -= 1;
        if *left > 0 {
            return None;
        }
        self.running.remove(&id).map(|(look, _)| look)
    }
}

/// A loaded record's ghosts, if it has this hash, is durable and is collectable by this node's clock.
pub fn inspect(
    id: &RecordId,
    record: &Record,
    hash: RecordHash,
    cx: &mut Context,
) -> Option<Ghosts> {
    // Confirming promises that this replica drops the record's ghosts in every merge. That takes the exact record,
    // on disk: a pending commit can be refused, and a key that is being rebuilt is incomplete.
    let is_held = cx.store.is_durable(id)
        && cx.store.hash(id) == Some(hash)
        && collectable(record, &cx.env).is_some()
        && !cx.is_rebuilding(id.partition, &id.key);
    is_held.then(|| {
        // Later writes must outrank the record even if the wall clock is set back.
        if !id.partition.holds_registers() {
            cx.env.clock.keep_above(record.seen().highest());
        }
        Ghosts::of(record)
    })
}
