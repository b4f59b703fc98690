//! Gives the control core fresh reports of all nodes while it decides on a join or on healing.

use std::time::Duration;

use coterie_base::sync::lock;
use coterie_base::{NodeId, SmallMap};
use coterie_health::for_control;
use coterie_proto as proto;
use coterie_proto::NodeView;
use coterie_protocol::control::{ControlInput, NodeReport};

use super::collector::{self, LocalNode};
use crate::server::lifecycle::wires::Switchboard;

/// How often the core is asked whether it needs reports. That sends no message.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// The least time from the start of one collection to the next.
const COLLECT_EVERY: Duration = Duration::from_secs(1);

/// Runs for as long as the node does.
pub(crate) async fn supply(node: &impl LocalNode, wires: &Switchboard) {
    loop {
        let is_needed = lock(&wires.core).needs_node_reports();
        if is_needed {
            tokio::join!(refresh(node, wires), tokio::time::sleep(COLLECT_EVERY));
        } else {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

/// Collects the reports once, and gives them to the control core.
pub(crate) async fn refresh(node: &impl LocalNode, wires: &Switchboard) {
    let began = wires.clock.mono();
    let reports = collect(node).await;
    lock(&wires.core).on_node_reports(began, reports);
    // The core was changed outside the gossip thread, so this wakes that thread to act on the reports.
    wires.mailbox.input(ControlInput::Tick);
}

/// Asks this node and every connected one, whether it is a member or not.
async fn collect(node: &impl LocalNode) -> SmallMap<NodeId, NodeReport> {
    let view = collector::connected_view(node).await;
    let of = |(node, own): (&NodeView, &proto::NodeReport)| {
        Some((node.member().node_id.parse().ok()?, for_control(own)))
    };
    view.reports().filter_map(of).collect()
}
