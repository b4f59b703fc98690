//! The partition counts of the last collection, and whether they still apply.

use std::sync::Mutex;

use coterie_base::sync::lock;
use coterie_health::Judgement;
use coterie_proto::{PartitionCounts, StatusResponse, ZoneTolerance};

/// What a scrape exports.
#[derive(Clone)]
pub(crate) struct Gauges {
    pub(crate) cluster: PartitionCounts,
    /// The partitions that are unavailable through this node.
    pub(crate) without_quorum: usize,
    pub(crate) zones: Option<ZoneTolerance>,
}

/// The result of the last collection.
#[derive(Default)]
pub(crate) struct LastGauges(Mutex<Option<(OwnState, Gauges)>>);

/// The part of this node's status that outdates a collection when it changes.
#[derive(PartialEq, Eq)]
struct OwnState {
    is_ready: bool,
    versions: Vec<String>,
    reachable: Vec<String>,
}

impl LastGauges {
    /// `status` is this node's at the time of the collection.
    pub(crate) fn set(&self, status: &StatusResponse, gauges: Option<Gauges>) {
        *lock(&self.0) = gauges.map(|it| (OwnState::new(status), it));
    }

    /// `None` if this node's current `status` outdates them.
    pub(crate) fn get(&self, status: &StatusResponse) -> Option<Gauges> {
        let last = lock(&self.0);
        let (state, gauges) = last.as_ref()?;
        (*state == OwnState::new(status)).then(|| gauges.clone())
    }
}

impl Gauges {
    /// `None` if the placement is unknown.
    pub(crate) fn new(Judgement { health, availability }: &Judgement) -> Option<Self> {
        let without_quorum = availability.unavailable_through(&health.view().asked().name).len();
        Some(Self { cluster: health.partitions?, without_quorum, zones: health.zones.clone() })
    }
}

impl OwnState {
    fn new(status: &StatusResponse) -> Self {
        let reachable = status.members.iter().filter(|member| member.reachable);
        Self {
            is_ready: status.ready,
            versions: status.change.iter().flat_map(|change| change.live.clone()).collect(),
            reachable: reachable.map(|member| member.node_id.clone()).collect(),
        }
    }
}
