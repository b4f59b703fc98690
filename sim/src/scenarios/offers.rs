//! Offers, between three zones that are 60 ms apart. Node 0 makes them.

use std::assert_matches;
use std::panic::catch_unwind;

use coterie_base::{Dot, RequestId};
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::{Consistency, Op, Outcome, Put, Seen};
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::{OfferAnswer, PeerMessage, ReadRequest};

use super::support::{values, write};
use crate::batch::assert_hold;
use crate::faults::inject::Fault;
use crate::model::ring::Move;
use crate::world::state::WorldConfig;
use crate::{Preset, Scenario, Tap, TraceMode};

const KEY: &str = "k";
const MATCHED: [u64; 3] = [1, 0, 0];
const REFUSED: [u64; 3] = [0, 1, 0];
const ABANDONED: [u64; 3] = [0, 0, 1];

fn config() -> WorldConfig {
    WorldConfig { control: false, ..WorldConfig::new(1, 3, TraceMode::Lines) }
}

fn cluster(config: WorldConfig, defect: Option<SeededDefect>) -> Scenario {
    let mut s = Scenario::made(WorldConfig { defect, ..config });
    s.run(12_000);
    s.world.network.separate_zones(30_000);
    for node in 0..3 {
        s.put(node, "measures the distance", "v").unwrap();
    }
    s.run(200);
    s
}

/// The schedule must hold, and must fail with the defect.
fn catches(defect: SeededDefect, schedule: fn(Option<SeededDefect>)) {
    schedule(None);
    assert!(catch_unwind(|| schedule(Some(defect))).is_err(), "nothing noticed {defect:?}");
}

fn put(id: u8) -> Put {
    let (value, request) = (Some(id.to_string().into()), Some(RequestId([id; 16])));
    Put { value, request, ..Put::default() }
}

fn set(id: u8) -> Op {
    write(KEY, put(id), Consistency::Quorum)
}

#[track_caller]
fn written(s: &mut Scenario, via: usize, op: Op) -> Dot {
    match s.ask(via, op) {
        Outcome::Written(receipt) => receipt.dot,
        other => panic!("{other:?}"),
    }
}

/// Keeps writes and repairs from the `stale` nodes, and applies `tap` to offers.
fn starve(s: &mut Scenario, stale: &'static [usize], tap: Tap) {
    s.intercept(move |_, to, message| match message {
        PeerMessage::Offer(_) => tap,
        PeerMessage::Write(_) if stale.contains(&to) => Tap::Drop,
        PeerMessage::Sync { .. } => Tap::Drop,
        _ => Tap::Pass,
    });
}

/// How many dots of a request were ever committed.
fn dots(s: &Scenario, id: u8) -> usize {
    s.world.observer.writes_of(RequestId([id; 16]))
}

fn finally(s: &mut Scenario) -> Vec<String> {
    s.settle();
    s.get(0, KEY, Consistency::All).unwrap()
}

#[test]
fn a_late_attempt_at_a_stale_coordinator_is_recognised_across_eight_writes() {
    catches(SeededDefect::OfferStoredEarly, |defect| {
        for (last, shown, attempts) in [(2, "2", 1), (9, "9", 1), (11, "1", 2)] {
            let mut s = cluster(config(), defect);
            starve(&mut s, &[0], Tap::Pass);
            for id in 1..=last {
                written(&mut s, 1, Op { strict: true, ..set(id) });
            }
            written(&mut s, 0, set(1));
            assert_eq!((s.world.offers(), dots(&s, 1)), (REFUSED, attempts), "after {last}");
            assert_eq!(finally(&mut s), [shown]);
        }
    });
}

#[test]
fn one_match_decides_before_or_after_a_refusal() {
    catches(SeededDefect::FirstRefusalDecides, |defect| {
        for later in [1, 2] {
            let mut s = cluster(config(), defect);
            starve(&mut s, &[0, 2], Tap::Pass);
            written(&mut s, 1, write(KEY, put(1), Consistency::One));
            s.world.network.stretch(later, 0, 50_000);
            let dot = written(&mut s, 0, set(2));
            s.run(100);
            assert_eq!((dots(&s, 2), s.world.offers()), (1, MATCHED), "node-{later} is later");
            assert!(s.stored(1, KEY).unwrap().seen().covers(dot) && !s.was_unchecked());
        }
    });
}

#[test]
fn an_offer_whose_match_was_lost_never_returns() {
    catches(SeededDefect::OfferNotSuperseded, |defect| {
        let mut s = cluster(config(), defect);
        s.intercept(|from, to, message| match message {
            PeerMessage::Write(_) if (from, to) != (0, 1) => Tap::Drop,
            PeerMessage::Sync { .. } => Tap::Drop,
            _ if from == 2 => Tap::Drop,
            _ => Tap::Pass,
        });
        written(&mut s, 1, write(KEY, put(1), Consistency::One));
        written(&mut s, 0, set(2));
        assert_eq!((s.world.offers(), dots(&s, 2), s.was_unchecked()), (ABANDONED, 2, false));
        for id in 3..=12 {
            written(&mut s, 0, Op { strict: true, ..set(id) });
        }
        assert_eq!(finally(&mut s), ["12"]);
    });
}

#[test]
fn a_retry_finds_the_offer_of_a_dead_coordinator() {
    let mut s = cluster(config(), None);
    s.begin(0, set(1));
    s.run(40);
    s.kill(0);
    s.run(100);
    assert_eq!((dots(&s, 1), s.stored(0, KEY)), (1, None));
    written(&mut s, 1, set(1));
    assert_eq!(finally(&mut s), ["1"]);
    assert_eq!(dots(&s, 1), 1);
}

#[test]
fn a_lagging_peer_does_not_refuse_what_it_would_match_after_repair() {
    catches(SeededDefect::OfferNeedsEqualCopy, |defect| {
        let mut s = cluster(config(), defect);
        starve(&mut s, &[1, 2], Tap::Pass);
        written(&mut s, 0, write(KEY, put(1), Consistency::One));
        s.release();
        written(&mut s, 0, set(2));
        assert_eq!(s.world.offers(), MATCHED);
        assert_eq!(finally(&mut s), ["2"]);
    });
}

#[test]
fn a_refused_offer_stays_refused_after_a_later_offer_or_gc() {
    catches(SeededDefect::CoveredOfferMatches, |defect| {
        for value in [put(3).value, None] {
            let (collect_interval, collect_rest, skew_ms_max) = (500_000, 1_000, 1_000);
            let tuning =
                Tuning { skew_ms_max, collect_interval, collect_rest, ..Tuning::default() };
            let mut s = cluster(WorldConfig { tuning, ..config() }, defect);
            starve(&mut s, &[0], Tap::Again(40_000_000));
            written(&mut s, 1, Op { strict: true, ..set(1) });
            written(&mut s, 0, set(2));
            assert_eq!(s.world.offers(), REFUSED);
            s.release();
            s.run(2_000);
            written(
                &mut s,
                0,
                write(KEY, Put { value: value.clone(), ..put(3) }, Consistency::Quorum),
            );
            // Node 1 forgets that it has seen the offer.
            s.kill(1);
            s.start(1);
            s.run(35_000);
            assert_eq!(s.stored(1, KEY).is_some(), value.is_some());
            s.intercept(|_, _, message| {
                assert!(!matches!(
                    message,
                    PeerMessage::OfferReply { answer: OfferAnswer::Matched, .. }
                ));
                Tap::Pass
            });
            s.run(5_000);
            assert_eq!((dots(&s, 2), values(s.stored(1, KEY).as_ref()).pop()), (1, value));
        }
    });
}

#[test]
fn other_writes_do_not_erase_an_open_offer() {
    catches(SeededDefect::OfferSharesActor, |defect| {
        let empty = Some(Seen::default());
        for (context, level) in [(empty, Consistency::Quorum), (None, Consistency::One)] {
            let mut s = cluster(config(), defect);
            s.begin(0, set(1));
            s.run(10);
            written(&mut s, 0, write(KEY, Put { context, ..put(2) }, level));
            s.settle();
            assert_eq!(values(s.stored(0, KEY).as_ref()), ["1", "2"], "{level:?}");
        }
    });
}

#[test]
fn an_abandoned_offer_ends_its_epoch_unless_the_coordinator_stores_it() {
    catches(SeededDefect::OfferKeepsActor, |defect| {
        let mut s = cluster(config(), defect);
        let actor = written(&mut s, 0, set(1)).actor;
        s.run(100);
        s.intercept(|_, _, message| match message {
            PeerMessage::OfferReply { .. } | PeerMessage::WriteReply { .. } => Tap::Park,
            _ => Tap::Pass,
        });
        s.begin(0, set(2));
        s.run(35);
        // Read repair takes the open offer to its coordinator.
        s.get(1, KEY, Consistency::All).unwrap();
        s.run(200);
        s.release();
        s.run(2_000);
        assert_eq!((written(&mut s, 0, set(3)).actor, dots(&s, 2)), (actor, 1));
        s.run(100);
        s.intercept(|_, _, message| match message {
            PeerMessage::Offer(_) | PeerMessage::Read(ReadRequest { as_digest: true, .. }) => {
                Tap::Drop
            }
            _ => Tap::Pass,
        });
        written(&mut s, 0, Op { sloppy: true, ..set(4) });
        assert!(s.was_unchecked());
        s.settle();
        assert_ne!(written(&mut s, 0, set(5)).actor, actor);
        assert_eq!(s.world.offers(), [3, 0, 2]);
    });
}

#[test]
fn a_hot_key_takes_two_round_trips_at_most_and_keeps_a_short_vector() {
    let mut s = cluster(config(), None);
    let first = s.world.history.ops.len();
    for id in 0..240 {
        s.begin(usize::from(id % 3), set(id));
        s.run(17);
    }
    s.run(200);
    for op in &s.world.history.ops[first..] {
        assert!(op.receipt().is_some_and(|it| it.seen.entries().len() <= 6), "{op:?}");
        assert!(op.ended.unwrap() - op.invoked < 150_000 && !op.unchecked, "{op:?}");
    }
    assert_matches!(s.world.offers(), [1..=240, 0..=15, 0], "{:?}", s.world.offers());
}

#[test]
fn a_match_is_not_an_acknowledgement() {
    let join = Fault::Ring(Move::Join(3));
    for fault in [Fault::Full(1, true), Fault::Wipe(1), Fault::Restore(1), join] {
        let control = !matches!(fault, Fault::Ring(_));
        let nodes = if control { 3 } else { 4 };
        let mut s = cluster(WorldConfig { nodes, control, ..config() }, None);
        s.snapshot(1);
        s.fill_disk(1, matches!(fault, Fault::Full(..)));
        s.stall_disk(1);
        s.intercept(|_, to, _| if to == 2 { Tap::Drop } else { Tap::Pass });
        let begun = s.begin(0, set(1));
        s.run(80);
        assert_eq!((s.world.offers(), s.outcome(begun)), (MATCHED, None), "{fault:?}");
        s.world.inflict(&fault);
        s.resume_disk(1);
        s.run(300);
        assert_eq!(finally(&mut s), ["1"], "{fault:?}");
    }
}

#[test]
fn offers_pause_although_a_refused_retry_has_ended_the_epoch() {
    let mut s = cluster(config(), None);
    starve(&mut s, &[0], Tap::Pass);
    written(&mut s, 1, Op { strict: true, ..set(1) });
    written(&mut s, 0, set(1));
    s.run(100);
    written(&mut s, 0, set(2));
    assert_eq!(s.world.offers(), REFUSED);
}

#[test]
fn near_replicas_get_no_offers() {
    let mut s = Scenario::new(3);
    for id in 0..5 {
        written(&mut s, 0, set(id));
    }
    assert_eq!(s.world.offers(), [0; 3]);
}

#[test]
fn random_runs_make_offers() {
    assert!(assert_hold(0..3, Preset::Offers).covered["offers matched"] > 0);
}

#[test]
fn an_attempt_that_is_nine_writes_late_does_not_let_a_newer_retry_through() {
    assert_hold(1_200_610..1_200_611, Preset::Offers);
}
