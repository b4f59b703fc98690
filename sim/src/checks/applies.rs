//! An acknowledged transaction must be stored in its registers, because scans do not read the journal.

use coterie_protocol::model::majority;
use coterie_protocol::model::register::{
    Answer, Operation, RegisterKey, RegisterState, Status, StepResults, Transaction,
    TransactionBody,
};
use coterie_protocol::step::Space;
use coterie_protocol::stored::lost::lost_marker;

use crate::model::node::held_at;
use crate::model::place::Place;
use crate::observer::violation::Check;
use crate::world::state::World;

impl World {
    /// A node is answering this call.
    pub(crate) fn check_applied(&mut self, call: usize, answer: &Answer) {
        let Operation::Transact(transaction) = &self.history.registers[call].request.operation
        else {
            return;
        };
        let (keys, version) = changes(transaction, answer);
        if let Some(key) = keys.into_iter().find(|key| !self.is_on_majority(key, version)) {
            let what = format!("call {call} is acknowledged before a majority has stored {key:?}");
            self.observer.violate(Check::Z, self.time, what);
        }
    }

    /// Whether enough disks have this version or a later one, or may have had it and lost it.
    fn is_on_majority(&self, key: &RegisterKey, version: u64) -> bool {
        let Self { observer, nodes, .. } = self;
        let partition = key.partition(self.config.partitions);
        let place = Place { hint_for: None, partition, key: key.stored().clone() };
        let counts = |&at: &usize| {
            let held = held_at(&nodes[at], &place).unwrap_or_default();
            RegisterState::of(&observer.collected.known_everywhere(&place.key, &held)).stamp.0
                >= version
                || observer.is_lost(at)
                || observer.is_gone(at)
                || observer.was_damaged(at, &place.key)
                || nodes[at].disk.read(Space::Meta, &lost_marker(partition)).is_some()
        };
        let holders = (0..self.config.nodes).filter(counts).count();
        observer.live().iter().any(|it| holders >= majority(it.replicas(partition).len()))
    }
}

/// The registers that a transaction has changed, and their version. That is zero if the answer does not show it.
fn changes<'a>(transaction: &'a Transaction, answer: &Answer) -> (Vec<&'a RegisterKey>, u64) {
    let keys = transaction.keys().iter();
    if answer.status != Status::Changed {
        return (Vec::new(), 0);
    }
    if matches!(transaction.body(), TransactionBody::Program(_)) {
        return (keys.collect(), answer.version);
    }
    let Ok(StepResults::Answers(steps)) = StepResults::decode(answer.value.clone()) else {
        return (Vec::new(), 0);
    };
    let changed = keys.zip(&steps).filter(|it| it.1.status == Status::Changed);
    let version = changed.clone().map(|it| it.1.version).max().unwrap_or(0);
    (changed.map(|it| it.0).collect(), version)
}
