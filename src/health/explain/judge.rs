//! Derives the state of each replica from what every member stores for a key.
//!
//! All copies, including hints, are merged as replicas would merge them. A replica is current if it holds the result,
//! and stale if it lacks one of its writes, or still has one that it supersedes. A replica that cannot be asked is
//! unknown, whatever hints others keep for it.

use coterie_base::{ColdSort as _, Dot};
use coterie_proto::LocateResponse;
use serde::Serialize;

use super::held::{Described, Held, Holding, Inspected, Writes};
use crate::answer::Answer;

/// What is known of a replica's own copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum CopyState {
    /// It holds all that anyone holds.
    Current,
    /// It holds nothing, and nor does anyone else.
    Nothing,
    /// It lacks writes that others hold, or shows some that others know to be superseded.
    Stale {
        /// The dots of the writes that it lacks.
        lacks: Vec<String>,
        /// The dots of the writes that it still shows.
        superseded: Vec<String>,
    },
    /// It knows the same writes, and holds other bytes: a defect.
    Differs,
    /// Its bytes do not pass their checksum.
    Damaged,
    /// It could not be asked.
    Unknown {
        /// Why.
        because: String,
    },
}

/// A replica, and what its disk holds.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Its name.
    pub name: String,
    /// Its copy, or why that is not known.
    pub own: Result<Holding, String>,
}

/// A copy that a node keeps for a replica, or holds without being a replica.
#[derive(Clone, Debug)]
pub struct Elsewhere {
    /// Who holds it.
    pub holder: String,
    /// The replica that it is kept for; none: it is the holder's own copy.
    pub target: Option<String>,
    /// The copy.
    pub held: Held,
}

/// Everything that was found out.
#[derive(Clone, Debug)]
pub struct Findings {
    /// The replicas, in order of preference.
    pub homes: Vec<Replica>,
    /// All other copies.
    pub elsewhere: Vec<Elsewhere>,
    /// Members that are not replicas and could not be asked: they may keep hints.
    pub silent: Vec<String>,
}

/// What follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVerdict {
    /// Everything that matters, in a sentence.
    pub sentence: String,
    /// Of each replica.
    pub states: Vec<CopyState>,
    /// Whether all replicas were asked and agree.
    pub agree: bool,
    /// Whether everyone was asked and nobody holds anything.
    pub nobody: bool,
}

/// Sorts the answers: replicas come first among them, in their order.
pub fn found(located: &LocateResponse, answers: &[Answer<Inspected>]) -> Findings {
    let (replicas, others) = answers.split_at(located.homes.len().min(answers.len()));
    let mut elsewhere = Vec::new();
    let mut silent = Vec::new();
    for answer in answers {
        let Ok((said, _)) = own_words(answer) else { continue };
        for hint in &said.hints {
            // One that this version cannot read may be anything: it is told as damaged.
            let held = Held::of(hint.copy.as_ref()).unwrap_or(Held::Damaged);
            let (holder, target) = (answer.name.clone(), Some(hint.target.clone()));
            elsewhere.push(Elsewhere { holder, target, held });
        }
    }
    for answer in others {
        match own_words(answer).and_then(Holding::of) {
            Err(_) => silent.push(answer.name.clone()),
            Ok(Holding { held: Held::Nothing, .. }) => {}
            Ok(Holding { held, .. }) => {
                elsewhere.push(Elsewhere { holder: answer.name.clone(), target: None, held });
            }
        }
    }
    let replica = |answer: &Answer<Inspected>| Replica {
        name: answer.name.clone(),
        own: own_words(answer).and_then(Holding::of),
    };
    Findings { homes: replicas.iter().map(replica).collect(), elsewhere, silent }
}

fn own_words(answer: &Answer<Inspected>) -> Result<&Inspected, String> {
    answer.said.as_ref().map_err(Clone::clone)
}

/// Judges what was found.
#[must_use]
pub fn judge(findings: &Findings) -> KeyVerdict {
    let merged = merged(findings);
    let mut states: Vec<CopyState> =
        findings.homes.iter().map(|replica| state(replica, &merged)).collect();
    tell_bytes_apart(findings, &mut states);
    let rebuilding = |replica: &Replica| replica.own.as_ref().is_ok_and(|own| own.rebuilding);
    let all_current =
        states.iter().all(|state| matches!(state, CopyState::Current | CopyState::Nothing));
    let agree = all_current && !findings.homes.iter().any(rebuilding);
    let damaged = findings.elsewhere.iter().any(|copy| copy.held == Held::Damaged);
    // A silent member or a damaged copy might hold the key, so either leaves its absence unproven.
    let nobody = agree && merged.is_empty() && findings.silent.is_empty() && !damaged;
    let sentence = sentence(findings, &states, &merged, agree);
    KeyVerdict { sentence, states, agree, nobody }
}

fn merged(findings: &Findings) -> Writes {
    let own = findings.homes.iter().filter_map(|replica| replica.own.as_ref().ok());
    let own = own.map(|holding| &holding.held);
    let all = own.chain(findings.elsewhere.iter().map(|copy| &copy.held));
    all.filter_map(Held::writes).fold(Writes::default(), |sum, one| sum.merge(one))
}

fn state(replica: &Replica, merged: &Writes) -> CopyState {
    let held = match &replica.own {
        Err(because) => return CopyState::Unknown { because: because.clone() },
        Ok(holding) => &holding.held,
    };
    let nothing = Writes::default();
    let writes = match held {
        Held::Damaged => return CopyState::Damaged,
        Held::Nothing => &nothing,
        Held::Record(record) => &record.writes,
    };
    if writes == merged {
        return if *held == Held::Nothing { CopyState::Nothing } else { CopyState::Current };
    }
    let dots = |record: &Writes, but: &dyn Fn(Dot) -> bool| {
        let dots = record.siblings().iter().map(|sibling| sibling.dot);
        dots.filter(|dot| !but(*dot)).map(|dot| format!("{dot:?}")).collect()
    };
    let lacks = dots(merged, &|dot| writes.seen().covers(dot));
    let kept = |dot| merged.siblings().iter().any(|sibling| sibling.dot == dot);
    CopyState::Stale { lacks, superseded: dots(writes, &kept) }
}

/// Equal writes have equal bytes: where they have not, nobody can tell who is right. Replicas free
/// expired values at different times, so only copies that have freed the same ones are compared.
fn tell_bytes_apart(findings: &Findings, states: &mut [CopyState]) {
    let is_freed = |it: &Described| it.kind == "expired" && it.value_bytes == 0;
    let hash = |replica: &Replica| match &replica.own {
        Ok(Holding { held: Held::Record(record), .. }) => {
            Some((record.siblings.iter().map(is_freed).collect::<Vec<_>>(), record.hash.clone()))
        }
        _ => None,
    };
    let current = |state: &CopyState| *state == CopyState::Current;
    let hashes = findings.homes.iter().zip(&*states).filter(|(_, state)| current(state));
    let mut hashes: Vec<_> = hashes.filter_map(|(replica, _)| hash(replica)).collect();
    hashes.cold_sort();
    hashes.dedup();
    if hashes.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        states
            .iter_mut()
            .filter(|state| current(state))
            .for_each(|state| *state = CopyState::Differs);
    }
}

fn sentence(findings: &Findings, states: &[CopyState], merged: &Writes, agree: bool) -> String {
    let count = findings.homes.len();
    let mut parts = Vec::new();
    if agree {
        let replicas = if count == 1 {
            "the only replica".to_owned()
        } else {
            format!("all {count} replicas")
        };
        parts.push(if merged.is_empty() {
            format!("{replicas} responded: no record of the key")
        } else {
            format!("{replicas} agree{}", if count == 1 { "s with all other copies" } else { "" })
        });
        parts.extend(without_value(findings, merged).map(str::to_owned));
    } else {
        if findings.homes.iter().all(|replica| replica.own.is_err()) {
            parts.push("no replica responded, so the state of the key is unknown".to_owned());
        } else if merged.is_empty() {
            parts.push("no node that responded has the key".to_owned());
        }
        for (replica, state) in findings.homes.iter().zip(states) {
            parts.extend(trouble(findings, replica, state));
        }
    }
    parts.extend(findings.elsewhere.iter().filter_map(stray));
    if !findings.silent.is_empty() {
        let silent = findings.silent.join(", ");
        parts.push(format!("{silent} did not respond and may have hints"));
    }
    parts.join("; ")
}

/// Why a reader of replicas that agree would get no value, if it would not.
fn without_value(findings: &Findings, merged: &Writes) -> Option<&'static str> {
    if merged.is_empty() {
        return None;
    }
    if merged.siblings().iter().all(|sibling| sibling.value().is_none()) {
        return Some("the key is deleted");
    }
    let own = findings.homes.first()?.own.as_ref().ok()?;
    let Held::Record(record) = &own.held else { return None };
    if record.in_conflict {
        return Some("its siblings are in conflict, which `coterie get` shows");
    }
    let values = || record.siblings.iter().filter(|sibling| sibling.kind == "value");
    if values().next().is_some() && values().all(|sibling| sibling.hidden) {
        return Some(
            "the key is deleted or expired; a hidden value stays on disk until the next write",
        );
    }
    let mut kinds = record.siblings.iter().map(|sibling| sibling.kind);
    (!record.siblings.is_empty() && kinds.all(|kind| kind != "value"))
        .then_some("its value has expired")
}

/// What there is to say of one replica, with who keeps what for it.
fn trouble(findings: &Findings, replica: &Replica, state: &CopyState) -> Option<String> {
    let name = &replica.name;
    let rebuilding = replica.own.as_ref().is_ok_and(|own| own.rebuilding);
    let said = match state {
        CopyState::Current | CopyState::Nothing if rebuilding => format!("{name} is being rebuilt"),
        CopyState::Current | CopyState::Nothing => return None,
        CopyState::Stale { lacks, superseded } if lacks.is_empty() => match superseded.len() {
            0 => format!("{name} is stale: its version vector is behind"),
            1 => format!("{name} is stale: it still has 1 superseded write"),
            n => format!("{name} is stale: it still has {n} superseded writes"),
        },
        CopyState::Stale { lacks, .. } if lacks.len() == 1 => {
            format!("{name} is stale: it is missing 1 write")
        }
        CopyState::Stale { lacks, .. } => {
            format!("{name} is stale: it is missing {} writes", lacks.len())
        }
        CopyState::Differs => format!("{name} stores different data for the same writes"),
        CopyState::Damaged => format!("{name}'s copy is corrupt"),
        CopyState::Unknown { .. } => format!("{name} did not respond"),
    };
    let keepers: Vec<&str> = findings
        .elsewhere
        .iter()
        .filter(|copy| copy.target.as_ref() == Some(name) && copy.held != Held::Damaged)
        .map(|copy| copy.holder.as_str())
        .collect();
    Some(match keepers[..] {
        [] => said,
        [one] => format!("{said}; {one} holds a hint for it"),
        _ => format!("{said}; {} hold hints for it", keepers.join(" and ")),
    })
}

/// A copy that should not be there, or cannot be read.
fn stray(copy: &Elsewhere) -> Option<String> {
    match (&copy.target, &copy.held) {
        (Some(target), Held::Damaged) => {
            Some(format!("{}'s hint for {target} is corrupt", copy.holder))
        }
        (None, _) => Some(format!("{} has a copy but is not a replica", copy.holder)),
        (Some(_), _) => None,
    }
}

#[cfg(test)]
#[path = "judge_tests.rs"]
mod tests;
