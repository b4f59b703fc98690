//! A replica loses a record while a request still counts its acknowledgement.

use std::assert_matches;

use coterie_protocol::model::{Consistency, Op, Outcome};
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::PeerMessage;

use super::support::{key, set, values};
use crate::{Begun, Scenario, Tap};

/// A cluster without record caches, and a key that nodes 0 to 2 store with the value `old`.
fn with_old_value(nodes: usize) -> (Scenario, String) {
    let mut s = Scenario::with_tuning(nodes, Tuning { recent_bytes_max: 0, ..Tuning::default() });
    let k = s.key_of(&[0, 1, 2]);
    assert_matches!(s.ask(0, set(&k, "old", Consistency::All)), Outcome::Written(_));
    (s, k)
}

fn strict(op: Op) -> Op {
    Op { strict: true, ..op }
}

/// Node 1 stores the value `new`, finds it corrupt, and has time to rebuild it.
fn corrupt_new_value(s: &mut Scenario, k: &str) {
    assert!(s.wait(100, |s| values(s.stored(1, k).as_ref()) == ["new"]));
    s.run(20);
    assert!(s.damage(1, k));
    s.begin(1, Op::get(key(k), Consistency::One));
    s.run(100);
}

fn outcome(s: &mut Scenario, begun: Begun) -> Outcome {
    assert!(s.wait(2_000, |s| s.outcome(begun).is_some()));
    s.outcome(begun).unwrap()
}

#[track_caller]
fn assert_new(read: &Outcome) {
    let Outcome::Read(read) = read else { panic!("not read: {read:?}") };
    assert_eq!(read.visible.iter().map(|it| it.value.clone()).collect::<Vec<_>>(), ["new"]);
}

/// Reads through node 1 without an answer from `other`.
fn strict_read_without(s: &mut Scenario, k: &str, other: usize) -> Outcome {
    s.intercept(move |from, _, message| match message {
        PeerMessage::ReadReply { .. } if from == other => Tap::Drop,
        _ => Tap::Pass,
    });
    s.ask(1, strict(Op::get(key(k), Consistency::Quorum)))
}

#[test]
fn a_strict_write_survives_a_rebuild_while_its_coordinators_commit_is_queued() {
    let (mut s, k) = with_old_value(3);
    s.intercept(|_, to, message| match message {
        PeerMessage::Write(_) if to == 2 => Tap::Drop,
        _ => Tap::Pass,
    });
    s.stall_disk(0);
    let write = s.begin(0, strict(set(&k, "new", Consistency::Quorum)));
    corrupt_new_value(&mut s, &k);
    s.resume_disk(0);
    assert_matches!(outcome(&mut s, write), Outcome::Written(_));
    assert_new(&strict_read_without(&mut s, &k, 0));
    s.settle();
}

#[test]
fn a_strict_write_survives_a_rebuild_after_its_coordinators_commit_was_refused() {
    let (mut s, k) = with_old_value(3);
    s.intercept(|_, to, message| match message {
        PeerMessage::Write(_) if to == 2 => Tap::Park,
        _ => Tap::Pass,
    });
    s.fill_disk(0, true);
    let write = s.begin(0, strict(set(&k, "new", Consistency::Quorum)));
    corrupt_new_value(&mut s, &k);
    s.release();
    assert_matches!(outcome(&mut s, write), Outcome::Written(_));
    assert_new(&strict_read_without(&mut s, &k, 2));
    s.settle();
}

#[test]
fn a_strict_write_survives_a_rebuild_of_its_coordinators_own_copy() {
    let (mut s, k) = with_old_value(3);
    s.intercept(|_, to, message| match message {
        PeerMessage::Write(_) if to == 2 => Tap::Park,
        PeerMessage::Write(_) => Tap::Drop,
        _ => Tap::Pass,
    });
    let write = s.begin(1, strict(set(&k, "new", Consistency::Quorum)));
    corrupt_new_value(&mut s, &k);
    s.release();
    assert_matches!(outcome(&mut s, write), Outcome::Written(_));
    assert_new(&strict_read_without(&mut s, &k, 2));
    s.settle();
}

#[test]
fn a_strict_read_through_a_non_replica_stays_visible_after_a_rebuild() {
    let (mut s, k) = with_old_value(4);
    s.intercept(|from, to, message| match message {
        PeerMessage::Write(_) if from == 1 || to == 0 => Tap::Drop,
        PeerMessage::Write(_) if to == 2 => Tap::Park,
        PeerMessage::ReadReply { .. } if from == 0 => Tap::Drop,
        _ => Tap::Pass,
    });
    assert_matches!(s.ask(1, set(&k, "new", Consistency::One)), Outcome::Written(_));
    let read = s.begin(3, strict(Op::get(key(&k), Consistency::Quorum)));
    assert!(s.wait(500, |s| s.parked() > 0), "the read did not write back");
    corrupt_new_value(&mut s, &k);
    s.release();
    assert_new(&outcome(&mut s, read));
    assert_new(&strict_read_without(&mut s, &k, 2));
    s.settle();
}
