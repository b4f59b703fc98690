//! Flags the nodes whose `security.mode` is permissive.
//!
//! The flag is a note and not a warning: a rolling switch to TLS waits for a healthy cluster after
//! each restart.

use crate::proto::ClusterHealth;

const NOTE: &str = "security is permissive";

/// Adds the flag to the summary, and to the notes of the nodes with these IDs that answered.
pub(crate) fn flag_permissive(mut verdict: ClusterHealth, node_ids: &[String]) -> ClusterHealth {
    let views = verdict.view.iter().flat_map(|view| &view.nodes);
    let mut names = Vec::new();
    for (node, view) in verdict.nodes.iter_mut().zip(views) {
        if view.report.is_some() && node_ids.contains(&view.member().node_id) {
            let separator = if node.note.is_empty() { "" } else { "; " };
            node.note = format!("{}{separator}{NOTE}", node.note);
            names.push(node.name.clone());
        }
    }
    if !names.is_empty() {
        let names = names.join(", ");
        verdict.summary = format!("{}; security is PERMISSIVE on {names}", verdict.summary);
    }
    verdict
}

/// The IDs of the nodes that a verdict flags.
pub(crate) fn permissive_nodes(verdict: &ClusterHealth) -> Vec<String> {
    let views = verdict.view.iter().flat_map(|view| &view.nodes);
    let flagged = verdict.nodes.iter().zip(views).filter(|(node, _)| is_flagged(&node.note));
    flagged.map(|(_, view)| view.member().node_id.clone()).collect()
}

pub(super) fn is_flagged(note: &str) -> bool {
    note.ends_with(NOTE)
}
