//! A replica that misses register writes is reported until it has them, and gets them promptly.

use coterie_protocol::step::Tuning;

use super::script::{A, B, C, Kind, Script, add};
use crate::faults::inject::Fault;
use crate::model::clock::SECOND;

/// Periodic anti-entropy is too rare to help.
fn cluster(control: bool) -> Script {
    Script::new(control, Tuning { sync_interval: 1_000_000 * SECOND, ..Tuning::default() }, None)
}

fn reports_c(s: &Script, node: usize) -> bool {
    s.world.register_lag(node).iter().any(|lag| lag.peer == s.world.nodes[C].id)
}

fn sessions(s: &Script) -> u64 {
    (A..=C).map(|node| s.world.nodes[node].stats()).map(|it| it.syncs + it.syncs_failed).sum()
}

/// `node` reports C until C has the register's state, which takes seconds.
fn assert_catches_up(s: &mut Script, node: usize) {
    let start = s.world.time;
    assert!(s.wait(|s| reports_c(s, node)) && s.wait(|s| !reports_c(s, node)));
    assert_eq!(s.stored(C), s.stored(B));
    assert!(s.world.time - start < 8 * SECOND, "{} µs", s.world.time - start);
    assert_eq!(s.violation(), None);
}

#[test]
fn a_replica_catches_up_after_a_crash_a_freeze_or_a_full_disk_and_then_all_is_idle() {
    for (fault, end) in [
        (Fault::Kill(C), Fault::Start(C)),
        (Fault::Pause(C), Fault::Resume(C)),
        (Fault::Full(C, true), Fault::Full(C, false)),
    ] {
        let mut s = cluster(true);
        s.world.inflict(&fault);
        s.answer(A, add());
        s.run(30_000);
        assert!(reports_c(&s, A) && s.stored(C) != s.stored(A), "{fault:?}");
        assert!(sessions(&s) < 70, "{fault:?}: {} sessions", sessions(&s));
        s.world.inflict(&end);
        assert_catches_up(&mut s, A);
        s.run(10_000);
        let before = sessions(&s);
        s.run(30_000);
        assert_eq!(sessions(&s), before);
    }
}

#[test]
fn a_replica_catches_up_although_the_proposer_dies_or_restarts_first() {
    for restarts in [false, true] {
        let mut s = cluster(true);
        s.hold_accepts(&[C]);
        s.answer(A, add());
        s.run(50);
        s.world.kill(A);
        if restarts {
            s.world.start(A);
        }
        assert_catches_up(&mut s, B);
    }
}

#[test]
fn a_replica_that_was_cut_off_from_the_proposer_is_reported_at_once_and_catches_up() {
    let mut s = cluster(false);
    s.cut(|from, to| (from, to) == (A, C));
    s.answer(A, add());
    assert!(s.world.register_lag(A).iter().any(|lag| lag.is_missed));
    s.connect_all();
    assert_catches_up(&mut s, A);
}

#[test]
fn a_comparison_does_not_clear_a_later_miss() {
    let mut s = cluster(false);
    // The first state reaches C by repair, but its commit waits while C misses the second.
    s.hold(|_, to, kind| to == C && matches!(kind, Kind::Accept | Kind::Commit));
    for _ in 0..2 {
        s.answer(A, add());
        s.run(2_000);
    }
    s.discard();
    assert_catches_up(&mut s, A);
}

#[test]
fn steady_writes_cause_no_report_and_no_comparison() {
    let mut s = cluster(true);
    let before = sessions(&s);
    for count in 0..100 {
        s.answer(count % 3, add());
        assert!((A..=C).all(|node| s.world.register_lag(node).is_empty()));
        s.run(30);
    }
    assert_eq!(sessions(&s), before);
}
