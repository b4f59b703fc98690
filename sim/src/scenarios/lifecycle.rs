//! Dead members, and a long membership log.

use coterie_protocol::control::{Control, PolicyChange};
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::Consistency;

use crate::defects::assert_caught;
use crate::faults::inject::Fault;
use crate::model::lifecycle::Lifecycle;
use crate::model::ring::Move;
use crate::model::trace::TraceMode;
use crate::world::state::{World, WorldConfig};
use crate::{Preset, Scenario};

const DEAD: usize = 3;

/// Four members that heal after 5 s, of which the last has had its weight raised to 2.
fn healing() -> Scenario {
    let mut world =
        World::new(WorldConfig { zones: Some(1), ..WorldConfig::new(1, 4, TraceMode::Hash) });
    world.lifecycle = Some(Lifecycle::default());
    world.lifecycle.as_mut().unwrap().heal_after_ms = 5_000;
    let mut s = Scenario::in_made_world(world);
    assert!(s.wait(20_000, |s| s.world.nodes[0].control().unwrap().policy().after_ms == 5_000));
    s.world.admin_command(Move::Reweigh(DEAD, 2));
    assert!(s.wait(20_000, |s| weight(s) == Some(2) && s.world.is_ring_still()));
    s
}

fn weight(s: &Scenario) -> Option<u32> {
    let newest = s.world.observer.placement();
    Some(newest.members[usize::from(newest.member(&s.world.nodes[DEAD].name)?)].weight)
}

fn set_policy(s: &mut Scenario, change: PolicyChange) {
    let now = s.world.nodes[0].clock.now(s.world.time);
    let policy = s.world.nodes[0].control_mut().unwrap().request_policy(now, change).unwrap();
    assert!(s.wait(20_000, |s| s.world.nodes[0].control().unwrap().policy() == policy));
}

#[test]
fn a_member_that_returns_after_its_removal_delivers_its_writes_and_gets_its_weight_back() {
    let mut s = healing();
    s.put(0, "deleted", "old").unwrap();
    s.partition(&[&[0, 1, 2], &[DEAD]]);
    s.run(2_000);
    s.ask(DEAD, super::support::set("only here", "new", Consistency::One));
    s.delete(0, "deleted").unwrap();
    s.kill(DEAD);
    s.mend();
    assert!(s.wait(60_000, |s| !s.world.observer.is_member(&s.world.nodes[DEAD].name)));
    assert_eq!(s.get(0, "only here", Consistency::All), Some(vec![]));
    s.start(DEAD);
    assert!(
        s.wait(60_000, |s| weight(s).is_some() && s.world.is_ring_still()),
        "without auto_join"
    );
    assert_eq!(weight(&s), Some(2));
    assert_eq!(s.get(0, "only here", Consistency::All), Some(vec!["new".into()]));
    assert_eq!(s.get(0, "deleted", Consistency::All), Some(vec![]));
}

#[test]
fn a_member_that_returns_during_the_copy_hands_off_and_joins_again() {
    let mut s = healing();
    let old = s.id(DEAD);
    s.world.inflict(&Fault::Die(DEAD));
    assert!(s.wait(60_000, |s| s.world.healing.taken_out == 1));
    s.world.inflict(&Fault::Return(DEAD));
    assert!(
        s.wait(90_000, |s| s.id(DEAD) != old && weight(s) == Some(2) && s.world.is_ring_still())
    );
    assert_eq!(s.world.healing.removed, 0);
}

#[test]
fn a_hold_delays_healing_until_it_expires() {
    let mut s = healing();
    set_policy(&mut s, PolicyChange { hold_ms: Some(40_000), ..PolicyChange::default() });
    s.kill(DEAD);
    assert!(!s.wait(30_000, |s| s.world.healing.taken_out > 0));
    assert!(s.wait(30_000, |s| s.world.healing.removed == 1));
}

/// Like every cluster that is older than healing, this one has stored no `control/heals`.
#[test]
fn a_cluster_that_was_bootstrapped_without_healing_does_not_heal() {
    let mut world =
        World::new(WorldConfig { zones: Some(1), ..WorldConfig::new(1, 4, TraceMode::Hash) });
    world.lifecycle = Some(Lifecycle::default());
    let mut s = Scenario::in_made_world(world);
    s.world.lifecycle.as_mut().unwrap().heal_after_ms = 5_000;
    for node in 0..4 {
        s.kill(node);
        s.start(node);
        s.run(5_000);
    }
    s.kill(DEAD);
    assert!(!s.wait(60_000, |s| s.world.healing.taken_out > 0));
}

#[test]
fn random_runs_find_a_change_that_waits_for_a_full_disk() {
    assert_caught(
        0..300,
        0,
        Preset::Keys,
        SeededDefect::WaitForFullDisks,
        "a ring change does not end",
    );
}

/// Every hundredth change replaces a disk, whose new node must fetch the whole log.
fn change_membership(changes: usize) {
    let mut s =
        Scenario::made(WorldConfig { founders: 3, ..WorldConfig::new(1, 4, TraceMode::Hash) });
    s.put(0, "key", "value").unwrap();
    let length = |s: &Scenario, at: usize| {
        s.world.nodes[at].control().map_or(0, Control::membership_changes)
    };
    while length(&s, 0) < changes {
        let before = length(&s, 0);
        if before % 100 == 99 {
            s.wipe(2);
            s.start(2);
            assert!(s.wait(60_000, |s| length(s, 2) > before && s.partitions_lost() == 0));
        } else {
            set_policy(
                &mut s,
                PolicyChange { after_ms: Some(3_600_000 + before as u64), hold_ms: None },
            );
        }
    }
    s.world.start(3);
    s.run(5_000);
    s.world.admin_command(Move::Join(3));
    assert!(s.wait(60_000, |s| s.world.observer.placement().members.len() == 4
        && s.world.is_ring_still()));
    assert!(length(&s, 3) > changes);
    assert_eq!(s.get(3, "key", Consistency::All), Some(vec!["value".into()]));
}

#[test]
fn a_new_node_fetches_a_long_membership_log_in_pages() {
    change_membership(600);
}

#[test]
#[ignore = "long soak: hours of simulated time"]
fn the_membership_log_holds_ten_thousand_changes() {
    change_membership(10_000);
}
