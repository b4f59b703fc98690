//! What clients see of registers under single faults, with the default settings.

use coterie_protocol::control::Consent;
use coterie_protocol::model::register::{
    Ballot, Operation, Refusal, RegisterError, RegisterResult, Status,
};
use coterie_protocol::step::Tuning;
use coterie_protocol::worker::WorkerInput;

use super::script::{A, B, C, D, Kind, Script, add, delete, get, set};
use crate::DRAIN;
use crate::faults::inject::Fault;
use crate::model::clock::{SECOND, Time};
use crate::model::event::Event;

fn cluster(control: bool) -> Script {
    Script::new(control, Tuning::default(), None)
}

fn refused(refusal: Refusal) -> RegisterResult {
    Err(RegisterError::NotStarted(refusal))
}

fn duration(s: &mut Script, run: impl FnOnce(&mut Script)) -> Time {
    let start = s.world.time;
    run(s);
    s.world.time - start
}

fn watch(version: u64) -> Operation {
    Operation::Watch { version, micros: 10 * SECOND }
}

#[test]
fn a_write_succeeds_soon_after_its_proposer_is_killed_or_frozen() {
    for (fault, limit) in [(Fault::Kill(A), SECOND / 2), (Fault::Pause(A), 2 * SECOND)] {
        let mut s = cluster(true);
        assert_eq!(s.value(C, add()), "2");
        s.world.inflict(&fault);
        s.run(5);
        let took = duration(&mut s, |s| assert!((0..2).any(|_| s.ask(C, add()).is_ok())));
        assert!(took < limit, "{fault:?}: {took} µs");
        assert_eq!((s.value(B, get()), s.violation()), ("3".into(), None));
    }
}

#[test]
fn without_a_majority_requests_fail_with_a_known_outcome() {
    let mut s = cluster(true);
    s.world.kill(B);
    s.world.kill(C);
    s.run(100);
    for operation in [get(), add(), watch(0)] {
        assert_eq!(s.ask(A, operation), refused(Refusal::NoQuorum));
    }
    s.restart(C);
    s.run(5_000);
    assert_eq!(s.value(C, add()), "2");
}

#[test]
fn both_ends_of_a_cut_link_are_served_by_one_proposer() {
    for link in [(A, B), (A, C), (B, C)] {
        let mut s = cluster(false);
        s.cut(|from, to| (from, to) == link);
        for count in 2..60 {
            assert_eq!(s.value(count % 3, add()), count.to_string());
            s.run(50);
        }
        let takeovers = |node: usize| {
            s.world.nodes[node].process.as_ref().unwrap().workers[0].register_stats().takeovers
        };
        assert!((A..=C).map(takeovers).sum::<u64>() <= 2, "{link:?}");
    }
}

#[test]
fn a_proposer_that_was_deposed_unnoticed_causes_no_unknown_outcome() {
    let mut s = cluster(false);
    s.cut(|from, to| (from, to) == (A, B));
    for count in 2..10 {
        let took = duration(&mut s, |s| assert_eq!(s.value(count % 2, add()), count.to_string()));
        assert!(took < SECOND / 2, "{took} µs");
        s.run(1_000);
    }
    s.answer(A, get());
    s.only(&[B, C]);
    s.answer(B, add());
    s.connect_all();
    s.run(1_000);
    s.answer(A, set("0", None));
}

#[test]
fn one_full_disk_refuses_nothing_and_more_refuse_only_new_values() {
    let mut s = cluster(false);
    // Such a disk still has its reserve.
    let fill = |s: &mut Script, node| {
        s.world.feed(node, 0, WorkerInput::DiskFull(true));
        s.world.settle(node);
    };
    fill(&mut s, A);
    assert_eq!([s.value(A, add()), s.value(C, add())], ["2", "3"]);
    fill(&mut s, C);
    // The proposer learns of it from C's next vote. Only a write is sure to ask for one.
    assert_eq!(s.answer(B, set("3", None)).status, Status::Changed);
    s.run(10);
    assert_eq!(s.value(B, get()), "3");
    assert_eq!(s.ask(B, add()), refused(Refusal::DiskFull));
    // The only disk with room cannot be the proposer's.
    s.feed(B, &DRAIN);
    assert_eq!(s.value(A, get()), "3");
    s.restart(B);
    fill(&mut s, B);
    assert_eq!(s.ask(A, set("9", None)), refused(Refusal::DiskFull));
    assert_eq!(s.value(C, get()), "3");
    assert_eq!(s.answer(C, delete()).status, Status::Changed);
    (A..=C).for_each(|node| s.world.report_disk(node));
    assert_eq!((s.value(B, add()), s.violation()), ("1".into(), None));
}

#[test]
fn disks_that_store_nothing_at_all_are_named_as_the_cause() {
    let mut s = cluster(false);
    s.restart(A);
    (A..=C).for_each(|node| s.world.inflict(&Fault::Full(node, true)));
    assert_eq!(s.ask(B, add()), refused(Refusal::DiskFull));
    (A..=C).for_each(|node| s.world.inflict(&Fault::Full(node, false)));
    s.run(3_000);
    assert_eq!((s.value(B, add()), s.violation()), ("2".into(), None));
}

#[test]
fn a_duplicate_that_reaches_a_restarted_proposer_does_not_repeat_the_write() {
    let mut s = cluster(false);
    s.answer(B, get());
    s.hold(|from, to, kind| (from, to, kind) == (B, A, Kind::Data));
    let call = s.begin(B, add());
    let forward = s.take_held().pop().unwrap();
    let Event::Envelope { to, from, process, bytes } = &forward else { panic!("{forward:?}") };
    let copy = Event::Envelope { to: *to, from: *from, process: *process, bytes: bytes.clone() };
    s.hold(|from, to, kind| (from, to, kind) == (A, B, Kind::Data));
    s.world.dispatch(forward);
    s.run(10);
    s.world.lose_power(A);
    s.world.start(A);
    s.discard();
    s.run(300);
    s.world.dispatch(copy);
    assert_eq!(s.result(call), Some(Err(RegisterError::Unknown)));
    assert_eq!(s.value(C, get()), "2");
}

/// Writes through B once it has accepted A's new process. The link is so slow that A's uptime cannot
/// prove that its predecessor missed the write.
fn write_after_restart(s: &mut Script) {
    s.world.start(A);
    let (id, process) = (s.world.nodes[A].id, (A, s.world.nodes[A].starts));
    assert!(s.wait(|s| s.world.is_accepted(B, id, process)));
    s.hold(|from, to, kind| (from, to, kind) == (A, B, Kind::Data));
    let call = s.begin(B, add());
    s.run(2_000);
    s.release();
    assert_eq!(s.result(call).unwrap().map(|answer| answer.value), Ok("3".into()));
    assert_eq!((s.value(C, get()), s.violation()), ("3".into(), None));
}

/// A cluster in which B has a session with A, and waits long for its answers.
fn patient_cluster() -> Script {
    let mut s =
        Script::new(true, Tuning { replica_timeout: 3 * SECOND, ..Tuning::default() }, None);
    assert_eq!(s.value(B, add()), "2");
    s
}

#[test]
fn the_first_write_to_a_restarted_proposer_has_a_known_outcome() {
    let mut s = patient_cluster();
    s.world.kill(A);
    s.run(100);
    write_after_restart(&mut s);
}

#[test]
fn a_restart_that_broke_no_connection_causes_no_unknown_outcome() {
    let mut s = patient_cluster();
    s.world.streams.set_timeout(60 * SECOND);
    s.world.lose_power(A);
    write_after_restart(&mut s);
}

#[test]
fn a_proposer_that_shuts_down_leaves_no_outcome_unknown() {
    let mut s = cluster(false);
    s.hold(|_, _, kind| kind == Kind::Vote);
    let mut calls = vec![s.begin(B, add()), s.begin(C, add())];
    s.feed(A, &DRAIN);
    calls.push(s.send(C, add()));
    s.release();
    assert!(s.wait(|s| s.world.nodes[A].stats().in_flight == 0));
    s.world.kill(A);
    for call in calls {
        assert!(s.result(call).unwrap().is_ok());
    }
    assert_eq!(s.value(B, get()), "4");
}

#[test]
fn a_new_proposer_whose_clock_is_ahead_does_not_end_a_lease_early() {
    let mut s = cluster(true);
    s.world.nodes[B].clock.set_wall_offset(30_000, None);
    s.run(20_000);
    s.answer(A, set("held", Some(10_000)));
    s.world.kill(A);
    s.run(9_000);
    assert_eq!(s.value(B, get()), "held");
    s.run(3_000);
    assert_eq!((s.answer(B, get()).version, s.violation()), (0, None));
}

#[test]
fn repeated_takeovers_extend_a_lease_only_once() {
    let mut s = cluster(true);
    s.answer(A, set("held", Some(30_000)));
    let expiry = s.world.time / 1000 + 30_000;
    s.world.kill(C);
    for _ in 0..3 {
        // After a restart, A has no reading of the dead node's clock.
        s.restart(A);
        s.run(3_000);
        let ttl_ms = s.answer(A, get()).ttl_ms.unwrap();
        let added_ms = s.world.time / 1000 + ttl_ms - expiry;
        assert!((50..150).contains(&added_ms), "{added_ms} ms");
    }
}

#[test]
fn no_lease_begins_while_nothing_shows_which_clock_is_right() {
    let mut s = cluster(true);
    (A..=C).for_each(|node| s.world.kill(node));
    s.world.nodes[B].clock.set_wall_offset(7_200_000, None);
    (A..=B).for_each(|node| s.world.start(node));
    s.run(5_000);
    assert_eq!(s.value(A, add()), "2");
    for via in [A, B] {
        assert_eq!(s.ask(via, set("held", Some(5_000))), refused(Refusal::UncertainClock));
    }
}

#[test]
fn a_slow_clock_shows_no_expired_register_while_nothing_shows_which_clock_is_right() {
    let mut s = cluster(true);
    s.answer(A, set("5", Some(2_000)));
    (A..=C).for_each(|node| s.world.kill(node));
    s.world.nodes[B].clock.set_wall_offset(-30_000, None);
    (A..=B).for_each(|node| s.world.start(node));
    s.run(5_000);
    for (via, operation) in [(A, get()), (B, get()), (A, add())] {
        let result = s.ask(via, operation);
        assert!(matches!(result, Err(RegisterError::NotStarted(_))), "{result:?}");
    }
    s.world.start(C);
    s.run(5_000);
    assert_eq!(s.answer(B, get()).version, 0);
}

#[test]
fn versions_stay_above_a_fence_under_load_and_after_a_restart() {
    let mut s = cluster(true);
    let floor = Ballot(1 << 30);
    let calls = [add(), Operation::Fence(floor), add()].map(|it| s.send(B, it));
    assert!(calls.into_iter().all(|call| s.result(call).unwrap().is_ok()));
    (A..=C).for_each(|node| s.restart(node));
    s.run(4_000);
    assert!(s.answer(C, add()).version > floor.stamp(u32::MAX).0);
}

#[test]
fn a_restart_of_all_nodes_rewrites_no_register() {
    let mut s = cluster(false);
    let before = s.stored(A);
    (A..=C).for_each(|node| s.restart(node));
    s.run(4_000);
    assert_eq!((s.value(B, get()), s.stored(A)), ("1".into(), before));
}

#[test]
fn a_watch_returns_after_a_change_an_expiry_and_a_takeover() {
    let mut s = cluster(false);
    let version = s.answer(A, get()).version;
    let call = s.begin(D, watch(version));
    s.run(2_000);
    assert!(!s.has_ended(call));
    let version = s.answer(B, set("x", Some(1_000))).version;
    assert_eq!(s.result(call).unwrap().unwrap().version, version);
    let took = duration(&mut s, |s| assert_eq!(s.answer(D, watch(version)).version, 0));
    assert!((SECOND * 9 / 10..SECOND * 11 / 10).contains(&took), "{took} µs");
    let call = s.begin(D, watch(0));
    s.world.kill(A);
    s.run(500);
    s.answer(C, add());
    let took = duration(&mut s, |s| assert_eq!(s.result(call).unwrap().unwrap().value, "1"));
    assert!(took < SECOND / 10, "{took} µs");
}

#[test]
fn an_idle_watch_does_not_fetch_a_large_value() {
    let mut s = cluster(false);
    let version = s.answer(A, set("x".repeat(2_000).leak(), None)).version;
    assert_eq!([s.value(B, watch(version)).len(), s.value(B, watch(1)).len()], [0, 2_000]);
}

#[test]
fn after_an_accepted_rollback_no_version_is_used_twice() {
    let mut s = cluster(true);
    s.world.snapshot(A);
    s.world.snapshot(B);
    s.answer(A, add());
    s.run(4_000);
    s.world.snapshot(C);
    let mut forgotten = 0;
    for _ in 0..3 {
        s.restart(A);
        s.run(3_000);
        forgotten = s.answer(A, add()).version;
    }
    (A..=C).for_each(|node| assert!(s.world.restore(node)));
    (A..=C).for_each(|node| s.world.start(node));
    s.run(10_000);
    assert!(s.ask(A, get()).is_err());
    s.world.admin_commands.consent = Consent { rollback: true, ..Consent::default() };
    (A..=C).for_each(|node| s.restart(node));
    let answer = (0..20).find_map(|_| s.ask(A, add()).map_err(|_| s.run(2_000)).ok()).unwrap();
    assert_eq!(answer.value, "3", "the newest snapshot had 2");
    assert!(answer.version > forgotten);
}
