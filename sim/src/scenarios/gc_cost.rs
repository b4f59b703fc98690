//! What tombstone GC costs in clusters of different sizes, and how it reports a member that is down.

use std::assert_matches;
use std::cell::Cell;
use std::rc::Rc;

use coterie_protocol::model::{Consistency, Outcome, Put};
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::PeerMessage;

use super::support::write;
use crate::model::trace::TraceMode;
use crate::world::state::WorldConfig;
use crate::{Scenario, Tap};

const RECORDS: usize = 200;

fn cluster(nodes: usize, trace: TraceMode) -> Scenario {
    let tuning = Tuning { collect_interval: 2_000_000, skew_ms_max: 1_000, ..Tuning::default() };
    let config = WorldConfig::new(1, nodes, trace);
    Scenario::made(WorldConfig { control: false, partitions: 256, workers: 2, tuning, ..config })
}

fn put_expiring(s: &mut Scenario, key: &str, ttl_ms: u64) {
    let put = Put { value: Some("v".into()), ttl_ms: Some(ttl_ms), ..Put::default() };
    assert_matches!(s.ask(0, write(key, put, Consistency::All)), Outcome::Written(_));
}

fn collected(s: &Scenario) -> u64 {
    s.world.nodes.iter().map(|node| node.stats().records_collected).sum()
}

/// The GC messages that the whole cluster sends to collect [`RECORDS`], and the groups of commits
/// that its disks write meanwhile.
fn cost(nodes: usize) -> (usize, u64) {
    let mut s = cluster(nodes, TraceMode::Hash);
    let sent = Rc::new(Cell::new(0));
    let counter = Rc::clone(&sent);
    s.intercept(move |_, _, message| {
        let is_gc = matches!(message, PeerMessage::Round(_) | PeerMessage::GcBatch(_));
        counter.set(counter.get() + usize::from(is_gc));
        Tap::Pass
    });
    let expiry = s.world.time / 1_000 + 15_000;
    for key in 0..RECORDS {
        let ttl_ms = expiry - s.world.time / 1_000;
        put_expiring(&mut s, &format!("k{key}"), ttl_ms);
    }
    s.run(1_000);
    let commits = |s: &Scenario| s.world.nodes.iter().map(|it| it.disk.number().0).sum::<u64>();
    let commits_before = commits(&s);
    assert_eq!(sent.get(), 0, "GC sent messages before anything had expired");
    assert!(s.wait(30_000, |s| collected(s) == 3 * RECORDS as u64), "{}", collected(&s));
    s.run(3_000);
    let messages = sent.get();
    s.run(6_000);
    assert_eq!(sent.get(), messages, "an idle cluster sent GC messages");
    assert!(s.violations().is_empty(), "{:?}", s.violations());
    (messages, commits(&s) - commits_before)
}

#[test]
fn four_times_the_members_collect_the_same_records_at_about_the_same_cost() {
    let (small, large) = (cost(6), cost(24));
    let costs = format!("6 nodes: {small:?}, 24 nodes: {large:?}");
    assert!(small.0 <= 16 * RECORDS, "messages: {costs}");
    assert!(2 * large.0 <= 3 * small.0, "messages: {costs}");
    assert!(2 * large.1 <= 3 * small.1, "commits: {costs}");
}

#[test]
fn every_node_reports_the_wait_for_a_member_that_is_down() {
    let mut s = cluster(5, TraceMode::Lines);
    let ages = |s: &Scenario| [0, 1, 2, 3].map(|it| s.world.nodes[it].stats().round_age_micros_max);
    put_expiring(&mut s, "k", 5_000);
    s.kill(4);
    s.run(40_000);
    assert_eq!(collected(&s), 0);
    assert!(ages(&s).iter().all(|age| (30_000_000..=40_000_000).contains(age)), "{:?}", ages(&s));
    let warnings = s.trace().iter().filter(|line| line.contains("starts no GC round without"));
    assert_eq!(warnings.filter(|line| line.contains("node-4")).count(), 4);
    s.start(4);
    assert!(s.wait(20_000, |s| collected(s) == 3 && ages(s) == [0; 4]), "{:?}", ages(&s));
}
