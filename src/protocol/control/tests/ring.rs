//! Claims about changes of the ring: who becomes a member, what retires, and what outlives whom.
//!
//! The net checks at each view that what it says of others is what they have made durable.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use coterie_base::NodeName;

use super::net::{Hold, Index, World, address, name};
use super::{BOOTSTRAP_MS, bootstrapped, settled};
use crate::control::admission::paxos::{VOTE_KEY, Vote};
use crate::control::wire::admission::{Admission, Ballot, NOBODY};
use crate::control::wire::note::Note;
use crate::control::*;
use crate::defect::SeededDefect;
use crate::ring;
use crate::wire::PlacementTag;

/// A change comes to its end within this: the settle time, admissions one after the other, three rounds of
/// trackers by push and, where one was lost, by exchanges between random pairs.
pub const CHANGE_MS: u64 = 60_000;

fn seeds(count: usize) -> Vec<std::net::SocketAddr> {
    (0..count).map(address).collect()
}

fn founders(count: usize) -> Vec<NodeName> {
    (0..count).map(|i| name(&format!("node-{i}"))).collect()
}

pub fn add(world: &mut World, node: &str) -> Index {
    let index = world.add(node, "demo", &founders(3), &seeds(3));
    world.start(index);
    index
}

pub fn give(world: &mut World, at: Index, command: AdminCommand) -> AdminCommandId {
    let id = AdminCommandId(world.now);
    world.step(at, ControlInput::AdminCommand(id, command));
    id
}

pub fn newest(world: &World, at: Index) -> PlacementTag {
    world.view(at).newest().tag()
}

/// Every living node holds one version, the same, of these members, and is ready if it is one of them.
pub fn has_settled(world: &World, members: &[Index]) -> bool {
    let mut names: Vec<_> = members.iter().map(|&i| world.nodes[i].name.clone()).collect();
    names.sort();
    let living = world.nodes.iter().filter(|node| node.control.is_some());
    let views: Vec<_> = living.clone().map(|node| node.view.clone()).collect();
    let Some(Some(first)) = views.first() else { return false };
    let same = views.iter().all(|view| {
        view.as_ref()
            .is_some_and(|view| !view.is_changing() && view.newest().tag() == first.newest().tag())
    });
    let placement = &first.newest().placement;
    let ready = |i: &&Index| {
        world.nodes[**i].control.as_ref().is_none_or(|control| control.not_ready().is_none())
    };
    same && placement.members.iter().map(|m| &m.name).eq(&names)
        && members.iter().filter(ready).count() == members.len()
}

#[track_caller]
pub fn settles(world: &mut World, members: &[Index]) {
    let took = world.run_until(CHANGE_MS, |world| has_settled(world, members));
    let said = |at: &Index| world.nodes[*at].control.as_ref().map(|_| world.report(*at).change);
    let all: Vec<Index> = (0..world.nodes.len()).collect();
    let reports: Vec<_> = all.iter().map(said).collect();
    let logs: Vec<_> = world.nodes.iter().map(|node| &node.log).collect();
    assert!(took.is_some(), "{reports:#?}\n{logs:#?}");
}

fn reweigh(world: &World, at: Index) -> AdminCommand {
    let name = world.nodes[at].name.clone();
    let change = ring::Change { reweighed: vec![(name, 3)], ..ring::Change::default() };
    AdminCommand::Apply { expected: newest(world, at), change }
}

fn remove(world: &World, at: Index) -> AdminCommand {
    AdminCommand::Remove { name: world.nodes[at].name.clone(), force: true, accept_loss: false }
}

pub(super) fn command_removal(world: &mut World, at: Index, of: Index) -> AdminCommandId {
    give(world, at, remove(world, of))
}

/// It is dead, and the last of four.
fn node_3_is_force_removed(world: &mut World) {
    world.run_ms(10_000);
    command_removal(world, 0, 3);
    settles(world, &[0, 1, 2]);
}

#[test]
fn a_new_node_joins_automatically_and_is_ready_once_all_members_have_acked() {
    let mut world = bootstrapped(60, 3);
    let d = add(&mut world, "node-3");
    let waits = |w: &World| {
        let said = w.control(d).not_ready();
        said.is_some_and(|said| said.contains("is not a member yet"))
    };
    world.reach(BOOTSTRAP_MS, waits);
    settles(&mut world, &[0, 1, 2, d]);
    assert_eq!(newest(&world, 0).number, 2);
    let report = world.report(0);
    assert_eq!((report.change.live.len(), report.change.waits.len()), (1, 0), "{report:?}");
    // It knows so after a restart, too, with all others down.
    (0..4).for_each(|index| world.kill(index));
    world.start(d);
    assert_eq!(world.control(d).not_ready(), None);
}

#[test]
fn three_that_start_together_join_in_one_change() {
    let mut world = bootstrapped(61, 3);
    let joiners: Vec<Index> = (3..6).map(|i| add(&mut world, &format!("node-{i}"))).collect();
    settles(&mut world, &[0, 1, 2, joiners[0], joiners[1], joiners[2]]);
    assert_eq!(newest(&world, 0).number, 2, "one version for all");
}

/// Between two admissions lie a few round trips and syncs, and at most a proposer's turn: not the time after
/// which it takes its messages for lost.
#[test]
fn an_acceptor_that_lacks_the_previous_admission_delays_the_next_by_at_most_one_retry() {
    const TURN_MS: u64 = 1_500;
    let mut world = bootstrapped(63, 3);
    (1..3).for_each(|slow| world.nodes[slow].persist_delay = 50_000);
    let settle_ms = world.nodes[0].config.settle_ms;
    let names = ["node-3", "node-4", "node-5"].map(name);
    for name in &names {
        add(&mut world, name.as_str());
    }
    let all_in = |w: &World| w.report(0).admissions.len() == names.len();
    let took = world.run_until(CHANGE_MS, all_in).unwrap();
    assert!(took < settle_ms + 3 * 2 * TURN_MS, "{took} ms");
}

#[test]
fn with_automatic_joining_off_a_node_waits_for_an_operator() {
    let mut world = bootstrapped(62, 3);
    (0..3).for_each(|index| {
        world.kill(index);
        world.nodes[index].config.auto_join = false;
        world.start(index);
    });
    let d = add(&mut world, "node-3");
    world.run_ms(20_000);
    assert_eq!(newest(&world, 0).number, 1);
    let member = ring::Member { name: name("node-3"), zone: String::new(), weight: 1 };
    let change = ring::Change { joins: vec![member], ..ring::Change::default() };
    let command = AdminCommand::Apply { expected: newest(&world, 1), change };
    let id = give(&mut world, 1, command);
    settles(&mut world, &[0, 1, 2, d]);
    assert_eq!(world.nodes[1].answers[&id], Ok(Agreed { placement: Some(newest(&world, 0)) }));
}

#[test]
fn a_join_outlives_the_death_of_the_membership_coordinator_at_each_moment() {
    for step in 0..8 {
        let mut world = bootstrapped(70 + step, 3);
        let d = add(&mut world, "node-3");
        assert!(comes_to_say(&mut world, 0, "was admitted"));
        world.run_ms(step * 300);
        world.kill(0);
        // Nothing retires without it, and the next one is the membership coordinator meanwhile.
        world.run_ms(12_000);
        world.start(0);
        settles(&mut world, &[0, 1, 2, d]);
    }
}

#[test]
fn a_version_retires_only_once_all_its_members_have_passed_it() {
    for (hold, stage) in [(Hold::Acks, "ack"), (Hold::Syncs, "sync"), (Hold::Reads, "sync-ack")] {
        let mut world = bootstrapped(80, 3);
        world.nodes[2].holds = hold;
        let d = add(&mut world, "node-3");
        world.run_ms(30_000);
        let view = world.nodes[0].view.clone().unwrap();
        assert_eq!((view.live().len(), view.newest().tag().number), (2, 2), "{stage}");
        let number = |tag: PlacementTag| tag.number;
        assert_eq!(view.all_acked.map(number), Some(if hold == Hold::Acks { 1 } else { 2 }));
        assert_eq!(view.reads().tag().number, if hold <= Hold::Syncs { 1 } else { 2 });
        let relays: Vec<bool> = world.report(0).members.iter().map(|it| it.relay).collect();
        assert_eq!(relays, [false, false, false, hold <= Hold::Syncs]);
        let waits = world.report(0).change.waits;
        let who: Vec<_> = waits.iter().map(|w| (w.name.as_str(), w.stage.as_str())).collect();
        assert_eq!(who, [("node-2", stage)]);
        assert!(waits[0].reachable && waits[0].since_ms > 10_000, "{waits:?}");
        world.release(2);
        settles(&mut world, &[0, 1, 2, d]);
    }
}

/// Whoever hears of them acts on them, and a crash would make this node forget what it has said.
#[test]
fn a_version_and_what_a_node_says_of_it_are_durable_before_anyone_hears_of_them() {
    const SLOW_MS: u64 = 5_000;
    let mut world = settled(81, 3);
    world.nodes[0].persist_delay = SLOW_MS * 1_000;
    let command = reweigh(&world, 1);
    give(&mut world, 0, command);
    world.run_ms(SLOW_MS - 500);
    assert!((0..3).all(|at| newest(&world, at).number == 1), "its maker has not synced it");
    world.nodes[0].persist_delay = 2_000;
    world.nodes[2].persist_delay = SLOW_MS * 1_000;
    world.reach(3 * SLOW_MS, |w| newest(w, 2).number == 2);
    world.run_ms(SLOW_MS - 500);
    let all_acked = world.view(0).all_acked;
    assert_eq!(all_acked.map(|tag| tag.number), Some(1), "node 2 has not synced its word");
    settles(&mut world, &[0, 1, 2]);
}

#[test]
fn of_two_concurrent_changes_one_wins_and_the_other_is_planned_again() {
    for seed in 90..96 {
        let mut world = settled(seed, 5);
        (0..2).for_each(|a| (2..5).for_each(|b| world.cut(a, b)));
        for at in [1, 4] {
            let command = reweigh(&world, at);
            give(&mut world, at, command);
        }
        world.run_ms(10_000);
        let (a, b) = (newest(&world, 0), newest(&world, 2));
        assert!(a.number == 2 && b.number == 2 && a != b, "rivals");
        world.heal();
        settles(&mut world, &[0, 1, 2, 3, 4]);
        world.run_ms(20_000);
        settles(&mut world, &[0, 1, 2, 3, 4]);
        let last = world.view(0).newest().placement.clone();
        assert_eq!(last.tag.number, 3);
        let weights: Vec<u32> = last.members.iter().map(|member| member.weight).collect();
        assert_eq!(weights, [1, 3, 1, 1, 3], "both are done");
    }
}

#[test]
fn a_decommissioned_node_hands_over_leaves_and_ends() {
    let mut world = settled(100, 4);
    world.nodes[3].holds = Hold::Syncs;
    let id = give(&mut world, 0, AdminCommand::Decommission(name("node-3")));
    world.run_ms(20_000);
    assert!(world.nodes[0].answers[&id].is_ok() && world.nodes[3].left.is_none());
    world.release(3);
    world.reach(CHANGE_MS, |w| w.nodes[3].left.is_some());
    settles(&mut world, &[0, 1, 2]);
    world.run_ms(5_000);
    let fenced = world.nodes[3].id;
    assert!(world.view(0).fenced.contains(&fenced));
    assert_eq!((&world.nodes[3].stopped, world.nodes[3].came_back.len()), (&None, 0));
}

#[test]
fn a_node_that_dies_while_it_joins_is_removed_by_force_in_the_midst_of_the_change() {
    let mut world = bootstrapped(110, 3);
    let d = add(&mut world, "node-3");
    world.nodes[1].holds = Hold::Syncs;
    world.reach(CHANGE_MS, |w| w.view(0).is_changing());
    world.kill_for(d, 10_000);
    let id = command_removal(&mut world, 2, d);
    world.reach(CHANGE_MS, |w| w.nodes[2].answers.contains_key(&id));
    assert_eq!(world.nodes[2].answers[&id], Ok(Agreed { placement: None }));
    world.release(1);
    settles(&mut world, &[0, 1, 2]);
    assert_eq!(newest(&world, 0).number, 3);
}

#[test]
fn a_removed_node_that_returns_is_told_quarantines_its_data_and_joins_again() {
    let mut world = settled(120, 4);
    world.kill(3);
    let old = world.nodes[3].id;
    node_3_is_force_removed(&mut world);
    world.start(3);
    world.reach(CHANGE_MS, |w| !w.nodes[3].came_back.is_empty());
    let said = &world.nodes[3].came_back[0];
    assert!(said.contains("was removed from the cluster"), "{said}");
    settles(&mut world, &[0, 1, 2, 3]);
    assert_ne!(world.nodes[3].id, old);
}

/// One member has voted for the removal of the last of five, in another's ballot.
fn one_has_voted_for_a_removal(seed: u64) -> World {
    let mut world = settled(seed, 5);
    has_voted_for_the_removal(&mut world, 2, 4, 1);
    world
}

/// A member has voted, in another's ballot, that the admission of this number is to remove a name.
fn has_voted_for_the_removal(world: &mut World, voter: Index, of: Index, number: u64) {
    let node = &world.nodes[of];
    let (name, predecessor) = (node.name.clone(), node.id);
    has_voted(world, voter, Admission { number, name, id: NOBODY, predecessor, note: None });
}

fn has_voted(world: &mut World, voter: Index, admission: Admission) {
    let (number, ballot) = (admission.number, Ballot { round: 3, boot: 1 });
    let vote = Vote { number, promised: ballot, accepted: Some((ballot, admission)) };
    let mut value = Vec::new();
    vote.encode(&mut value);
    world.kill(voter);
    world.nodes[voter].disk.insert(Bytes::from_static(VOTE_KEY), value.into());
    world.start(voter);
}

/// Three members, and one that has entered; so many members have voted that it be cleared away, and nobody has
/// learnt what came of that. Then it becomes a member.
fn a_joiner_was_voted_away(seed: u64, voters: usize) -> (World, Index) {
    let mut world = bootstrapped(seed, 3);
    let d = add(&mut world, "node-3");
    assert!(comes_to_say(&mut world, 0, "node-3 was admitted"));
    (0..voters).for_each(|voter| has_voted_for_the_removal(&mut world, voter, d, 2));
    assert_eq!(newest(&world, 0).number, 1);
    settles(&mut world, &[0, 1, 2, d]);
    (world, d)
}

/// A majority of four had voted: the node is removed, but while nobody reads from it, and comes back.
#[test]
fn a_removal_that_was_chosen_while_its_node_was_idle_never_removes_a_member() {
    for seed in 180..184 {
        let (mut world, d) = a_joiner_was_voted_away(seed, 3);
        let as_member =
            format!("node-3 was removed (membership change 2); its node ID {}", world.nodes[d].id);
        assert!(!is_told(&world, &as_member), "it came back as another disk");
        let times_removed = |w: &World| {
            let lines = w.nodes[..3].iter().flat_map(|node| &node.log);
            lines.filter(|line| line.contains("node-3 was removed")).count()
        };
        let before = times_removed(&world);
        world.kill(d);
        let f = add(&mut world, "node-4");
        assert!(comes_to_be_told(&mut world, "node-4 was admitted"));
        world.kill(f);
        world.run_ms(CHANGE_MS);
        assert_eq!(times_removed(&world), before, "nobody has ordered it");
    }
}

/// Two of four had: it cannot have been chosen, and the number is decided otherwise.
#[test]
fn a_joiner_for_whose_removal_too_few_had_voted_is_reaffirmed_before_its_version_is_acknowledged() {
    for seed in 190..194 {
        let (world, _) = a_joiner_was_voted_away(seed, 2);
        assert!(is_told(&world, "keeps node ID"), "{:?}", world.nodes[0].log);
        assert!(!is_told(&world, "was removed"));
    }
}

/// Two of four had voted, and the disk of a third was lost. While the fourth ran nobody would vote for its removal, and without it
/// there was no majority: the lost disk could never be replaced. Seed 2753 of `ring-changes`.
#[test]
fn a_removal_that_blocks_a_replacement_is_decided_with_the_removed_members_vote() {
    let mut world = bootstrapped(195, 4);
    let with_consent =
        AdminCommand::Remove { name: name("node-3"), force: true, accept_loss: true };
    [1, 2].into_iter().for_each(|voter| has_voted_for_the_removal(&mut world, voter, 3, 1));
    let is_refused = |world: &mut World, command| {
        world.run_ms(10_000);
        let id = give(world, 1, command);
        matches!(world.nodes[1].answers.get(&id), Some(Err(Refusal::Lives(_))))
    };
    assert!(is_refused(&mut world, with_consent.clone()), "it is in nobody's way");
    world.replace_disk(0);
    assert!(comes_to_say(&mut world, 0, "leave it running and add `--accept-loss`"));
    let without_consent = remove(&world, 3);
    assert!(is_refused(&mut world, without_consent));
    assert!(!is_refused(&mut world, with_consent));
    assert!(comes_to_say(&mut world, 0, "this node is now node-0 (membership change 2)"));
}

/// Its node came back with an empty disk, which had to wait for the removal; and that was refused, for it leaves fewer members than N.
/// Seed 6310 of `ring-changes`.
#[test]
fn a_removal_that_blocks_a_replacement_is_decided_even_if_too_few_members_remain() {
    let mut world = bootstrapped(196, 3);
    has_voted_for_the_removal(&mut world, 0, 2, 1);
    world.replace_disk(2);
    assert!(comes_to_say(&mut world, 2, "`coterie remove node-2 --force`"));
    command_removal(&mut world, 0, 2);
    assert!(comes_to_say(&mut world, 0, "node-2 was removed"));
    world.run_ms(CHANGE_MS);
    settles(&mut world, &[0, 1, 2]);
}

/// Whether any node has.
fn is_told(world: &World, what: &str) -> bool {
    (0..world.nodes.len()).any(|at| world.has_logged(at, what))
}

/// Runs until a node has said something.
fn comes_to_say(world: &mut World, at: Index, what: &str) -> bool {
    world.run_until(CHANGE_MS, |w| w.has_logged(at, what)).is_some()
}

/// Runs until any node has.
fn comes_to_be_told(world: &mut World, what: &str) -> bool {
    world.run_until(CHANGE_MS, |w| is_told(w, what)).is_some()
}

/// The removal that an operator had requested was voted for by one member before its proposer died; then node 4
/// came back. Seeds 18996 and 51782: nobody could join any more.
#[test]
fn a_removal_that_was_not_chosen_before_its_node_came_back_keeps_nobody_from_joining() {
    let mut world = one_has_voted_for_a_removal(123);
    let f = add(&mut world, "node-5");
    settles(&mut world, &[0, 1, 2, 3, 4, f]);
}

/// A membership coordinator took node 4 for idle, which has become a member since, and died.
#[test]
fn a_vote_to_remove_a_node_outside_the_ring_is_not_completed_once_it_has_joined() {
    let mut refused = 0;
    for seed in 140..146 {
        let mut world = one_has_voted_for_a_removal(seed);
        world.kill(4);
        add(&mut world, "node-5");
        assert!(
            comes_to_be_told(&mut world, "node-5 was admitted"),
            "those who live free the number"
        );
        // Seed 11291: an operator stopped a node for a removal that was no longer open.
        let mut cores = world.nodes.iter().filter_map(|node| node.control.as_ref());
        assert!(cores.all(|core| core.removal_to_command().is_none()), "it is decided");
        world.run_ms(CHANGE_MS);
        assert!(!is_told(&world, "was removed"), "nobody has ordered it");
        refused += u32::from(is_told(&world, "refuses to remove node-4"));
    }
    assert!(refused > 0, "nobody has asked for it");
}

/// With node 3 dead, too, it cannot be found out whether it was chosen.
#[test]
fn a_removal_that_may_have_been_chosen_waits_for_an_operator_who_requests_it() {
    let mut world = one_has_voted_for_a_removal(125);
    world.kill(3);
    world.kill(4);
    add(&mut world, "node-5");
    world.run_ms(CHANGE_MS);
    assert!(!is_told(&world, "was removed") && !is_told(&world, "was admitted"));
    assert!(is_told(&world, "`coterie remove node-4 --force`"), "that ends it");
    command_removal(&mut world, 0, 4);
    assert!(comes_to_be_told(&mut world, "node-4 was removed"), "the operator has ordered it");
    assert!(comes_to_be_told(&mut world, "node-5 was admitted"));
}

/// Two had voted that node 4 be removed, and the disk that it had may have, too.
#[test]
fn a_removal_that_may_have_been_chosen_blocks_a_replacement_until_an_operator_forces_it() {
    let mut world = one_has_voted_for_a_removal(127);
    has_voted_for_the_removal(&mut world, 3, 4, 1);
    world.replace_disk(4);
    assert!(comes_to_be_told(&mut world, "`coterie remove node-4 --force`"), "that ends it");
    assert!(world.control(4).removal_to_command().is_some());
    assert!(!is_told(&world, "was removed"), "nobody has ordered it");
    command_removal(&mut world, 0, 4);
    assert!(comes_to_be_told(&mut world, "node-4 was removed"));
    settles(&mut world, &[0, 1, 2, 3, 4]);
}

/// Node 0 has returned while the others voted to take it out, and then node 3 has lost its disk.
fn a_disk_is_lost_during_a_vote_to_take_a_member_out(voters: &[Index]) -> World {
    let mut world = settled(129, 4);
    world.kill(3);
    let (name, id) = (world.nodes[0].name.clone(), world.nodes[0].id);
    let out = Admission { number: 1, name, id, predecessor: id, note: Some(Note::Out(None)) };
    voters.iter().for_each(|voter| has_voted(&mut world, *voter, out.clone()));
    world.replace_disk(3);
    assert!(comes_to_be_told(&mut world, "this node is now node-3"));
    assert!(!is_told(&world, "two nodes have the same name"));
    world
}

#[test]
fn a_live_member_is_taken_out_if_the_vote_on_it_cannot_be_ruled_out() {
    let world = a_disk_is_lost_during_a_vote_to_take_a_member_out(&[1, 2]);
    assert!(is_told(&world, "node-0 has been down for too long"));
}

#[test]
fn a_live_member_stays_if_too_few_have_voted_to_take_it_out() {
    let world = a_disk_is_lost_during_a_vote_to_take_a_member_out(&[1]);
    assert!(!is_told(&world, "node-0 has been down for too long"));
}

#[test]
fn a_member_that_dies_during_its_decommission_can_be_force_removed() {
    let mut world = settled(126, 4);
    world.nodes[2].holds = Hold::Reads;
    let name = world.nodes[3].name.clone();
    give(&mut world, 0, AdminCommand::Decommission(name));
    world.reach(CHANGE_MS, |w| (0..3).all(|at| newest(w, at).number == 2));
    world.kill_for(3, 10_000);
    command_removal(&mut world, 0, 3);
    assert!(comes_to_be_told(&mut world, "node-3 was removed"));
    world.nodes[2].holds = Hold::Nothing;
    settles(&mut world, &[0, 1, 2]);
}

/// By then it holds the marks of a claimant, which asks for a place that is nobody's any more; and what it
/// holds may be from before a round that the others have closed since (a seed, 4001868, found that).
#[test]
fn what_is_left_on_a_disk_that_was_rolled_back_is_quarantined_if_its_name_is_removed_before_it_enters()
 {
    let mut world = settled(121, 4);
    let snapshot = world.snapshot(3);
    (0..50).for_each(|_| world.write(3));
    world.run_ms(10_000);
    world.kill(3);
    world.put_back(3, snapshot);
    world.start(3);
    world.reach(2_000, |w| w.nodes[3].came_back.len() == 1);
    let claimant = goes_on_as(&world.durable(3)).unwrap();
    world.kill(3);
    node_3_is_force_removed(&mut world);
    world.start(3);
    assert_eq!(world.nodes[3].id, claimant);
    world.reach(CHANGE_MS, |w| w.nodes[3].came_back.len() == 2);
    let said = &world.nodes[3].came_back[1];
    assert!(said.contains("quarantines its data"), "{said}");
    settles(&mut world, &[0, 1, 2, 3]);
    assert_ne!(world.nodes[3].id, claimant);
    assert_eq!(world.nodes[3].came_back.len(), 2);
}

#[test]
fn an_emptied_disk_whose_name_is_removed_has_nothing_to_quarantine_and_joins() {
    let mut world = settled(122, 4);
    world.kill(3);
    world.wipe(3);
    node_3_is_force_removed(&mut world);
    world.start(3);
    settles(&mut world, &[0, 1, 2, 3]);
    assert_eq!(world.nodes[3].came_back, Vec::<String>::new());
}

#[test]
fn a_replacement_during_a_ring_change_starts_with_new_trackers() {
    let mut world = bootstrapped(130, 3);
    let d = add(&mut world, "node-3");
    world.nodes[2].holds = Hold::Reads;
    world.reach(CHANGE_MS, |w| w.view(0).reads().tag().number == 2);
    world.kill(1);
    world.wipe(1);
    world.nodes[1].holds = Hold::Acks;
    world.start(1);
    let (old, new) = (2, world.nodes[1].id);
    world.reach(CHANGE_MS, |w| w.view(0).ids[&name("node-1")] == new);
    world.release(old);
    world.run_ms(20_000);
    let view = world.nodes[0].view.clone().unwrap();
    assert_eq!(view.live().len(), 2, "the new disk has passed nothing");
    assert_eq!(view.reads().tag().number, 2, "what was read is read on");
    world.release(1);
    settles(&mut world, &[0, 1, 2, d]);
}

#[test]
fn a_change_outlives_the_restart_of_each_member_at_each_moment() {
    for victim in 0..4 {
        for step in 0..6 {
            let mut world = bootstrapped(140 + step, 3);
            let d = add(&mut world, "node-3");
            world.reach(CHANGE_MS, |w| w.view(0).is_changing());
            world.run_ms(step * 15);
            world.kill(victim);
            world.run_ms(step % 3 * 500);
            world.start(victim);
            settles(&mut world, &[0, 1, 2, d]);
        }
    }
}

#[test]
fn a_node_of_another_cluster_is_never_admitted() {
    let mut world = bootstrapped(150, 3);
    let other = world.add("other-0", "other", &[name("other-0")], &seeds(3));
    world.start(other);
    // Of the same name, but bootstrapped by itself.
    let twin = world.add("twin-0", "demo", &[name("twin-0")], &[]);
    world.start(twin);
    world.run_ms(3_000);
    world.kill(twin);
    world.nodes[twin].seeds = seeds(3);
    world.start(twin);
    world.run_ms(30_000);
    for at in 0..3 {
        assert_eq!(newest(&world, at).number, 1);
        assert_eq!(world.view(at).ids.len(), 3);
    }
    assert!(world.report(0).strangers_refused > 0);
}

#[test]
fn an_admitted_node_that_dies_before_it_joins_the_ring_is_removed() {
    let mut world = bootstrapped(160, 3);
    let d = add(&mut world, "node-3");
    assert!(comes_to_say(&mut world, 0, "node-3 was admitted"));
    // Before the version that names it.
    world.kill(d);
    assert!(comes_to_say(&mut world, 0, "node-3 was removed"), "{:?}", world.nodes[0].log);
    assert_eq!(newest(&world, 0).number, 1);
}

#[test]
fn a_member_that_a_membership_coordinator_took_for_idle_while_it_was_cut_off_is_not_cleared_away_when_it_dies_later()
 {
    let mut world = bootstrapped(161, 3);
    let d = add(&mut world, "node-3");
    assert!(comes_to_say(&mut world, 0, "node-3 was admitted"));
    (1..4).for_each(|other| world.cut(0, other));
    let proposes = |w: &World| w.control(0).admissions.has_proposals();
    assert!(world.run_until(CHANGE_MS, proposes).is_some(), "node-0 hears nothing of node-3");
    let named = |w: &World| newest(w, 1).number == 2;
    assert!(world.run_until(CHANGE_MS, named).is_some(), "the others make it a member");
    world.kill(d);
    world.heal();
    world.run_ms(CHANGE_MS);
    assert_eq!(newest(&world, 0).number, 2);
    assert!(!is_told(&world, "was removed"), "nobody has ordered it");
}

/// With the mistake, the net's own check must fail.
fn is_caught(defect: SeededDefect, story: impl Fn(&mut World)) {
    let run = |defect: Option<SeededDefect>| {
        catch_unwind(AssertUnwindSafe(|| {
            let mut world = settled(170, 5);
            for node in &mut world.nodes {
                defect
                    .into_iter()
                    .for_each(|defect| node.control.as_mut().unwrap().seed_defect(defect));
            }
            story(&mut world);
        }))
    };
    assert!(run(None).is_ok(), "{defect:?}: the story fails by itself");
    assert!(run(Some(defect)).is_err(), "{defect:?} is not caught");
}

#[test]
fn a_version_that_retires_early_is_caught() {
    is_caught(SeededDefect::RetireEarly, |world| {
        world.nodes[2].holds = Hold::Reads;
        let command = reweigh(world, 0);
        give(world, 0, command);
        world.run_ms(10_000);
    });
}
