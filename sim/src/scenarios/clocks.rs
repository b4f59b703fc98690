//! A wrong wall clock neither hides a live value nor shortens a TTL. Most scenarios run the real
//! control core, which compares the clocks.

use std::assert_matches;

use coterie_base::RequestId;
use coterie_protocol::model::register::{
    Condition, Operation, RegisterKey, Request, Status, Write,
};
use coterie_protocol::model::{Consistency, Op, Outcome, Put, Reason, Seen};
use coterie_protocol::step::Tuning;

use super::support::{key, write};
use crate::Scenario;
use crate::model::clock::SECOND;

const HOUR_MS: u64 = 3_600_000;
const LONG: &str = "a value that is worth freeing";
const SKEW_MS: i64 = 7_200_000;
/// Long enough for every node to read the other clocks and confirm a correction.
const NOTICE_MS: u64 = 5_000;

fn try_set(s: &mut Scenario, via: usize, name: &str, ttl_ms: u64, level: Consistency) -> Outcome {
    let put = Put { value: Some("v".into()), ttl_ms: Some(ttl_ms), ..Put::default() };
    s.ask(via, write(name, put, level))
}

fn set(s: &mut Scenario, via: usize, name: &str, ttl_ms: u64) {
    let outcome = try_set(s, via, name, ttl_ms, Consistency::Quorum);
    assert_matches!(outcome, Outcome::Written(_), "{outcome:?}");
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
        assert_matches!(try_set(&mut s, 2, "new", 3_000, Consistency::One), Outcome::Written(_));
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
    assert_matches!(write, Outcome::Written(_), "{write:?}");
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
            assert_matches!(written, Outcome::Written(_), "{written:?}");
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
    let (live, expired) = (s.replicas("live"), s.replicas("expired"));
    let behind = expired[0];
    let ahead = *live.iter().find(|&&node| node != behind).unwrap();
    s.wall_clock(behind, -SKEW_MS);
    s.wall_clock(ahead, SKEW_MS);
    let is_collected = |s: &Scenario| expired.iter().all(|&it| s.stored(it, "expired").is_none());
    assert!(s.wait(120_000, is_collected));
    assert!(live.iter().all(|&node| s.stored(node, "live").is_some()));
    s.settle();
}

/// Tries to take a lock. Returns whether it was free, or `None` after an error.
fn lock(s: &mut Scenario, via: usize, name: &str, ttl_ms: u64) -> Option<bool> {
    let set = Write::Set { kind: 0, value: LONG.into(), ttl_ms: Some(ttl_ms), keep_ttl: false };
    let operation = Operation::Write(set, Some(Condition::Exists(false)));
    let request = Request::new(RegisterKey::new(name.as_bytes()).unwrap(), operation);
    let call = s.world.call_register(via, request, 5 * SECOND);
    while s.world.history.registers[call].end.is_none() {
        s.run(1);
    }
    let answer = s.world.history.registers[call].end.as_ref()?.1.as_ref()?.as_ref().ok()?;
    Some(answer.status == Status::Changed)
}

fn put_long(ttl_ms: u64) -> Put {
    let (value, request) = (Some(LONG.into()), Some(RequestId([7; 16])));
    Put { value, ttl_ms: Some(ttl_ms), request, ..Put::default() }
}

fn pause_machine(s: &mut Scenario, node: usize, millis: u64) {
    s.pause(node);
    s.world.nodes[node].clock.freeze(s.world.time);
    s.run(millis);
    s.resume(node);
}

#[test]
fn a_minority_that_starts_first_with_fast_clocks_erases_nothing() {
    let mut s = cluster(5);
    let names: Vec<String> = (0..8).map(|number| format!("k{number}")).collect();
    for name in &names {
        s.ask(0, write(name, Put { request: None, ..put_long(HOUR_MS) }, Consistency::All));
        assert_eq!(lock(&mut s, 0, name, HOUR_MS), Some(true));
    }
    (0..5).for_each(|node| s.kill(node));
    (3..5).for_each(|node| s.wall_clock(node, SKEW_MS));
    // The third node makes a majority of members, but not of clocks.
    for node in [4, 3, 2] {
        s.start(node);
        s.run(15_000);
        for name in &names {
            let read = s.get(4, name, Consistency::One);
            assert!(read.is_none_or(|values| values == [LONG]), "{name} with node {node}");
            assert_ne!(lock(&mut s, 4, name, HOUR_MS), Some(true), "{name} with node {node}");
        }
    }
    (0..2).for_each(|node| s.start(node));
    s.run(2 * NOTICE_MS);
    for name in &names {
        assert_eq!(s.get(0, name, Consistency::All).unwrap(), [LONG]);
        assert_eq!(lock(&mut s, 0, name, HOUR_MS), Some(false));
    }
}

#[test]
fn a_majority_frees_expired_values_after_a_restart_with_a_wrong_clock() {
    for skew in [SKEW_MS, -SKEW_MS] {
        let mut s = cluster(3);
        s.ask(0, write("k", put_long(1_000), Consistency::All));
        (1..3).for_each(|node| s.kill(node));
        s.wall_clock(2, skew);
        s.start(2);
        let is_freed = |s: &Scenario| s.stored(2, "k").unwrap().has_freed();
        assert!(s.wait(90_000, is_freed) && is_live(&mut s, 2, "live"), "skew {skew}");
    }
}

#[test]
fn locks_last_for_their_ttl_and_then_expire_although_the_clocks_are_split_evenly() {
    for (nodes, replicas, skew) in [(1, 1, 0), (2, 2, 300), (2, 2, -300), (4, 3, 5_000_i64)] {
        let mut s = Scenario::replicated(nodes, replicas, Tuning::default());
        (0..nodes).for_each(|node| s.kill(node));
        (0..nodes / 2).for_each(|node| s.wall_clock(node, skew));
        (0..nodes).for_each(|node| s.start(node));
        s.run(NOTICE_MS);
        for (via, other) in [(0, nodes - 1), (nodes - 1, 0), (0, 0)] {
            assert_eq!(lock(&mut s, via, "k", 3_000), Some(true), "skew {skew}");
            set(&mut s, via, "k", 3_000);
            s.run(2_800);
            assert!(is_live(&mut s, other, "k"), "skew {skew}");
            assert_eq!(lock(&mut s, other, "k", 3_000), Some(false), "skew {skew}");
            s.run(500 + skew.unsigned_abs());
            assert!(!is_live(&mut s, other, "k"), "skew {skew}");
        }
    }
}

/// Without control cores, only the replicas' answers can correct the paused node.
#[test]
fn a_paused_machine_shortens_no_lock() {
    for paused in 0..3 {
        let mut s = Scenario::new(3);
        assert_eq!(lock(&mut s, paused, "k", 1), Some(true));
        s.run(10);
        pause_machine(&mut s, paused, 30_000);
        assert_eq!(lock(&mut s, paused, "k", 28_000), Some(true));
        s.kill(paused);
        s.run(26_000);
        assert_eq!(lock(&mut s, (paused + 1) % 3, "k", 1), Some(false), "node {paused}");
        s.run(3_000);
        assert_eq!(lock(&mut s, (paused + 1) % 3, "k", 1), Some(true), "node {paused}");
    }
}

#[test]
fn a_paused_machine_shortens_no_ttl_on_any_path_of_a_write() {
    for path in ["read", "context", "offer", "retry", "hints"] {
        let mut s =
            if path == "hints" { Scenario::sloppy(5, Tuning::default()) } else { Scenario::new(3) };
        let replicas = s.replicas("k");
        let via = replicas[0];
        if path == "offer" {
            s.run(12_000);
            s.world.network.separate_zones(30_000);
            s.put(via, "measures the distance", "v").unwrap();
        } else if path == "hints" {
            replicas[1..].iter().for_each(|&node| s.kill(node));
        }
        s.run(200);
        pause_machine(&mut s, via, 30_000);
        let context = (path == "context").then(Seen::default);
        let op = write("k", Put { context, ..put_long(28_000) }, Consistency::Quorum);
        if path == "retry" {
            s.partition(&[&[via], &replicas[1..]]);
            assert_matches!(s.ask(via, op.clone()), Outcome::Failed(_));
            s.mend();
            s.run(NOTICE_MS);
        }
        let now = s.world.nodes[replicas[1]].clock.wall(s.world.time);
        assert_matches!(s.ask(via, op), Outcome::Written(_), "{path}");
        s.run(200);
        let ttl_ms =
            s.stored(via, "k").unwrap().siblings()[0].expiry.unwrap().0.saturating_sub(now.0);
        assert!((27_900..29_000).contains(&ttl_ms), "{path}: {ttl_ms} ms");
    }
}

#[test]
fn a_node_that_starts_beside_a_paused_machine_shortens_no_ttl() {
    for via in 0..2 {
        let mut s = cluster(3);
        (1..3).for_each(|node| s.kill(node));
        pause_machine(&mut s, 0, 30_000);
        s.start(1);
        s.run(NOTICE_MS);
        let names = ["a", "b", "c", "d", "e", "f"];
        for name in names {
            set(&mut s, via, name, 28_000);
            assert_eq!(lock(&mut s, via, name, 28_000), Some(true), "{name} via {via}");
        }
        s.start(2);
        s.run(25_000);
        for name in names {
            assert!(is_live(&mut s, 2, name), "{name} via {via}");
            assert_eq!(lock(&mut s, 2, name, 1), Some(false), "{name} via {via}");
        }
        s.run(4_000);
        for name in names {
            assert!(!is_live(&mut s, 2, name), "{name} via {via}");
            assert_eq!(lock(&mut s, 2, name, 1), Some(true), "{name} via {via}");
        }
    }
}

#[test]
fn a_replica_without_a_confirmed_time_still_shows_that_its_coordinator_was_paused() {
    let mut s = cluster(5);
    let [paused, started, ..] = s.replicas("k")[..] else { unreachable!() };
    (0..5).filter(|&node| node != paused).for_each(|node| s.kill(node));
    pause_machine(&mut s, paused, 30_000);
    s.start(started);
    s.run(NOTICE_MS);
    let op = Op { sloppy: true, ..write("k", put_long(28_000), Consistency::Quorum) };
    assert_matches!(s.ask(paused, op), Outcome::Written(_));
    (0..5).for_each(|node| s.start(node));
    s.run(25_000);
    assert!(is_live(&mut s, started, "k"));
}

#[test]
fn a_paused_proposer_starts_no_write_that_was_settled_meanwhile() {
    for (paused, via) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut s = Scenario::new(3);
        let names = ["{t}a", "{t}b", "{t}c"];
        assert_eq!(lock(&mut s, via, "{t}", 1), Some(true));
        s.run(10);
        s.pause(paused);
        s.world.nodes[paused].clock.freeze(s.world.time);
        for name in names {
            let request = Request::new(
                RegisterKey::new(name.as_bytes()).unwrap(),
                Operation::Write(Write::Delete, None),
            );
            s.world.call_register(via, request, 5 * SECOND);
        }
        s.run(10_000);
        assert_eq!(names.map(|name| lock(&mut s, via, name, HOUR_MS)), [Some(true); 3]);
        s.resume(paused);
        s.run(NOTICE_MS);
        assert_eq!(names.map(|name| lock(&mut s, via, name, 1)), [Some(false); 3], "node {paused}");
    }
}
