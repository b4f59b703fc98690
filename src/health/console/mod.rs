//! The document that the console shows. `http/console/assets/types.d.ts` describes it for the scripts.

mod gossip;
mod key;
mod ring;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

use self::gossip::{Downtime, Entry, Sight};
pub(crate) use self::key::KeyDocument;
use self::ring::Ring;
use super::Availability;
use super::advice::Advice;
use super::builds::Build;
use super::capacity::Capacity;
use super::commits::Commits;
use super::document::Grade;
use super::security::{Note, SecurityWarning};
use super::vitals::Vitals;
use super::zones::ZoneTolerance;
use crate::collections::SmallMap;
use crate::proto::{ClusterHealth, NodeHealth, NodeView, Repair};
use crate::protocol::control::Difference;
use crate::protocol::placement::View;

/// The state of the cluster, as one node has collected it.
#[derive(Debug, Serialize)]
pub(crate) struct State {
    served_by: String,
    cluster: String,
    /// The first line of `coterie status`.
    summary: String,
    tolerance: String,
    /// `None` if no member has a zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    zones: Option<ZoneTolerance>,
    security_warnings: Vec<SecurityWarning>,
    /// What `coterie status` says about disk space and healing.
    capacity_notes: Vec<String>,
    advice: Vec<Advice>,
    /// The bounds of the latency buckets.
    latency_bounds_micros: &'static [u64],
    /// In order of name.
    nodes: Vec<Node>,
    /// Newest first.
    events: Vec<Entry>,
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
    /// `None` if it did not answer over the internal port, or runs a build without the console.
    vitals: Option<Vitals>,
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

impl State {
    /// `vitals` is by node ID. `differences` and `ring` are those of the collecting node.
    pub(crate) fn new(
        verdict: ClusterHealth,
        availability: &Availability,
        zones: Option<ZoneTolerance>,
        mut vitals: BTreeMap<String, Vitals>,
        differences: &[Difference],
        ring: Option<&View>,
        latency_bounds_micros: &'static [u64],
    ) -> Self {
        let view = verdict.view.unwrap_or_default();
        let notes = verdict.nodes.iter().zip(&view.nodes);
        let notes = notes.map(|(it, node)| (it.name.as_str(), Note::parse(it, node)));
        let security_warnings = SecurityWarning::collect(notes);
        let capacity = Capacity::new(&view, ring, &vitals);
        let commits = Commits::of(&vitals);
        let events = gossip::timeline(&view, &mut vitals);
        let node = |(health, node): (NodeHealth, &NodeView)| {
            let id = &node.member().node_id;
            let own = node.status().and_then(|it| it.members.iter().find(|own| own.node_id == *id));
            Node {
                process: format!("{id}/{}", own.unwrap_or(node.member()).generation),
                zone: availability
                    .node(&health.name)
                    .map_or(&node.member().zone, |it| &it.zone)
                    .clone(),
                address: node.member().client_address.clone(),
                downtime: Downtime::of(&view, node),
                instead_of_removal: capacity
                    .instead_of_removal(&health.name)
                    .filter(|_| !node.member().reachable),
                grade: health.grade().into(),
                name: health.name,
                warnings: health.warnings,
                note: health.note,
                report: Report::of(node, &commits),
                vitals: vitals
                    .remove(id)
                    .filter(|_| node.report.is_some() && !node.direct)
                    .map(|it| Vitals { replica_lag: SmallMap::new(), ..it }),
                sees: gossip::sights(&view, node, differences),
            }
        };
        Self {
            nodes: verdict.nodes.into_iter().zip(&view.nodes).map(node).collect(),
            served_by: view.asked().name.clone(),
            cluster: view.asked().cluster_name.clone(),
            summary: match availability.counts() {
                Some(counts) => counts.headline(&verdict.summary),
                None => verdict.summary,
            },
            tolerance: verdict.tolerance,
            zones,
            security_warnings,
            capacity_notes: capacity.notes(),
            advice: capacity.advice().to_vec(),
            latency_bounds_micros,
            events,
            ring: ring.map(|ring| Ring::new(ring, &view, availability, &capacity)),
        }
    }
}

impl Report {
    fn of(node: &NodeView, commits: &Commits) -> Option<Self> {
        let status = node.status()?;
        let features = node.report.as_ref()?.features.clone().unwrap_or_default();
        let Repair { partitions, rebuilding, waits_for, whole, .. } =
            status.repair.clone().unwrap_or_default();
        Some(Self {
            build: Build::new(&status.version, commits.get(node), features).label(),
            uptime_ms: status.uptime_ms,
            hints: status.counters.unwrap_or_default().hints_held,
            partitions,
            in_sync: whole,
            rebuilding,
            rebuild_waits_for: waits_for,
        })
    }
}
