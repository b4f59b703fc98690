//! Judges a collected view. Everything that shows the state of the cluster starts from [`judge`].

use std::sync::Arc;

use coterie_base::Partition;
use coterie_base::text::{count, grouped, some_of};
use coterie_proto::node_health::Grade;
use coterie_proto::{
    ClusterHealth, ClusterView, NodeHealth, NodeReport, NodeView, PartitionCounts, Repair,
    StatusResponse, Verdict,
};
use coterie_protocol::ring::Placement;

use super::availability::Availability;
use super::replicas::{Layout, Node, pending_hints, shares_placement};
use super::tolerance::tolerance;
use super::under_way::UnderWay;
use super::verdict::conclude;
use super::{gc_pauses, ports, refusals, rollback, security, skew, slow, zones};

/// A write can reach a new replica before the placement version does, and then leaves a hint. Such
/// hints are expected during a ring change and for this long after it.
const HANDOFF_AFTER_CHANGE_MS: u64 = 10_000;

/// If more nodes than this cannot reach a member, they share one warning.
const OBSERVERS_MAX: usize = 6;

/// The verdict on a cluster, and the state of each partition that it rests on.
pub struct Judgement {
    /// `judge` leaves its capacity unset, because that is costly to compute and changes no verdict.
    pub health: ClusterHealth,
    pub availability: Availability,
}

/// Judges a cluster by the reports of its nodes. `placements` are the versions that the collecting
/// node knows, oldest first. They may be newer than the view.
pub fn judge(view: ClusterView, placements: &[Arc<Placement>]) -> Judgement {
    let layouts = Layout::live(&view, placements);
    judge_layouts(view, &layouts)
}

pub(super) fn judge_layouts(view: ClusterView, layouts: &[Layout]) -> Judgement {
    let availability = Availability::new(&view, layouts);
    let (change, partitions) = (UnderWay::in_view(&view), availability.counts());
    let nodes = judge_nodes(&view, &availability, change.is_some());
    let ((verdict, cause), (tolerance, can_lose_another)) = if let Some(counts) = partitions {
        let verdict = verdict(&view, &availability, &nodes, change.as_ref(), counts);
        (verdict, tolerance(&view, &availability))
    } else {
        let (verdict, cause, tolerance) = without_placement(view.asked());
        ((verdict, cause), (tolerance, false))
    };
    let ports = view.reports().filter_map(|(_, report)| report.ports.as_ref());
    let mut health = ClusterHealth {
        can_lose_another,
        tolerance,
        nodes,
        partitions,
        zones: zones::tolerance(&view, &availability),
        redis_refusals: refusals::merge(ports.flat_map(|it| it.redis_refusals.iter().cloned())),
        gc_pauses: gc_pauses::merge(&view),
        ..ClusterHealth::default()
    };
    conclude(&mut health, verdict, cause);
    security::add_warnings(&mut health, &view);
    health.view = Some(view);
    Judgement { health, availability }
}

fn judge_nodes(
    view: &ClusterView,
    availability: &Availability,
    is_changing: bool,
) -> Vec<NodeHealth> {
    let median = skew::median(view);
    let judge_node = |node: &NodeView| {
        let replica = availability.node(&node.member().name);
        // Without a placement, no node is known to be outside the ring. A replacement never counts as outside, because
        // the member that it replaces is missing until it is admitted.
        let is_outside_ring = !availability.nodes().is_empty()
            && replica.is_none()
            && !node.status().is_some_and(StatusResponse::is_replacement);
        let mut health = if is_outside_ring {
            outsider(node)
        } else {
            member(view, availability, node, replica, is_changing)
        };
        health.clock_skew_ms = node.clock_offset_ms.map(|offset| offset.saturating_sub(median));
        let warning = health.clock_skew_ms.and_then(|ms| skew::warning(ms, view.max_skew_ms));
        // A skew within `clock.max_skew` is named, but leaves the cluster healthy. Its warning is therefore added only
        // after the other warnings have decided the grade.
        let is_far = health.clock_skew_ms.is_some_and(|ms| ms.unsigned_abs() > view.max_skew_ms);
        if health.grade() == Grade::Fine && (is_far || !health.warnings.is_empty()) {
            health.set_grade(Grade::Impaired);
        }
        health.warnings.extend(warning);
        health
    };
    view.nodes.iter().map(judge_node).collect()
}

/// The verdict, its cause and the tolerance, from a node that cannot count partitions.
fn without_placement(asked: &StatusResponse) -> (Verdict, String, String) {
    let StatusResponse { name, not_ready_because: because, .. } = asked;
    if !asked.is_replacement() {
        let cause = format!("the cluster does not serve requests yet ({because})");
        (Verdict::NotBootstrapped, cause, format!("No: {name} knows no cluster yet."))
    } else if asked.cluster_id.is_empty() {
        let tolerance = format!("No: {name} serves no requests.");
        (Verdict::Unavailable, format!("a node is {because}"), tolerance)
    } else {
        let tolerance = format!("Unknown: {name} is not a member yet; ask another node.");
        (Verdict::Degraded, format!("a node is {because}"), tolerance)
    }
}

/// Whether a node's hints are so close to their bound that some may be refused already: a hint that
/// does not fit is refused while smaller ones still do.
pub fn has_no_room(bytes: u64, bytes_max: u64) -> bool {
    bytes_max > 0 && bytes >= bytes_max / 10 * 9
}

/// The reason of a replacement that names a `[recovery]` setting as its way out.
fn needs_operator(view: &ClusterView) -> Option<String> {
    let waiting = view.statuses().find(|it| it.needs_consent());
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
    let member = node.member();
    let (mut warnings, mut notes) = (Vec::new(), Vec::new());
    match member.state.as_str() {
        "alive" => {}
        "unknown" => warnings.push("never seen".to_owned()),
        state => warnings.push(format!("{state} in gossip")),
    }
    let cut_off = view.observers(member).filter(|(_, reaches)| !reaches);
    let mut cut_off: Vec<String> = cut_off.map(|(observer, _)| observer.to_owned()).collect();
    if cut_off.len() > OBSERVERS_MAX {
        cut_off = vec![count(cut_off.len() as u64, "node")];
    }
    warnings.extend(cut_off.iter().map(|observer| format!("{observer} cannot reach it")));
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
            if is_changing && member.home && status.waits_for_ring_change() {
                notes.push(status.not_ready_because.clone());
            } else if !status.ready {
                warnings.push(format!("not ready: {}", status.not_ready_because));
            }
            warnings.extend(own_troubles(view.asked(), status));
            // `judge_nodes` lowers this grade if there is any warning.
            Grade::Fine
        }
    };
    match replica {
        Some(replica) if member.home => {
            warnings.extend(node.report.iter().flat_map(reported_troubles));
            warnings.extend(slow::warning(&replica.slow_according_to));
            let list = if expects_hints(view, is_changing) { &mut notes } else { &mut warnings };
            list.extend((replica.pending_hints > 0).then(|| pending_hints(replica.pending_hints)));
            list.extend(availability.missed_writes(&replica.name));
        }
        Some(_) if !node.status().is_some_and(StatusResponse::is_replacement) => {
            warnings.push("has the name of a member, but another node ID".to_owned());
        }
        Some(_) | None => {}
    }
    let (name, grade, note) = (member.name.clone(), grade.into(), notes.join("; "));
    NodeHealth { name, grade, warnings, note, clock_skew_ms: None }
}

fn namesake_warning(address: &str) -> String {
    format!(
        "meets another cluster of the same name at {address}: stop the node that started on an \
         empty or foreign data directory, and start it on an empty one with a running member in \
         bootstrap.seeds"
    )
}

/// What makes a member refuse requests although it is ready, a rollback, and a *namesake* that it has met: a node of
/// another cluster with the same name.
fn reported_troubles(report: &NodeReport) -> Vec<String> {
    let mut troubles = Vec::new();
    let is_ready = report.status.as_ref().is_some_and(|status| status.ready);
    if let Some(replica) = report.replica.as_ref().filter(|_| is_ready) {
        let full = replica.is_disk_full.then_some("has a full disk (storage.min_free)");
        let unconfirmed = (!replica.is_confirmed && replica.awaited_witnesses.is_empty())
            .then_some("does not count toward quorums until a majority has confirmed it");
        let all = [full, unconfirmed, skew::refusal(replica.clock())];
        troubles.extend(all.into_iter().flatten().map(str::to_owned));
        troubles.extend(report.ports.iter().flat_map(|it| &it.full).map(ports::warning));
    }
    if let Some(replica) = &report.replica {
        let witnesses = &replica.awaited_witnesses;
        troubles.extend((!witnesses.is_empty()).then(|| rollback::awaits_witness(witnesses)));
        troubles.extend(replica.rollback_found_ms.map(rollback::found_late));
    }
    troubles.extend(incomplete_copies(report));
    let namesake = &report.peers().namesake;
    troubles.extend((!namesake.is_empty()).then(|| namesake_warning(namesake)));
    troubles
}

/// Unlike the count of damaged records, this lasts until they are rebuilt, and survives a restart.
fn incomplete_copies(report: &NodeReport) -> Option<String> {
    let (status, partitions) = (report.status.as_ref()?, &report.replica.as_ref()?.rebuilding);
    // The rebuild of whole partitions has its own warning.
    let has_lost_partitions = !status.rebuilding.is_empty()
        || status.counters.unwrap_or_default().partitions_lost > 0
        || status.repair.as_ref().is_some_and(|it| it.rebuilding > 0);
    (!partitions.is_empty() && !has_lost_partitions).then(|| {
        let partitions = partitions.iter().filter_map(|&it| it.try_into().ok()).map(Partition);
        let partitions = count(Partition::count_ordinary(&partitions.collect()) as u64, "partition");
        format!("has corrupt or outdated records in {partitions}, which it must fetch from all other replicas")
    })
}

fn own_troubles(asked: &StatusResponse, status: &StatusResponse) -> Vec<String> {
    let mut troubles = Vec::new();
    if !shares_placement(asked, status) && !status.is_replacement() {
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
        troubles.push(format!(
            "found {records} on its disk: replace the disk, or restart the node to clear this warning"
        ));
    }
    if counters.store_reads_failed > 0 {
        let times = count(counters.store_reads_failed, "time");
        troubles.push(format!(
            "could not read its disk {times}: if this continues, restart it with an empty data \
             directory to rebuild it from the other replicas"
        ));
    }
    // If `status.rebuilding` is set, it has already described the rebuild above.
    let rebuilds = |repair: &&Repair| {
        // A node that waits to join is a replica of nothing yet.
        repair.rebuilding > 0 && repair.partitions > 0 && status.rebuilding.is_empty()
    };
    if let Some(repair) = status.repair.as_ref().filter(rebuilds) {
        let partitions = count(repair.partitions, "partition");
        let (left, from) = (grouped(repair.rebuilding), some_of(&repair.waits_for, ", "));
        troubles.push(format!("is rebuilding {left} of {partitions}, waiting for {from}"));
    }
    troubles
}

/// The verdict, and its cause.
fn verdict(
    view: &ClusterView,
    availability: &Availability,
    nodes: &[NodeHealth],
    change: Option<&UnderWay>,
    counts: PartitionCounts,
) -> (Verdict, String) {
    let names = |select: &dyn Fn(&NodeHealth) -> bool| {
        let selected = nodes.iter().filter(|node| select(node));
        some_of(&selected.map(|node| node.name.clone()).collect::<Vec<_>>(), ", ")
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
    let cause =
        needs_operator(view).or_else(|| (!groups.is_empty()).then(|| groups.join("; "))).or_else(
            || (counts.unavailable > 0).then(|| format!("too few replicas are in sync{rule}")),
        );
    // Hints can be pending without a warning about any member: their target may be outside the ring, and those that a
    // ring change explains appear only in a note.
    let has_hints = view.statuses().any(|it| it.counters.unwrap_or_default().hints_held > 0)
        || nodes.iter().any(|node| !node.note.is_empty());
    let all = match nodes.len() {
        1 => "the only node is healthy".to_owned(),
        all => format!("all {all} nodes are healthy"),
    };
    // What remains is a normal effect of a ring change, if one has just ended. The arms that use this have no running
    // change, hence `false`.
    let settling = if expects_hints(view, false) { Verdict::Changing } else { Verdict::Degraded };
    match (cause, change) {
        (Some(cause), _) if counts.unavailable > 0 => (Verdict::Unavailable, cause),
        (Some(cause), _) => (Verdict::Degraded, cause),
        (None, Some(change)) => {
            (Verdict::Changing, format!("{all}, and the ring is changing {}", change.way()))
        }
        (None, None) if !moving.is_empty() => {
            (Verdict::Changing, format!("{all}; joining or leaving: {moving}"))
        }
        (None, None) if has_hints && settling == Verdict::Changing => {
            (settling, format!("{all}, and hints from the ring change are being delivered"))
        }
        (None, None) if has_hints => (settling, "hints are pending".to_owned()),
        (None, None) if counts.under_replicated > 0 => match availability.comparison() {
            Some(what) => (settling, format!("replicas {what}")),
            None => (Verdict::Degraded, "some replicas are not in sync".to_owned()),
        },
        (None, None) => (Verdict::Ok, all),
    }
}
