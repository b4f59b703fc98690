//! Read repair (Dynamo, section 5): sending the merged result of a read to the replicas, in all
//! live placement versions, that may lack part of it.

use std::collections::BTreeSet;

use coterie_base::{Key, NodeId};

use super::quorum_read::QuorumRead;
use crate::worker::continuation::{Incoming, Purpose, RecordId, Task, Waiter};
use crate::worker::services::{Context, write_message};

/// Repairs in flight at a time. Beyond that, the repair is left to a later read.
const REPAIRS_MAX: usize = 4096;

/// The read repairs in flight: at most one per replica and key.
#[derive(Debug, Default)]
pub struct ReadRepair {
    in_flight: BTreeSet<(NodeId, Key)>,
}

impl ReadRepair {
    /// If any replica diverged, repairs all that are not known to store the merged record.
    pub fn repair(&mut self, read: &QuorumRead, cx: &mut Context) {
        let merged = read.merged();
        let (equal, divergent) = read.compare(&merged);
        // A node that was not a member when the read began took no part in tombstone GC, so what it
        // read may have been collected since.
        let was_member = read.route().view.live().iter().any(|it| it.my_member().is_some());
        if !divergent || !was_member {
            return;
        }
        let (partition, key, round) = (read.route().partition, read.key(), read.round());
        let equal: Vec<_> = equal.iter().filter_map(|&slot| read.route().slots[slot].1).collect();
        // Use the current route: a new write must not ignore a placement version that this node
        // has acknowledged since the read began.
        let Some(route) = cx.env.route(partition) else { return };
        for target in &route.targets {
            let Some(node) = target.node.filter(|node| !equal.contains(node)) else { continue };
            if node == route.view.me {
                cx.env.stats.repairs_sent += 1;
                let incoming = Incoming { record: merged.clone(), sealed: None, round };
                cx.store.submit(RecordId::own(partition, key), Task::Merge(incoming, Waiter::None));
            } else if cx.rpc.peers.should_ask(node) && self.begin(node, key) {
                cx.env.stats.repairs_sent += 1;
                let record = merged.seal(partition, key);
                let message = write_message(key.clone(), record, None, round, false);
                let purpose = Purpose::ReadRepair { key: key.clone() };
                cx.rpc.call(node, purpose, partition, read.trace(), message, &mut cx.env);
            }
        }
    }

    /// A repair was answered or has failed.
    pub fn finish(&mut self, node: NodeId, key: &Key) {
        self.in_flight.remove(&(node, key.clone()));
    }

    fn begin(&mut self, node: NodeId, key: &Key) -> bool {
        self.in_flight.len() < REPAIRS_MAX && self.in_flight.insert((node, key.clone()))
    }
}
