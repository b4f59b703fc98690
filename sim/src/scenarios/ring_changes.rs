//! Ring changes that wait for the acknowledgement of a member.

use std::assert_matches;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use coterie_base::SmallMap;
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::Consistency;
use coterie_protocol::model::register::{Operation, RegisterKey, Request, Write};
use coterie_protocol::ring::{Change, Placement, View};
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::PeerMessage;

use super::support::{key, set};
use crate::checks::shown::Premises;
use crate::model::clock::SECOND;
use crate::model::history::End;
use crate::model::node::held_at;
use crate::model::place::Place;
use crate::model::ring::Move;
use crate::model::trace::TraceMode;
use crate::world::state::{Tap, WorldConfig};
use crate::{Check, Scenario};

/// The writes to each key space in one wave.
const WAVE: usize = 64;
/// The member that the change waits for, the one that goes, and the node that joins.
const DOWN: usize = 4;
const GOES: usize = 5;
const JOINS: usize = 6;

/// Six members and one more node. No periodic comparison runs, so only a ring change copies data.
fn cluster() -> Scenario {
    let tuning = Tuning { sync_interval: 1_000_000 * SECOND, ..Tuning::default() };
    Scenario::made(WorldConfig { founders: 6, tuning, ..WorldConfig::new(1, 7, TraceMode::Hash) })
}

/// Writes new keys and registers. Returns where the acknowledged ones are stored.
fn wave(s: &mut Scenario, via: &[usize]) -> Vec<Place> {
    let (first, partitions) = (s.world.history.ops.len(), s.world.config.partitions);
    for at in first..first + WAVE {
        let (name, node) = (format!("k{at}"), via[at % via.len()]);
        s.world.submit(at, set(&name, "v", Consistency::Quorum), vec![node], 3 * SECOND);
        let add = Operation::Write(Write::Increment { delta: 1, ttl_ms: None }, None);
        let request = Request::new(RegisterKey::new(name.as_bytes()).unwrap(), add);
        s.world.call_register(node, request, 3 * SECOND);
    }
    s.run(4_000);
    let keys = s.world.history.ops[first..].iter();
    let keys = keys.filter(|it| matches!(it.end, Some(End::Written(_))));
    let registers = s.world.history.registers[first..].iter();
    let registers = registers.filter(|it| matches!(it.end, Some((_, Some(Ok(_))))));
    let registers = registers.map(|it| &it.request.key);
    keys.map(|it| (it.op.partition(partitions), it.op.key.clone()))
        .chain(registers.map(|key| (key.partition(partitions), key.stored().clone())))
        .map(|(partition, key)| Place { hint_for: None, partition, key })
        .collect()
}

fn view(s: &Scenario) -> &View {
    s.world.nodes[0].process.as_ref().unwrap().view.as_ref().unwrap()
}

fn replicas(s: &Scenario, placement: &Placement, place: &Place) -> Vec<usize> {
    let name = |member: &u16| &placement.members[usize::from(*member)].name;
    placement.replicas(place.partition).iter().map(|it| s.world.names[name(it)]).collect()
}

/// Whether every replica of the newest version, except these, stores all the records.
fn are_copied(s: &Scenario, places: &[Place], except: &[usize]) -> bool {
    places.iter().all(|place| {
        let has_it = |node: &usize| held_at(&s.world.nodes[*node], place).is_some();
        let replicas = replicas(s, &view(s).newest().placement, place);
        replicas.iter().all(|node| except.contains(node) || has_it(node))
    })
}

fn wait_until_copied(s: &mut Scenario, places: &[Place], except: &[usize]) {
    let mut seconds = 0..30;
    while !are_copied(s, places, except) {
        assert!(seconds.next().is_some(), "a running replica lacks a record");
        s.run(1_000);
    }
}

fn begin_change(s: &mut Scenario, change: Move) {
    // The command goes to a random node, which may be cut off.
    let begins = |_| {
        s.world.move_ring(change);
        s.wait(5_000, |s| view(s).is_changing())
    };
    assert!((0..10).any(begins), "{change:?} was refused");
}

/// Counts the messages that compare or carry records from now on.
fn count_repairs(s: &mut Scenario) -> Rc<Cell<u64>> {
    let count = Rc::new(Cell::new(0));
    let counter = Rc::clone(&count);
    s.intercept(move |_, _, message| {
        let is_repair = matches!(
            message,
            PeerMessage::Sync { .. } | PeerMessage::Search { .. } | PeerMessage::Write(_)
        );
        counter.set(counter.get() + u64::from(is_repair));
        Tap::Pass
    });
    count
}

fn finish_change(s: &mut Scenario, places: &[Place]) {
    assert!(s.wait(60_000, |s| !view(s).is_changing()), "{:?}", s.world.ring_waits());
    assert!(are_copied(s, places, &[]));
    assert!(s.violations().is_empty(), "{:?}", s.violations());
}

fn data_is_copied_while_a_member_is_down(change: Move) {
    let mut s = cluster();
    let mut places = wave(&mut s, &[0, 1, 2, 3]);
    assert_eq!(places.len(), 2 * WAVE);
    s.kill(DOWN);
    if change == Move::Remove(GOES) {
        s.kill(GOES);
    }
    s.run(15_000);
    // These leave hints for the nodes that are down.
    places.extend(wave(&mut s, &[0, 1, 2, 3]));
    begin_change(&mut s, change);
    let (old, new) = (view(&s).oldest().placement.clone(), view(&s).newest().placement.clone());
    for (is_register, is_related) in [(false, false), (false, true), (true, false), (true, true)] {
        let is_such = |place: &Place| {
            let (old, new) = (replicas(&s, &old, place), replicas(&s, &new, place));
            place.partition.holds_registers() == is_register
                && new.iter().any(|node| *node != DOWN && !old.contains(node))
                && (old.contains(&DOWN) || new.contains(&DOWN)) == is_related
        };
        assert!(places.iter().any(is_such), "no record moves: {is_register}, {is_related}");
    }
    wait_until_copied(&mut s, &places, &[DOWN]);

    s.run(20_000);
    let repairs = count_repairs(&mut s);
    s.run(60_000);
    assert_eq!(repairs.get(), 0, "the copy is repeated");
    for process in s.world.nodes.iter().flat_map(|node| &node.process) {
        for progress in process.progress.last().iter().flatten() {
            assert_eq!((progress.synced, progress.waiting.exchanges), (old.tag, 0));
        }
    }
    assert_eq!(view(&s).reads().tag(), old.tag);

    let sent = |s: &Scenario| (0..4).map(|it| s.world.nodes[it].stats().sync_records).sum::<u64>();
    let (before, lacks) = (sent(&s), |it: &&Place| held_at(&s.world.nodes[DOWN], it).is_none());
    let is_its = |place: &&Place| replicas(&s, &new, place).contains(&DOWN);
    let lacking = places.iter().filter(is_its).filter(lacks).count() as u64;
    s.start(DOWN);
    finish_change(&mut s, &places);
    // Up to three old replicas may send the same record or promise at once.
    let most = 3 * (lacking + u64::from(s.world.config.partitions));
    assert!(sent(&s) - before <= most, "the second pass sent {}", sent(&s) - before);
}

#[test]
fn a_removal_restores_the_replication_factor_while_a_member_is_down() {
    data_is_copied_while_a_member_is_down(Move::Remove(GOES));
}

#[test]
fn a_decommission_copies_data_while_a_member_is_down() {
    data_is_copied_while_a_member_is_down(Move::Leave(GOES));
}

#[test]
fn a_join_copies_data_while_a_member_is_down() {
    data_is_copied_while_a_member_is_down(Move::Join(JOINS));
}

#[test]
fn a_new_replica_that_was_away_gets_its_copy_while_a_member_is_still_down() {
    let mut s = cluster();
    let places = wave(&mut s, &[0, 1, 2, 3]);
    s.kill(DOWN);
    s.run(15_000);
    begin_change(&mut s, Move::Join(JOINS));
    s.kill(JOINS);
    s.run(60_000);
    assert!(!are_copied(&s, &places, &[DOWN]));
    s.start(JOINS);
    wait_until_copied(&mut s, &places, &[DOWN]);
}

#[test]
fn writes_of_members_that_are_only_cut_off_reach_the_new_replicas() {
    let mut s = cluster();
    let mut places = wave(&mut s, &[0, 1, 2, 3]);
    // They are a majority of the old replicas of a partition that moves.
    let old = view(&s).newest().placement.clone();
    let new = old.next(&Move::Join(JOINS).change(Some(s.world.nodes[JOINS].name.clone()))).unwrap();
    let moving = places.iter().find(|it| replicas(&s, &new, it).contains(&JOINS)).unwrap();
    let cut_off: Vec<_> =
        replicas(&s, &old, moving).into_iter().filter(|it| *it > 0).take(2).collect();
    let others: Vec<_> = (0..=JOINS).filter(|node| !cut_off.contains(node)).collect();
    s.partition(&[&others, &cut_off]);
    s.run(15_000);
    begin_change(&mut s, Move::Join(JOINS));
    wait_until_copied(&mut s, &places, &cut_off);
    let late = wave(&mut s, &cut_off);
    for is_register in [false, true] {
        let is_missing = |place: &Place| {
            place.partition.holds_registers() == is_register
                && replicas(&s, &view(&s).newest().placement, place).contains(&JOINS)
                && held_at(&s.world.nodes[JOINS], place).is_none()
        };
        assert!(late.iter().any(is_missing), "no write missed the new replica: {is_register}");
    }
    places.extend(late);
    s.mend();
    assert!(s.wait(60_000, |s| view(s).reads().tag() == view(s).newest().tag()));
    // Hints of partitions that do not move may still be on their way.
    places.retain(|it| replicas(&s, &view(&s).newest().placement, it).contains(&JOINS));
    finish_change(&mut s, &places);
}

/// Three nodes replace all members. A write waits for the old replicas' disks until after the early copy.
fn read_after_slow_write(defect: Option<SeededDefect>) -> (Vec<String>, Vec<Check>) {
    let tuning = Tuning { replica_timeout: 10 * SECOND, ..Tuning::default() };
    let config = WorldConfig::new(1, 6, TraceMode::Lines);
    let mut s =
        Scenario::made(WorldConfig { founders: 3, control: false, tuning, defect, ..config });
    // The checkers allow blind overwrites of keys that start with `w`.
    s.put(0, "w", "old").unwrap();
    (0..3).for_each(|node| s.stall_disk(node));
    let write = s.world.submit(0, set("w", "new", Consistency::Quorum), vec![0], 20 * SECOND);
    s.run(100);
    let name = |node: usize| s.world.nodes[node].name.clone();
    let joins = (3..6).flat_map(|node| Move::Join(node).change(Some(name(node))).joins).collect();
    let change = Change { joins, leaves: (0..3).map(name).collect(), ..Change::default() };
    s.world.add_version(s.world.observer.placement().next(&change).unwrap());
    s.run(4_000);
    assert!((3..6).all(|node| s.stored(node, "w").is_some()), "the early copy has not ended");
    (0..3).for_each(|node| s.resume_disk(node));
    assert!(s.wait(20_000, |s| s.world.ring.is_still()));
    assert_matches!(s.world.history.ops[write].end, Some(End::Written(_)));
    s.run(1_000);
    let read = s.get(3, "w", Consistency::All).unwrap();
    let premises = Premises { clock_resolution: None, old_level_until: 0 };
    s.world.judge(&BTreeSet::from([key("w")]), &SmallMap::new(), premises);
    (read, s.violations().iter().map(|it| it.check).collect())
}

#[test]
fn a_write_that_ends_after_the_early_copy_is_lost_without_the_second_pass() {
    assert_eq!(read_after_slow_write(None), (vec!["new".to_owned()], vec![]));
    let (read, violations) = read_after_slow_write(Some(SeededDefect::SkipSecondPass));
    assert_eq!(read, ["old"]);
    assert!(violations.contains(&Check::C3), "the checkers found {violations:?}");
}
