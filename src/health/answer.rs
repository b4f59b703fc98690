//! What one node of a collected view has answered.

use coterie_proto::{ClusterView, NodeReport, NodeView};

/// What a node answered, or why it did not.
pub struct Answer<T> {
    pub name: String,
    pub said: Result<T, String>,
}

impl<T> Answer<T> {
    /// One part of a node's report.
    pub fn of(node: &NodeView, part: impl FnOnce(&NodeReport) -> Option<T>) -> Self {
        let said = match &node.report {
            Some(report) => part(report).ok_or_else(|| "its report is incomplete".to_owned()),
            None => Err(node.error.clone()),
        };
        Self { name: node.member().name.clone(), said }
    }

    /// The same for the ring member with this name.
    pub(crate) fn of_member(
        view: &ClusterView,
        name: &str,
        part: impl FnOnce(&NodeReport) -> Option<T>,
    ) -> Self {
        let unknown = || Self { name: name.to_owned(), said: Err("its address is unknown".into()) };
        view.ring_member(name).map_or_else(unknown, |node| Self::of(node, part))
    }
}
