//! Decides whether a backup was taken from a given cluster.
//!
//! Clusters that were bootstrapped from the same configuration share a cluster ID, and node IDs
//! change as disks are replaced. The fingerprint is unique and permanent, but older releases did not
//! record it. Their backups are recognized by node IDs instead.

use coterie_base::SmallSet;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use super::manifest::{Source, hex};

/// Whether a backup is from a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Relation {
    Same,
    Other,
    /// It may be from this cluster before its disks were replaced, or from another one.
    Unknown,
}

/// What is known to identify one cluster.
pub struct Lineage {
    cluster_id: String,
    fingerprint: Option<String>,
    node_ids: SmallSet<String>,
    /// Whether every earlier backup of this cluster must name one of `node_ids`.
    is_complete: bool,
}

impl Lineage {
    /// The cluster of `latest`, for comparison with backups that were taken before.
    pub fn of(latest: &Source) -> Self {
        let fingerprint = latest.cluster_fingerprint.clone();
        // A node ID never returns, so initial members that are still there have never been absent.
        let has_initial_members = fingerprint.is_some() && fingerprint == if_initial(latest);
        Self {
            cluster_id: latest.cluster_id.clone(),
            fingerprint,
            node_ids: node_ids(latest).cloned().collect(),
            is_complete: latest.all_node_ids.is_some() || has_initial_members,
        }
    }

    /// Also learns from `earlier` backups, which link node IDs that were never members together.
    #[must_use]
    pub fn with<'a>(mut self, earlier: impl IntoIterator<Item = &'a Source>) -> Self {
        let mut rest: Vec<&Source> = earlier.into_iter().collect();
        while let Some(at) = rest.iter().position(|it| self.relation(it) == Relation::Same) {
            let source = rest.swap_remove(at);
            self.node_ids.extend(node_ids(source).cloned());
            self.fingerprint = self.fingerprint.or_else(|| source.cluster_fingerprint.clone());
        }
        self
    }

    pub fn relation(&self, earlier: &Source) -> Relation {
        if self.cluster_id != earlier.cluster_id {
            return Relation::Other;
        }
        if let (Some(ours), Some(theirs)) = (&self.fingerprint, &earlier.cluster_fingerprint) {
            return if ours == theirs { Relation::Same } else { Relation::Other };
        }
        let had_initial_members =
            self.fingerprint.is_some() && self.fingerprint == if_initial(earlier);
        if had_initial_members || node_ids(earlier).any(|id| self.node_ids.contains(id)) {
            Relation::Same
        } else if self.is_complete {
            Relation::Other
        } else {
            Relation::Unknown
        }
    }
}

fn node_ids(source: &Source) -> impl Iterator<Item = &String> {
    source.node_ids.iter().chain(source.all_node_ids.iter().flatten())
}

/// The fingerprint that the cluster has if `source.node_ids` are its initial members. Like the
/// control core, it hashes them in the order of their names, and then the cluster ID.
fn if_initial(source: &Source) -> Option<String> {
    let mut bytes = Vec::new();
    for id in source.node_ids.iter().chain([&source.cluster_id]) {
        bytes.extend(u128::from_str_radix(id, 16).ok()?.to_le_bytes());
    }
    Some(hex(xxh3_128(&bytes)))
}

#[cfg(test)]
mod tests {
    use super::Relation::{Other, Same, Unknown};
    use super::*;
    use crate::backup::format_tests::source;

    /// A backup by a release that recorded only the members. Each character is a node ID.
    fn old(members: &str) -> Source {
        let node_ids = members.chars().map(String::from).collect();
        Source { node_ids, cluster_fingerprint: None, all_node_ids: None, ..source("") }
    }

    /// A cluster of a release that does not report its former members.
    fn live(initial: &str, members: &str) -> Source {
        Source { cluster_fingerprint: if_initial(&old(initial)), ..old(members) }
    }

    #[test]
    fn the_fingerprint_outlasts_every_node_id() {
        let cluster = Lineage::of(&live("123", "789"));
        assert_eq!(cluster.relation(&live("123", "456")), Same);
        assert_eq!(cluster.relation(&live("abc", "abc")), Other);
        assert_eq!(cluster.relation(&Source { cluster_id: "2".into(), ..old("456") }), Other);
    }

    #[test]
    fn the_former_members_identify_any_old_backup() {
        let all_node_ids = Some(old("123456789").node_ids);
        let cluster = Lineage::of(&Source { all_node_ids, ..live("123", "789") });
        assert_eq!(cluster.relation(&old("456")), Same);
        assert_eq!(cluster.relation(&old("abc")), Other);
    }

    #[test]
    fn without_the_former_members_an_old_backup_can_stay_unknown() {
        let replaced = || Lineage::of(&live("123", "789"));
        assert_eq!(replaced().relation(&old("123")), Same);
        assert_eq!(replaced().relation(&old("756")), Same);
        assert_eq!(replaced().relation(&old("456")), Unknown);
        assert_eq!(replaced().with([&old("423"), &old("123")]).relation(&old("456")), Same);
        assert_eq!(replaced().with([&old("456")]).relation(&old("456")), Unknown);
        assert_eq!(Lineage::of(&live("abc", "abc")).relation(&old("456")), Other);
    }
}
