//! Queries on the messages of `status`, and constructors that need nothing but messages. They serve the
//! node and the command line, and are no API.

use std::sync::LazyLock;

use bytes::Bytes;

use super::request_details::Scope;
use super::top_key::Kind;
use super::{
    Advice, Capacity, ClusterHealth, ClusterView, CollectRequest, MemberStatus, NodeReport,
    NodeView, NotReadyCause, OutlookRequest, PeerObservations, Problem, ReplicaState, ReturnedData,
    RingChange, StatusResponse, TopKey, Verdict, WayOut,
};

#[doc(hidden)]
impl ClusterView {
    /// The view of the node with this status, before any node has been queried.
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
    pub fn asked(&self) -> &StatusResponse {
        static ABSENT: LazyLock<StatusResponse> = LazyLock::new(StatusResponse::default);
        self.status.as_ref().unwrap_or(&ABSENT)
    }

    /// The statuses of the nodes that answered.
    pub fn statuses(&self) -> impl Iterator<Item = &StatusResponse> {
        self.nodes.iter().filter_map(NodeView::status)
    }

    /// The nodes that answered, with their reports.
    pub fn reports(&self) -> impl Iterator<Item = (&NodeView, &NodeReport)> {
        self.nodes.iter().filter_map(|node| Some((node, node.report.as_ref()?)))
    }

    /// The report of the node that collected the view.
    pub fn own_report(&self) -> Option<&NodeReport> {
        let own = self.nodes.iter().find(|node| node.member().node_id == self.asked().node_id);
        own?.report.as_ref()
    }

    /// The ring member with this name. A replacement that is not admitted yet has the same name.
    pub fn ring_member(&self, name: &str) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.member().home && node.member().name == name)
    }

    /// The other ring members that answered and know `member`, and whether each can reach it.
    pub fn observers<'a>(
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
    pub fn is_isolated(&self, member: &MemberStatus) -> bool {
        let mut observers = self.observers(member).peekable();
        observers.peek().is_some() && observers.all(|(_, reaches)| !reaches)
    }
}

#[doc(hidden)]
impl NodeView {
    /// The node as the collecting node sees it.
    pub fn member(&self) -> &MemberStatus {
        static ABSENT: LazyLock<MemberStatus> = LazyLock::new(MemberStatus::default);
        self.member.as_ref().unwrap_or(&ABSENT)
    }

    /// The node's own status, if it answered.
    pub fn status(&self) -> Option<&StatusResponse> {
        self.report.as_ref()?.status.as_ref()
    }

    /// Whether the node is connected to the collecting node, but was not asked over that connection.
    pub fn is_unverified(&self) -> bool {
        self.direct && self.report.is_none() && self.member().reachable
    }
}

#[doc(hidden)]
impl CollectRequest {
    /// Asks for everything that shows which replicas are in sync.
    pub fn replicas() -> Self {
        Self { ring: true, hints: true, ..Self::default() }
    }
}

#[doc(hidden)]
impl NodeReport {
    pub fn peers(&self) -> &PeerObservations {
        static ABSENT: LazyLock<PeerObservations> = LazyLock::new(PeerObservations::default);
        self.peers.as_ref().unwrap_or(&ABSENT)
    }

    /// Whether the node is ready, or refuses only writes because its disk is full.
    pub fn is_up(&self) -> bool {
        self.status.as_ref().is_some_and(StatusResponse::is_up)
    }

    pub fn is_rebuilding(&self) -> bool {
        self.replica.as_ref().is_some_and(|it| !it.rebuilding.is_empty())
    }

    /// The host and port for Redis clients.
    pub fn redis_address(&self) -> Option<(String, u16)> {
        let ports = self.ports.as_ref().filter(|it| !it.redis_host.is_empty())?;
        Some((ports.redis_host.clone(), ports.redis_port.try_into().ok()?))
    }

    pub fn is_redis_closed(&self) -> bool {
        self.ports.as_ref().is_some_and(|it| it.is_redis_closed)
    }

    /// Whether the node needs no command to join. `None` unless it waits to join.
    pub fn joins_by_itself(&self) -> Option<bool> {
        self.membership.as_ref()?.joins_by_itself
    }
}

#[doc(hidden)]
impl StatusResponse {
    /// See [`NodeReport::is_up`].
    pub fn is_up(&self) -> bool {
        self.ready || self.not_ready_cause() == NotReadyCause::DiskFull
    }

    /// Whether the node waits to be admitted in place of a member.
    pub fn is_replacement(&self) -> bool {
        self.not_ready_cause() == NotReadyCause::Replacing || self.needs_consent()
    }

    /// Whether it is a replacement that only a `[recovery]` setting lets in.
    pub fn needs_consent(&self) -> bool {
        use NotReadyCause::{NeedsLossConsent, NeedsRollbackConsent};
        matches!(self.not_ready_cause(), NeedsRollbackConsent | NeedsLossConsent)
    }

    /// Whether the node is not ready only because it is joining or leaving.
    pub fn waits_for_ring_change(&self) -> bool {
        let own = self.members.iter().find(|member| member.node_id == self.node_id);
        let is_relay = self.not_ready_cause() == NotReadyCause::RingChange;
        let is_moving = |own: &MemberStatus| !own.home || (own.relay && is_relay);
        !self.ready && !self.is_replacement() && own.is_some_and(is_moving)
    }
}

#[doc(hidden)]
impl ReplicaState {
    /// Whether its disk is readable, and is known not to have been rolled back.
    pub fn is_sound(&self) -> bool {
        self.is_confirmed && !self.is_disk_unreadable
    }
}

#[doc(hidden)]
impl Verdict {
    /// How a summary starts.
    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Changing => "CHANGING",
            Self::Degraded => "DEGRADED",
            Self::Unavailable => "UNAVAILABLE",
            Self::NotBootstrapped => "NOT BOOTSTRAPPED",
            Self::Unspecified => "UNKNOWN",
        }
    }

    /// Its name in JSON.
    pub fn name(self) -> String {
        self.word().to_lowercase().replace(' ', "_")
    }
}

#[doc(hidden)]
impl ClusterHealth {
    pub fn view(&self) -> &ClusterView {
        static ABSENT: LazyLock<ClusterView> = LazyLock::new(ClusterView::default);
        self.view.as_ref().unwrap_or(&ABSENT)
    }

    pub fn capacity(&self) -> &Capacity {
        static ABSENT: LazyLock<Capacity> = LazyLock::new(Capacity::default);
        self.capacity.as_ref().unwrap_or(&ABSENT)
    }

    /// What nodes keep from before their removal, with their names.
    pub fn returned(&self) -> impl Iterator<Item = (&str, &ReturnedData)> {
        let reports = self.view().reports();
        reports.filter_map(|(node, own)| Some((&*node.member().name, own.returned.as_ref()?)))
    }
}

#[doc(hidden)]
impl Problem {
    /// Whether the cluster works, and commands pass, if it is left alone.
    pub fn can_wait(self) -> bool {
        matches!(
            self,
            Self::FewCopies | Self::Hold | Self::Healed | Self::Exposed | Self::RolledBack
        )
    }
}

#[doc(hidden)]
impl Advice {
    pub fn new(problem: Problem, goal: String, ways_out: Vec<WayOut>) -> Option<Self> {
        (!ways_out.is_empty()).then_some(Self { problem: problem.into(), goal, ways_out })
    }

    /// A sentence, or a list with a heading.
    pub fn lines(&self) -> Vec<String> {
        if let [only] = &self.ways_out[..] {
            return vec![format!("{}, {}.", self.goal, only.text)];
        }
        let items = self.ways_out.iter().map(|it| format!("  - {}", it.text));
        std::iter::once(format!("{}, do one of these:", self.goal)).chain(items).collect()
    }

    /// The ways out as the end of a sentence.
    pub fn in_line(&self) -> String {
        self.ways_out.iter().map(|it| it.text.as_str()).collect::<Vec<_>>().join("; or ")
    }
}

#[doc(hidden)]
impl WayOut {
    /// Adds to the phrase, where a list of several ways would leave its purpose open.
    #[must_use]
    pub fn followed_by(self, words: &str) -> Self {
        Self { text: format!("{} {words}", self.text), ..self }
    }
}

#[doc(hidden)]
impl Scope {
    pub fn label(self) -> String {
        self.as_str_name().to_lowercase()
    }
}

#[doc(hidden)]
impl Capacity {
    pub fn advice_on(&self, problem: Problem) -> Option<&Advice> {
        self.advice.iter().find(|it| it.problem() == problem)
    }

    /// Whether the current ring change has a receiver that is low on space.
    pub fn is_stalled(&self) -> bool {
        !self.receivers_low_on_space.is_empty()
    }

    /// Whether the current ring change is stalled, and another may start before it ends.
    pub fn allows_further_change(&self) -> bool {
        self.further_changes.is_some_and(|count| count > 0)
    }

    pub fn advice_on_absence(&self) -> Option<&Advice> {
        self.advice_on(Problem::Down).or(self.advice_on(Problem::CutOff))
    }
}

#[doc(hidden)]
impl TopKey {
    pub fn new(kind: Kind, name: Bytes, database: u32) -> Self {
        Self { kind: kind.into(), name, database, replicas: Vec::new() }
    }

    /// What tells it from all others.
    pub fn id(&self) -> (i32, u32, Bytes) {
        (self.kind, self.database, self.name.clone())
    }
}

impl From<RingChange> for OutlookRequest {
    fn from(change: RingChange) -> Self {
        Self { change: Some(change), removal: String::new() }
    }
}
