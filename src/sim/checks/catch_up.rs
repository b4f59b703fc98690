//! What nodes report about lagging registers, and what their disks hold.

use crate::protocol::register::{State, Status};
use crate::protocol::worker::{RegisterLag, Worker};
use crate::sim::model::node::held_at;
use crate::sim::model::place::Place;
use crate::sim::world::state::World;

impl World {
    pub(crate) fn register_lag(&self, node: usize) -> Vec<RegisterLag> {
        let workers = self.nodes[node].process.iter().flat_map(|process| &process.workers);
        workers.flat_map(Worker::register_lag).collect()
    }

    /// Whether no member reports a ring change, a rebuild or any lag.
    pub(crate) fn reports_registers_in_sync(&self) -> bool {
        let mut members = (0..self.nodes.len()).filter(|&node| !self.observer.is_gone(node));
        self.is_ring_still()
            && self.partitions_lost() == 0
            && members.all(|node| self.register_lag(node).is_empty())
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
                held.as_ref().map(State::of).unwrap_or_default()
            };
            let replicas = self.observer.homes(partition);
            let written = replicas.iter().map(state).find(|it| it.version() == version)?;
            written.value.as_ref().filter(|value| value.expiry.is_none())?;
            let stale = replicas.iter().find(|&name| state(name).stamp < written.changed)?;
            Some(format!("{stale} lacks version {version} of {key:?}, but counts as in sync"))
        })
    }
}
