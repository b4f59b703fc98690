//! What nodes report about lagging replicas, and what their disks hold.

use coterie_protocol::model::register::{RegisterState, Status};
use coterie_protocol::worker::{ReplicaLag, Worker};

use crate::model::history::End;
use crate::model::node::held_at;
use crate::model::place::Place;
use crate::world::state::World;

impl World {
    pub(crate) fn replica_lag(&self, node: usize) -> Vec<ReplicaLag> {
        let workers = self.nodes[node].process.iter().flat_map(|process| &process.workers);
        workers.flat_map(Worker::replica_lag).collect()
    }

    #[cfg(test)]
    pub(crate) fn register_lag(&self, node: usize) -> Vec<ReplicaLag> {
        self.replica_lag(node).into_iter().filter(|lag| lag.partition.holds_registers()).collect()
    }

    /// Whether no member reports a ring change, a rebuild or any lag.
    pub(crate) fn reports_in_sync(&self) -> bool {
        let mut members = (0..self.nodes.len()).filter(|&node| !self.observer.is_gone(node));
        self.is_ring_still()
            && self.partitions_lost() == 0
            && members.all(|node| self.replica_lag(node).is_empty())
    }

    /// Describes a replica that lacks an acknowledged write of an ordinary key, although no hint is left.
    pub(crate) fn stale_key(&self) -> Option<String> {
        if self.hints_left() > 0 {
            return None;
        }
        self.history.ops.iter().find_map(|record| {
            let Some(End::Written(receipt)) = &record.end else { return None };
            let key = &record.op.key;
            let (has, lacks): (Vec<_>, Vec<_>) =
                self.copies(key).homes.into_iter().partition(|(_, held)| {
                    self.observer.collected.known_everywhere(key, held).seen().covers(receipt.dot)
                });
            let (stale, _) = lacks.first().filter(|_| !has.is_empty())?;
            Some(format!("{stale} lacks a write of {key:?}, but counts as in sync"))
        })
    }

    /// Describes a replica that lacks an acknowledged write. States that GC may remove are left out.
    pub(crate) fn stale_register(&self) -> Option<String> {
        self.history.registers.iter().find_map(|call| {
            let Some((_, Some(Ok(answer)))) = &call.end else { return None };
            let version = (answer.status == Status::Changed).then_some(answer.version)?;
            let key = &call.request.key;
            let partition = key.partition(self.config.partitions);
            let place = Place { hint_for: None, partition, key: key.stored().clone() };
            let state = |name| {
                let held = held_at(&self.nodes[self.names[name]], &place);
                held.as_ref().map_or_default(RegisterState::of)
            };
            let replicas = self.observer.replicas(partition);
            let written = replicas.iter().map(state).find(|it| it.version() == version)?;
            written.value.as_ref().filter(|value| value.expiry.is_none())?;
            let stale = replicas.iter().find(|&name| state(name).stamp < written.changed)?;
            Some(format!("{stale} lacks version {version} of {key:?}, but counts as in sync"))
        })
    }
}
