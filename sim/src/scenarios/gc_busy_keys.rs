//! Keys that keep changing do not hold back the tombstone GC of their partition.

use coterie_protocol::step::Tuning;
use coterie_protocol::wire::{PeerMessage, RoundMessage};

use crate::model::trace::TraceMode;
use crate::world::state::WorldConfig;
use crate::{Scenario, Tap};

const INTERVAL_MS: u64 = 20_000;
/// It sorts after the busy keys.
const QUIET: &str = "session";

fn write_and_delete(s: &mut Scenario, key: &str) {
    s.put(0, key, "v").unwrap();
    s.delete(0, key).unwrap();
}

/// Deletes the keys, and runs one pass of GC. Each busy key changes while a message that lists it,
/// and that `is_overtaken` selects, is on its way. Returns the number of refused rounds.
fn collect_beside(busy: &[String], is_overtaken: fn(&RoundMessage) -> bool) -> u64 {
    let tuning = Tuning { collect_interval: INTERVAL_MS * 1_000, ..Tuning::default() };
    let config = WorldConfig::new(1, 3, TraceMode::Hash);
    let mut s = Scenario::made(WorldConfig { control: false, partitions: 1, tuning, ..config });
    busy.iter().map(String::as_str).chain([QUIET]).for_each(|key| write_and_delete(&mut s, key));
    let tap = move |_, _, message: &PeerMessage| match message {
        PeerMessage::Round(
            message @ (RoundMessage::Survey { cut, .. } | RoundMessage::Open { cut, .. }),
        ) if is_overtaken(message) && cut.entries().iter().any(|it| it.0.bytes() != QUIET) => {
            Tap::Park
        }
        _ => Tap::Pass,
    };
    s.intercept(tap);
    let is_collected = |s: &Scenario| (0..3).all(|node| s.stored(node, QUIET).is_none());
    let end = s.world.time + INTERVAL_MS * 1_500;
    while !is_collected(&s) {
        assert!(s.world.time < end, "the quiet key has outlived a pass");
        s.run(10);
        if s.parked() > 0 {
            busy.iter().for_each(|key| write_and_delete(&mut s, key));
            s.run(100);
            s.release();
            s.intercept(tap);
        }
    }
    assert!(s.violations().is_empty(), "{:?}", s.violations());
    s.world.nodes.iter().map(|node| node.stats().rounds_refused).sum()
}

#[test]
fn a_refused_round_is_repeated_at_once_without_the_key_that_changed() {
    let refused = collect_beside(&["lock".into()], |it| matches!(it, RoundMessage::Open { .. }));
    assert_eq!(refused, 1);
}

#[test]
fn a_pass_continues_behind_cuts_that_are_full_of_busy_keys() {
    // Seventeen of these fill a cut.
    let busy: Vec<_> = (0..40).map(|number| format!("lock{number:04000}")).collect();
    assert_eq!(collect_beside(&busy, |it| matches!(it, RoundMessage::Survey { .. })), 0);
    assert_eq!(collect_beside(&busy, |it| matches!(it, RoundMessage::Open { .. })), 3);
}
