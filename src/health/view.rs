//! Queries on a collected view.

use std::sync::LazyLock;

use crate::proto::{
    ClusterView, CollectRequest, MemberStatus, NodeReport, NodeView, StatusResponse,
};

/// What a node answered, or why it did not.
pub(crate) struct Answer<T> {
    pub(crate) name: String,
    pub(crate) said: Result<T, String>,
}

impl ClusterView {
    /// The view of the node with this status, before any node has been queried.
    #[doc(hidden)]
    pub fn pending(status: StatusResponse) -> Self {
        // After bootstrap, a node that is neither in the ring nor running is not missed.
        let is_present = |it: &MemberStatus| it.home || it.reachable || it.state == "alive";
        let members = status.members.iter();
        let members = members.filter(|member| status.placement_number == 0 || is_present(member));
        let node = |member: &MemberStatus| NodeView {
            member: Some(member.clone()),
            error: "it was not queried".to_owned(),
            ..NodeView::default()
        };
        Self { nodes: members.map(node).collect(), status: Some(status), ..Self::default() }
    }

    /// The status of the node that collected the view.
    #[doc(hidden)]
    pub fn asked(&self) -> &StatusResponse {
        static ABSENT: LazyLock<StatusResponse> = LazyLock::new(StatusResponse::default);
        self.status.as_ref().unwrap_or(&ABSENT)
    }

    /// The statuses of the nodes that answered.
    #[doc(hidden)]
    pub fn statuses(&self) -> impl Iterator<Item = &StatusResponse> {
        self.nodes.iter().filter_map(NodeView::status)
    }

    /// The nodes that answered, with their reports.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (&NodeView, &NodeReport)> {
        self.nodes.iter().filter_map(|node| Some((node, node.report.as_ref()?)))
    }

    /// The report of the node that collected the view.
    pub(crate) fn own_report(&self) -> Option<&NodeReport> {
        let own = self.nodes.iter().find(|node| node.member().node_id == self.asked().node_id);
        own?.report.as_ref()
    }

    /// The ring member with this name. A replacement that is not admitted yet has the same name.
    #[doc(hidden)]
    pub fn ring_member(&self, name: &str) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.member().home && node.member().name == name)
    }

    /// One part of the report of the ring member with this name.
    pub(crate) fn answer_of<T>(
        &self,
        name: &str,
        part: impl FnOnce(&NodeReport) -> Option<T>,
    ) -> Answer<T> {
        let unknown =
            || Answer { name: name.to_owned(), said: Err("its address is unknown".into()) };
        self.ring_member(name).map_or_else(unknown, |node| node.answer(part))
    }

    /// The other ring members that answered and know `member`, and whether each can reach it.
    pub(super) fn observers<'a>(
        &'a self,
        member: &'a MemberStatus,
    ) -> impl Iterator<Item = (&'a str, bool)> {
        let is_bootstrapping = self.asked().placement_number == 0;
        let nodes = self.nodes.iter().filter(move |node| is_bootstrapping || node.member().home);
        let others = nodes.filter_map(NodeView::status).filter(|other| other.name != member.name);
        others.filter_map(|other| {
            let named = || other.members.iter().filter(|seen| seen.name == member.name);
            named().next()?;
            let reaches = named().any(|seen| seen.node_id == member.node_id && seen.reachable);
            Some((other.name.as_str(), reaches))
        })
    }

    /// Whether other members answered and none of them can reach `member`.
    pub(super) fn is_isolated(&self, member: &MemberStatus) -> bool {
        let mut observers = self.observers(member).peekable();
        observers.peek().is_some() && observers.all(|(_, reaches)| !reaches)
    }
}

impl NodeView {
    /// The node as the collecting node sees it.
    #[doc(hidden)]
    pub fn member(&self) -> &MemberStatus {
        static ABSENT: LazyLock<MemberStatus> = LazyLock::new(MemberStatus::default);
        self.member.as_ref().unwrap_or(&ABSENT)
    }

    /// The node's own status, if it answered.
    #[doc(hidden)]
    pub fn status(&self) -> Option<&StatusResponse> {
        self.report.as_ref()?.status.as_ref()
    }

    /// Whether the node is connected to the collecting node, but was not asked over that connection.
    pub(crate) fn is_unverified(&self) -> bool {
        self.direct && self.report.is_none() && self.member().reachable
    }

    /// One part of the node's report.
    pub(crate) fn answer<T>(&self, part: impl FnOnce(&NodeReport) -> Option<T>) -> Answer<T> {
        let said = match &self.report {
            Some(report) => part(report).ok_or_else(|| "its report is incomplete".to_owned()),
            None => Err(self.error.clone()),
        };
        Answer { name: self.member().name.clone(), said }
    }
}

impl CollectRequest {
    /// Asks for everything that shows which replicas are in sync.
    pub(crate) fn replicas() -> Self {
        Self { ring: true, hints: true, ..Self::default() }
    }
}
