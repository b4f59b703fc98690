//! Schedules that could undo an acknowledged write: missed writes, orphans and late attempts.

use std::assert_matches;

use coterie_base::RequestId;
use coterie_protocol::model::{Action, Consistency, Op, Outcome, Put, Receipt};
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::{PeerMessage, RoundMessage};

use super::support::{cluster_with_key, sloppy_cluster_with_key, write};
use crate::{Scenario, Tap};

const DELETE: Option<&str> = None;
const ABSENT: [&str; 0] = [];

/// A write at QUORUM without a context, with request id `id`.
fn request(key: &str, id: u8, value: Option<&str>, ttl_ms: Option<u64>) -> Op {
    let value = value.map(|value| value.to_owned().into());
    let put = Put { value, ttl_ms, request: Some(RequestId([id; 16])), ..Put::default() };
    write(key, put, Consistency::Quorum)
}

#[track_caller]
fn written(s: &mut Scenario, via: usize, op: Op) -> Receipt {
    match s.ask(via, op) {
        Outcome::Written(receipt) => receipt,
        other => panic!("{other:?}"),
    }
}

fn finally(s: &mut Scenario, key: &str) -> Vec<String> {
    s.settle();
    s.get(1, key, Consistency::All).unwrap()
}

fn is_write(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Write(_))
}

/// Node 0 runs again, but has missed the write `old`, which a fast clock stamped.
fn with_stale_node(mut s: Scenario) -> (Scenario, String) {
    let key = s.key_of(&[0, 1, 2]);
    s.kill(0);
    s.run(100);
    s.wall_clock(1, 30_000);
    written(&mut s, 1, request(&key, 1, Some("old"), None));
    s.intercept(|_, to, message| match message {
        PeerMessage::Write(_) if to == 0 => Tap::Drop,
        // The replicas would compare their data at once.
        PeerMessage::Sync { .. } => Tap::Drop,
        _ => Tap::Pass,
    });
    s.start(0);
    s.run(3_000);
    assert_eq!(s.stored(0, &key), None);
    (s, key)
}

/// Node 0 stores `first` under a fast clock and dies before anyone hears of it. Node 1 runs the retry.
fn with_orphan(first: impl Fn(&str) -> Op) -> (Scenario, String) {
    let (mut s, key) = cluster_with_key(3);
    s.wall_clock(0, 30_000);
    s.intercept(
        |from, _, message| if from == 0 && is_write(message) { Tap::Drop } else { Tap::Pass },
    );
    s.begin(0, first(&key));
    assert!(s.wait(100, |s| s.stored(0, &key).is_some()));
    s.kill(0);
    s.release();
    s.run(100);
    written(&mut s, 1, first(&key));
    (s, key)
}

#[test]
fn a_write_through_a_stale_replica_replaces_the_write_that_it_missed() {
    for (value, expected) in [(DELETE, &ABSENT[..]), (Some("new"), &["new"])] {
        let (mut s, key) = with_stale_node(Scenario::new(3));
        written(&mut s, 0, request(&key, 2, value, None));
        assert!(!s.was_unchecked());
        assert_eq!(finally(&mut s, &key), expected);
    }
}

#[test]
fn the_check_waits_for_a_link_that_is_slower_than_the_hedge_time() {
    let (mut s, key) = with_stale_node(Scenario::new(3));
    s.intercept(|_, to, message| match message {
        PeerMessage::ReadReply { .. } if to == 0 => Tap::Park,
        PeerMessage::Write(_) if to == 0 => Tap::Drop,
        PeerMessage::Sync { .. } => Tap::Drop,
        _ => Tap::Pass,
    });
    let delete = s.begin(0, request(&key, 2, DELETE, None));
    s.run(300);
    assert_eq!(s.outcome(delete), None);
    s.release();
    assert!(s.wait(100, |s| matches!(s.outcome(delete), Some(Outcome::Written(_)))));
    assert!(!s.was_unchecked());
    assert_eq!(finally(&mut s, &key), ABSENT);
}

#[test]
fn a_check_that_runs_out_is_reported_also_through_a_forwarding_node() {
    for via in [0, 3] {
        let (mut s, key) = sloppy_cluster_with_key(4);
        s.intercept(|_, _, message| match message {
            PeerMessage::Read(_) => Tap::Drop,
            _ => Tap::Pass,
        });
        let receipt = written(&mut s, via, request(&key, 1, Some("v"), None));
        assert!(receipt.homes.len() >= 2 && s.was_unchecked(), "{receipt:?}");
    }
}

#[test]
fn with_two_replicas_down_hints_still_make_w_and_the_write_is_unchecked() {
    let (mut s, key) = sloppy_cluster_with_key(5);
    written(&mut s, 0, request(&key, 1, Some("old"), None));
    s.run(100);
    s.kill(1);
    s.kill(2);
    s.run(100);
    let set = s.begin(0, request(&key, 2, Some("new"), None));
    assert!(s.wait(100, |s| matches!(s.outcome(set), Some(Outcome::Written(_)))), "it waited");
    assert!(s.was_unchecked());
    assert_eq!(finally(&mut s, &key), ["new"]);
}

#[test]
fn a_hint_does_not_make_w_while_a_majority_may_still_store_the_write() {
    let (mut s, key) = sloppy_cluster_with_key(5);
    s.kill(2);
    s.run(100);
    s.stall_disk(1);
    let set = s.begin(0, request(&key, 1, Some("v"), None));
    s.run(200);
    assert_eq!((s.outcome(set), s.hint_holders(2, &key).len()), (None, 1));
    s.resume_disk(1);
    assert!(s.wait(100, |s| matches!(s.outcome(set), Some(Outcome::Written(_)))));
    assert!(!s.was_unchecked());
}

#[test]
fn a_coordinator_with_a_stalled_disk_stops_waiting_for_itself() {
    let (mut s, key) = sloppy_cluster_with_key(5);
    s.kill(2);
    s.run(100);
    s.stall_disk(0);
    let receipt = written(&mut s, 0, request(&key, 1, Some("v"), None));
    assert!(receipt.homes.len() == 1 && s.was_unchecked(), "{receipt:?}");
}

#[test]
fn a_write_at_all_with_one_replica_down_succeeds_through_a_hint() {
    let (mut s, key) = sloppy_cluster_with_key(4);
    s.kill(2);
    s.run(100);
    let op = Op { consistency: Consistency::All, ..request(&key, 1, Some("v"), None) };
    let receipt = written(&mut s, 0, op);
    assert_eq!((receipt.homes.len(), receipt.hints.len(), s.was_unchecked()), (2, 1, false));
}

#[test]
fn an_orphan_stays_hidden_after_a_delete_an_overwrite_or_an_expiry() {
    let later: [&[(Option<&str>, Option<u64>)]; 3] =
        [&[(DELETE, None)], &[(Some("new"), None), (DELETE, None)], &[(Some("new"), Some(100))]];
    for writes in later {
        let (mut s, key) = with_orphan(|key| request(key, 1, Some("old"), None));
        for (id, (value, ttl_ms)) in (2..).zip(writes) {
            written(&mut s, 2, request(&key, id, *value, *ttl_ms));
        }
        assert_eq!(finally(&mut s, &key), ABSENT, "{writes:?}");
        assert_eq!(s.stored(1, &key).unwrap().siblings().len(), 2, "the orphan is back");
    }
}

#[test]
fn an_orphan_with_a_fast_clock_and_a_ttl_does_not_hide_a_later_set() {
    let (mut s, key) = with_orphan(|key| request(key, 1, Some("old"), Some(100)));
    written(&mut s, 2, request(&key, 2, Some("new"), None));
    assert_eq!(finally(&mut s, &key), ["new"]);
    s.run(31_000);
    assert_eq!(finally(&mut s, &key), ["new"], "the orphan has expired");
}

#[test]
fn a_stalled_attempt_that_runs_after_a_delete_changes_nothing() {
    for strict in [false, true] {
        let mut s = Scenario::new(3);
        let set = || Op { strict, ..request("k", 1, Some("old"), None) };
        s.pause(0);
        let late = s.begin(0, set());
        written(&mut s, 1, set());
        written(&mut s, 2, request("k", 2, DELETE, None));
        s.resume(0);
        s.run(100);
        let Some(Outcome::Written(receipt)) = s.outcome(late) else { panic!("not acknowledged") };
        assert!(receipt.partial, "its client has not seen the delete");
        assert_eq!(finally(&mut s, "k"), ABSENT);
    }
}

#[test]
fn a_write_with_a_context_through_a_stale_replica_keeps_a_late_attempt_harmless() {
    let (mut s, key) = with_stale_node(Scenario::new(3));
    let mut delete = request(&key, 2, DELETE, None);
    let Action::Put(put) = &mut delete.action else { unreachable!() };
    put.context = Some(s.stored(1, &key).unwrap().context());
    written(&mut s, 0, delete);
    s.settle();
    written(&mut s, 2, request(&key, 1, Some("old"), None));
    assert_eq!(finally(&mut s, &key), ABSENT);
}

#[test]
fn two_retried_writes_that_cross_leave_the_later_one() {
    let mut s = Scenario::new(3);
    let (first, second) = (request("k", 1, Some("a"), None), request("k", 2, Some("b"), None));
    for (via, op) in [(0, &first), (1, &second), (2, &first), (0, &second), (1, &first)] {
        written(&mut s, via, op.clone());
    }
    assert_eq!(finally(&mut s, "k"), ["b"]);
}

#[test]
fn a_retried_delete_beside_its_unchecked_first_attempt_hides_the_value_and_says_so() {
    let (mut s, key) = with_stale_node(Scenario::sloppy(3, Tuning::default()));
    s.wall_clock(0, 40_000);
    s.intercept(|from, to, _| if from == 0 || to == 0 { Tap::Drop } else { Tap::Pass });
    assert_matches!(s.ask(0, request(&key, 2, DELETE, None)), Outcome::Failed(_));
    s.settle();
    assert_eq!(s.stored(1, &key).unwrap().siblings().len(), 2);
    written(&mut s, 1, request(&key, 2, DELETE, None));
    assert!(s.was_unchecked());
    assert_eq!(finally(&mut s, &key), ABSENT);
}

fn collecting() -> Scenario {
    Scenario::with_tuning(
        3,
        Tuning { collect_interval: 500_000, collect_rest: 1_000, ..Tuning::default() },
    )
}

#[test]
fn a_tombstone_from_the_future_is_collected_only_once_the_clocks_have_passed_it() {
    let mut s = collecting();
    s.wall_clock(0, 30_000);
    written(&mut s, 0, request("k", 1, DELETE, None));
    s.run(25_000);
    assert!((0..3).all(|node| s.stored(node, "k").is_some()));
    assert!(s.wait(25_000, |s| (0..3).all(|node| s.stored(node, "k").is_none())));
}

#[test]
fn a_half_collected_tombstone_does_not_hide_a_set_whose_clock_was_set_back() {
    let mut s = collecting();
    s.intercept(|_, to, message| match message {
        PeerMessage::Round(RoundMessage::Close { .. } | RoundMessage::Behind(..))
        | PeerMessage::Read(_)
            if to == 2 =>
        {
            Tap::Drop
        }
        _ => Tap::Pass,
    });
    written(&mut s, 0, request("k", 1, DELETE, None));
    s.run(10);
    assert!(s.wait(20_000, |s| s.stored(0, "k").is_none() && s.stored(1, "k").is_none()));
    assert!(s.stored(2, "k").is_some());
    s.wall_clock(1, -30_000);
    written(&mut s, 1, request("k", 2, Some("new"), None));
    s.run(10);
    assert_eq!(s.stored(2, "k").unwrap().siblings().len(), 2, "the tombstone is beside it");
    assert_eq!(finally(&mut s, "k"), ["new"]);
}
