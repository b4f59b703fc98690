//! A graceful restart causes no unknown outcome, also beside a late link or a peer that pauses.

use coterie_protocol::step::Tuning;

use super::script::{A, B, C, Kind, Script, add, get, set};
use crate::DRAIN;
use crate::faults::inject::Fault;

/// A has stopped, and no other node has taken its partition over yet.
fn without_a() -> Script {
    let mut s = Script::new(false, Tuning::default(), None);
    s.feed(A, &DRAIN);
    s.run(100);
    s.world.kill(A);
    s.run(2_000);
    s
}

/// A runs again, and all nodes have heard that.
fn start_a(s: &mut Script) {
    s.world.start(A);
    s.run(2_000);
}

fn proposers(s: &Script) -> Vec<usize> {
    let proposes = |&node: &usize| {
        let workers = &s.world.nodes[node].process.as_ref().unwrap().workers;
        workers.iter().any(|worker| worker.register_stats().proposing > 0)
    };
    (A..=C).filter(proposes).collect()
}

fn assert_applied_once(s: &mut Script, calls: &[usize], before: usize) {
    for &call in calls {
        let result = s.result(call).unwrap();
        assert!(result.is_ok(), "call {call}: {result:?}");
    }
    assert_eq!(
        (s.value(C, get()), s.violation()),
        ((before + calls.len()).to_string().into(), None)
    );
}

#[test]
fn a_returning_node_does_not_depose_an_unreachable_proposer_that_began_after_its_handover() {
    let mut s = without_a();
    assert_eq!(s.value(B, add()), "2");
    start_a(&mut s);
    s.cut(|from, to| (from, to) == (A, B));
    // A repair would carry A's own promise to C while the Prepare is held.
    s.repairs = false;
    s.hold(|from, _, kind| (from, kind) == (A, Kind::Prepare));
    let returned = s.begin(A, add());
    s.hold(|_, _, kind| matches!(kind, Kind::Prepare | Kind::Accept));
    let running = s.begin(B, add());
    s.hold(|_, _, kind| kind == Kind::Accept);
    assert_eq!(proposers(&s), [B]);
    s.release();
    assert_applied_once(&mut s, &[running, returned], 2);
}

#[test]
fn a_returning_node_does_not_depose_an_unreachable_proposer_that_has_only_prepared() {
    let mut s = without_a();
    start_a(&mut s);
    s.cut(|from, to| (from, to) == (A, B));
    // A blind write asks no replica between its Prepare and its Accept.
    s.hold(|from, _, kind| from == B && matches!(kind, Kind::Accept | Kind::Compare));
    let running = s.begin(B, set("1", None));
    let returned = s.begin(A, add());
    assert_eq!(proposers(&s), [B]);
    s.release();
    assert!(s.result(running).unwrap().is_ok());
    assert_applied_once(&mut s, &[returned], 1);
}

#[test]
fn a_returning_node_waits_for_a_proposer_that_pauses_during_the_handover() {
    let mut s = without_a();
    assert_eq!(s.value(B, add()), "2");
    start_a(&mut s);
    s.cut(|from, to| (from, to) == (A, B));
    s.hold(|_, _, kind| kind == Kind::Accept);
    let running = s.begin(B, add());
    s.connect_all();
    s.world.inflict(&Fault::Pause(B));
    let returned = s.send(A, add());
    s.run(900);
    assert_eq!(proposers(&s), [B]);
    s.world.inflict(&Fault::Resume(B));
    s.release();
    assert_applied_once(&mut s, &[running, returned], 2);
}

#[test]
fn a_stopping_node_answers_until_a_paused_peer_has_stopped_forwarding() {
    let mut s = Script::new(false, Tuning::default(), None);
    assert_eq!(s.value(B, add()), "2");
    let may_exit = |s: &Script| s.world.nodes[A].stats().awaiting_peers == 0;
    // When B resumes, it reads its client's request before the news of the shutdown.
    s.hold(|from, to, _| (from, to) == (A, B));
    s.feed(A, &DRAIN);
    s.run(400);
    assert!(!may_exit(&s));
    let call = s.begin(B, add());
    s.release();
    assert!(may_exit(&s));
    s.world.kill(A);
    assert_applied_once(&mut s, &[call], 2);
}

#[test]
fn a_stopping_node_does_not_wait_for_a_peer_that_is_gone_or_stops_too() {
    let mut s = Script::new(false, Tuning::default(), None);
    s.world.inflict(&Fault::Pause(C));
    s.feed(A, &DRAIN);
    s.feed(B, &DRAIN);
    s.run(100);
    let awaiting = |s: &Script| [A, B].map(|node| s.world.nodes[node].stats().awaiting_peers > 0);
    assert_eq!(awaiting(&s), [true; 2]);
    s.world.kill(C);
    s.only(&[A, B]);
    assert_eq!(awaiting(&s), [false; 2]);
}
