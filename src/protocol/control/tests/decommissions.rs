//! A decommissioned directory becomes a member again only on command.

use super::net::{Hold, World, name};
use super::ring::{CHANGE_MS, command_removal, give, newest, settles};
use super::settled;
use crate::control::{AdminCommand, NodeReport};
use crate::ring::{Change, Member};

const STAYING: [usize; 3] = [0, 1, 2];

/// Runs for five minutes, in which the members get the report of node 3 if it `reports`.
fn wait(world: &mut World, reports: bool) {
    for _ in 0..300 {
        let node = &world.nodes[3];
        let report = node.control.as_ref().filter(|_| reports).map(|control| {
            let joins_by_itself =
                control.membership_report().and_then(|it| it.joins_by_itself) == Some(true);
            (node.id, NodeReport { joins_by_itself, ..NodeReport::default() })
        });
        for member in STAYING {
            let began = world.clock(member).mono;
            let control = world.nodes[member].control.as_mut().unwrap();
            control.configure_healing(0);
            control.on_node_reports(began, report.clone().into_iter().collect());
        }
        world.run_ms(1_000);
    }
}

/// Four nodes, of which the last has exited after its decommission.
fn decommissioned(seed: u64) -> World {
    let mut world = settled(seed, 4);
    give(&mut world, 0, AdminCommand::Decommission(name("node-3")));
    world.reach(CHANGE_MS, |world| world.nodes[3].left.is_some());
    settles(&mut world, &STAYING);
    world
}

#[test]
fn a_decommissioned_directory_waits_for_a_command_across_restarts_and_without_a_report() {
    let mut world = decommissioned(1);
    for reports in [true, false, true] {
        world.kill(3);
        world.start(3);
        wait(&mut world, reports);
        assert_eq!(newest(&world, 0).number, 2);
    }
    let why = world.nodes[3].control.as_ref().unwrap().not_ready().unwrap();
    assert!(why.contains("was decommissioned") && why.contains("apply --join node-3"), "{why}");

    let joins = vec![Member { name: name("node-3"), zone: String::new(), weight: 1 }];
    let (expected, change) = (newest(&world, 0), Change { joins, ..Change::default() });
    give(&mut world, 0, AdminCommand::Apply { expected, change });
    settles(&mut world, &[0, 1, 2, 3]);
}

#[test]
fn an_empty_directory_with_a_decommissioned_name_joins_by_itself() {
    let mut world = decommissioned(2);
    world.wipe(3);
    world.start(3);
    wait(&mut world, true);
    settles(&mut world, &[0, 1, 2, 3]);
}

#[test]
fn a_node_that_dies_during_its_decommission_does_not_return_by_itself() {
    let mut world = settled(3, 4);
    world.nodes[3].holds = Hold::Syncs;
    give(&mut world, 0, AdminCommand::Decommission(name("node-3")));
    world.reach(CHANGE_MS, |world| (0..4).all(|at| newest(world, at).number == 2));
    world.kill_for(3, 10_000);
    command_removal(&mut world, 0, 3);
    settles(&mut world, &STAYING);
    world.nodes[3].holds = Hold::Nothing;
    world.start(3);
    wait(&mut world, true);
    assert_eq!((newest(&world, 0).number, world.nodes[3].came_back.len()), (2, 1));
}

#[test]
fn a_leaving_node_stays_out_however_long_it_takes_to_say_that_it_has_left() {
    let mut world = settled(4, 4);
    world.nodes[0].holds = Hold::Reads;
    give(&mut world, 0, AdminCommand::Decommission(name("node-3")));
    world.run_ms(20_000);
    world.nodes[3].persist_delay = 600_000_000;
    world.release(0);
    wait(&mut world, true);
    assert!(!world.view(0).is_changing() && world.nodes[3].left.is_none());
    assert_eq!(newest(&world, 0).number, 2);
}
