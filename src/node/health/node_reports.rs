//! Gives the control core fresh reports of all nodes while it decides on a join or on healing.

use std::time::Duration;

use super::collector::{self, LocalNode};
use super::healing::Healing as _;
use super::reports::Reports;
use crate::collections::{InsertAll as _, SmallMap};
use crate::health::vitals::{Disk, Vitals};
use crate::node::lifecycle::wires::Switchboard;
use crate::protocol::control::{Cause, Control, ControlInput, NodeReport};
use crate::protocol::message::PlacementTag;
use crate::sync::lock;
use crate::types::{NodeId, NodeName};

/// How often the core is asked whether it needs reports. That sends no message.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// The least time from the start of one collection to the next.
const COLLECT_EVERY: Duration = Duration::from_secs(1);

/// Runs for as long as the node does.
pub(crate) async fn supply<W, K: Reports + 'static>(
    node: &impl LocalNode,
    wires: &Switchboard<W, K>,
) {
    loop {
        let is_needed = lock(&wires.core).control().is_some_and(Control::needs_node_reports);
        if is_needed {
            tokio::join!(refresh(node, wires), tokio::time::sleep(COLLECT_EVERY));
        } else {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

/// Collects the reports once, and gives them to the control core.
pub(crate) async fn refresh<W, K: Reports + 'static>(
    node: &impl LocalNode,
    wires: &Switchboard<W, K>,
) {
    let began = wires.clock.mono();
    let reports = collect(node).await;
    if let Some(control) = lock(&wires.core).control_mut() {
        control.on_node_reports(began, reports);
    }
    wires.mailbox.input(ControlInput::Tick);
}

/// Asks this node and every connected one, whether it is a member or not.
pub(crate) async fn collect(node: &impl LocalNode) -> SmallMap<NodeId, NodeReport> {
    let view = collector::connected_view(node).await;
    // The vitals of a node that has not answered just now are from an earlier call.
    let vitals = collector::vitals(node);
    let answered = view.statuses().map(|status| &status.node_id);
    answered.filter_map(|id| Some((id.parse().ok()?, report(vitals.get(id)?)))).collect()
}

fn report(vitals: &Vitals) -> NodeReport {
    // A node that is full, joining or leaving still serves its replicas.
    let cause = vitals.not_ready.as_ref().map(|why| why.cause);
    let is_serving = matches!(cause, None | Some(Cause::DiskFull | Cause::RingChange));
    let is_intact =
        vitals.replica.as_ref().is_some_and(|it| it.is_sound() && it.rebuilding.is_empty());
    let silent = vitals.silent.iter();
    NodeReport {
        disk: vitals.disk.map(Disk::usage),
        // Brief vitals leave out the partitions that are being rebuilt.
        is_in_sync: is_serving && is_intact && !vitals.is_brief,
        silent: silent.filter_map(|(name, ms)| Some((NodeName::new(name).ok()?, *ms))).insert_all(),
        copied: vitals.copied.map(|(number, hash)| PlacementTag { number, hash }),
        holds_join: vitals.returned.as_ref().is_some_and(|it| it.holds_join),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::vitals::{DiskFault, ReplicaState};
    use crate::protocol::control::NotReady;

    #[test]
    fn a_full_node_is_in_sync_unlike_one_that_rebuilds_or_cannot_read() {
        let is_in_sync = |not_ready, rebuilding: &[u16], disk| {
            let replica = ReplicaState { rebuilding: rebuilding.into(), is_confirmed: true, disk };
            report(&Vitals { not_ready, replica: Some(replica), ..Vitals::default() }).is_in_sync
        };
        assert!(is_in_sync(None, &[], None));
        assert!(is_in_sync(Some(NotReady::disk_full()), &[], Some(DiskFault::Full)));
        assert!(!is_in_sync(Some(NotReady::other("loading")), &[], None));
        assert!(!is_in_sync(None, &[7], None));
        assert!(!is_in_sync(None, &[], Some(DiskFault::Unreadable)));
        assert!(!report(&Vitals::default()).is_in_sync);
    }
}
