//! Terms and sessions over distant links.

use coterie_protocol::step::Tuning;
use coterie_protocol::wire::PeerMessage;

use super::script::{A, B, C, Script, add, get};
use crate::world::state::Tap;

/// Three members, 60 ms apart, some time after their only request.
fn warm_cluster() -> Script {
    let mut s = Script::apart(30_000, false, Tuning::default(), None);
    s.run(15_000);
    let stats = s.world.register_stats();
    assert_eq!((stats.takeovers, stats.settled), (16, 16), "{stats:?}");
    s
}

#[test]
fn one_request_warms_every_partition_and_then_all_is_idle() {
    let mut s = warm_cluster();
    s.run(60_000);
    s.world.tap = Some(Box::new(|_, _, message| {
        let is_work = matches!(
            message,
            PeerMessage::Register(_)
                | PeerMessage::Session { time: Some(_), .. }
                | PeerMessage::OpenSession(_)
                | PeerMessage::OpenSessions(_)
        );
        assert!(!is_work, "{message:?}");
        Tap::Pass
    }));
    s.run(60_000);
}

#[test]
fn nearby_nodes_take_over_only_on_demand() {
    let mut s = Script::new(false, Tuning::default(), None);
    s.run(15_000);
    assert_eq!(s.world.register_stats().takeovers, 1);
}

#[test]
fn a_cut_link_causes_no_takeover_while_reads_ask_no_replica() {
    let mut s = warm_cluster();
    s.cut(|from, to| (from, to) == (A, B));
    for count in 1..=50 {
        assert_eq!(s.value(if count % 10 == 0 { B } else { C }, get()), "1");
        s.run(50);
    }
    assert_eq!((s.world.register_stats().takeovers, s.violation()), (16, None));
}

#[test]
fn a_restarted_node_warms_again_and_its_old_renewals_do_no_harm() {
    let mut s = warm_cluster();
    s.answer(B, get());
    s.hold(|from, to, _| (from, to) == (A, B));
    s.run(200);
    let late = s.take_held();
    s.release();
    s.restart(A);
    s.run(3_000);
    late.into_iter().rev().for_each(|event| _ = s.world.dispatch(event));
    assert_eq!([s.value(B, add()), s.value(C, add())], ["2", "3"]);
    assert!(s.wait(|s| s.world.register_stats().settled == 16), "{:?}", s.world.register_stats());
    assert_eq!(s.violation(), None);
}
