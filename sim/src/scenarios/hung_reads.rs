//! The disk of a node stops answering reads, or fails them.

use std::assert_matches;

use coterie_protocol::model::{Consistency, Op, Outcome, Put};
use coterie_protocol::step::Tuning;

use super::support::{key, set, write};
use crate::Scenario;

/// A cluster without record caches, and a key that nodes 0 to 2 store.
fn with_value(nodes: usize) -> (Scenario, String) {
    let mut s = Scenario::with_tuning(nodes, Tuning { recent_bytes_max: 0, ..Tuning::default() });
    let k = s.key_of(&[0, 1, 2]);
    assert_matches!(s.ask(0, set(&k, "old", Consistency::All)), Outcome::Written(_));
    (s, k)
}

/// The writes have no request ID, so a second coordinator would leave a sibling.
fn assert_written_once(s: &mut Scenario, via: usize, k: &str, op: Op) {
    let outcome = s.ask(via, op);
    let Outcome::Written(receipt) = outcome else { panic!("not written: {outcome:?}") };
    s.settle();
    let record = s.stored(0, k).unwrap();
    assert_eq!(record.siblings().iter().map(|it| it.dot).collect::<Vec<_>>(), [receipt.dot]);
}

fn each_kind_of_write(k: &str) -> [Op; 4] {
    let delete = Put::default();
    [
        set(k, "new", Consistency::One),
        set(k, "new", Consistency::Quorum),
        Op { strict: true, ..set(k, "new", Consistency::Quorum) },
        write(k, delete, Consistency::Quorum),
    ]
}

#[test]
fn the_first_write_after_reads_hang_is_forwarded_and_written_once() {
    let (mut s, k) = with_value(3);
    for op in each_kind_of_write(&k) {
        s.hang_reads(0);
        assert_written_once(&mut s, 0, &k, op);
    }
}

#[test]
fn a_write_whose_read_fails_is_forwarded_and_written_once() {
    let (mut s, k) = with_value(3);
    for op in each_kind_of_write(&k) {
        s.fail_reads(0);
        assert_written_once(&mut s, 0, &k, op);
    }
}

#[test]
fn a_write_forwarded_to_a_node_whose_reads_hang_succeeds_elsewhere() {
    // One of the three is the first choice of node 3.
    for hung in 0..3 {
        let (mut s, k) = with_value(4);
        s.hang_reads(hung);
        assert_written_once(&mut s, 3, &k, set(&k, "new", Consistency::Quorum));
    }
}

#[test]
fn requests_do_not_wait_for_a_disk_that_is_known_to_hang() {
    let (mut s, k) = with_value(3);
    s.hang_reads(0);
    assert_eq!(s.get(0, &k, Consistency::Quorum).unwrap(), ["old"]);
    s.run(1_000);
    // More than the budget of hedged reads covers.
    let gets = (0..200).map(|_| Op::get(key(&k), Consistency::Quorum));
    let ops = gets.chain([set(&k, "new", Consistency::Quorum)]);
    let begun: Vec<_> = ops.map(|op| s.begin(0, op)).collect();
    s.run(100);
    for op in begun {
        assert_matches!(s.outcome(op), Some(Outcome::Read(_) | Outcome::Written(_)));
    }
    s.settle();
}
