//! Advice on nodes that wait for a witness, or have served from a rolled-back disk.

use coterie_base::{NodeName, SmallSet};
use coterie_proto::{Advice, Problem, ReplicaState};

use super::known::Known;
use super::way_out::{self, listed};

pub(super) fn no_witness(known: &Known<'_>) -> Option<Advice> {
    let (mut waiting, mut witnesses) = (Vec::new(), SmallSet::new());
    for (name, replica) in replicas(known).filter(|(_, it)| !it.awaited_witnesses.is_empty()) {
        waiting.push(name);
        witnesses.extend(replica.awaited_witnesses.iter().filter_map(|it| NodeName::new(it).ok()));
    }
    if waiting.is_empty() {
        return None;
    }
    let witnesses: Vec<NodeName> = witnesses.into_iter().collect();
    let ways = vec![way_out::start(&witnesses), way_out::do_without_witness(&waiting)];
    Advice::new(Problem::NoWitness, format!("To let {} serve again", listed(&waiting)), ways)
}

pub(super) fn found_late(known: &Known<'_>) -> Option<Advice> {
    let found = replicas(known).filter(|(_, it)| it.rollback_found_ms.is_some());
    let names: Vec<NodeName> = found.map(|(name, _)| name).collect();
    let ways = (!names.is_empty()).then(|| way_out::accept_late_rollback(&names));
    let goal = format!("To clear the warning about the rollback of {}", listed(&names));
    Advice::new(Problem::RolledBack, goal, vec![ways?])
}

fn replicas<'a>(known: &Known<'a>) -> impl Iterator<Item = (NodeName, &'a ReplicaState)> {
    known.reported().filter_map(|(name, _, own)| Some((name, own.replica.as_ref()?)))
}
