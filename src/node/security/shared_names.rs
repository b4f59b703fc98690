//! The names that a cluster's node certificates have in common.
//!
//! A client that connects through such a name, as of a load balancer, refuses a node that lacks it.

use coterie_base::SmallMap;
use coterie_client::security::Certificate;

/// The node certificates in use, by stem. Each was issued here, so its first name is the node's own.
pub(super) struct SharedNames(pub(super) SmallMap<String, Certificate>);

impl SharedNames {
    /// The hosts that most certificates other than that of `stem` have. A majority suffices, so that
    /// one certificate that lacks a name does not keep it from all later ones.
    pub(super) fn hosts_for(&self, stem: &str) -> Vec<String> {
        let others = self.0.iter().filter(|(other, _)| other.as_str() != stem);
        let lists: Vec<&[String]> = others.filter_map(|(_, it)| it.hosts.get(1..)).collect();
        let mut shared = Vec::new();
        for host in lists.iter().copied().flatten() {
            let holders = lists.iter().filter(|list| list.contains(host)).count();
            if 2 * holders > lists.len() && !shared.contains(host) {
                shared.push(host.clone());
            }
        }
        shared
    }

    /// The node domain, if all certificates have the same.
    pub(super) fn domain(&self) -> Option<&str> {
        let mut domains = self.0.iter().filter_map(|(stem, certificate)| {
            let own = certificate.hosts.first()?;
            own.strip_prefix("*.").or_else(|| own.strip_prefix(stem.as_str())?.strip_prefix('.'))
        });
        let first = domains.next()?;
        domains.all(|other| other == first).then_some(first)
    }
}
