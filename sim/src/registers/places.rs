//! Reservations under fixed schedules. B coordinates, and A is the proposer of both keys.

use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::register::RegisterKey;
use coterie_protocol::step::{Reach, Tuning};
use coterie_protocol::worker::WorkerInput;

use super::script::{A, B, C, Kind, Script};
use crate::DRAIN;
use crate::model::pipeline::Outcome;
use crate::model::program::Verb::{self, Get, Script as Publish, Set, SetAndStop};

const TIMEOUT_MS: u64 = 2_000;

/// Two absent keys of different partitions.
fn start(defect: Option<SeededDefect>) -> (Script, [RegisterKey; 2]) {
    let tuning = Tuning { replica_timeout: TIMEOUT_MS * 1000, ..Tuning::default() };
    let mut s = Script::new(false, tuning, defect);
    s.use_absent_key();
    let first = s.key.clone();
    s.use_key(|key| key.partition(16) != first.partition(16));
    s.use_absent_key();
    let keys = [first, s.key.clone()];
    (s, keys)
}

fn send(s: &mut Script, node: usize, commands: &[(&RegisterKey, Verb)]) -> usize {
    let index =
        s.world.send_pipeline(node, commands.iter().map(|it| (it.0.clone(), it.1)).collect());
    s.run(20);
    index
}

/// The value of each command that has a reply, or `None` if it has failed.
fn replies(s: &Script, pipeline: usize) -> Vec<Option<u32>> {
    let answered =
        s.world.history.pipelines[pipeline].commands.iter().filter(|it| it.end.is_some());
    answered
        .map(
            |it| {
                if let Some(Outcome::Done { value, .. }) = it.outcome { Some(value) } else { None }
            },
        )
        .collect()
}

fn hold_fills(s: &mut Script) {
    s.hold(|_, _, kind| kind == Kind::Fill);
}

#[test]
fn a_later_write_is_not_seen_before_an_earlier_one() {
    for defect in [None, Some(SeededDefect::PlaceIgnored)] {
        let (mut s, [data, flag]) = start(defect);
        hold_fills(&mut s);
        send(&mut s, B, &[(&data, Set), (&flag, Set)]);
        let (first, second) = (send(&mut s, C, &[(&flag, Get)]), send(&mut s, C, &[(&data, Get)]));
        s.release();
        assert_eq!(replies(&s, first), [Some(2)]);
        assert_eq!(replies(&s, second), [Some(defect.is_none().into())]);
        assert_eq!(s.violation().is_some(), defect.is_some());
    }
}

/// The last read arrives first. A writer then sets its key, and afterwards the key of an earlier read.
#[test]
fn a_pipeline_of_only_reads_does_not_show_a_flag_without_its_data() {
    for defect in [None, Some(SeededDefect::PlaceIgnored)] {
        let (mut s, [data, flag]) = start(defect);
        let other = RegisterKey::new(&[&flag.name()[..], b"2"].concat()).unwrap();
        hold_fills(&mut s);
        let reads = send(&mut s, B, &[(&other, Get), (&flag, Get), (&data, Get)]);
        send(&mut s, C, &[(&data, Set)]);
        let last_write = send(&mut s, C, &[(&flag, Set)]);
        s.release();
        assert!(s.wait(|s| replies(s, last_write) == [Some(5)]));
        let shown_flag = if defect.is_some() { 5 } else { 0 };
        assert_eq!(replies(&s, reads), [0, shown_flag, 0].map(Some));
        assert_eq!(s.violation().is_some(), defect.is_some());
    }
}

#[test]
fn a_stalled_coordinator_blocks_a_key_for_less_than_three_replica_timeouts() {
    for (last, expected) in [(Set, [None, Some(2)]), (Get, [Some(1), Some(0)])] {
        let (mut s, [data, other]) = start(None);
        hold_fills(&mut s);
        let stalled = send(&mut s, B, &[(&data, Set), (&other, last)]);
        let blocked = send(&mut s, C, &[(&data, Get)]);
        assert_eq!(replies(&s, blocked), []);
        s.run(3 * TIMEOUT_MS - 500);
        assert_eq!(replies(&s, blocked), [Some(0)]);
        s.release();
        assert_eq!((replies(&s, stalled), s.violation()), (expected.into(), None));
    }
}

#[test]
fn a_proposer_that_shuts_down_serves_its_places() {
    let (mut s, [data, flag]) = start(None);
    hold_fills(&mut s);
    let pipeline = send(&mut s, B, &[(&data, SetAndStop), (&data, Publish), (&flag, Set)]);
    s.feed(A, &DRAIN);
    let waiting = send(&mut s, C, &[(&data, Get)]);
    s.release();
    assert!(s.wait(|s| replies(s, waiting).len() + replies(s, pipeline).len() == 4));
    assert_eq!(replies(&s, pipeline), [Some(1), Some(2), Some(3)]);
    assert_eq!((replies(&s, waiting), s.violation()), (vec![Some(2)], None));
    assert_eq!(s.world.nodes[A].stats().in_flight, 0);
}

#[test]
fn nothing_runs_between_the_parts_of_a_program() {
    let (mut s, [data, flag]) = start(None);
    hold_fills(&mut s);
    let pipeline = send(&mut s, B, &[(&data, SetAndStop), (&data, Get), (&flag, Set)]);
    let other = send(&mut s, C, &[(&data, Set)]);
    s.release();
    assert!(s.wait(|s| replies(s, other) == [Some(4)]));
    assert_eq!((replies(&s, pipeline), s.violation()), (vec![Some(1), Some(1), Some(3)], None));
}

#[test]
fn a_proposer_that_has_missed_a_write_keeps_its_places_when_its_first_voter_stops() {
    for stopping in [B, C] {
        let (mut s, [data, flag]) = start(None);
        s.repairs = false;
        s.only(&[B, C]);
        send(&mut s, B, &[(&data, Set)]);
        s.restart(A);
        s.connect_all();
        let neighbour = RegisterKey::new(&[&data.name()[..], b"2"].concat()).unwrap();
        let warm = send(&mut s, A, &[(&neighbour, Set)]);
        assert!(s.wait(|s| replies(s, warm) == [Some(2)]));
        s.run(100);
        s.only(&[A, B + C - stopping]);
        let pipeline = send(&mut s, A, &[(&data, Get), (&flag, Set)]);
        assert!(s.wait(|s| replies(s, pipeline).len() == 2));
        assert_eq!(replies(&s, pipeline), [Some(1), Some(4)]);
    }
}

/// The reader reserves `flag` and then reads `data`. Only afterwards a writer sets both, in the other order.
#[test]
fn a_place_does_not_see_what_a_deposed_proposer_writes_after_the_grant() {
    for defect in [None, Some(SeededDefect::LateWriteKeepsPlaces)] {
        let (mut s, [flag, data]) = start(defect);
        s.repairs = false;
        // B takes over, and A does not notice.
        s.hold(|from, to, kind| kind == Kind::Fill || (from == A) != (to == A));
        for node in [B, C] {
            s.feed(node, &WorkerInput::Reachability(s.world.nodes[A].id, Reach::Away));
        }
        let neighbour = RegisterKey::new(&[&flag.name()[..], b"2"].concat()).unwrap();
        send(&mut s, B, &[(&neighbour, Get)]);
        let reader = send(&mut s, B, &[(&flag, Get), (&data, Get)]);
        let written = send(&mut s, B, &[(&data, Set)]);
        assert!(s.wait(|s| replies(s, written) == [Some(4)]));
        send(&mut s, A, &[(&flag, Set)]);
        s.only(&[A, B]);
        s.release();
        assert!(s.wait(|s| replies(s, reader).len() == 2));
        assert_eq!(replies(&s, reader), [Some(5), Some(if defect.is_some() { 0 } else { 4 })]);
        assert_eq!(s.violation().is_some(), defect.is_some());
    }
}
