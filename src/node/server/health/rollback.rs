//! Reports the wait for a witness, and takes an operator's consent to the nodes that need it.
//!
//! A *witness* is a member that was connected to a node when it stopped, and so can tell whether its disk is an old
//! copy.

use coterie_health::awaits_witness;
use coterie_proto::{AcceptedRollback, NodeReport, NodeView};
use futures_util::future::try_join_all;

use super::collector::{self, LocalNode};

/// Why a peer waits for a witness, if its last report says that it does.
pub(crate) fn waiting_peer(node: &impl LocalNode) -> Option<String> {
    let reports = node.collector().calls.last_reports();
    let mut awaited = reports.iter().filter_map(|(_, it)| it.replica.as_ref());
    let replica = awaited.find(|it| !it.awaited_witnesses.is_empty())?;
    Some(format!("another node {}", awaits_witness(&replica.awaited_witnesses)))
}

/// Implements `Administration::accept_rollback`. Only nodes that report something to accept are told.
pub(crate) async fn accept(node: &impl LocalNode) -> Result<Vec<AcceptedRollback>, String> {
    let view = collector::connected_view(node).await;
    if let Some(silent) = view.nodes.iter().find(|it| it.member().reachable && it.report.is_none())
    {
        return Err(format!("{} does not answer", silent.member().name));
    }
    let pending = view.reports().filter_map(|(peer, report)| Some((peer, pending(peer, report)?)));
    let calls: Vec<_> = pending.map(|(peer, what)| tell(node, peer, what)).collect();
    try_join_all(calls).await
}

fn pending(peer: &NodeView, report: &NodeReport) -> Option<AcceptedRollback> {
    let replica = report.replica.as_ref()?;
    (!replica.awaited_witnesses.is_empty() || replica.rollback_found_ms.is_some()).then(|| {
        AcceptedRollback {
            node: peer.member().name.clone(),
            awaited_witnesses: replica.awaited_witnesses.clone(),
            rollback_found_ms: replica.rollback_found_ms,
        }
    })
}

async fn tell(
    node: &impl LocalNode,
    peer: &NodeView,
    what: AcceptedRollback,
) -> Result<AcceptedRollback, String> {
    let told = match peer.member().node_id.parse() {
        Ok(id) if node.id() == id => {
            node.accept_own_rollback();
            Ok(())
        }
        Ok(id) => node.collector().calls.call_accept(node.outlet(), id).await,
        Err(_) => Err("its node ID is unknown".to_owned()),
    };
    told.map_err(|why| format!("cannot tell {}: {why}", what.node))?;
    Ok(what)
}
