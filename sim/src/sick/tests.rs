//! Seeds of the check, and the cases that it does not draw.

use coterie_base::{Key, RequestId};
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::register::{Operation, Refusal, RegisterError, RegisterKey, Request};
use coterie_protocol::model::{Action, Consistency, Op};
use coterie_protocol::wire::PeerMessage;

use super::run::Run;
use super::{GRACE, MEASURED, NOISE};
use crate::batch::assert_hold;
use crate::defects::assert_caught;
use crate::faults::sickness::Sickness;
use crate::model::clock::{SECOND, Time};
use crate::model::history::End;
use crate::world::state::{Tap, World};
use crate::{Preset, RunConfig};

fn cluster(nodes: usize) -> Run {
    let fits = |run: &Run| {
        let placement = run.world.observer.placement();
        (placement.members.len(), placement.replicas) == (nodes, 3)
    };
    (0..200).map(|seed| Run::start(seed, &RunConfig::default())).find(fits).unwrap()
}

fn set(request: u8) -> Op {
    let mut op = Op::set(Key::new("k").unwrap(), vec![request].into(), Consistency::Quorum);
    let Action::Put(put) = &mut op.action else { unreachable!() };
    put.request = Some(RequestId([request; 16]));
    op
}

fn replicas_and_other(run: &Run) -> (Vec<usize>, usize) {
    let replicas = run.world.observer.replicas(set(0).partition(16));
    let replicas: Vec<usize> = replicas.iter().map(|name| run.world.names[name]).collect();
    let other = (0..5).find(|node| !replicas.contains(node)).unwrap();
    (replicas, other)
}

#[test]
#[ignore = "soak: 48 simulation runs"]
fn one_sick_node_hurts_no_more_than_a_dead_one() {
    assert_hold(0..48, Preset::Sick);
}

#[test]
fn a_forwarded_write_does_not_outlast_its_deadline_in_a_paused_machine() {
    assert_hold(2141..2142, Preset::Sick);
}

#[test]
fn a_slow_node_that_keeps_its_work_is_caught() {
    assert_caught(0..20, 0, Preset::Sick, SeededDefect::SlowNodeKeepsWork, "with the node dead");
}

#[test]
fn requests_avoid_a_single_slow_link() {
    let mut run = cluster(3);
    run.sick = (0..2).max_by_key(|&node| run.world.nodes[node].id).unwrap();
    run.world.network.stretch(0, 1, SECOND / 5);
    run.load(GRACE, None).unwrap();
    let latencies = run.measure(4 * MEASURED, &[run.sick]).unwrap();
    assert!(latencies.iter().all(|(_, p99)| *p99 < NOISE), "{latencies:?}");
}

#[test]
fn stalls_of_sound_disks_do_not_hide_a_slow_node() {
    for sickness in [Sickness::SlowLinks(SECOND / 20), Sickness::SlowCommits(SECOND / 10)] {
        let mut run = cluster(3);
        let (slow, sound) = ([run.sick], [1, 2].map(|step| (run.sick + step) % 3));
        run.world.sicken(run.sick, sickness);
        for round in 0..8 {
            let expected = (round * 5 * SECOND >= GRACE).then_some(&slow[..]);
            for node in sound {
                run.world.sicken(node, Sickness::SlowCommits(SECOND / 10));
            }
            run.load(SECOND, expected).unwrap();
            for node in sound {
                run.world.cure(node);
            }
            run.load(4 * SECOND, expected).unwrap();
        }
    }
}

#[test]
fn a_node_that_restarts_while_all_slow_down_is_not_slow() {
    let mut run = cluster(3);
    run.is_heavy = true;
    run.world.kill(run.sick);
    run.load(GRACE, None).unwrap();
    (0..3).for_each(|node| run.world.sicken(node, Sickness::SlowCommits(SECOND / 25)));
    run.world.start(run.sick);
    run.load(2 * GRACE, Some(&[])).unwrap();
}

#[test]
fn a_distant_node_is_not_slow() {
    let mut run = cluster(3);
    run.world.kill(run.sick);
    run.world.sicken(run.sick, Sickness::SlowLinks(40_000));
    run.world.start(run.sick);
    run.load(3 * GRACE, Some(&[])).unwrap();
}

#[test]
fn a_slow_node_serves_when_the_quorum_needs_it() {
    let mut run = cluster(3);
    let slow = (run.sick + 1) % 3;
    run.world.sicken(slow, Sickness::SlowCommits(SECOND / 20));
    run.load(GRACE, None).unwrap();
    run.world.kill(run.sick);
    run.load(2 * SECOND, None).unwrap();
    run.measure(4 * MEASURED, &[slow]).unwrap();
}

#[test]
fn a_forwarded_write_moves_on_from_a_replica_that_turns_out_to_be_slow() {
    let waits = [0, 1, 2].map(|slot| {
        let mut run = cluster(5);
        let (replicas, via) = replicas_and_other(&run);
        run.world.submit(0, set(0), vec![via], 5 * SECOND);
        run.pass(SECOND);
        // It answers pings, but its reply to the write never comes.
        let sick = replicas[slot];
        run.world.sicken(sick, Sickness::SlowCommits(10 * SECOND));
        run.world.tap = Some(Box::new(move |from, _, message| match message {
            PeerMessage::ForwardReply { .. } if from == sick => Tap::Drop,
            _ => Tap::Pass,
        }));
        let op = run.world.submit(0, set(1), vec![via], 2 * GRACE);
        run.pass(GRACE);
        let op = &run.world.history.ops[op];
        assert!(op.receipt().is_some(), "{op:?}");
        op.ended.unwrap() - op.invoked
    });
    assert!(waits.iter().any(|&wait| wait > SECOND), "no write met the slow node: {waits:?}");
}

#[test]
fn an_idle_cluster_stops_measuring() {
    let mut run = cluster(3);
    run.pass(40 * SECOND);
    run.world.tap = Some(Box::new(|_, _, message| {
        assert!(!matches!(message, PeerMessage::Heartbeat(_)));
        Tap::Pass
    }));
    run.pass(10 * SECOND);
}

/// Every write must succeed during its freeze, and at least one must take longer than `delay`.
fn freeze_each_replica(set: fn(u8) -> Op, [before, during, after]: [Time; 3], delay: Time) {
    let mut run = cluster(5);
    let (replicas, via) = replicas_and_other(&run);
    let mut waits = Vec::new();
    for (request, &frozen) in (0..12).zip(replicas.iter().cycle()) {
        run.world.submit(0, set(100 + request), vec![via], 5 * SECOND);
        run.pass(before);
        run.world.pause(frozen);
        let op = run.world.submit(0, set(request), vec![via], 5 * SECOND);
        run.pass(during);
        let op = &run.world.history.ops[op];
        assert!(op.receipt().is_some(), "{op:?}");
        waits.push(op.ended.unwrap() - op.invoked);
        run.world.resume(frozen);
        run.pass(after);
    }
    assert!(waits.iter().any(|&wait| wait > delay), "no write met the frozen node: {waits:?}");
    run.check_safety().unwrap();
}

#[test]
fn the_only_write_of_a_quiet_cluster_moves_on_from_a_frozen_replica() {
    // It moves on after three replica timeouts. The next coordinator may wait one more for a read.
    freeze_each_replica(set, [40 * SECOND, SECOND * 11 / 10, 5 * SECOND], SECOND / 2);
}

#[test]
fn a_write_without_a_request_id_is_not_sent_to_a_replica_that_has_just_frozen() {
    let set = |value: u8| Op::set(Key::new("k").unwrap(), vec![value].into(), Consistency::Quorum);
    freeze_each_replica(set, [SECOND / 10, SECOND, 20 * SECOND], SECOND / 5);
}

#[test]
fn a_node_that_knows_that_it_has_no_quorum_refuses_at_once() {
    type Fault = fn(&mut World, usize);
    let faults: [(Fault, _); 2] = [(World::kill, SECOND), (World::pause, 5 * SECOND)];
    for (fault, known_after) in faults {
        let mut run = cluster(3);
        (1..3).for_each(|node| fault(&mut run.world, node));
        run.pass(known_after);
        let request = Request::new(RegisterKey::new(b"r").unwrap(), Operation::Get);
        let call = run.world.call_register(0, request, 5 * SECOND);
        let ops =
            [Op::get(Key::new("k").unwrap(), Consistency::Quorum), Op { strict: true, ..set(1) }];
        let ops = ops.map(|op| run.world.submit(0, op, vec![0], 5 * SECOND));
        run.pass(NOISE);
        let result = run.world.history.registers[call].end.clone().and_then(|(_, result)| result);
        assert_eq!(result, Some(Err(RegisterError::NotStarted(Refusal::NoQuorum))));
        for op in ops.map(|op| &run.world.history.ops[op]) {
            let Some(End::Failed(Some(failure))) = &op.end else { panic!("{op:?}") };
            assert_eq!((failure.missing.len(), failure.maybe_applied), (2, false));
        }
    }
}

#[test]
fn registers_are_refused_promptly_if_the_quorum_needs_an_unconfirmed_replica() {
    let mut run = cluster(5);
    (1..5).for_each(|node| run.world.kill(node));
    run.world.start(1);
    run.pass(5 * SECOND);
    for key in 0..40 {
        let request = Request::new(RegisterKey::new(&[b'r', key]).unwrap(), Operation::Get);
        let call = run.world.call_register(usize::from(key % 2), request, 5 * SECOND);
        run.pass(SECOND / 5);
        let result = run.world.history.registers[call].end.clone().and_then(|(_, result)| result);
        assert_eq!(result, Some(Err(RegisterError::NotStarted(Refusal::NoQuorum))), "key {key}");
    }
}
