//! Judges a collected view: is the cluster healthy, and can it tolerate a node failure?

use std::cmp::Ordering;

use super::skew;
use super::under_way::UnderWay;
use crate::proto::node_health::Grade;
use crate::proto::{
    ClusterHealth, ClusterView, MemberStatus, NodeHealth, NodeView, Repair, StatusResponse,
};
use crate::protocol::control::WAITING_TO_REPLACE;
use crate::text::{count, grouped};

/// A write can reach a new replica before the placement version does, and then leaves a hint. Such
/// hints are expected during a ring change and for this long after it.
const HANDOFF_AFTER_CHANGE_MS: u64 = 10_000;

const NOTHING_LOST: &str = " No acknowledged write is lost";

/// Whether a node's replicas can serve requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replicas {
    Available,
    Unavailable,
    Unknown,
}

/// Judges a cluster by the reports of its nodes.
pub(crate) fn judge(view: ClusterView) -> ClusterHealth {
    let (asked, change, median) = (view.asked(), UnderWay::in_view(&view), skew::median(&view));
    let judge_node = |node: &NodeView| {
        let (mut health, replicas) = if is_outside_ring(&view, node) {
            (outsider(node), Replicas::Unavailable)
        } else {
            member(&view, node, change.is_some())
        };
        health.clock_skew_ms = node.clock_offset_ms.map(|offset| offset.saturating_sub(median));
        let warning = health.clock_skew_ms.and_then(|ms| skew::warning(ms, view.max_skew_ms));
        health.warnings.extend(warning);
        if health.grade() == Grade::Fine && !health.warnings.is_empty() {
            health.set_grade(Grade::Impaired);
        }
        (health, replicas)
    };
    let (nodes, replicas): (Vec<_>, Vec<_>) = view.nodes.iter().map(judge_node).unzip();
    let (summary, healthy, (tolerance, can_lose_another)) = if is_replacement(asked) {
        let tolerance = format!("Unknown: {} is not a member yet; ask another node.", asked.name);
        (needs_operator(&view).unwrap_or_else(|| waiting(asked)), false, (tolerance, false))
    } else if asked.placement_number == 0 {
        let because = &asked.not_ready_because;
        let summary =
            format!("NOT BOOTSTRAPPED: the cluster does not serve requests yet ({because})");
        (summary, false, ("Nothing is stored yet.".to_owned(), false))
    } else {
        let (summary, healthy) = summary(&view, &nodes, change.as_ref());
        (needs_operator(&view).unwrap_or(summary), healthy, fault_tolerance(&view, &replicas))
    };
    ClusterHealth { healthy, can_lose_another, summary, tolerance, nodes, view: Some(view) }
}

/// Whether a node's hints are so close to their bound that some may be refused already: a hint that
/// does not fit is refused while smaller ones still do.
pub fn has_no_room(bytes: u64, bytes_max: u64) -> bool {
    bytes_max > 0 && bytes >= bytes_max / 10 * 9
}

/// Whether a node waits to join or has just left. A replacement for a member's lost disk is neither.
fn is_outside_ring(view: &ClusterView, node: &NodeView) -> bool {
    view.asked().placement_number > 0
        && view.ring_member(&node.member().name).is_none()
        && !node.status().is_some_and(is_replacement)
}

/// Whether a node waits to be admitted in place of a member's disk.
fn is_replacement(status: &StatusResponse) -> bool {
    status.not_ready_because.starts_with(WAITING_TO_REPLACE)
}

/// The summary of a cluster in which a replacement names a `[recovery]` setting as its way out.
fn needs_operator(view: &ClusterView) -> Option<String> {
    let names_setting = |status: &&StatusResponse| status.not_ready_because.contains("recovery.");
    view.statuses().filter(|status| is_replacement(status)).find(names_setting).map(waiting)
}

fn waiting(replacement: &StatusResponse) -> String {
    format!("DEGRADED: a node is {}", replacement.not_ready_because)
}

/// No data depends on a node outside the ring, so its state is not a warning.
fn outsider(node: &NodeView) -> NodeHealth {
    let reason = node.status().map(|status| status.not_ready_because.as_str());
    let note = reason.filter(|reason| !reason.is_empty()).unwrap_or("not in the ring").to_owned();
    let name = node.member().name.clone();
    NodeHealth { name, grade: Grade::Fine.into(), note, ..NodeHealth::default() }
}

fn member(view: &ClusterView, node: &NodeView, is_changing: bool) -> (NodeHealth, Replicas) {
    let member = node.member();
    let (mut warnings, mut notes) = (Vec::new(), Vec::new());
    match member.state.as_str() {
        "alive" => {}
        "unknown" => warnings.push("never seen".to_owned()),
        state => warnings.push(format!("{state} in gossip")),
    }
    let cut_off = view.observers(member).filter(|(_, reaches)| !reaches);
    warnings.extend(cut_off.map(|(observer, _)| format!("{observer} cannot reach it")));
    let (grade, replicas) = match node.status() {
        None if node.is_unverified() && warnings.is_empty() => {
            let error = &node.error;
            warnings
                .push(format!("is connected, but not reachable at its client address: {error}"));
            (Grade::Impaired, Replicas::Unknown)
        }
        None => {
            warnings.push("does not answer".to_owned());
            (Grade::Down, Replicas::Unavailable)
        }
        Some(status) => {
            let is_moving = is_changing && waits_for_ring_change(status);
            if is_moving {
                notes.push(status.not_ready_because.clone());
            } else if !status.ready {
                warnings.push(format!("not ready: {}", status.not_ready_because));
            }
            let hints = status.counters.unwrap_or_default().hints_held;
            if hints > 0 {
                let holds = format!("holds {} for other nodes", count(hints, "hint"));
                let has_changed =
                    view.since_change_ms.is_some_and(|ms| ms < HANDOFF_AFTER_CHANGE_MS);
                let list = if is_changing || has_changed { &mut notes } else { &mut warnings };
                list.push(holds);
            }
            warnings.extend(own_troubles(view.asked(), status));
            // A copy that is being rebuilt does not count toward a quorum.
            let is_rebuilding = !status.rebuilding.is_empty()
                || status.repair.as_ref().is_some_and(|repair| repair.rebuilding > 0);
            let serves = (status.ready || is_moving) && !is_rebuilding && !view.is_isolated(member);
            (Grade::Fine, if serves { Replicas::Available } else { Replicas::Unavailable })
        }
    };
    let (name, grade, note) = (member.name.clone(), grade.into(), notes.join("; "));
    (NodeHealth { name, grade, warnings, note, clock_skew_ms: None }, replicas)
}

/// Whether a node is not ready only because it is joining or leaving. Those reasons start with its
/// name in every build; failures such as a full disk do not.
fn waits_for_ring_change(status: &StatusResponse) -> bool {
    let own = status.members.iter().find(|member| member.node_id == status.node_id);
    let is_moving = |own: &MemberStatus| {
        !own.home || (own.relay && status.not_ready_because.starts_with(&status.name))
    };
    !status.ready && !is_replacement(status) && own.is_some_and(is_moving)
}

/// Whether two nodes use a common placement version. A new version reaches them at different times.
fn shares_placement(a: &StatusResponse, b: &StatusResponse) -> bool {
    let live = a.change.as_ref().zip(b.change.as_ref());
    a.placement_hash == b.placement_hash
        || live.is_some_and(|(a, b)| a.live.iter().any(|version| b.live.contains(version)))
}

fn own_troubles(asked: &StatusResponse, status: &StatusResponse) -> Vec<String> {
    let mut troubles = Vec::new();
    if !shares_placement(asked, status) && !is_replacement(status) {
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

/// The first line of the verdict, and whether the cluster is healthy.
fn summary(view: &ClusterView, nodes: &[NodeHealth], change: Option<&UnderWay>) -> (String, bool) {
    let names = |select: &dyn Fn(&NodeHealth) -> bool| {
        let selected = nodes.iter().filter(|node| select(node));
        selected.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let down = names(&|node| node.grade() == Grade::Down);
    let impaired = names(&|node| node.grade() == Grade::Impaired);
    let moving = names(&|node| view.ring_member(&node.name).is_none());
    let is_settled = nodes.iter().all(|node| node.note.is_empty());
    let all = match nodes.len() {
        1 => "the only node is healthy".to_owned(),
        all => format!("all {all} nodes are healthy"),
    };
    let summary = match (down.is_empty(), impaired.is_empty(), change) {
        (true, true, None) if is_settled => return (format!("OK: {all}"), true),
        (true, true, None) if moving.is_empty() => {
            format!("CHANGING: {all}, and hints from the ring change are being delivered")
        }
        (true, true, None) => format!("CHANGING: {all}; joining or leaving: {moving}"),
        (true, true, Some(change)) => {
            format!("CHANGING: {all}, and the ring is changing {}", change.way())
        }
        (true, false, _) => format!("DEGRADED: warnings on {impaired}"),
        (false, true, _) => format!("DEGRADED: down: {down}"),
        (false, false, _) => format!("DEGRADED: down: {down}; warnings on {impaired}"),
    };
    (summary, false)
}

/// `states` is in the order of the view's nodes.
fn fault_tolerance(view: &ClusterView, states: &[Replicas]) -> (String, bool) {
    // While N changes, the smallest N of the live versions applies.
    let ring = view.asked().change.clone().unwrap_or_default();
    let replicas = if ring.replicas > 0 { ring.replicas } else { view.asked().replicas } as usize;
    let members = || view.nodes.iter().zip(states).filter(|(node, _)| node.member().home);
    let with = |state: Replicas| members().filter(move |(_, it)| **it == state);
    // A removed node owns replicas until the ring has changed.
    let removed = (ring.members as usize).saturating_sub(members().count());
    let out = removed + with(Replicas::Unavailable).count();
    let unknown: Vec<&str> =
        with(Replicas::Unknown).map(|(node, _)| node.member().name.as_str()).collect();
    let (best, worst) = (tolerance(replicas, out), tolerance(replicas, out + unknown.len()));
    match (best.1, worst.1) {
        (true, false) => (format!("Unknown: could not query {}.", unknown.join(", ")), false),
        (true, true) => worst,
        // A node that waits for an operator has no intact disk.
        (false, _) => match best.0.split_once(NOTHING_LOST) {
            Some((state, _)) if needs_operator(view).is_some() => (state.to_owned(), false),
            _ => best,
        },
    }
}

/// What N replicas of which `out` nodes are not there can bear. In the worst case all of `out` are
/// homes of one key.
pub(super) fn tolerance(replicas: usize, out: usize) -> (String, bool) {
    let quorum = replicas / 2 + 1;
    let spare = replicas - quorum.min(replicas);
    match out.cmp(&spare) {
        Ordering::Less => {
            let more = spare - out;
            let nodes =
                if more == 1 { "one more node".to_owned() } else { format!("{more} more nodes") };
            let sentence = format!(
                "Yes: {nodes} can fail, and every key stays readable and writable (N = \
                 {replicas}, quorum {quorum})."
            );
            (sentence, true)
        }
        Ordering::Equal if replicas == 1 => {
            let sentence = "No: each key has only one replica (N = 1).";
            (sentence.to_owned(), false)
        }
        Ordering::Equal => {
            let sentence = format!(
                "No: if another node fails, some keys will have fewer than {quorum} of their \
                 {replicas} replicas."
            );
            (sentence, false)
        }
        Ordering::Greater => {
            let nodes = count(out as u64, "node");
            let homes = match replicas {
                1 => "have no available replica".to_owned(),
                _ => format!("have fewer than {quorum} of their {replicas} replicas"),
            };
            let them = if out == 1 { "it" } else { "them" };
            let sentence = format!(
                "No: with {nodes} unavailable, some keys already {homes}.{NOTHING_LOST} while the \
                 disks are intact: bring {them} back."
            );
            (sentence, false)
        }
    }
}
