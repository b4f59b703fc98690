//! Judges a collected view: the warnings of each node, and the summary of the cluster.

use super::availability::{Availability, Counts};
use super::causes::Causes;
use super::headline::NO_CLUSTER;
use super::ports::FullPort;
use super::replicas::{Node, pending_hints, shares_placement};
use super::tolerance::tolerance;
use super::under_way::UnderWay;
use super::vitals::DiskFault;
use super::{skew, slow};
use crate::proto::node_health::Grade;
use crate::proto::{ClusterHealth, ClusterView, NodeHealth, NodeView, Repair, StatusResponse};
use crate::protocol::control::Cause;
use crate::text::{count, grouped};

/// A write can reach a new replica before the placement version does, and then leaves a hint. Such
/// hints are expected during a ring change and for this long after it.
const HANDOFF_AFTER_CHANGE_MS: u64 = 10_000;

/// Follows the name of an observer, in a warning about a node.
pub(crate) const CANNOT_REACH: &str = " cannot reach it";

/// Judges a cluster by the reports of its nodes, and by the availability that follows from them.
pub(crate) fn judge(view: ClusterView, availability: &Availability) -> ClusterHealth {
    let (asked, change, median) = (view.asked(), UnderWay::in_view(&view), skew::median(&view));
    let causes = availability.causes();
    let judge_node = |node: &NodeView| {
        let replica = availability.node(&node.member().name);
        let is_outside_ring = !availability.nodes().is_empty()
            && replica.is_none()
            && !node.status().is_some_and(|it| causes.is_replacement(it));
        let mut health = if is_outside_ring {
            outsider(node)
        } else {
            member(&view, availability, node, replica, change.is_some())
        };
        health.clock_skew_ms = node.clock_offset_ms.map(|offset| offset.saturating_sub(median));
        let warning = health.clock_skew_ms.and_then(|ms| skew::warning(ms, view.max_skew_ms));
        // A skew within `clock.max_skew` is named, but leaves the cluster healthy.
        let is_far = health.clock_skew_ms.is_some_and(|ms| ms.unsigned_abs() > view.max_skew_ms);
        if health.grade() == Grade::Fine && (is_far || !health.warnings.is_empty()) {
            health.set_grade(Grade::Impaired);
        }
        health.warnings.extend(warning);
        health
    };
    let nodes: Vec<NodeHealth> = view.nodes.iter().map(judge_node).collect();
    let ((summary, healthy), (tolerance, can_lose_another)) = match availability.counts() {
        Some(counts) => (
            summary(&view, availability, &nodes, change.as_ref(), counts),
            tolerance(&view, availability),
        ),
        None if causes.is_replacement(asked) && asked.cluster_id.is_empty() => {
            let summary = format!("{NO_CLUSTER}a node is {}", asked.not_ready_because);
            ((summary, false), (format!("No: {} serves no requests.", asked.name), false))
        }
        None if causes.is_replacement(asked) => {
            let unknown = format!("Unknown: {} is not a member yet; ask another node.", asked.name);
            let summary = format!("DEGRADED: a node is {}", asked.not_ready_because);
            ((summary, false), (unknown, false))
        }
        None => {
            let because = &asked.not_ready_because;
            let summary =
                format!("NOT BOOTSTRAPPED: the cluster does not serve requests yet ({because})");
            ((summary, false), (format!("No: {} knows no cluster yet.", asked.name), false))
        }
    };
    ClusterHealth { healthy, can_lose_another, summary, tolerance, nodes, view: Some(view) }
}

/// Whether a node's hints are so close to their bound that some may be refused already: a hint that
/// does not fit is refused while smaller ones still do.
pub fn has_no_room(bytes: u64, bytes_max: u64) -> bool {
    bytes_max > 0 && bytes >= bytes_max / 10 * 9
}

/// The reason of a replacement that names a `[recovery]` setting as its way out.
fn needs_operator(view: &ClusterView, causes: &Causes) -> Option<String> {
    let waiting = view.statuses().find(|it| causes.of(it).is_some_and(Cause::needs_consent));
    waiting.map(|status| format!("a node is {}", status.not_ready_because))
}

/// Whether pending hints are a normal effect of a ring change.
fn expects_hints(view: &ClusterView, is_changing: bool) -> bool {
    is_changing || view.since_change_ms.is_some_and(|ms| ms < HANDOFF_AFTER_CHANGE_MS)
}

/// No data depends on a node outside the ring, so its state is not a warning.
fn outsider(node: &NodeView) -> NodeHealth {
    let reason = node.status().map(|status| status.not_ready_because.as_str());
    let note = reason.filter(|reason| !reason.is_empty()).unwrap_or("not in the ring").to_owned();
    let name = node.member().name.clone();
    NodeHealth { name, grade: Grade::Fine.into(), note, ..NodeHealth::default() }
}

/// `replica` is the ring member with the node's name, which the node may only be waiting to replace.
fn member(
    view: &ClusterView,
    availability: &Availability,
    node: &NodeView,
    replica: Option<&Node>,
    is_changing: bool,
) -> NodeHealth {
    let (member, causes) = (node.member(), availability.causes());
    let (mut warnings, mut notes) = (Vec::new(), Vec::new());
    match member.state.as_str() {
        "alive" => {}
        "unknown" => warnings.push("never seen".to_owned()),
        state => warnings.push(format!("{state} in gossip")),
    }
    let cut_off = view.observers(member).filter(|(_, reaches)| !reaches);
    warnings.extend(cut_off.map(|(observer, _)| format!("{observer}{CANNOT_REACH}")));
    let grade = match node.status() {
        None if node.is_unverified() && warnings.is_empty() => {
            let error = &node.error;
            warnings
                .push(format!("is connected, but not reachable at its client address: {error}"));
            Grade::Impaired
        }
        None => {
            warnings.push("does not answer".to_owned());
            Grade::Down
        }
        Some(status) => {
            if is_changing && member.home && causes.waits_for_ring_change(status) {
                notes.push(status.not_ready_because.clone());
            } else if !status.ready {
                warnings.push(format!("not ready: {}", status.not_ready_because));
            }
            warnings.extend(own_troubles(view.asked(), status, causes));
            Grade::Fine
        }
    };
    match replica {
        Some(replica) if member.home => {
            if node.status().is_some_and(|status| status.ready) {
                warnings.extend(replica_troubles(replica));
            }
            warnings.extend(replica.namesake.map(namesake_warning));
            warnings.extend(slow::warning(&replica.slow_according_to));
            let list = if expects_hints(view, is_changing) { &mut notes } else { &mut warnings };
            list.extend((replica.pending_hints > 0).then(|| pending_hints(replica.pending_hints)));
            list.extend(availability.missed_writes(&replica.name));
        }
        Some(_) if !node.status().is_some_and(|it| causes.is_replacement(it)) => {
            warnings.push("has the name of a member, but another node ID".to_owned());
        }
        Some(_) | None => {}
    }
    let (name, grade, note) = (member.name.clone(), grade.into(), notes.join("; "));
    NodeHealth { name, grade, warnings, note, clock_skew_ms: None }
}

fn namesake_warning(address: std::net::SocketAddr) -> String {
    format!(
        "meets another cluster of the same name at {address}: stop the node that started on an \
         empty or foreign data directory, and start it on an empty one with a running member in \
         bootstrap.seeds"
    )
}

/// What makes a node refuse requests although it is ready.
fn replica_troubles(replica: &Node) -> impl Iterator<Item = String> {
    let full = (replica.disk_fault == Some(DiskFault::Full))
        .then_some("has a full disk (storage.min_free)");
    let unconfirmed = (!replica.is_confirmed)
        .then_some("serves no strict requests until a majority has confirmed it");
    let others = unconfirmed.into_iter().chain(replica.clock_fault.map(skew::refusal));
    let ports = replica.full_ports.iter().map(FullPort::warning);
    full.into_iter().chain(others).map(str::to_owned).chain(ports)
}

fn own_troubles(asked: &StatusResponse, status: &StatusResponse, causes: &Causes) -> Vec<String> {
    let mut troubles = Vec::new();
    if !shares_placement(asked, status) && !causes.is_replacement(status) {
        troubles.push(format!("has a different placement (version {})", status.placement_number));
    }
    if !status.rebuilding.is_empty() {
        troubles.push(status.rebuilding.clone());
    }
    let counters = status.counters.unwrap_or_default();
    if has_no_room(counters.hint_bytes, counters.hint_bytes_max) {
        troubles.push("is almost out of space for hints (hints.max_bytes)".to_owned());
    }
    if counters.records_lost > 0 {
        let records = count(counters.records_lost, "damaged record");
        troubles.push(format!("found {records} on its disk"));
    }
    if counters.store_reads_failed > 0 {
        let times = count(counters.store_reads_failed, "time");
        troubles.push(format!(
            "could not read its disk {times}: if this continues, restart it with an empty data \
             directory to rebuild it from the other replicas"
        ));
    }
    // The sentence of a lost disk says it, and more.
    let rebuilds = |repair: &&Repair| {
        // A node that waits to join is home to nothing yet.
        repair.rebuilding > 0 && repair.partitions > 0 && status.rebuilding.is_empty()
    };
    if let Some(repair) = status.repair.as_ref().filter(rebuilds) {
        let partitions = count(repair.partitions, "partition");
        let (left, from) = (grouped(repair.rebuilding), repair.waits_for.join(", "));
        troubles.push(format!("is rebuilding {left} of {partitions}, waiting for {from}"));
    }
    troubles
}

/// The summary, and whether the cluster is healthy.
fn summary(
    view: &ClusterView,
    availability: &Availability,
    nodes: &[NodeHealth],
    change: Option<&UnderWay>,
    counts: Counts,
) -> (String, bool) {
    let names = |select: &dyn Fn(&NodeHealth) -> bool| {
        let selected = nodes.iter().filter(|node| select(node));
        selected.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let down = names(&|node| node.grade() == Grade::Down);
    let impaired = names(&|node| node.grade() == Grade::Impaired);
    let moving = names(&|node| view.ring_member(&node.name).is_none());
    let is_slow = |node: &Node| !node.slow_according_to.is_empty();
    let slow = names(&|node| availability.node(&node.name).is_some_and(is_slow));
    let groups = [("down: ", down), ("warnings on ", impaired), ("slow: ", slow)].into_iter();
    let groups = groups.filter(|(_, names)| !names.is_empty());
    let groups: Vec<String> = groups.map(|(label, names)| format!("{label}{names}")).collect();
    let rule =
        if availability.needs_two_zones() { " in two zones (replication.min_zones)" } else { "" };
    let cause = needs_operator(view, availability.causes())
        .or_else(|| (!groups.is_empty()).then(|| groups.join("; ")))
        .or_else(|| {
            (counts.unavailable > 0).then(|| format!("too few replicas are in sync{rule}"))
        });
    // The target of a hint is unknown if its holder was queried at its client address.
    let has_hints = view.statuses().any(|it| it.counters.unwrap_or_default().hints_held > 0)
        || nodes.iter().any(|node| !node.note.is_empty());
    let all = match nodes.len() {
        1 => "the only node is healthy".to_owned(),
        all => format!("all {all} nodes are healthy"),
    };
    let summary = match (cause, change) {
        (Some(cause), _) => format!("DEGRADED: {}{cause}", counts.outage()),
        (None, Some(change)) => {
            format!("CHANGING: {all}, and the ring is changing {}", change.way())
        }
        (None, None) if !moving.is_empty() => {
            format!("CHANGING: {all}; joining or leaving: {moving}")
        }
        (None, None) if has_hints && expects_hints(view, false) => {
            format!("CHANGING: {all}, and hints from the ring change are being delivered")
        }
        (None, None) if has_hints => "DEGRADED: hints are pending".to_owned(),
        (None, None) if counts.under_replicated > 0 => match availability.comparison() {
            Some(what) if expects_hints(view, false) => format!("CHANGING: replicas {what}"),
            Some(what) => format!("DEGRADED: replicas {what}"),
            None => "DEGRADED: some replicas are not in sync".to_owned(),
        },
        (None, None) => return (format!("OK: {all}"), true),
    };
    (summary, false)
}
