//! Which nodes are slow, according to what each node says about itself and its peers.

use super::vitals::Vitals;
use crate::proto::MemberStatus;

/// The names of the nodes whose word makes the node `id` slow. It is not slow if there are none.
///
/// To a node with a bad link, all its peers look slow. A node's word about another therefore counts
/// only if fewer nodes say the same of it.
pub(super) fn witnesses(id: &str, reports: &[(&MemberStatus, &Vitals)]) -> Vec<String> {
    let names = |vitals: &Vitals, id: &str| vitals.slow.iter().any(|slow| slow == id);
    let votes = |id: &str| reports.iter().filter(|(_, vitals)| names(vitals, id)).count();
    let credible = reports.iter().filter(|(witness, vitals)| {
        let own = witness.node_id.as_str();
        names(vitals, id) && (own == id || !names(vitals, own) && votes(own) < votes(id))
    });
    credible.map(|(witness, _)| witness.name.clone()).collect()
}

/// What is said about a node with these witnesses.
pub(super) fn warning(witnesses: &[String]) -> Option<String> {
    (!witnesses.is_empty()).then(|| {
        format!(
            "is slow according to {}, so work has moved off it: check its disk, network and CPU",
            witnesses.join(", ")
        )
    })
}
