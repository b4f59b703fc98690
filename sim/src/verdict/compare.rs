//! Compares one node's answers with a probe, partition by partition.
//!
//! A complete view must agree in both directions. A node that cannot query every peer must still
//! report its own failed reads, and must not allow a restart that harms the nodes that it knows of.

use coterie_base::SmallSet;
use coterie_health::{Judgement, PartitionState, Scope};
use coterie_proto::Verdict;

use super::probe::{Failures, Kind};
use super::reports::Collected;

/// Returns the case that was covered, or the disagreement.
pub(super) fn status(collected: &Collected, failures: &Failures) -> Result<&'static str, String> {
    let Judgement { health, availability } = &collected.judgement;
    let view = health.view();
    let states = availability.states().iter().enumerate();
    let unavailable = states.filter(|(_, state)| **state == PartitionState::Unavailable);
    let unavailable: SmallSet<usize> = unavailable.map(|(partition, _)| partition).collect();
    let disagree = |partition: &usize| {
        let state = availability.states()[*partition];
        let truth = failures.describe(*partition);
        format!("{} calls partition {partition} {state:?}, but {truth}", who(collected))
    };
    if !collected.is_complete {
        let asked = view.asked();
        let own = failures.partitions(|it| it.through == asked.name && it.kind == Kind::QuorumRead);
        let missed = own.difference(&unavailable).next().filter(|_| asked.ready);
        return missed.map_or(Ok("status from an incomplete view"), |it| Err(disagree(it)));
    }
    let failed = failures.partitions(|_| true);
    let disputed = failed.difference(&unavailable).chain(unavailable.difference(&failed));
    if let Some(partition) = disputed.min() {
        return Err(disagree(partition));
    }
    for name in availability.coordinators() {
        let expected = availability.unavailable_through(name).into_iter().collect();
        let failed = failures.partitions(|it| it.through == name && it.kind != Kind::RegisterRead);
        if let Some(partition) = failed.difference(&expected).next() {
            return Err(format!("{} misses that {name} fails in {partition}", who(collected)));
        }
    }
    match (health.verdict(), failed.is_empty()) {
        (Verdict::Unavailable, false) => Ok("status is UNAVAILABLE"),
        (Verdict::Degraded, true) => Ok("status is DEGRADED"),
        (Verdict::Ok | Verdict::Changing, true) => Ok("status is OK or CHANGING"),
        _ => Err(format!("{} says {}, but {failed:?} fail", who(collected), health.summary)),
    }
}

/// The same for the answer to `can-restart name`, and the probe after that node was stopped.
pub(super) fn restart(
    collected: &Collected,
    name: &str,
    failures: &Failures,
) -> Result<&'static str, String> {
    let Judgement { health, availability } = &collected.judgement;
    let view = health.view();
    let answer = collected.judgement.can_stop(Scope::Node(name));
    // A ring change may be the only reason for a no.
    let waits = !answer.changing.is_empty() && !answer.can_restart;
    if !collected.knows_ring || !answer.is_member || waits {
        return Ok("can-restart not compared for some view");
    }
    let short: SmallSet<usize> = availability.short_without(name).into_iter().collect();
    let failed = failures.partitions(|it| availability.coordinators().any(|at| at == it.through));
    // A replica with pending hints or missed writes serves requests, but a restart must not rely on it.
    let has_hints = view.statuses().any(|it| it.counters.unwrap_or_default().hints_held > 0);
    let is_exact = collected.is_complete && !has_hints;
    let needless =
        short.difference(&failed).filter(|it| is_exact && !collected.missed.contains(it));
    let wrong = failed.difference(&short).chain(needless);
    if let Some(partition) = wrong.min() {
        let (has, truth) = (!short.contains(partition), failures.describe(*partition));
        let who = who(collected);
        return Err(format!("{who}: without {name}, {partition} has a quorum: {has}; but {truth}"));
    }
    match (answer.can_restart, short.is_empty()) {
        (true, true) => Ok("can-restart says yes"),
        (false, false) if is_exact => Ok("can-restart says no"),
        (false, false) => Ok("can-restart says no, with hints or an incomplete view"),
        (yes, _) => Err(format!("{} answers {yes} for {name}, with {short:?}", who(collected))),
    }
}

fn who(collected: &Collected) -> String {
    format!("{} ({:?})", collected.judgement.health.view().asked().name, collected.access)
}
