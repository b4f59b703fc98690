//! Registers on disks that are rolled back while the replicas that know better are down.

use coterie_protocol::control::Consent;
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::step::Tuning;

use super::script::{A, B, C, Script, add, get, set};
use crate::faults::inject::{Fault, Shape};

/// Takes C away with a fault, and then a snapshot of A. The counter goes from 1 to 4, and B dies.
/// A returns on its snapshot, and so does C.
fn roll_back_beside_an_absent_peer(away: &Fault, defect: Option<SeededDefect>) -> Script {
    let mut s = Script::new(true, Tuning::default(), defect);
    s.world.inflict(away);
    s.run(20_000);
    s.world.snapshot(A);
    for _ in 0..3 {
        s.answer(A, add());
        s.run(1_000);
    }
    s.world.kill(B);
    assert!(s.world.restore(A));
    s.world.inflict(&Fault::Mend);
    s.world.inflict(&Fault::Resume(C));
    [A, C].into_iter().for_each(|node| s.world.start(node));
    s.run(10_000);
    s
}

fn ways_to_be_away() -> [Fault; 3] {
    let links = [A, B].into_iter().flat_map(|node| [(node, C), (C, node)]).collect();
    [Fault::Kill(C), Fault::Pause(C), Fault::Cut(Shape::Symmetric, links)]
}

#[test]
fn registers_wait_for_the_witness_and_lose_nothing() {
    for away in ways_to_be_away() {
        let mut s = roll_back_beside_an_absent_peer(&away, None);
        assert!(s.ask(A, add()).is_err() && s.ask(C, get()).is_err(), "{away:?}");
        s.world.start(B);
        s.run(30_000);
        assert_eq!((s.value(C, add()), s.violation()), ("5".into(), None), "{away:?}");
    }
}

#[test]
fn the_checker_does_not_excuse_an_absent_peer_that_vouches() {
    for away in ways_to_be_away() {
        let mut s = roll_back_beside_an_absent_peer(&away, Some(SeededDefect::AbsentPeerVouches));
        assert_eq!(s.value(C, add()), "2", "{away:?}");
        assert!(s.violation().is_some_and(|it| it.contains("no order explains")), "{away:?}");
    }
}

#[test]
fn a_sloppy_cluster_scans_no_registers_from_a_disk_that_waits_for_its_witness() {
    let mut s = roll_back_beside_an_absent_peer(&Fault::Kill(C), None);
    s.world.config.sloppy = true;
    s.restart(A);
    let scans = |s: &mut Script| {
        s.run(30_000);
        s.world.scan_group(A, s.key.clone(), 0);
        s.run(10_000);
        s.world.history.group_scans.len()
    };
    assert_eq!(scans(&mut s), 0);
    s.world.start(B);
    assert_eq!((scans(&mut s), s.violation()), (1, None));
}

#[test]
fn the_operator_consents_if_the_witness_stays_dead() {
    let mut s = roll_back_beside_an_absent_peer(&Fault::Kill(C), None);
    s.world.operate();
    assert_eq!((s.value(C, add()), s.violation()), ("2".into(), None));
}

#[test]
fn a_read_from_two_rolled_back_disks_does_not_outrank_the_third() {
    for (is_new, ttl_ms) in [(false, None), (true, None), (false, Some(3_600_000))] {
        let mut s = Script::new(true, Tuning::default(), None);
        if is_new {
            s.use_absent_key();
        } else {
            s.answer(A, set("old", ttl_ms));
        }
        s.run(2_000);
        (A..=B).for_each(|node| s.world.snapshot(node));
        s.answer(A, set("new", ttl_ms));
        s.run(4_000);
        s.world.kill(C);
        (A..=B).for_each(|node| assert!(s.world.restore(node)));
        (A..=B).for_each(|node| s.world.start(node));
        s.run(10_000);
        assert_eq!(s.value(A, get()), if is_new { "" } else { "old" }, "nobody can know yet");
        s.world.start(C);
        s.run(10_000);
        s.world.admin_commands.consent = Consent { rollback: true, ..Consent::default() };
        (A..=C).for_each(|node| s.restart(node));
        s.run(40_000);
        assert_eq!((s.value(A, get()), s.violation()), ("new".into(), None), "{is_new} {ttl_ms:?}");
    }
}
