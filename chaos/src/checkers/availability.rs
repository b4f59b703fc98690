//! A1: availability. While a quorum lives, requests are answered to a client that tries a second node
//! when the first one fails: only a small part fails, and never for long, neither everywhere nor for
//! one key. What the harness's own clients reach by further attempts is not counted as an answer.
//!
//! A quorum lives while fewer nodes are impaired than a key can lose of its replicas. Impaired is a node
//! from the beginning of a fault that takes it away until it is ready again. The loss of a zone leaves
//! a quorum, but not for that zone's own clients.

use std::collections::HashMap;

use serde::Serialize;

use super::judgement::Judgement;
use crate::history::{Fault, History, Op, Outcome, faults};

/// How requests fared while a quorum lived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Availability {
    /// Requests that ended.
    pub requests: usize,
    /// Of those that failed: at the first node, and at the second one.
    pub failed: usize,
    /// Of those whose first attempt failed on a node that no fault had struck.
    pub failed_once: usize,
    /// The longest time in which requests waited or failed and none succeeded, in microseconds.
    pub silence_us: u64,
    /// The longest such time of the requests for one key.
    pub key_silence_us: u64,
}

/// What is told of one moment.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Moment<'a> {
    t_us: u64,
    /// When the request began.
    began_us: u64,
    failed: bool,
    key: &'a str,
}

/// The longest time in which requests waited or failed and none succeeded. `moments` are sorted, and
/// none overlaps a span of `without`.
fn longest_silence(moments: &[&Moment<'_>], without: &[(u64, u64)]) -> u64 {
    // For each moment, when the oldest request began that had not ended before it.
    let mut oldest: Vec<u64> = moments.iter().map(|moment| moment.began_us).collect();
    for at in (1..oldest.len()).rev() {
        oldest[at - 1] = oldest[at - 1].min(oldest[at]);
    }
    let (mut silent_since, mut last_success, mut last_end) = (None, 0, 0);
    let (mut window, mut longest) = (0, 0);
    for (moment, oldest) in moments.iter().zip(oldest) {
        // Failures on both sides of a span without a quorum are two outages.
        let passed = without.iter().filter(|(_, end)| *end <= moment.began_us).count();
        if passed > window {
            (window, silent_since) = (passed, None);
        }
        // Nobody waits between a failure and a much later request that succeeds at once.
        let waiting_since = oldest.max(last_success);
        let since = if moment.failed {
            *silent_since.get_or_insert(waiting_since)
        } else if oldest <= last_end {
            silent_since.unwrap_or(waiting_since)
        } else {
            waiting_since
        };
        last_end = moment.t_us;
        longest = longest.max(moment.t_us.saturating_sub(since));
        if !moment.failed {
            (silent_since, last_success) = (None, moment.t_us);
        }
    }
    longest
}

impl Availability {
    /// How many of a hundred failed.
    pub fn failed_percent(&self) -> f64 {
        if self.requests == 0 { 0.0 } else { self.failed as f64 * 100.0 / self.requests as f64 }
    }
}

/// Judges the limits that the history's head names.
pub fn judge(history: &History) -> Judgement {
    let promise =
        "while a quorum is up, failed requests and outages stay within the scenario's limits";
    let mut judgement = Judgement::new("A1", promise);
    let found = availability(history);
    judgement.judged = found.requests;
    let limit = history.header.failed_percent_max;
    if found.failed_percent() > limit {
        let (failed, requests) = (found.failed, found.requests);
        let percent = found.failed_percent();
        judgement.wrong(
            "",
            format!(
                "{failed} of {requests} requests failed ({percent:.3}%); the limit is {limit}%"
            ),
        );
    }
    let limit = history.header.silence_ms_max;
    if found.silence_us > limit * 1000 {
        let seconds = found.silence_us as f64 / 1e6;
        judgement
            .wrong("", format!("no request succeeded for {seconds:.1} s; the limit is {limit} ms"));
    } else if found.key_silence_us > limit * 1000 {
        let seconds = found.key_silence_us as f64 / 1e6;
        judgement.wrong(
            "",
            format!("one key was unavailable for {seconds:.1} s; the limit is {limit} ms"),
        );
    }
    if let Some(loss) = faults(history).into_iter().find(Fault::is_zone_loss) {
        let cut = loss.begin.t_us..loss.held.map_or(u64::MAX, |held| held.t_us);
        let writes = history.ops.iter().filter(|op| op.writes() && cut.contains(&op.invoke.t_us));
        let sent = writes.filter(|op| is_stranded(op, &loss)).count();
        judgement.note = format!("clients sent {sent} writes to the zone while it was cut off");
        if sent == 0 {
            judgement.inconclusive.push(judgement.note.clone());
        }
    }
    judgement
}

/// Whether a request went to the lost zone before that was replaced.
fn is_stranded(op: &Op, loss: &Fault<'_>) -> bool {
    let (node, ended_us) = match &op.outcome {
        Outcome::Ok(answer) => (&answer.node, answer.t_us),
        Outcome::Fail(failure) | Outcome::Unknown(failure) => (&failure.node, failure.t_us),
        Outcome::Open => return false,
    };
    loss.overlaps(op.invoke.t_us, ended_us) && loss.begin.nodes.contains(node)
}

/// Counts the requests that began and ended while a quorum lived.
pub fn availability(history: &History) -> Availability {
    availability_of(history, |_| true)
}

/// The same for some of the requests.
pub fn availability_of(history: &History, counts: impl Fn(&Op) -> bool) -> Availability {
    let faults = faults(history);
    let without = without_quorum(history);
    let loss = faults.iter().find(|fault| fault.is_zone_loss());
    let overlaps = |op: &Op| {
        let (from, to) = (op.invoke.t_us, op.ended_us().unwrap_or(u64::MAX));
        without.iter().any(|(begin, end)| from < *end && to > *begin)
            || loss.is_some_and(|loss| is_stranded(op, loss))
    };
    let mut found = Availability::default();
    let mut moments = Vec::new();
    for op in history.ops.iter().filter(|op| counts(op) && !overlaps(op)) {
        let failed = match &op.outcome {
            Outcome::Ok(_) => false,
            Outcome::Fail(failure) if failure.refused => continue,
            Outcome::Fail(_) | Outcome::Unknown(_) => true,
            // The run ended before the request did.
            Outcome::Open => continue,
        };
        let (key, began_us) = (op.invoke.key.as_str(), op.invoke.t_us);
        let moment = |t_us, failed| Moment { t_us, began_us, failed, key };
        if op.second_failed_us().is_some() {
            // It failed until the attempt that was answered, if one was.
            moments.extend(op.ended_us().map(|t_us| moment(t_us.saturating_sub(1), true)));
        }
        moments.extend(op.ended_us().map(|t_us| moment(t_us, failed)));
        found.requests += 1;
        found.failed += usize::from(failed || op.second_failed_us().is_some());
        found.failed_once += usize::from(has_failed_on_a_sound_node(op, &faults));
    }
    moments.sort_unstable();
    let mut keys = HashMap::<&str, Vec<&Moment>>::new();
    for moment in &moments {
        keys.entry(moment.key).or_default().push(moment);
    }
    found.silence_us = longest_silence(&moments.iter().collect::<Vec<_>>(), &without);
    found.key_silence_us =
        keys.values().map(|moments| longest_silence(moments, &without)).max().unwrap_or(0);
    found
}

/// Whether the first attempt failed although its node was not struck. The history does not name the
/// first node of a request that failed altogether, so such a request counts.
fn has_failed_on_a_sound_node(op: &Op, faults: &[Fault<'_>]) -> bool {
    let Some(answer) = op.answer() else { return true };
    let Some((node, _)) = answer.errors.first().and_then(|it| it.split_once(": ")) else {
        return false;
    };
    let mut during = faults.iter().filter(|fault| fault.overlaps(op.invoke.t_us, answer.t_us));
    !during.any(|fault| fault.begin.nodes.iter().any(|struck| struck == node))
}

/// When no quorum of some key may have lived.
fn without_quorum(history: &History) -> Vec<(u64, u64)> {
    let faults = faults(history).into_iter();
    let faults = faults.filter(|fault| !fault.leaves_quorum(history.header.replicas));
    faults.map(|fault| (fault.begin.t_us, fault.end_us())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::*;

    #[test]
    fn failures_count_only_while_a_quorum_lives() {
        let ops = [write(0, "set/a", "v", 10, 20), failed(1, "set/b", "v", 30, 40)].concat();
        let one = fault(&["n1"], 25, 50, Some("dead"));
        let found = availability(&history([ops.clone(), one]));
        let waited = Availability { silence_us: 10, key_silence_us: 10, ..Availability::default() };
        assert_eq!(found, Availability { requests: 2, failed: 1, failed_once: 1, ..waited });
        let two = fault(&["n1", "n2"], 25, 50, Some("dead"));
        let found = availability(&history([ops, two]));
        assert_eq!(found, Availability { requests: 1, ..waited });
    }

    #[test]
    fn a_failed_first_attempt_counts_unless_a_fault_had_struck_its_node() {
        let failed_once = |node: &str, at: u64| {
            let mut history =
                history([write(0, "set/a", "v", at, at + 9), fault(&["n1"], 20, 50, Some("dead"))]);
            if let Outcome::Ok(answer) = &mut history.ops[0].outcome {
                answer.errors.push(format!("{node}: no quorum"));
            }
            availability(&history).failed_once
        };
        assert_eq!(
            [failed_once("n1", 30), failed_once("n2", 30), failed_once("n1", 60)],
            [0, 1, 1]
        );
    }

    #[test]
    fn the_loss_of_a_zone_excuses_only_its_own_clients() {
        // The request goes to n0.
        let found = |zone: [&str; 2], at: u64| {
            let loss = of_kind("zone-loss", fault(&zone, 25, 50, Some("wiped")));
            availability(&history([failed(0, "set/a", "v", at, at + 10), loss])).failed
        };
        let (own, other) = (["n0", "n3"], ["n1", "n4"]);
        assert_eq!([found(own, 30), found(other, 30), found(own, 60)], [0, 1, 1]);
    }

    #[test]
    fn too_many_failures_are_a_violation() {
        let many = (0..900).map(|op| write(op, "set/a", "v", op, op + 1));
        let history = history(many.chain([unknown(1000, "set/b", "v", 10, 11)]));
        assert_eq!(judge(&history).violations.len(), 1);
    }

    #[test]
    fn a_long_silence_is_a_violation_though_few_requests_fail() {
        let many = (0..5000).map(|op| write(op, "set/a", "v", op, op + 1));
        let slow = failed(9000, "set/b", "v", 6000, 10_006_001);
        let found = judge(&history(many.clone().chain([slow.clone()]))).violations;
        assert_eq!(found.len(), 1, "{found:?}");
        // An answer to somebody else in between ends the silence.
        let answered = write(9001, "set/c", "v", 6000, 5_000_000);
        let later = failed(9000, "set/b", "v", 5_000_001, 10_006_001);
        assert_eq!(judge(&history(many.clone().chain([answered.clone(), later]))).violations, []);
        // But not for the key that nobody could write.
        let found = judge(&history(many.chain([slow, answered]))).violations;
        assert!(found.len() == 1 && found[0].what.contains("one key"), "{found:?}");
    }

    #[test]
    fn waiting_is_silence_although_every_request_succeeds() {
        let quick = |op, from| write(op, "set/a", "v", from, from + 5);
        let stalled = write(1, "set/b", "v", 100, 600);
        // The stall began with the oldest request, which is not the first to be answered.
        let found = availability(&history([quick(0, 0), stalled.clone(), quick(2, 590)]));
        assert_eq!((found.failed, found.silence_us, found.key_silence_us), (0, 495, 500));
        // One slow request is no outage of the cluster while others are answered.
        let others = (2..60).map(|op| quick(op, op * 10));
        let found = availability(&history(others.chain([stalled])));
        assert_eq!((found.silence_us, found.key_silence_us), (10, 500));
        // Time without any request is no outage either.
        assert_eq!(availability(&history([quick(0, 0), quick(1, 9000)])).silence_us, 5);
        let idle = history([failed(0, "set/a", "v", 0, 5), quick(1, 9000)]);
        assert_eq!(availability(&idle).key_silence_us, 5);
    }

    #[test]
    fn a_third_attempt_is_no_answer() {
        let ops =
            [write(0, "set/a", "v", 10, 20), after_attempts(2, write(1, "set/b", "v", 10, 30))];
        assert_eq!(availability(&history(ops)).failed, 0);
        let third = second_failed(25, after_attempts(3, write(2, "set/c", "v", 10, 30)));
        let found = availability(&history([third]));
        assert_eq!((found.requests, found.failed, found.silence_us), (1, 1, 20));
    }

    #[test]
    fn a_time_without_a_quorum_ends_a_silence() {
        let (before, after) = (failed(0, "set/a", "v", 0, 10), failed(1, "set/a", "v", 500, 510));
        let dead = fault(&["n1", "n2"], 100, 400, Some("dead"));
        let found = availability(&history([before, after, dead]));
        assert_eq!((found.failed, found.silence_us, found.key_silence_us), (2, 10, 10));
    }
}
