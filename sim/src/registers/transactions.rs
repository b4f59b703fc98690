//! What clients see of transactions and queries, with the default settings.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use coterie_protocol::model::Direction;
use coterie_protocol::model::register::{
    Operation, Query, QueryPage, Refusal, RegisterError, Request, Status, Transaction, Write,
};
use coterie_protocol::step::Tuning;

use super::group::{everything, store};
use super::script::{A, B, C, D, E, F, Kind, Script, add, get, set};
use crate::DRAIN;
use crate::model::clock::SECOND;
use crate::model::program;

fn cluster() -> Script {
    Script::new(false, Tuning::default(), None)
}

fn sorts(numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{number:03}")).collect()
}

fn has_journal(s: &Script) -> bool {
    (A..=C).any(|node| s.has_journal(node))
}

/// The questions that B receives during `run`, apart from comparisons.
fn questions(s: &mut Script, run: impl FnOnce(&mut Script)) -> Vec<Kind> {
    let seen = Rc::new(RefCell::new(Vec::new()));
    let noted = seen.clone();
    s.hold(move |_, to, kind| {
        use Kind::{Accept, EmptyJournal, Journal, Prepare, Read};
        let counts = to == B && [Prepare, Read, Accept, Journal, EmptyJournal].contains(&kind);
        noted.borrow_mut().extend(counts.then_some(kind));
        false
    });
    run(s);
    s.release();
    seen.take()
}

/// The sort keys of all pages of a query, and the number of those pages.
fn read_pages(s: &mut Script, mut query: Query) -> (Vec<Bytes>, usize) {
    let mut found = Vec::new();
    for pages in 1..100 {
        let page = s.page(C, &query);
        found.extend(page.items.into_iter().map(|item| item.sort));
        match (page.last, query.direction) {
            (None, _) => return (found, pages),
            (Some(last), Direction::Forward) => query.start = [&last[..], &[0]].concat().into(),
            (Some(last), Direction::Backward) => query.end = Some(last),
        }
    }
    panic!("the query does not end");
}

#[test]
fn a_transaction_is_replayed_after_a_crash_between_its_commit_and_its_writes() {
    for loses_power in [false, true] {
        let mut s = cluster();
        s.repairs = false;
        s.apply_half(|_, kind| kind == Kind::Accept);
        s.lose_proposer();
        if loses_power {
            for node in [B, C] {
                s.world.lose_power(node);
                s.world.start(node);
            }
            s.run(1_000);
        }
        assert_eq!(s.call(C, |s| s.on("b", get())).unwrap().value, "2");
        assert_eq!(s.values(B, Script::add_to_both), ["3", "3"]);
        assert_eq!(s.violation(), None);
    }
}

#[test]
fn full_disks_allow_reads_and_deletes_after_such_a_crash() {
    let mut s = cluster();
    s.repairs = false;
    s.apply_half(|_, kind| kind == Kind::Accept);
    s.lose_proposer();
    s.fill_disks(&[B, C]);
    assert_eq!(s.values(B, Script::get_both), ["2", "2"]);
    assert_eq!(s.page(C, &everything(Direction::Forward)).items.len(), 2);
    assert_eq!(s.call(B, Script::add_to_both), Err(RegisterError::NotStarted(Refusal::DiskFull)));
    s.values(B, |s| s.each(&["a", "b"], Some(Write::Delete)));
    assert_eq!(s.values(C, Script::get_both), ["", ""]);
    assert_eq!(s.violation(), None);
}

#[test]
fn a_watch_wakes_after_a_transaction_and_after_a_replay() {
    let watch = |version| Operation::Watch { version, micros: 10 * SECOND };
    let mut s = cluster();
    let call = s.submit(D, |s| s.on("b", watch(0)));
    s.values(B, Script::get_both);
    assert!(!s.has_ended(call));
    s.values(B, Script::add_to_both);
    assert!(s.has_ended(call));
    let answer = s.result(call).unwrap().unwrap();
    assert_eq!(answer.value, "1");
    let call = s.submit(C, |s| s.on("b", watch(answer.version)));
    s.repairs = false;
    s.hold_accepts(&[B, C]);
    s.submit(A, Script::add_to_both);
    assert!(!s.has_ended(call));
    s.lose_proposer();
    s.run(1_000);
    assert!(s.has_ended(call));
    assert_eq!((s.result(call).unwrap().unwrap().value, s.violation()), ("2".into(), None));
}

/// A stream of requests keeps the proposer busy. Another kind of request joins it after a while.
#[test]
fn transactions_and_single_writes_do_not_starve_each_other() {
    let kinds: [fn(&Script) -> Request; 2] = [Script::add_to_both, |s| s.on("a", add())];
    for [busy, other] in [kinds, [kinds[1], kinds[0]]] {
        let mut s = Script::apart(2_000, false, Tuning::default(), None);
        let stream = |s: &mut Script| {
            for _ in 0..60 {
                s.world.call_register(A, busy(s), s.timeout);
                s.run(1);
            }
        };
        stream(&mut s);
        let call = s.world.call_register(A, other(&s), s.timeout);
        stream(&mut s);
        assert!(s.has_ended(call) && s.result(call).unwrap().is_ok());
        s.run(1_000);
        assert_eq!((s.values(A, Script::get_both)[0].clone(), s.violation()), ("121".into(), None));
    }
}

#[test]
fn a_closed_slot_does_not_delay_the_other_slots_of_its_partition() {
    let mut s = cluster();
    let (blocked, other) = (s.add_to_both(), s.key.clone());
    s.use_key(|key| key.partition(16) == other.partition(16) && key.own_slot() != other.own_slot());
    s.hold(|_, _, kind| kind == Kind::Journal);
    let calls = [s.submit(A, |_| blocked), s.begin(A, add())];
    assert_eq!(calls.map(|call| s.has_ended(call)), [false, true]);
}

#[test]
fn pages_go_on_over_tombstones_in_both_directions() {
    let mut s = cluster();
    for chunk in sorts(0..600).chunks(200) {
        s.call(B, |s| s.each(chunk, Some(store("1", None)))).unwrap();
    }
    // The proposer of the queries misses the deletes.
    s.repairs = false;
    s.only(&[A, C]);
    for chunk in sorts(3..597).chunks(200) {
        s.call(A, |s| s.each(chunk, Some(Write::Delete))).unwrap();
    }
    s.only(&[B, C]);
    let mut expected = [sorts(0..3), sorts(597..600)].concat();
    // Only the first read has to load the tombstones, and they end its first page.
    for (direction, first_pages) in [(Direction::Forward, 2), (Direction::Backward, 1)] {
        for (limit, pages) in [(1_000, first_pages), (2, 3)] {
            let found = read_pages(&mut s, Query { limit, ..everything(direction) });
            assert_eq!(found.0, expected);
            assert_eq!(found.1, pages, "{direction:?}, {limit}");
        }
        expected.reverse();
    }
    assert_eq!(s.violation(), None);
}

#[test]
fn queries_of_one_turn_agree_on_the_unfinished_creates_that_their_quorums_list() {
    let hedge_min = Tuning::default().replica_timeout / 5;
    let mut s = Script::new(false, Tuning { hedge_min, ..Tuning::default() }, None);
    s.repairs = false;
    // Only B stores `x`, and only C stores `y`.
    s.marked = Some(s.item("y"));
    s.hold(|_, to, kind| {
        [(A, Kind::Commit), (B, Kind::MarkedAccept), (C, Kind::Accept)].contains(&(to, kind))
    });
    for sort in ["x", "y"] {
        s.submit(A, |s| s.on(sort, set("1", None)));
    }
    s.world.kill(A);
    s.discard();
    s.world.start(A);
    s.run(5_000);
    s.answer(A, add());
    // Both queries wait for a turn, and each is then listed by another peer.
    s.hold(|_, _, kind| kind == Kind::Journal);
    s.submit(A, Script::add_to_both);
    let directions = [Direction::Forward, Direction::Backward];
    let calls = directions.map(|it| s.submit(A, |s| s.query(everything(it))));
    let lost = [(B, Kind::List(directions[0])), (C, Kind::List(directions[1]))];
    s.hold(move |_, to, kind| lost.contains(&(to, kind)));
    for call in calls {
        let page = QueryPage::decode(s.result(call).unwrap().unwrap().value).unwrap();
        assert_eq!(page.items.len(), 4, "{page:?}");
    }
    assert_eq!(s.violation(), None);
}

/// The items of a query that begins while events are held back.
fn items_once_released(s: &mut Script) -> usize {
    let call = s.submit(A, |s| s.query(everything(Direction::Forward)));
    s.release();
    QueryPage::decode(s.result(call).unwrap().unwrap().value).unwrap().items.len()
}

#[test]
fn a_query_settles_an_unknown_create_that_only_the_slowest_replica_holds() {
    let mut s = cluster();
    s.repairs = false;
    s.hold(|_, to, kind| [(A, Kind::Commit), (B, Kind::Accept)].contains(&(to, kind)));
    s.submit(A, |s| s.on("x", set("1", None)));
    s.world.kill(A);
    s.discard();
    s.world.start(A);
    s.run(5_000);
    s.answer(A, add());
    s.hold(|_, to, kind| (to, kind) == (C, Kind::List(Direction::Forward)));
    assert_eq!(items_once_released(&mut s), 1);
    assert_eq!(s.violation(), None);
}

#[test]
fn a_query_settles_an_unknown_create_that_is_still_running() {
    let mut s = cluster();
    s.hold(|_, to, kind| kind == Kind::Accept || (to, kind) == (A, Kind::Commit));
    s.timeout = SECOND;
    assert_eq!(s.call(A, |s| s.on("x", set("1", None))), Err(RegisterError::Unknown));
    s.timeout = 5 * SECOND;
    assert_eq!(items_once_released(&mut s), 1);
    assert_eq!(s.violation(), None);
}

#[test]
fn only_a_partition_that_has_had_a_transaction_pays_for_the_journal() {
    let take_over = |s: &mut Script| {
        s.restart(A);
        s.run(5_000);
        questions(s, |s| _ = s.answer(A, set("5", None)))
    };
    let mut s = cluster();
    s.values(A, Script::get_both);
    s.page(A, &everything(Direction::Forward));
    assert_eq!(take_over(&mut s), [Kind::Prepare, Kind::Accept]);
    assert!(!has_journal(&s));
    s.values(A, Script::add_to_both);
    let asked = questions(&mut s, |s| _ = s.values(A, Script::add_to_both));
    assert_eq!(asked, [Kind::Journal, Kind::Accept, Kind::Accept, Kind::EmptyJournal]);
    assert_eq!(take_over(&mut s), [Kind::Prepare, Kind::EmptyJournal, Kind::Accept]);
}

#[test]
fn a_transaction_takes_the_most_keys_and_bytes_and_no_more() {
    let mut s = cluster();
    let all = sorts(0..Transaction::KEYS_MAX);
    let size = Transaction::BYTES_MAX / all.len();
    let fill = |s: &mut Script, size| s.call(B, |s| s.each(&all, Some(store(vec![7; size], None))));
    assert_eq!(fill(&mut s, size + 1), Err(RegisterError::TooLarge));
    assert_eq!(s.page(B, &everything(Direction::Forward)).items, []);
    assert_eq!(fill(&mut s, size).unwrap().status, Status::Changed);
    // A page holds 1 MiB, so a quarter of them.
    let (found, pages) = read_pages(&mut s, everything(Direction::Forward));
    assert_eq!((found.len(), pages), (all.len(), 4));
    // The present values count too, even if the transaction only deletes them.
    s.call(B, |s| s.on("000", Operation::Write(store(vec![7; size + 1], None), None))).unwrap();
    assert_eq!(s.call(B, |s| s.each(&all, Some(Write::Delete))), Err(RegisterError::TooLarge));
    s.call(B, |s| s.each(&all[1..], Some(Write::Delete))).unwrap();
    assert_eq!(read_pages(&mut s, everything(Direction::Backward)).0, ["000"]);
}

#[test]
fn a_script_whose_job_is_late_changes_nothing_and_opens_its_slot() {
    let mut s = cluster();
    s.hold(|_, _, kind| kind == Kind::Job);
    let script = |s: &Script| {
        let keys = vec![s.item("a"), s.item("b")];
        Request::transact(Transaction::new(keys, program::on_keys(true, true)).unwrap())
    };
    assert!(matches!(s.call(A, script), Err(RegisterError::NotStarted(_))));
    s.release();
    assert_eq!(s.values(B, Script::get_both), ["", ""]);
    s.call(B, script).unwrap();
    assert_eq!(s.values(B, Script::get_both), ["1", "1"]);
    assert_eq!(s.violation(), None);
}

#[test]
fn a_proposer_that_shuts_down_finishes_its_turn() {
    let mut s = cluster();
    s.hold(|_, _, kind| kind == Kind::Journal);
    let calls = [s.submit(B, Script::add_to_both), s.submit(C, Script::add_to_both)];
    s.feed(A, &DRAIN);
    s.release();
    assert!(s.wait(|s| s.world.nodes[A].stats().in_flight == 0));
    s.world.kill(A);
    assert!(calls.into_iter().all(|call| s.result(call).unwrap().is_ok()));
    assert_eq!(s.values(B, Script::get_both), ["2", "2"]);
}

#[test]
fn a_ring_change_carries_a_journal_that_nobody_has_replayed() {
    let mut s = cluster();
    s.values(A, Script::add_to_both);
    s.key = s.item("b");
    // A never learns that its commit has succeeded.
    s.hold(|_, _, kind| kind == Kind::Vote);
    s.submit(A, Script::add_to_both);
    s.world.kill(A);
    s.discard();
    s.world.start(A);
    s.transfer_to(&[D, E, F]);
    assert!(s.wait(|s| s.world.ring.is_still()));
    s.run(1_000);
    assert_eq!(s.stored(D).unwrap().value.unwrap().bytes, "1");
    assert_eq!(s.values(D, Script::get_both), ["2", "2"]);
}
