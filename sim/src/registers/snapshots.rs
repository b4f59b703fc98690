//! Large pages, group versions, deleted items, and transactions with ranges or bounds.

use coterie_protocol::allowance::Allowance;
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::Direction;
use coterie_protocol::model::register::{
    Form, Operation, Query, QueryPage, RangeAction, RangeStep, Ranges, RegisterError, Request,
    SortRange, StepResults, Transaction, Write,
};
use coterie_protocol::step::Tuning;

use super::group::{everything, store};
use super::script::{A, B, C, Script};
use crate::Preset;
use crate::defects::assert_caught;

fn snapshot(limit: u32) -> Query {
    Query { limit, form: Form::LargePage, ..everything(Direction::Forward) }
}

/// A cluster whose group has so many items of this size.
fn filled(items: usize, bytes: usize) -> Script {
    let mut s = Script::new(false, Tuning::default(), None);
    write_all(&mut s, 0..items, &store(vec![b'1'; bytes], None));
    s
}

fn write_all(s: &mut Script, items: std::ops::Range<usize>, write: &Write) {
    let sorts: Vec<String> = items.map(|number| format!("{number:04}")).collect();
    for chunk in sorts.chunks(200) {
        s.call(B, |s| s.each(chunk, Some(write.clone()))).unwrap();
    }
}

fn sorts(page: &QueryPage) -> Vec<&[u8]> {
    page.items.iter().map(|it| &it.sort[..]).collect()
}

fn ranges_served(s: &Script) -> u64 {
    s.world.nodes.iter().map(|it| it.disk.ranges_served).sum()
}

fn delete_from(s: &Script, start: &'static str) -> Request {
    let range = SortRange { start: start.into(), end: Some("x".into()) };
    let ranges =
        Ranges { group: s.item(""), steps: vec![RangeStep { range, action: RangeAction::Delete }] };
    Request::transact(Transaction::with_ranges(Vec::new(), Vec::new(), ranges).unwrap())
}

#[test]
fn a_large_range_is_deleted_at_once_and_its_tombstones_do_not_end_a_page() {
    let mut s = filled(1_200, 1);
    s.call(A, |s| s.on("z", Operation::Write(store("1", None), None))).unwrap();
    s.call(C, |s| delete_from(s, "0001")).unwrap();
    let page = s.page(B, &snapshot(2));
    assert_eq!(sorts(&page), [&b"0000"[..], b"z"]);
    assert_eq!(page.last, None);
}

#[test]
fn deleted_items_cost_one_listing_from_the_second_read_on_and_hide_no_new_item() {
    for (direction, deleted, first) in
        [(Direction::Forward, 0..1_500, b"1500"), (Direction::Backward, 1..1_501, b"0000")]
    {
        let mut s = filled(1_501, 1);
        write_all(&mut s, deleted, &Write::Delete);
        // Its successor must load tombstones of an earlier ballot, with a replica down.
        s.lose_proposer();
        let query = Query { direction, ..snapshot(1) };
        assert_eq!(sorts(&s.page(B, &query)), [first]);
        let before = (ranges_served(&s), s.world.register_stats().batches);
        assert_eq!(sorts(&s.page(B, &query)), [first]);
        assert_eq!(ranges_served(&s) - before.0, 2, "one listing on each replica");
        assert!(s.world.register_stats().batches - before.1 <= 2);

        s.call(C, |s| s.on("0700", Operation::Write(store("1", None), None))).unwrap();
        assert_eq!(sorts(&s.page(B, &query)), [b"0700"]);
    }
}

#[test]
#[ignore = "soak: it writes 33,000 items"]
fn only_existing_items_count_toward_the_limit_of_a_range() {
    let mut s = filled(10_001, 1);
    assert_eq!(s.call(A, |s| delete_from(s, "0")), Err(RegisterError::TooLarge));
    write_all(&mut s, 0..10_001, &Write::Delete);
    write_all(&mut s, 10_001..13_000, &store("1", None));
    s.lose_proposer();
    let results = StepResults::decode(s.call(B, |s| delete_from(s, "0")).unwrap().value);
    assert!(matches!(results, Ok(StepResults::Answers(it)) if it[0].value == "2999"));
    assert!(s.page(C, &snapshot(1)).items.is_empty());
}

#[test]
fn a_group_keeps_its_version_until_it_is_written() {
    let mut s = filled(3, 1);
    let version = |s: &mut Script| s.page(B, &snapshot(1)).instant.unwrap().group_version;
    let first = version(&mut s);
    s.values(A, Script::get_both);
    assert_eq!(version(&mut s), first);
    s.call(A, |s| s.on("0002", Operation::Write(Write::Delete, None))).unwrap();
    let second = version(&mut s);
    s.values(A, Script::add_to_both);
    assert!(first < second && second < version(&mut s));
}

#[test]
fn a_request_is_refused_before_it_has_loaded_more_than_its_allowance() {
    let mut s = filled(200, 10_000);
    let request = Request { allowance: Allowance(50_000), ..s.query(snapshot(u32::MAX)) };
    let call = s.world.call_register(A, request, s.timeout);
    let allowance = |s: &Script| s.world.history.registers[call].request.allowance.bytes();
    while allowance(&s) == 50_000 && s.world.next(s.world.time + s.timeout).is_some() {}
    assert!((50_001..1_000_000).contains(&allowance(&s)), "it has loaded all 2 MB");
    assert_eq!(s.page(A, &snapshot(u32::MAX)).items.len(), 200);
}

#[test]
fn concurrent_requests_for_one_range_share_their_listings() {
    let listings = |requests: usize| {
        let mut s = filled(600, 1);
        s.page(A, &snapshot(u32::MAX));
        let (request, before) = (s.query(snapshot(u32::MAX)), ranges_served(&s));
        let mut ask = || s.world.call_register(A, request.clone(), s.timeout);
        let calls: Vec<_> = std::iter::repeat_with(&mut ask).take(requests).collect();
        while calls.iter().any(|it| s.world.history.registers[*it].end.is_none()) {
            s.world.next(s.world.time + s.timeout);
        }
        ranges_served(&s) - before
    };
    // The first request has a turn to itself.
    assert_eq!(listings(10), 2 * listings(1));
}

#[test]
#[ignore = "soak: it searches seeds for eight defects"]
fn a_defect_of_each_condition_and_of_joined_pages_is_caught() {
    for (defect, recorded) in [
        (SeededDefect::GroupVersionStays, 1),
        (SeededDefect::PageTakenForOneInstant, 64),
        (SeededDefect::DeletedRunStays, 0),
        (SeededDefect::AtLeastIgnored, 0),
        (SeededDefect::AtMostIgnored, 0),
        (SeededDefect::EmptyRangeNotListed, 15),
        (SeededDefect::UnchangedRangeNotListed, 31),
        (SeededDefect::DeletedRangeNotListed, 1),
    ] {
        assert_caught(0..500, recorded, Preset::Registers, defect, "no order explains");
    }
}
