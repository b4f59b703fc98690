//! Snapshots that span several pages, and groups that are closed for a restore.

use bytes::Bytes;
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::Direction;
use coterie_protocol::model::register::{
    Form, Hold, Operation, Query, QueryPage, RangeAction, RangeStep, Ranges, RegisterError,
    Request, SortRange, Transaction, Write,
};
use coterie_protocol::step::Tuning;

use super::group::{everything, store};
use super::script::{A, B, C, D, Script, get};
use crate::Preset;
use crate::defects::assert_caught;
use crate::model::clock::SECOND;

/// A query that takes one page for each item.
struct Reader(Query);

impl Reader {
    /// Fills the group with `a`, `c` and `e`, and reads the first of them.
    fn begin(s: &mut Script, ttl_ms: Option<u64>) -> Self {
        Self::of_values(s, "1", ttl_ms)
    }

    fn of_values(s: &mut Script, value: &'static str, ttl_ms: Option<u64>) -> Self {
        s.call(A, |s| s.each(&["a", "c", "e"], Some(store(value, ttl_ms)))).unwrap();
        let mut query = Query { form: Form::Page, ..everything(Direction::Forward) };
        query.hold = Some(Hold { id: None, keys: query.keys(&s.item("")), page_items: 1 });
        let mut reader = Self(query);
        assert_eq!(reader.next(s).unwrap().items[0].sort, "a");
        reader
    }

    fn next(&mut self, s: &mut Script) -> Result<QueryPage, RegisterError> {
        let page = QueryPage::decode(s.call(B, |s| s.query(self.0.clone()))?.value).unwrap();
        if let Some(last) = &page.last {
            self.0.continue_after(last);
            let (id, keys) = (page.instant.unwrap().snapshot, self.0.keys(&s.item("")));
            self.0.hold = Some(Hold { id, keys, page_items: 1 });
        }
        Ok(page)
    }

    /// The sort keys and values of all other pages.
    fn rest(mut self, s: &mut Script) -> Result<Bytes, RegisterError> {
        let mut shown = Vec::new();
        loop {
            let page = self.next(s)?;
            shown.extend(page.items.into_iter().flat_map(|it| [it.sort, it.value]));
            if page.last.is_none() {
                return Ok(shown.concat().into());
            }
        }
    }
}

fn script() -> Script {
    Script::new(false, Tuning::default(), None)
}

fn collecting(defect: Option<SeededDefect>) -> Script {
    let (collect_interval, collect_rest) = (2 * SECOND, 1_000);
    Script::new(false, Tuning { collect_interval, collect_rest, ..Tuning::default() }, defect)
}

fn write(s: &mut Script, sort: &str, write: Write) {
    s.call(C, |s| s.on(sort, Operation::Write(write, None))).unwrap();
}

fn await_collection(s: &mut Script, sort: &str) {
    s.key = s.item(sort);
    assert!(s.wait(|s| (A..=C).all(|node| s.stored(node).is_none())));
}

#[test]
fn later_pages_show_what_was_replaced_deleted_and_collected_but_nothing_new() {
    let mut s = collecting(None);
    let reader = Reader::begin(&mut s, None);
    write(&mut s, "b", store("2", None));
    write(&mut s, "c", Write::Delete);
    s.call(A, |s| s.each(&["a", "d", "e"], Some(store("3", None)))).unwrap();
    write(&mut s, "e", store("4", None));
    await_collection(&mut s, "c");
    assert_eq!(reader.rest(&mut s).unwrap(), "c1e1");
    let stats = s.world.register_stats();
    assert_eq!((stats.snapshots, stats.snapshot_bytes), (0, 0));
    assert_eq!(s.violation(), None);
}

#[test]
fn items_that_expire_together_during_a_read_are_all_shown() {
    let mut s = script();
    let reader = Reader::begin(&mut s, Some(2_000));
    s.run(5_000);
    assert_eq!(reader.rest(&mut s).unwrap(), "c1e1");
}

#[test]
fn gc_leaves_expired_items_until_their_reader_has_passed_them() {
    let (collect_interval, collect_rest, skew_ms_max) = (2 * SECOND, 1_000, 1_000);
    let tuning = Tuning { collect_interval, collect_rest, skew_ms_max, ..Tuning::default() };
    let mut s = Script::new(false, tuning, None);
    let reader = Reader::begin(&mut s, Some(2_000));
    s.run(20_000);
    assert_eq!(reader.rest(&mut s).unwrap(), "c1e1");
    await_collection(&mut s, "a");
    assert_eq!(s.violation(), None);
}

#[test]
fn a_read_fails_if_an_item_ahead_of_it_has_been_freed() {
    let steps: [fn(&mut Script); 3] =
        [|_| {}, |s| _ = s.call(C, |s| s.on("c", get())).unwrap(), |s| s.lose_proposer()];
    for (index, step) in steps.into_iter().enumerate() {
        let tuning = Tuning { collect_interval: 0, skew_ms_max: 1_000, ..Tuning::default() };
        let mut s = Script::new(false, tuning, None);
        let mut reader = Reader::of_values(&mut s, "long enough to be freed", Some(2_000));
        s.key = s.item("c");
        let is_freed = |s: &Script, node| s.stored(node).is_some_and(|it| it.value.is_none());
        assert!(s.wait(|s| (A..=C).all(|node| is_freed(s, node))));
        step(&mut s);
        assert_eq!(reader.next(&mut s), Err(RegisterError::SnapshotLost), "step {index}");
        assert_eq!(s.violation(), None);
    }
}

/// Ways in which a proposer can come to lack a snapshot.
const LOSSES: [fn(&mut Script); 3] = [
    |s| s.restart(A),
    |s| s.run(70_000),
    |s| {
        s.transfer_to(&[B, C, D]);
        s.run(5_000);
    },
];

#[test]
fn a_lost_snapshot_goes_on_unless_the_rest_has_changed_meanwhile() {
    for (index, lose) in LOSSES.into_iter().enumerate() {
        for (sort, expected) in [("a", Ok("c1e1".into())), ("e", Err(RegisterError::SnapshotLost))]
        {
            let mut s = script();
            let reader = Reader::begin(&mut s, None);
            write(&mut s, sort, Write::Delete);
            lose(&mut s);
            assert_eq!(reader.rest(&mut s), expected, "loss {index}, and a delete of {sort}");
        }
    }
}

#[test]
fn a_new_proposer_keeps_states_from_the_readers_next_page_on() {
    let mut s = script();
    let mut reader = Reader::begin(&mut s, None);
    s.lose_proposer();
    reader.next(&mut s).unwrap();
    write(&mut s, "e", store("2", None));
    assert_eq!(reader.rest(&mut s).unwrap(), "e1");
}

#[test]
fn a_lost_snapshot_fails_if_gc_may_have_hidden_a_delete() {
    for (defect, expected) in [
        (None, Err(RegisterError::SnapshotLost)),
        (Some(SeededDefect::GapSurvivesGc), Ok("e1".into())),
    ] {
        let mut s = collecting(defect);
        let reader = Reader::begin(&mut s, None);
        s.restart(A);
        write(&mut s, "c", Write::Delete);
        await_collection(&mut s, "c");
        assert_eq!(reader.rest(&mut s), expected);
        assert_eq!(s.violation().is_some(), defect.is_some());
    }
}

#[test]
fn at_the_bound_on_memory_the_snapshot_goes_and_the_writer_does_not_wait() {
    let mut s = Script::new(false, Tuning { snapshot_bytes_max: 300, ..Tuning::default() }, None);
    let reader = Reader::begin(&mut s, None);
    write(&mut s, "c", store("2", None));
    assert!((1..=300).contains(&s.world.register_stats().snapshot_bytes));
    write(&mut s, "e", store("2", None));
    let stats = s.world.register_stats();
    assert_eq!((stats.snapshot_bytes, stats.snapshots_evicted), (0, 1));
    assert_eq!(reader.rest(&mut s), Err(RegisterError::SnapshotLost));
}

fn on_unit(s: &Script, action: RangeAction) -> Request {
    let steps = vec![RangeStep { range: SortRange::default(), action }];
    let ranges = Ranges { group: s.item(""), steps };
    Request::transact(Transaction::with_ranges(Vec::new(), Vec::new(), ranges).unwrap())
}

/// Which of a Get, a Set, a transaction and a query are refused because of a restore.
fn refusals(s: &mut Script) -> [bool; 4] {
    let set = Operation::Write(store("1", None), None);
    let query = s.query(everything(Direction::Forward));
    let requests = [s.on("a", get()), s.on("a", set), s.get_both(), query];
    requests.map(|request| s.call(B, |_| request) == Err(RegisterError::Restoring))
}

#[test]
fn a_closed_group_serves_only_its_restore_until_it_is_reopened_whoever_proposes() {
    for defect in [None, Some(SeededDefect::TakeoverReopens)] {
        let mut s = Script::new(false, Tuning::default(), defect);
        assert_eq!(refusals(&mut s), [false; 4]);
        s.call(B, |s| on_unit(s, RangeAction::Close(7))).unwrap();
        assert_eq!(refusals(&mut s), [true; 4]);
        let load = s.on("b", Operation::Write(store("7", None), None));
        s.call(C, |_| Request { is_restore: true, ..load }).unwrap();

        s.lose_proposer();
        assert_eq!(refusals(&mut s), [defect.is_none(); 4]);
        if defect.is_none() {
            for foreign in [RangeAction::Close(8), RangeAction::Reopen(8)] {
                assert_eq!(s.call(C, |s| on_unit(s, foreign)), Err(RegisterError::Restoring));
            }
        }
        s.call(C, |s| on_unit(s, RangeAction::Reopen(7))).unwrap();
        assert_eq!(s.values(B, Script::get_both), ["1", "7"]);
    }
}

#[test]
#[ignore = "soak: it searches seeds for four defects"]
fn each_defect_of_a_snapshot_is_caught() {
    for (defect, recorded) in [
        (SeededDefect::WriteNotKept, 4),
        (SeededDefect::TransactionNotKept, 0),
        (SeededDefect::BlindSetInSnapshot, 19),
        (SeededDefect::SnapshotGapIgnored, 1),
    ] {
        assert_caught(0..500, recorded, Preset::Registers, defect, "no order explains");
    }
}
