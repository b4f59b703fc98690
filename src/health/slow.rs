//! Which nodes are slow, according to what each node says about itself and its peers.

use coterie_base::text::some_of;
use coterie_proto::{MemberStatus, NodeReport};

/// The names of the nodes whose word makes the node `id` slow. It is not slow if there are none.
///
/// To a node with a bad link, all its peers look slow. A node's word about another therefore counts
/// only if fewer nodes say the same of it, and it does not find itself slow. Its word about itself always counts.
pub(super) fn witnesses(id: &str, reports: &[(&MemberStatus, &NodeReport)]) -> Vec<String> {
    let names = |report: &NodeReport, id: &str| report.peers().slow.iter().any(|slow| slow == id);
    let votes = |id: &str| reports.iter().filter(|(_, report)| names(report, id)).count();
    let credible = reports.iter().filter(|(witness, report)| {
        let own = witness.node_id.as_str();
        names(report, id) && (own == id || !names(report, own) && votes(own) < votes(id))
    });
    credible.map(|(witness, _)| witness.name.clone()).collect()
}

/// What is said about a node with these witnesses.
pub(super) fn warning(witnesses: &[String]) -> Option<String> {
    (!witnesses.is_empty()).then(|| {
        format!(
            "is slow according to {}, so work has moved off it: check its disk, network and CPU",
            some_of(witnesses, ", ")
        )
    })
}
