//! When reads move to a placement version, every quorum of it must see every quorum write.

use coterie_protocol::model::{Consistency, majority};
use coterie_protocol::ring::Version;
use coterie_protocol::step::Space;
use coterie_protocol::stored::lost::lost_marker;

use crate::model::describe;
use crate::model::history::OpRecord;
use crate::model::node::held_at;
use crate::model::place::Place;
use crate::observer::violation::Check;
use crate::world::state::World;

impl World {
    /// A node is the first to read `version`.
    pub(crate) fn check_transfers(&mut self, version: &Version) {
        if self.observer.has_accepted_loss {
            return;
        }
        if let Some(what) = self.history.ops.iter().find_map(|op| self.hidden_write(op, version)) {
            self.observer.violate(Check::M, self.time, what);
        }
    }

    /// Describes a write that a majority of its replicas stored, if a majority of the version's
    /// replicas would answer a read without it.
    fn hidden_write(&self, op: &OpRecord, version: &Version) -> Option<String> {
        let is_on_majority = op.op.consistency != Consistency::One;
        let dot = op.receipt().filter(|it| is_on_majority && it.hints.is_empty())?.dot;
        let partition = op.op.partition(self.config.partitions);
        let place = Place { hint_for: None, partition, key: op.key().clone() };
        let lacks = |at: &usize| {
            let node = &self.nodes[*at];
            let is_excused = self.observer.is_lost(*at)
                || self.observer.was_damaged(*at, &place.key)
                || node.disk.read(Space::Meta, &lost_marker(partition)).is_some();
            !is_excused && !held_at(node, &place).is_some_and(|held| held.seen().covers(dot))
        };
        let replicas = version.replica_names(partition).filter_map(|name| self.names.get(name));
        let lacking: Vec<usize> = replicas.copied().filter(lacks).collect();
        let is_hidden = lacking.len() >= majority(version.replicas(partition).len());
        (is_hidden && !self.observer.collected.covers(&place.key, dot)).then(|| {
            let (number, dot, key) =
                (version.tag().number, describe::dot(dot), describe::key(&place.key));
            format!(
                "version {number} is read although its replicas {lacking:?} lack {dot} of {key}"
            )
        })
    }
}
