//! A verdict in the form that `coterie status` and the admin port show.

use coterie_base::ColdSort as _;
use coterie_proto::{
    ClusterHealth, NodeHealth, NodeView, RedisRefusal, SecurityWarning, StatusResponse,
    ZoneTolerance, node_health,
};
use serde::Serialize;

use super::builds::{Build, ClusterLevel};
use super::capacity::DiskDocument;
use super::under_way::UnderWay;
use super::{gc_pauses, json};

/// The health of a cluster.
#[derive(Debug, Serialize)]
pub struct Health {
    pub cluster_id: String,
    /// Unlike the ID, it differs between clusters with the same configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_fingerprint: Option<String>,
    pub cluster_name: String,
    pub placement_number: u32,
    pub placement_hash: String,
    pub replicas: u32,
    pub partitions: u32,
    pub durability: String,
    #[serde(flatten)]
    pub level: ClusterLevel,
    /// `ok`, `changing`, `degraded`, `unavailable` or `not_bootstrapped`.
    pub verdict: String,
    /// `None` if the placement is unknown.
    pub under_replicated_partitions: Option<u32>,
    pub unavailable_partitions: Option<u32>,
    /// Whether everything is as it should be.
    pub fine: bool,
    /// Whether another node can be lost with every key still readable and writable by quorum.
    pub can_lose_another: bool,
    /// The first answer, in a sentence.
    pub summary: String,
    /// The second, in a sentence.
    pub tolerance: String,
    /// `None` if no member has a zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneTolerance>,
    /// The change of the ring that is under way.
    pub change: Option<UnderWay>,
    /// The members whose `security.mode` is permissive.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub permissive: Vec<String>,
    /// They change neither the verdict nor an exit code.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub security_warnings: Vec<SecurityWarning>,
    /// They change neither the verdict nor an exit code.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub redis_refusals: Vec<RedisRefusal>,
    /// They change neither the verdict nor an exit code.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gc_pauses: Vec<serde_json::Map<String, serde_json::Value>>,
    /// It changes neither the verdict nor an exit code.
    #[serde(flatten)]
    capacity: serde_json::Map<String, serde_json::Value>,
    /// Every member, the worst first.
    pub members: Vec<Row>,
}

/// What a member's row starts with; the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    /// It does not answer, or others cannot reach it.
    Down,
    /// It answers and is not as it should be.
    Impaired,
    /// As it should be.
    Fine,
}

/// A member, as it and the others see it.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// How it is.
    pub grade: Grade,
    /// Its name.
    pub name: String,
    /// Whether it may be a replica of something.
    pub home: bool,
    /// What is wrong with it, in phrases.
    pub troubles: Vec<String>,
    /// Where clients reach it.
    pub client_address: String,
    /// What it says of itself, if it answers.
    #[serde(rename = "says", serialize_with = "serialize_says")]
    pub status: Option<StatusResponse>,
    /// What it runs, if it answers.
    pub build: Option<Build>,
    /// How far its clock is ahead of the cluster's median clock, if that is known.
    pub clock_skew_ms: Option<i64>,
    /// `None` if it has not reported its disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskDocument>,
    /// A normal effect of joining, leaving or a ring change.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
}

/// What programs are shown of a node's own words.
#[derive(Serialize)]
struct Says<'a> {
    node_id: &'a str,
    version: &'a str,
    ready: bool,
    uptime_ms: u64,
    synced_commit: u64,
    gets: u64,
    puts: u64,
    failures: u64,
    in_flight: u64,
    hints_held: u64,
    hint_bytes: u64,
    hint_bytes_max: u64,
    hints_refused: u64,
    hints_written: u64,
    hints_replayed: u64,
    repairs_sent: u64,
    records_lost: u64,
    store_reads_failed: u64,
    partitions_lost: u64,
}

#[expect(clippy::ref_option, reason = "the signature that serde calls")]
fn serialize_says<S: serde::Serializer>(
    status: &Option<StatusResponse>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let says = status.as_ref().map(|status| {
        let counters = status.counters.unwrap_or_default();
        Says {
            node_id: &status.node_id,
            version: &status.version,
            ready: status.ready,
            uptime_ms: status.uptime_ms,
            synced_commit: status.synced_commit,
            gets: counters.gets,
            puts: counters.puts,
            failures: counters.failures,
            in_flight: counters.in_flight,
            hints_held: counters.hints_held,
            hint_bytes: counters.hint_bytes,
            hint_bytes_max: counters.hint_bytes_max,
            hints_refused: counters.hints_refused,
            hints_written: counters.hints_written,
            hints_replayed: counters.hints_replayed,
            repairs_sent: counters.repairs_sent,
            records_lost: counters.records_lost,
            store_reads_failed: counters.store_reads_failed,
            partitions_lost: counters.partitions_lost,
        }
    });
    says.serialize(serializer)
}

impl Health {
    pub fn new(health: &ClusterHealth) -> Self {
        let (view, asked) = (health.view(), health.view().asked());
        let nodes = health.nodes.iter().zip(&view.nodes);
        let mut members: Vec<Row> = nodes.map(|(it, node)| row(it, node)).collect();
        members.cold_sort_by(|a, b| (a.grade, &a.name).cmp(&(b.grade, &b.name)));
        let fingerprint = Some(health.cluster_fingerprint.clone());
        Self {
            cluster_id: asked.cluster_id.clone(),
            cluster_fingerprint: fingerprint.filter(|it| !it.is_empty()),
            cluster_name: asked.cluster_name.clone(),
            placement_number: asked.placement_number,
            placement_hash: asked.placement_hash.clone(),
            replicas: asked.replicas,
            partitions: asked.partitions,
            durability: asked.durability.clone(),
            level: ClusterLevel::of(members.iter().filter_map(|row| row.build.as_ref())),
            verdict: health.verdict().name(),
            under_replicated_partitions: health.partitions.map(|it| it.under_replicated),
            unavailable_partitions: health.partitions.map(|it| it.unavailable),
            fine: health.healthy,
            can_lose_another: health.can_lose_another,
            summary: health.summary.clone(),
            tolerance: health.tolerance.clone(),
            zones: health.zones.clone(),
            change: UnderWay::explained(health),
            permissive: health.permissive.clone(),
            security_warnings: health.security_warnings.clone(),
            redis_refusals: health.redis_refusals.clone(),
            gc_pauses: health.gc_pauses.iter().map(gc_pauses::document).collect(),
            capacity: json::capacity(health),
            members,
        }
    }
}

impl From<node_health::Grade> for Grade {
    fn from(grade: node_health::Grade) -> Self {
        match grade {
            node_health::Grade::Down => Self::Down,
            node_health::Grade::Impaired | node_health::Grade::Unspecified => Self::Impaired,
            node_health::Grade::Fine => Self::Fine,
        }
    }
}

fn row(verdict: &NodeHealth, node: &NodeView) -> Row {
    let report = node.report.as_ref();
    Row {
        grade: verdict.grade().into(),
        name: verdict.name.clone(),
        home: node.member().home,
        troubles: verdict.warnings.clone(),
        client_address: node.member().client_address.clone(),
        status: node.status().cloned(),
        build: report.and_then(Build::of),
        clock_skew_ms: verdict.clock_skew_ms,
        disk: report.and_then(|it| it.disk).map(DiskDocument::from),
        note: verdict.note.clone(),
    }
}
