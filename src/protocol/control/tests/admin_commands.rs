//! What an operator is refused, with the reason and with what to do instead.

use std::assert_matches;

use coterie_base::NodeName;

use super::net::{Hold, Index, World, name};
use super::ring::{CHANGE_MS, add, give, newest, settles};
use super::settled;
use crate::control::*;
use crate::ring::{Change, Member, PlanRefused};

fn remove(node: &str, force: bool) -> AdminCommand {
    AdminCommand::Remove { name: name(node), force, accept_loss: false }
}

fn answer(world: &mut World, at: Index, command: AdminCommand) -> Result<Agreed, Refusal> {
    let id = give(world, at, command);
    let answered = |w: &World| w.nodes[at].answers.contains_key(&id);
    assert!(world.run_until(CHANGE_MS, answered).is_some(), "no answer");
    world.nodes[at].answers[&id].clone()
}

fn refusal(world: &mut World, command: AdminCommand) -> Refusal {
    let before = newest(world, 0);
    let refusal = answer(world, 0, command).expect_err("it was agreed to");
    world.run_ms(1_000);
    assert_eq!(newest(world, 0), before, "a refused order has changed something");
    refusal
}

fn apply(world: &World, change: Change) -> AdminCommand {
    AdminCommand::Apply { expected: newest(world, 0), change }
}

#[test]
fn a_command_that_would_leave_too_few_members_is_refused() {
    let mut world = settled(200, 3);
    let refused = refusal(&mut world, AdminCommand::Decommission(name("node-2")));
    assert_matches!(
        refused,
        Refusal::Plan(PlanRefused::TooFew { wanted: 3, left: 2 }),
        "{refused}"
    );
    world.kill_for(2, 10_000);
    let refused = refusal(&mut world, remove("node-2", true));
    assert_matches!(refused, Refusal::Plan(PlanRefused::TooFew { .. }), "{refused}");
    let mut world = settled(201, 1);
    let refused = refusal(&mut world, AdminCommand::Decommission(name("node-0")));
    assert_eq!(refused, Refusal::Plan(PlanRefused::NobodyLeft), "the last copy");
}

#[test]
fn a_stale_plan_and_unknown_names_are_refused() {
    let mut world = settled(202, 4);
    let reweighed = vec![(name("node-1"), 2)];
    let change = Change { reweighed, ..Change::default() };
    let mut expected = newest(&world, 0);
    expected.hash ^= 1;
    let refused = refusal(&mut world, AdminCommand::Apply { expected, change: change.clone() });
    assert_matches!(refused, Refusal::Stale { .. }, "{refused}");
    let refused = refusal(&mut world, AdminCommand::Decommission(name("nobody")));
    assert_eq!(refused, Refusal::Plan(PlanRefused::MemberUnknown(name("nobody"))));
    let refused = refusal(&mut world, remove("nobody", true));
    assert_eq!(refused, Refusal::Plan(PlanRefused::MemberUnknown(name("nobody"))));
    let join = |text: &str| {
        let member = Member { name: name(text), zone: String::new(), weight: 1 };
        Change { joins: vec![member], ..Change::default() }
    };
    let command = apply(&world, join("node-1"));
    let refused = refusal(&mut world, command);
    assert_eq!(refused, Refusal::Plan(PlanRefused::MemberAlready(name("node-1"))));
    let command = apply(&world, join("nobody"));
    assert_eq!(refusal(&mut world, command), Refusal::Absent(name("nobody")));
}

#[test]
fn a_running_member_is_not_force_removed_and_a_dead_one_is_not_decommissioned() {
    let mut world = settled(203, 5);
    let refused = refusal(&mut world, remove("node-4", false));
    assert_eq!(refused, Refusal::NeedsForce(name("node-4")));
    assert_eq!(refusal(&mut world, remove("node-4", true)), Refusal::Lives(name("node-4")));
    // One member hears it: the others do not take it from the ring.
    (0..3).for_each(|other| world.cut(4, other));
    world.run_ms(10_000);
    let refused = refusal(&mut world, remove("node-4", true));
    assert_matches!(&refused, Refusal::NoAnswer(said) if said.contains("node-3 heard from"),
        "{refused}"
    );
    world.heal();
    world.run_ms(5_000);
    world.kill_for(4, 10_000);
    let refused = refusal(&mut world, AdminCommand::Decommission(name("node-4")));
    assert_eq!(refused, Refusal::Unreachable(name("node-4")));
    assert!(refused.to_string().contains("start it, or see the advice of `coterie status`"));
    let leaves = vec![name("node-4")];
    let command = apply(&world, Change { leaves, ..Change::default() });
    assert_eq!(refusal(&mut world, command), Refusal::Unreachable(name("node-4")));
}

#[test]
fn a_command_during_a_ring_change_is_refused_and_names_the_awaited_member() {
    let mut world = settled(204, 4);
    world.nodes[2].holds = Hold::Syncs;
    let change = |weight| Change { reweighed: vec![(name("node-1"), weight)], ..Change::default() };
    let command = apply(&world, change(2));
    assert!(answer(&mut world, 0, command).is_ok());
    world.run_ms(5_000);
    let command = apply(&world, change(3));
    let refused = refusal(&mut world, command);
    assert_matches!(&refused, Refusal::UnderWay { newest: 2, .. }, "{refused}");
    assert!(refused.to_string().contains("waiting for node-2"), "{refused}");
    world.release(2);
    settles(&mut world, &[0, 1, 2, 3]);
}

/// The last two are dead, and no change of the ring comes to its end.
fn without_two_of_seven(seed: u64) -> World {
    let mut world = settled(seed, 7);
    world.nodes[0].holds = Hold::Syncs;
    [5, 6].into_iter().for_each(|gone| world.kill(gone));
    world.run_ms(10_000);
    world
}

#[test]
fn a_second_removal_before_the_first_is_over_asks_for_consent() {
    let mut world = without_two_of_seven(205);
    assert!(answer(&mut world, 0, remove("node-6", true)).is_ok());
    world.reach(CHANGE_MS, |w| w.view(0).is_changing());
    let refused = refusal(&mut world, remove("node-5", true));
    let earlier: Vec<NodeName> = vec![name("node-6")];
    assert_eq!(refused, Refusal::NotRepaired { name: name("node-5"), earlier });
    let command = AdminCommand::Remove { name: name("node-5"), force: true, accept_loss: true };
    assert!(answer(&mut world, 0, command).is_ok());
    world.release(0);
    settles(&mut world, &[0, 1, 2, 3, 4]);
}

/// Neither has heard of the other's when they are given. What only the two held would be lost without anybody's consent.
#[test]
fn of_two_removals_at_once_the_second_asks_for_consent() {
    let mut world = without_two_of_seven(208);
    let commands = [(1, "node-5"), (2, "node-6")]
        .map(|(at, gone)| (at, give(&mut world, at, remove(gone, true))));
    world.run_ms(CHANGE_MS);
    let answers = commands.map(|(at, id)| world.nodes[at].answers.get(&id).cloned().unwrap());
    let agreed = answers.iter().filter(|answer| answer.is_ok()).count();
    let refused =
        |answer: &&Result<Agreed, Refusal>| matches!(answer, Err(Refusal::NotRepaired { .. }));
    assert_eq!((agreed, answers.iter().filter(refused).count()), (1, 1), "{answers:?}");
}

#[test]
fn a_removal_that_no_majority_can_agree_to_is_refused() {
    let mut world = settled(206, 5);
    (2..5).for_each(|gone| world.kill(gone));
    world.run_ms(10_000);
    let refused = refusal(&mut world, remove("node-4", true));
    assert_eq!(refused, Refusal::NoMajority { name: name("node-4"), there: 2, members: 5 });
}

/// Seeds 2007462, 69927 and 8: each of two changes left enough members, both together too few; and then nobody could join.
#[test]
fn a_removal_that_leaves_too_few_leaves_fewer_replicas_until_others_join() {
    let mut world = settled(206, 4);
    world.kill_for(3, 10_000);
    let commands = [(0, remove("node-3", true)), (1, AdminCommand::Decommission(name("node-2")))];
    let given = commands.map(|(at, command)| (at, give(&mut world, at, command)));
    let agreed = |w: &World, (at, id): (Index, AdminCommandId)| {
        w.nodes[at].answers.get(&id).is_some_and(Result::is_ok)
    };
    let both = |w: &World| given.iter().all(|&command| agreed(w, command));
    assert!(world.run_until(CHANGE_MS, both).is_some(), "the changes do not meet");
    settles(&mut world, &[0, 1]);
    let replicas = |world: &World| world.view(0).newest().placement.replicas;
    assert_eq!(replicas(&world), 2);
    world.start(3);
    settles(&mut world, &[0, 1, 3]);
    assert_eq!(replicas(&world), 3);
}

/// Seed 2014977: the names and node IDs were the same as before, and so nobody told it what it had missed.
#[test]
fn a_node_learns_of_a_join_and_a_removal_that_it_missed() {
    let mut world = settled(207, 4);
    world.kill(2);
    let index = add(&mut world, "node-4");
    let joins = |w: &World| newest(w, 0).number == 2;
    assert!(world.run_until(CHANGE_MS, joins).is_some(), "node-4 does not join");
    world.kill_for(index, 10_000);
    assert!(answer(&mut world, 0, remove("node-4", true)).is_ok());
    world.run_ms(10_000);
    world.start(2);
    settles(&mut world, &[0, 1, 2, 3]);
}

/// Three members are as few as N = 3 allows: the dead one goes once another has come.
#[test]
fn a_dead_node_is_replaced_by_one_of_another_name() {
    let mut world = settled(213, 3);
    world.kill_for(2, 10_000);
    let index = add(&mut world, "node-3");
    let joins = |w: &World| newest(w, 0).number == 2;
    assert!(world.run_until(CHANGE_MS, joins).is_some(), "node-3 does not join");
    assert!(answer(&mut world, 0, remove("node-2", true)).is_ok());
    settles(&mut world, &[0, 1, index]);
}

#[test]
fn n_is_lowered_before_a_dead_node_is_removed_that_leaves_too_few() {
    let mut world = settled(214, 3);
    world.kill_for(2, 10_000);
    let lower = apply(&world, Change { replicas: Some(2), ..Change::default() });
    assert!(answer(&mut world, 0, lower).is_ok());
    assert!(answer(&mut world, 0, remove("node-2", true)).is_ok());
    settles(&mut world, &[0, 1]);
}

#[test]
fn a_removed_member_that_remembers_more_members_than_are_left_is_rebuilt_under_a_new_id() {
    let mut world = settled(212, 6);
    world.kill_for(5, 10_000);
    for gone in [5, 4, 3] {
        world.kill_for(gone, 10_000);
        assert!(answer(&mut world, 0, remove(&format!("node-{gone}"), true)).is_ok());
        world.run_ms(CHANGE_MS);
    }
    // The three that are left are no majority of the six that it knows.
    world.start(5);
    settles(&mut world, &[0, 1, 2, 5]);
}

#[test]
fn a_second_command_is_refused_until_the_first_is_answered() {
    let mut world = settled(208, 5);
    world.kill_for(4, 10_000);
    let reweigh = Change { reweighed: vec![(name("node-1"), 2)], ..Change::default() };
    // One waits for the disk, the other for a majority.
    for first in [apply(&world, reweigh), remove("node-4", true)] {
        let first = give(&mut world, 0, first);
        world.run_ms(1);
        let second = give(&mut world, 0, AdminCommand::Decommission(name("node-3")));
        assert_eq!(world.nodes[0].answers.get(&second), Some(&Err(Refusal::Busy)));
        world.reach(CHANGE_MS, |w| w.nodes[0].answers.contains_key(&first));
        assert!(world.nodes[0].answers[&first].is_ok(), "the second has ended the first");
    }
}

/// Two admin commands, given to nodes 0 and 1 at the same moment: what they were told, and what then is said of them.
fn at_once(world: &mut World, commands: [AdminCommand; 2]) -> Vec<(String, Option<GaveWay>)> {
    let given = [0, 1].into_iter().zip(commands);
    let given: Vec<_> = given.map(|(at, command)| (at, give(world, at, command))).collect();
    world.run_ms(CHANGE_MS);
    let told = given.into_iter().map(|(at, id)| {
        let Ok(Agreed { placement: Some(tag) }) = &world.nodes[at].answers[&id] else {
            panic!("both have begun: {:?}", world.nodes[at].answers)
        };
        (tag.to_string(), world.report(at).change.gave_way)
    });
    told.collect()
}

#[test]
fn one_of_two_concurrent_decommissions_is_abandoned_if_too_few_members_would_remain() {
    let mut world = settled(209, 4);
    let commands = ["node-2", "node-3"].map(|leaves| AdminCommand::Decommission(name(leaves)));
    let told = at_once(&mut world, commands);
    let gave_way: Vec<_> = told.iter().filter(|(_, gave_way)| gave_way.is_some()).collect();
    let [(version, Some(gave_way))] = gave_way[..] else { panic!("{told:?}") };
    assert_eq!((version, gave_way.over), (&gave_way.version, true));
    let why = gave_way.given_up.as_deref().unwrap_or_default();
    assert!(why.contains("add nodes first"), "{why}");
}

#[test]
fn a_command_that_loses_to_a_concurrent_one_finishes_on_top_of_the_winner() {
    for (seed, most) in [(210, 0), (211, 1)] {
        let mut world = settled(seed, 4);
        // One does all that the other does, and more.
        let reweigh = |names: &[&str]| Change {
            reweighed: names.iter().map(|&node| (name(node), 2)).collect(),
            ..Change::default()
        };
        let mut changes = [reweigh(&["node-2"]), reweigh(&["node-2", "node-3"])];
        changes.rotate_left(1 - most);
        let commands = changes.map(|change| apply(&world, change));
        let told = at_once(&mut world, commands);
        let gave_way: Vec<_> = told.iter().filter_map(|(_, gave_way)| gave_way.as_ref()).collect();
        assert_matches!(gave_way[..], [GaveWay { over: true, given_up: None, .. }], "{told:?}");
        let newest = world.view(0).newest().placement.clone();
        assert!(newest.members[2..].iter().all(|member| member.weight == 2), "both are done");
    }
}
