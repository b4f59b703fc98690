//! Ring changes that involve full disks.

use coterie_protocol::model::Consistency;
use coterie_protocol::ring::Change;

use crate::Scenario;
use crate::model::lifecycle::Lifecycle;
use crate::model::ring::Move;
use crate::model::trace::TraceMode;
use crate::world::state::{World, WorldConfig};

const KEYS: usize = 48;

fn cluster(founders: usize, nodes: usize) -> Scenario {
    let config = WorldConfig::new(1, nodes, TraceMode::Hash);
    let mut world = World::new(WorldConfig { founders, zones: Some(1), ..config });
    world.lifecycle = Some(Lifecycle::default());
    Scenario::in_made_world(world)
}

fn fill(s: &mut Scenario, nodes: &[usize]) {
    for &node in nodes {
        s.world.nodes[node].disk.capacity =
            Some(s.world.nodes[node].disk.usage().data.saturating_sub(1));
    }
    s.run(2_000);
}

fn write(s: &mut Scenario, via: usize, prefix: &str) {
    (0..KEYS).for_each(|at| _ = s.put(via, &format!("{prefix}{at}"), "value").unwrap());
    s.run(1_000);
}

#[track_caller]
fn assert_readable(s: &mut Scenario, via: usize, prefix: &str, consistency: Consistency) {
    for key in (0..KEYS).map(|at| format!("{prefix}{at}")) {
        assert_eq!(s.get(via, &key, consistency), Some(vec!["value".into()]), "{key}");
    }
}

fn has_members(s: &Scenario, members: usize) -> bool {
    s.world.observer.live().len() == 1 && s.world.observer.placement().members.len() == members
}

fn join(s: &mut Scenario, nodes: std::ops::Range<usize>) {
    let joins =
        nodes.flat_map(|at| Move::Join(at).change(Some(s.world.nodes[at].name.clone())).joins);
    s.world.command_change(Change { joins: joins.collect(), ..Change::default() });
}

#[test]
fn three_new_nodes_relieve_three_full_ones() {
    let mut s = cluster(3, 6);
    write(&mut s, 0, "all");
    fill(&mut s, &[2]);
    write(&mut s, 0, "two");
    fill(&mut s, &[0, 1]);
    assert_eq!(s.put(0, "refused", "value"), None);
    join(&mut s, 3..6);
    assert!(s.wait(30_000, |s| has_members(s, 6)));
    assert_readable(&mut s, 3, "two", Consistency::Quorum);
    s.run(10_000);
    assert!(s.put(0, "accepted", "value").is_some());
}

#[test]
fn a_full_new_replica_answers_no_read_until_it_has_its_copy() {
    let mut s = cluster(4, 4);
    write(&mut s, 0, "k");
    fill(&mut s, &[0, 1, 2]);
    s.kill(3);
    s.run(10_000);
    s.world.admin_command(Move::Remove(3));
    assert!(s.wait(30_000, |s| has_members(s, 3)) && s.partitions_lost() > 0);
    (0..3).for_each(|via| assert_readable(&mut s, via, "k", Consistency::One));
    s.world.nodes.iter_mut().for_each(|node| node.disk.capacity = None);
    assert!(s.wait(30_000, |s| s.partitions_lost() == 0));
    assert_readable(&mut s, 0, "k", Consistency::All);
}

#[test]
fn a_join_ends_once_the_new_replica_has_room_although_one_that_stays_is_full() {
    let mut s = cluster(3, 4);
    write(&mut s, 0, "all");
    fill(&mut s, &[1]);
    write(&mut s, 0, "two");
    s.world.nodes[3].disk.capacity = Some(0);
    join(&mut s, 3..4);
    assert!(s.wait(30_000, |s| s.partitions_lost() > 0), "the new replica defers its copies");
    s.run(20_000);
    assert_eq!(s.world.observer.live().len(), 2, "only one replica could store some keys");
    s.world.nodes[3].disk.capacity = None;
    s.world.report_disk(3);
    assert!(s.wait(30_000, |s| has_members(s, 4)));
    assert_readable(&mut s, 3, "two", Consistency::Quorum);
}

#[test]
fn a_join_ends_a_decommission_that_no_member_has_room_for() {
    let mut s = cluster(4, 7);
    write(&mut s, 0, "all");
    fill(&mut s, &[0]);
    write(&mut s, 3, "most");
    fill(&mut s, &[1, 2]);
    s.world.command_change(Move::Leave(3).change(Some(s.world.nodes[3].name.clone())));
    s.run(20_000);
    assert_eq!(s.world.observer.live().len(), 2, "node 3 has copies that nobody can take");
    join(&mut s, 4..7);
    assert!(s.wait(60_000, |s| has_members(s, 6) && s.world.nodes[3].process.is_none()));
    assert_readable(&mut s, 4, "most", Consistency::Quorum);
}
