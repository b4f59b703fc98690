//! The verdict over rows and histories that break one rule each.

use super::*;
use crate::history::registers::{
    self, Call, Group, Op, Reply, Request, Response, Version, Workload,
};
use crate::history::testing::{failed, fault, history, last, write};

const NAMED: &str = "DEGRADED: 4,096 under-replicated and 0 unavailable partitions; down: node-2";
const MS: Duration = Duration::from_millis(1);

fn row(way: Way) -> Row {
    let cells = KINDS.map(|_| Cell { latencies: vec![MS; SAMPLES_MIN], errors: Vec::new() });
    let statuses = vec![NAMED.to_owned(); 2];
    Row { way, cells, lag: MS, statuses, lost: 0, violations: Vec::new(), invalid: Vec::new() }
}

/// The verdict after a change to all dead rows (0) or all sick rows (1).
fn verdict_with(at: usize, change: impl Fn(&mut Row)) -> Verdict {
    let mut rows = [Way::Dead, Way::Frozen, Way::Dead, Way::Frozen, Way::Dead].map(row);
    rows.iter_mut().skip(at).step_by(2).for_each(change);
    report(&rows, rows.len()).0
}

/// Rows in which a burst of 2% of the Gets took this many milliseconds.
fn bursts(rows: &[(Way, u32)]) -> Vec<Row> {
    let burst = |&(way, ms): &(Way, u32)| {
        let mut row = row(way);
        row.cells[0].latencies[200..220].fill(ms * MS);
        row
    };
    rows.iter().map(burst).collect()
}

/// An increment, or a final read, that returned `count` or else failed.
fn call(key: &str, purpose: Purpose, t_us: u64, count: Option<u64>) -> Op {
    let changed = purpose == Purpose::Load;
    let request = if changed { Request::Increment } else { Request::Get };
    let response = match count {
        Some(it) => Response::Answer(registers::Answer {
            changed,
            version: Version(it),
            value: it.to_string(),
        }),
        None => Response::Error(registers::Error::new(registers::Outcome::Known, "", "refused")),
    };
    let (workload, node, key) = (Workload::Counter, "n0".to_owned(), key.to_owned());
    let call = Call {
        t_us,
        op: 0,
        group: if key.starts_with("redis/") { Group::Redis } else { Group::Main },
        workload,
        purpose,
        node,
        key,
        request,
    };
    Op { call, reply: Some(Reply { t_us: t_us + 1, op: 0, response }) }
}

#[test]
fn the_p99_of_each_kind_may_be_twice_the_baseline_and_no_more() {
    let above = 2 * MS + Duration::from_micros(1);
    for kind in 0..KINDS.len() {
        let slow = |count: usize, time: Duration| {
            verdict_with(1, |row| row.cells[kind].latencies[..count].fill(time))
        };
        assert_eq!(slow(SAMPLES_MIN, 2 * MS), Verdict::Pass);
        assert_eq!(slow(10, above), Verdict::Pass);
        assert_eq!(slow(11, above), Verdict::Fail);
    }
}

#[test]
fn a_miss_fails_only_if_it_repeats_and_a_control_that_disagrees_never_passes() {
    use Verdict::{Fail, Invalid, Pass};
    // Dead and frozen rows take turns.
    let cases: [(&[u32], Verdict); 10] = [
        (&[4, 8, 5], Pass),
        (&[4, 9, 5], Invalid),
        (&[4, 40, 5, 8, 5], Pass),
        (&[4, 11, 5, 11, 5], Fail),
        (&[4, 10, 5, 10, 5], Invalid),
        (&[4, 4, 9], Invalid),
        (&[4, 250, 9, 250, 20], Fail),
        // A burst in the control neither hides a regression nor raises the limit.
        (&[40, 11, 5, 11, 4], Fail),
        (&[4, 11, 5, 11, 40], Invalid),
        (&[40, 8, 5, 8, 4], Pass),
    ];
    for (times, expected) in cases {
        let ways = [Way::Dead, Way::Frozen].into_iter().cycle();
        let rows = bursts(&ways.zip(times.iter().copied()).collect::<Vec<_>>());
        let (verdict, text) = report(&rows, rows.len());
        assert_eq!(verdict, expected, "{text}");
        assert_eq!(text.contains("frozen: inconclusive"), expected == Invalid, "{text}");
    }
}

#[test]
fn the_worst_misses_are_repeated_before_a_fresh_control() {
    use Way::{Dead, Frozen, FullDisk, LossyLink, SlowLink, Stutter};
    let repeats = |rows: &[(Way, u32)]| compare(&bursts(rows)).repeats();
    assert_eq!(repeats(&[(Dead, 4), (Frozen, 8), (Dead, 4)]), []);
    assert_eq!(repeats(&[(Dead, 4), (Frozen, 8), (Dead, 9)]), [Dead]);
    let rows = [(Dead, 1), (Frozen, 3), (Stutter, 5), (FullDisk, 4), (SlowLink, 6), (Dead, 1)];
    assert_eq!(repeats(&rows), [SlowLink, Stutter, FullDisk, Dead]);
    let (_, text) = report(&bursts(&[(Dead, 1), (LossyLink, 3), (Dead, 1)]), 3);
    assert!(text.contains("| 1.0 / 3.0 |") && text.contains("| 0 0 20 0 0 "), "{text}");
}

#[test]
fn one_error_or_wrong_status_fails_any_row() {
    for at in 0..2 {
        assert_eq!(verdict_with(at, |row| row.cells[5].errors.push("x".into())), Verdict::Fail);
        for line in ["OK: node-2 is healthy", "DEGRADED: down: node-1", "error: node-2", ""] {
            assert_eq!(verdict_with(at, |row| row.statuses[1] = line.into()), Verdict::Fail);
        }
    }
}

#[test]
fn few_samples_a_busy_machine_or_an_unconfirmed_fault_never_pass() {
    let unconfirmed = Row::new(Way::Dead, history([fault(&["n2"], 1, 2, None)]), &[], Vec::new());
    assert!(unconfirmed.invalid[0].starts_with("not confirmed"), "{unconfirmed:?}");
    assert_eq!(report(&[Way::Dead; 2].map(row), 3).0, Verdict::Invalid, "a row is missing");
    for at in 0..2 {
        assert_eq!(verdict_with(at, |row| row.cells[0].latencies.truncate(999)), Verdict::Invalid);
        assert_eq!(verdict_with(at, |row| row.lag = LAG_MAX + MS), Verdict::Invalid);
        assert_eq!(verdict_with(at, |row| row.invalid.push("x".into())), Verdict::Invalid);
    }
}

#[test]
fn only_requests_after_the_grace_period_count_and_a_retry_is_a_failure() {
    let key = |offset: u32| format!("set/{}", FIRST_MEASURED + offset);
    let mut history = history([
        write(0, &key(1), "retried", 20, 21),
        write(1, &key(0), "before the fault", 1, 2),
        failed(2, &format!("set/{}", FIRST_MEASURED - 1), "in the grace period", 11, 12),
        failed(3, &key(7), "measured", 20, 21),
        fault(&["n2"], 10, 30, Some("seen")),
    ]);
    let Outcome::Ok(answer) = &mut history.ops[0].outcome else { unreachable!() };
    answer.errors.push("timeout".to_owned());
    history.registers = vec![
        call(&key(3), Purpose::Load, 20, Some(1)),
        call(&key(5), Purpose::Load, 20, None),
        call(&key(5), Purpose::Final, 40, None),
    ];
    let counts = cells(&history).map(|cell| (cell.latencies.len(), cell.errors.len()));
    assert_eq!(counts, [(0, 0), (2, 2), (0, 0), (1, 0), (0, 0), (1, 1)]);
}

#[test]
fn a_lost_write_is_found_in_every_api() {
    let mut history = history([write(0, "set/1", "1@set/1", 0, 9), last("set/1", &[])]);
    for key in ["grpc/3", "redis/5"] {
        history.registers.push(call(key, Purpose::Load, 0, Some(1)));
        history.registers.push(call(key, Purpose::Final, 9, Some(0)));
    }
    let row = Row::new(Way::Dead, history, &[], Vec::new());
    assert_eq!((row.lost, report(&[row], 1).0), (3, Verdict::Fail));
}
