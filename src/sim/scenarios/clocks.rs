//! A wrong wall clock neither hides a live value nor shortens a TTL. These scenarios run the real
//! control core, which compares the clocks.

use super::support::{key, write};
use crate::protocol::feature::FeatureLevel;
use crate::protocol::op::{Op, Outcome, Put, Reason};
use crate::protocol::quorum::Consistency;
use crate::protocol::step::Tuning;
use crate::sim::Scenario;

const HOUR_MS: u64 = 3_600_000;
const SKEW_MS: i64 = 7_200_000;
/// Long enough for every node to read the other clocks and confirm a correction.
const NOTICE_MS: u64 = 5_000;

fn try_set(s: &mut Scenario, via: usize, name: &str, ttl_ms: u64, level: Consistency) -> Outcome {
    let put = Put { value: Some("v".into()), ttl_ms: Some(ttl_ms), context: None, request: None };
    s.ask(via, write(name, put, level))
}

fn set(s: &mut Scenario, via: usize, name: &str, ttl_ms: u64) {
    let outcome = try_set(s, via, name, ttl_ms, Consistency::Quorum);
    assert!(matches!(outcome, Outcome::Written(_)), "{outcome:?}");
}

fn is_live(s: &mut Scenario, via: usize, name: &str) -> bool {
    !s.get(via, name, Consistency::Quorum).expect("the read failed").is_empty()
}

fn is_unconfirmed(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed(failure) if failure.reason == Reason::NotConfirmed)
}

/// A cluster with the key `live`, which has an hour left, and the key `expired`.
fn cluster(nodes: usize) -> Scenario {
    let tuning = Tuning { collect_interval: 5_000_000, collect_rest: 1_000, ..Tuning::default() };
    let mut s = Scenario::governed_with(nodes, tuning);
    set(&mut s, 0, "live", HOUR_MS);
    set(&mut s, 0, "expired", 100);
    s.run(1_000);
    s
}

#[test]
fn a_clock_that_jumps_never_hides_a_live_key_and_soon_expires_keys_on_time() {
    for skew in [SKEW_MS, -SKEW_MS] {
        let mut s = cluster(3);
        s.wall_clock(2, skew);
        for _ in 0..NOTICE_MS / 100 {
            assert!(is_live(&mut s, 2, "live"), "skew {skew}");
            s.run(100);
        }
        for via in 0..3 {
            assert!(!is_live(&mut s, via, "expired"), "skew {skew}, node {via}");
        }
        s.wall_clock(2, 0);
        assert!(is_live(&mut s, 2, "live") && !is_live(&mut s, 2, "expired"));
        s.settle();
    }
}

#[test]
fn a_ttl_written_just_after_a_jump_has_the_right_length() {
    for skew in [SKEW_MS, -SKEW_MS] {
        let mut s = cluster(3);
        s.wall_clock(2, skew);
        set(&mut s, 2, "new", 3_000);
        assert!(is_live(&mut s, 0, "new"), "skew {skew}");
        s.run(4_000);
        assert!(!is_live(&mut s, 0, "new"), "skew {skew}");
    }
}

#[test]
fn a_wrong_clock_stamps_no_write() {
    let mut s = cluster(3);
    s.wall_clock(2, 30_000);
    let [wrong, right] = [(2, "first"), (0, "second")].map(|(via, name)| {
        set(&mut s, via, name, HOUR_MS);
        s.run(100);
        s.stored(via, name).unwrap().seen().highest()
    });
    assert!(wrong < right);
}

#[test]
fn a_node_that_loses_its_peers_keeps_its_correction() {
    for skew in [SKEW_MS, -SKEW_MS] {
        let mut s = cluster(3);
        s.wall_clock(2, skew);
        s.run(NOTICE_MS);
        s.partition(&[&[0, 1], &[2]]);
        s.run(70_000);
        assert!(matches!(try_set(&mut s, 2, "new", 3_000, Consistency::One), Outcome::Written(_)));
        assert_eq!(s.get(2, "new", Consistency::One).unwrap(), ["v"], "skew {skew}");
        s.run(4_000);
        assert_eq!(s.get(2, "new", Consistency::One).unwrap(), [""; 0], "skew {skew}");
        assert_eq!(s.get(2, "live", Consistency::One).unwrap(), ["v"], "skew {skew}");
    }
}

#[test]
fn a_clock_is_corrected_while_another_node_is_down() {
    let mut s = cluster(3);
    s.kill(1);
    s.wall_clock(2, -SKEW_MS);
    s.run(NOTICE_MS);
    for via in [0, 2] {
        assert!(is_live(&mut s, via, "live") && !is_live(&mut s, via, "expired"), "node {via}");
    }
}

#[test]
fn a_node_that_starts_alone_does_not_trust_its_clock() {
    let mut s = cluster(3);
    s.kill(2);
    s.wall_clock(2, SKEW_MS);
    s.partition(&[&[0, 1], &[2]]);
    s.start(2);
    s.run(NOTICE_MS);
    let read = s.ask(2, Op::get(key("live"), Consistency::One));
    assert!(is_unconfirmed(&read), "{read:?}");
    let write = try_set(&mut s, 2, "new", HOUR_MS, Consistency::One);
    assert!(matches!(write, Outcome::Written(_)), "{write:?}");
    s.mend();
    s.run(2 * NOTICE_MS);
    assert!(is_live(&mut s, 2, "live") && !is_live(&mut s, 2, "expired"));
}

#[test]
fn a_node_that_starts_alone_with_a_slow_clock_shows_no_expired_key() {
    let mut s = cluster(3);
    (0..3).for_each(|node| s.kill(node));
    s.wall_clock(2, -SKEW_MS);
    s.start(2);
    s.run(NOTICE_MS);
    let read = s.ask(2, Op::get(key("expired"), Consistency::One));
    assert!(is_unconfirmed(&read), "{read:?}");
}

#[test]
fn below_level_4_a_restart_with_a_slow_clock_brings_no_expired_key_back() {
    for level in [FeatureLevel::WRITE_HISTORY, FeatureLevel::REGISTERS] {
        let mut s = Scenario::at_feature_level(3, level);
        set(&mut s, 0, "live", HOUR_MS);
        set(&mut s, 0, "expired", 100);
        s.run(1_000);
        assert!(!is_live(&mut s, 2, "expired"));
        (1..3).for_each(|node| s.kill(node));
        s.wall_clock(2, -30_000);
        s.start(2);
        s.run(NOTICE_MS);
        let read = s.ask(2, Op::get(key("expired"), Consistency::Quorum));
        assert!(is_unconfirmed(&read), "level {level}: {read:?}");
        assert!(is_live(&mut s, 2, "live") && !is_live(&mut s, 0, "expired"), "level {level}");
        set(&mut s, 0, "new", HOUR_MS);
        s.start(1);
        s.run(NOTICE_MS);
        assert!(is_live(&mut s, 2, "new") && !is_live(&mut s, 2, "expired"), "level {level}");
    }
}

#[test]
fn a_single_node_refuses_ttls_until_a_step_forward_ends_or_lasts() {
    for later_skew in [0, SKEW_MS] {
        let mut s = Scenario::replicated(1, 1, Tuning::default());
        s.wall_clock(0, SKEW_MS);
        s.run(3_000);
        for level in [Consistency::One, Consistency::Quorum] {
            let outcome = try_set(&mut s, 0, "lock", 5_000, level);
            assert!(is_unconfirmed(&outcome), "{outcome:?}");
        }
        s.wall_clock(0, later_skew);
        s.run(12_000);
        set(&mut s, 0, "lock", 5_000);
        assert!(is_live(&mut s, 0, "lock"));
        s.run(6_000);
        assert!(!is_live(&mut s, 0, "lock"));
    }
}

#[test]
fn two_nodes_that_disagree_lose_no_key() {
    for skew in [SKEW_MS, -SKEW_MS] {
        let mut s = cluster(3);
        // After their restarts, neither node has a reading of the third clock.
        (0..3).for_each(|node| s.kill(node));
        s.wall_clock(1, skew);
        (0..2).for_each(|node| s.start(node));
        s.run(NOTICE_MS);
        for (via, name) in [(0, "by-0"), (1, "by-1")] {
            let refused = try_set(&mut s, via, name, HOUR_MS, Consistency::Quorum);
            assert!(is_unconfirmed(&refused), "{refused:?}");
            let written = try_set(&mut s, via, name, HOUR_MS, Consistency::One);
            assert!(matches!(written, Outcome::Written(_)), "{written:?}");
        }
        // The two clocks are on either side of this key's expiry.
        let disputed = if skew > 0 { "live" } else { "expired" };
        for via in 0..2 {
            let read = s.ask(via, Op::get(key(disputed), Consistency::Quorum));
            assert!(is_unconfirmed(&read), "skew {skew}: {read:?}");
        }
        for name in ["live", "by-0", "by-1"].into_iter().filter(|&name| name != disputed) {
            assert!(is_live(&mut s, 0, name) && is_live(&mut s, 1, name), "skew {skew}: {name}");
        }
        s.settle();
        assert!(is_live(&mut s, 2, "live"), "skew {skew}");
        assert!(is_live(&mut s, 2, "by-0") && is_live(&mut s, 2, "by-1"), "skew {skew}");
    }
}

#[test]
fn a_step_of_all_clocks_is_followed_and_shortens_no_new_ttl() {
    let mut s = cluster(3);
    (0..3).for_each(|node| s.wall_clock(node, SKEW_MS));
    set(&mut s, 2, "new", HOUR_MS);
    s.run(NOTICE_MS);
    for via in 0..3 {
        assert!(is_live(&mut s, via, "new") && !is_live(&mut s, via, "live"), "node {via}");
    }
}

#[test]
fn tombstone_gc_follows_the_majority_whether_a_clock_is_ahead_or_behind() {
    let mut s = cluster(5);
    let (live, expired) = (s.homes("live"), s.homes("expired"));
    let behind = expired[0];
    let ahead = *live.iter().find(|&&node| node != behind).unwrap();
    s.wall_clock(behind, -SKEW_MS);
    s.wall_clock(ahead, SKEW_MS);
    let is_collected = |s: &Scenario| expired.iter().all(|&it| s.stored(it, "expired").is_none());
    assert!(s.wait(120_000, is_collected));
    assert!(live.iter().all(|&node| s.stored(node, "live").is_some()));
    s.settle();
}
