//! What reads of a register cost.

use std::cell::RefCell;
use std::rc::Rc;

use coterie_protocol::step::Tuning;

use super::script::{A, B, C, Kind, Script, add, get};
use crate::faults::inject::Fault;

fn cluster() -> Script {
    let hedge_min = Tuning::default().replica_timeout / 5;
    Script::new(false, Tuning { hedge_min, ..Tuning::default() }, None)
}

/// The Confirm and Read questions that peers receive during `run`. Comparisons are lost meanwhile.
pub(super) fn questions(s: &mut Script, run: impl FnOnce(&mut Script)) -> Vec<Kind> {
    let seen = Rc::new(RefCell::new(Vec::new()));
    let noted = seen.clone();
    s.hold(move |_, _, kind| {
        noted.borrow_mut().extend(matches!(kind, Kind::Confirm | Kind::Read).then_some(kind));
        kind == Kind::Compare
    });
    run(s);
    s.discard();
    seen.take()
}

/// Lets A compare the partition, if it has to.
pub(super) fn settle(s: &mut Script) {
    s.run(20_000);
    s.answer(A, get());
    s.run(100);
    assert_eq!(s.world.register_stats().settled, 1);
}

fn read(s: &mut Script, expected: &'static str) -> Vec<Kind> {
    questions(s, |s| assert_eq!(s.value(A, get()), expected))
}

#[test]
fn concurrent_reads_of_a_partition_share_a_check_with_one_peer() {
    let mut s = cluster();
    let first = s.key.clone();
    let partition = s.place().partition;
    s.use_key(|key| key.partition(16) == partition);
    let keys = [first, s.key.clone()];
    let asked = questions(&mut s, |s| {
        let mut send = |n: usize| {
            s.key = keys[n % 2].clone();
            s.send(A, get())
        };
        for call in (0..20).map(&mut send).collect::<Vec<_>>() {
            assert_eq!(s.result(call).unwrap().unwrap().value, "1");
        }
    });
    assert_eq!((asked, s.violation()), (vec![Kind::Confirm; 2], None));
}

#[test]
fn a_key_of_an_earlier_ballot_is_compared_on_all_replicas_once_in_each_term() {
    let mut s = cluster();
    for _ in 0..2 {
        s.restart(A);
        s.run(5_000);
        assert_eq!(read(&mut s, "1"), [Kind::Read; 2]);
        assert_eq!(read(&mut s, "1"), [Kind::Confirm]);
    }
    assert_eq!(s.value(B, add()), "2");
    assert_eq!((read(&mut s, "2"), s.violation()), (vec![Kind::Confirm], None));
}

#[test]
fn a_replica_reads_any_key_of_a_settled_partition_without_a_question() {
    let mut s = cluster();
    s.restart(A);
    let key = s.use_absent_key();
    settle(&mut s);
    // Absent, on disk from an earlier ballot, and cached.
    for (key, value) in [(s.key.clone(), ""), (key.clone(), "1"), (key, "1")] {
        s.key = key;
        assert_eq!(questions(&mut s, |s| assert_eq!(s.value(B, get()), value)), []);
    }
    assert_eq!(questions(&mut s, |s| assert_eq!(s.value(C, add()), "2")), []);
    assert_eq!(s.violation(), None);
}

#[test]
fn reads_soon_avoid_a_frozen_replica() {
    for frozen in [B, C] {
        let mut s = cluster();
        s.world.inflict(&Fault::Pause(frozen));
        let hedge = s.world.config.tuning.hedge_min;
        let mut time_a_read = || {
            let start = s.world.time;
            assert_eq!(s.value(A, get()), "1");
            s.world.time - start
        };
        let times: Vec<_> = (0..20).map(|_| time_a_read()).collect();
        assert!(times.iter().all(|&took| took < 2 * hedge), "{times:?}");
        assert!(times.iter().filter(|&&took| took >= hedge).count() <= 2, "{times:?}");
    }
}
