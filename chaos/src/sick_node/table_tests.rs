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

/// The verdict after a change to the baseline (0) or the sick row (1).
fn verdict_with(at: usize, change: impl FnOnce(&mut Row)) -> Verdict {
    let mut rows = [row(Way::Dead), row(Way::Frozen)];
    change(&mut rows[at]);
    report(&rows, 2).0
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
    assert_eq!(report(&[row(Way::Dead)], 2).0, Verdict::Invalid, "a row is missing");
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
