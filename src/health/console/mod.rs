//! The document that the console shows. `ports/http/console/assets/types.d.ts` describes it for the scripts.

mod gossip;
mod key;
mod ring;
#[cfg(test)]
mod tests;

use coterie_proto::{NodeHealth, NodeReport, NodeView, Repair, SecurityWarning, ZoneTolerance};
use coterie_protocol::control::Difference;
use coterie_protocol::ring::View;
use serde::Serialize;
use serde_json::{Map, Value, json};

use self::gossip::{Downtime, Sight, TimelineEntry};
pub use self::key::KeyDocument;
use self::ring::Ring;
use super::builds::Build;
use super::capacity;
use super::capacity::instead_of_removal;
use super::document::Grade;
use super::judge::Judgement;
use super::verdict::headline;

/// The state of the cluster, as one node has collected it.
#[derive(Debug, Serialize)]
pub struct ConsoleState {
    served_by: String,
    cluster: String,
    /// As in the JSON of `coterie status`.
    verdict: String,
    /// The first line of `coterie status`.
    summary: String,
    can_lose_another: bool,
    tolerance: String,
    /// `None` if no member has a zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    zones: Option<ZoneTolerance>,
    security_warnings: Vec<SecurityWarning>,
    /// What `coterie status` says about disk space and healing.
    capacity_notes: Vec<String>,
    advice: Value,
    /// The bounds of the latency buckets.
    latency_bounds_micros: &'static [u64],
    /// In order of name.
    nodes: Vec<Node>,
    /// Newest first.
    events: Vec<TimelineEntry>,
    /// `None` before bootstrap.
    ring: Option<Ring>,
}

#[derive(Debug, Serialize)]
struct Node {
    name: String,
    /// Differs after a restart, when the counters start from zero again.
    process: String,
    zone: String,
    /// Where clients reach it. It is empty if the collecting node has never seen it.
    address: String,
    /// `None` if it answered, or no node has declared it down yet.
    downtime: Option<Downtime>,
    /// What to do instead of removing it, if it is down.
    #[serde(skip_serializing_if = "Option::is_none")]
    instead_of_removal: Option<&'static str>,
    grade: Grade,
    warnings: Vec<String>,
    note: String,
    /// `None` if it did not answer.
    report: Option<Report>,
    /// The figures for the charts. `None` if it did not report them.
    vitals: Option<Value>,
    /// How it sees each of the nodes, in their order.
    sees: Vec<Option<Sight>>,
}

#[derive(Debug, Serialize)]
struct Report {
    build: String,
    uptime_ms: u64,
    hints: u64,
    partitions: u64,
    in_sync: u64,
    rebuilding: u64,
    rebuild_waits_for: Vec<String>,
}

impl ConsoleState {
    /// `differences` and `ring` are those of the collecting node.
    pub fn new(
        judgement: &Judgement,
        differences: &[Difference],
        ring: Option<&View>,
        latency_bounds_micros: &'static [u64],
    ) -> Self {
        let Judgement { health: verdict, availability } = judgement;
        let (view, capacity) = (verdict.view(), verdict.capacity());
        let node = |(health, node): (&NodeHealth, &NodeView)| {
            let id = &node.member().node_id;
            let own = node.status().and_then(|it| it.members.iter().find(|own| own.node_id == *id));
            Node {
                process: format!("{id}/{}", own.unwrap_or(node.member()).generation),
                zone: availability
                    .node(&health.name)
                    .map_or(&node.member().zone, |it| &it.zone)
                    .clone(),
                address: node.member().client_address.clone(),
                downtime: Downtime::of(view, node),
                instead_of_removal: instead_of_removal(capacity, &health.name)
                    .filter(|_| !node.member().reachable),
                grade: health.grade().into(),
                name: health.name.clone(),
                warnings: health.warnings.clone(),
                note: health.note.clone(),
                report: node.report.as_ref().and_then(Report::of),
                vitals: node.report.as_ref().and_then(vitals),
                sees: gossip::sights(view, node, differences),
            }
        };
        Self {
            nodes: verdict.nodes.iter().zip(&view.nodes).map(node).collect(),
            served_by: view.asked().name.clone(),
            cluster: view.asked().cluster_name.clone(),
            verdict: verdict.verdict().name(),
            summary: headline(verdict),
            can_lose_another: verdict.can_lose_another,
            tolerance: verdict.tolerance.clone(),
            zones: verdict.zones.clone(),
            security_warnings: verdict.security_warnings.clone(),
            capacity_notes: capacity::notes(verdict),
            advice: super::json::advice(&capacity.advice),
            latency_bounds_micros,
            events: gossip::timeline(view),
            ring: ring.map(|ring| Ring::new(ring, judgement)),
        }
    }
}

fn vitals(report: &NodeReport) -> Option<Value> {
    let (status, mut fields) = (report.status.as_ref()?, json!(report.workload.as_ref()?));
    let (counters, hints) = (status.counters.unwrap_or_default(), report.peers().hints.iter());
    let hints = hints.map(|it| (it.target.clone(), json!({"count": it.hints, "bytes": it.bytes})));
    fields["uptime_ms"] = status.uptime_ms.into();
    fields["disk"] = json!(report.disk);
    fields["hints"] = hints.collect::<Map<_, _>>().into();
    fields["hints_replayed"] = counters.hints_replayed.into();
    fields["read_repairs"] = counters.repairs_sent.into();
    fields["hears"] = json!(report.peers().hears);
    Some(fields)
}

impl Report {
    fn of(report: &NodeReport) -> Option<Self> {
        let status = report.status.as_ref()?;
        let Repair { partitions, rebuilding, waits_for, whole, .. } =
            status.repair.clone().unwrap_or_default();
        Some(Self {
            build: Build::of(report).map_or_default(|build| build.label()),
            uptime_ms: status.uptime_ms,
            hints: status.counters.unwrap_or_default().hints_held,
            partitions,
            in_sync: whole,
            rebuilding,
            rebuild_waits_for: waits_for,
        })
    }
}
