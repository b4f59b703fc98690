use super::*;
use crate::history::carts::{Call, Line};
use crate::history::ranges::Condition::{self, Gt, Gte, Lt, Lte, Prefix};
use crate::history::ranges::Ranges;
use crate::history::testing::{fault, history};

/// No violation.
const NONE: [&str; 0] = [];

fn call(began_us: u64, outcome: Outcome) -> Call {
    Call { cart: "group".into(), began_us, ended_us: began_us + 5, outcome, ..Call::default() }
}

/// An add that a majority stored.
fn add(item: &str, at: u64) -> Edit {
    Edit { call: call(at, Outcome::Ok), line: item.into(), removes: None, stored: 2, sloppy: false }
}

/// A delete of the prefix `a`.
fn delete(at: u64, outcome: Outcome) -> RangeDelete {
    RangeDelete { call: call(at, outcome), range: vec![Prefix("a".into())] }
}

fn run(adds: &[Edit], deletes: &[RangeDelete], listed: &[&str]) -> History {
    let line = |&name: &&str| Line { name: name.into(), value: value_of(name), versions: vec![1] };
    let pages = vec![listed.iter().map(line).collect()];
    let call = call(1000, Outcome::Ok);
    let listings = vec![Listing { call, pages, complete: true, ..Listing::default() }];
    let ranges = Ranges { adds: adds.into(), deletes: deletes.into(), listings };
    let mut history = History { ranges, ..history([]) };
    history.header.range_deletes = true;
    history
}

/// The invariant of each violation, and whether it is a loss.
fn violations(history: &History) -> Vec<String> {
    let mut found = Vec::new();
    for Judgement { id, violations, .. } in judge(history) {
        let kinds = violations.iter().map(|it| if it.lost { "lost" } else { "wrong" });
        found.extend(kinds.map(|kind| format!("{id} {kind}")));
    }
    found
}

#[test]
fn a_successful_delete_removes_exactly_the_earlier_items_in_its_range() {
    let adds = [add("a0", 0), add("b0", 0), add("a1", 15)];
    let ending = |listed| violations(&run(&adds, &[delete(10, Outcome::Ok)], listed));
    assert_eq!(ending(&["a1", "b0"]), NONE);
    assert_eq!(ending(&["a0", "a1", "b0"]), ["G5 wrong"]);
    assert_eq!(ending(&["a1"]), ["G6 lost"]);
    assert_eq!(ending(&["b0"]), ["G6 lost"]);
}

#[test]
fn each_bound_is_exact() {
    let items = ["a", "b", "b0", "c"];
    let adds = items.map(|item| add(item, 0));
    let ranges: [(Vec<Condition>, &[&str]); 7] = [
        (vec![], &[]),
        (vec![Prefix("b".into())], &["a", "c"]),
        (vec![Gte("b".into())], &["a"]),
        (vec![Gt("b".into())], &["a", "b"]),
        (vec![Lte("b".into())], &["b0", "c"]),
        (vec![Lt("b".into())], &["b", "b0", "c"]),
        (vec![Gt("a".into()), Lte("b0".into())], &["a", "c"]),
    ];
    for (range, left) in &ranges {
        let deletes = [RangeDelete { range: range.clone(), ..delete(10, Outcome::Ok) }];
        for (_, listed) in &ranges {
            let is_accepted = violations(&run(&adds, &deletes, listed)).is_empty();
            assert_eq!(is_accepted, listed == left, "{range:?} left {listed:?}");
        }
    }
}

#[test]
fn an_unknown_outcome_excuses_only_earlier_items_of_its_own_range_and_group() {
    let adds = [add("a0", 0), add("b0", 0), add("a1", 20), add("b1", 20)];
    let mut deletes = [delete(10, Outcome::Unknown)];
    assert_eq!(violations(&run(&adds, &deletes, &["a0", "a1", "b0", "b1"])), NONE);
    assert_eq!(violations(&run(&adds, &deletes, &["a1", "b0", "b1"])), NONE);
    assert_eq!(violations(&run(&adds, &deletes, &[])), ["G6 lost"; 3]);
    deletes[0].call.cart = "other".into();
    assert_eq!(violations(&run(&adds, &deletes, &["a1", "b0", "b1"])), ["G6 lost"]);
}

#[test]
fn an_unknown_outcome_does_not_excuse_surviving_a_successful_delete() {
    let deletes = [delete(10, Outcome::Unknown), delete(20, Outcome::Ok)];
    assert_eq!(violations(&run(&[add("a0", 0)], &deletes, &["a0"])), ["G5 wrong"]);
}

#[test]
fn a_delete_that_failed_with_a_known_outcome_removes_nothing() {
    let ending = |listed| violations(&run(&[add("a0", 0)], &[delete(10, Outcome::Failed)], listed));
    assert_eq!(ending(&["a0"]), NONE);
    assert_eq!(ending(&[]), ["G6 lost"]);
}

#[test]
fn an_add_that_the_delete_need_not_see_may_end_either_way() {
    let unknown = Edit { call: call(0, Outcome::Unknown), ..add("a0", 0) };
    for add in
        [add("a0", 6), add("a0", 14), Edit { stored: 1, sloppy: true, ..add("a0", 0) }, unknown]
    {
        let adds = [add];
        for listed in [&["a0"][..], &[]] {
            let history = run(&adds, &[delete(10, Outcome::Ok)], listed);
            assert_eq!(violations(&history), NONE, "{adds:?}");
        }
    }
}

#[test]
fn an_add_may_outlive_a_delete_only_if_it_could_be_forwarded_during_a_fault() {
    let ending = |nodes, fault_at| {
        let mut run = run(&[add("a0", 0)], &[delete(10, Outcome::Ok)], &["a0"]);
        run.header.nodes.resize(nodes, "n".into());
        run.faults = history([fault(&["n1"], fault_at, fault_at + 2, Some("seen"))]).faults;
        violations(&run)
    };
    assert_eq!(ending(5, 1), NONE);
    assert_eq!(ending(3, 1), ["G5 wrong"]);
    assert_eq!(ending(5, 8), ["G5 wrong"]);
}

#[test]
fn the_final_listing_is_complete_and_has_only_what_was_written() {
    let failed = Edit { call: call(0, Outcome::Failed), ..add("a0", 0) };
    assert_eq!(violations(&run(&[failed], &[], &["a0", "b0"])), ["G6 wrong"; 2]);
    let mut history = run(&[add("a0", 0)], &[], &["a0"]);
    history.ranges.listings[0].pages[0][0].value.clear();
    assert_eq!(violations(&history), ["G6 wrong"]);
    history.ranges.listings[0].complete = false;
    assert_eq!(violations(&history), ["G6 lost"]);
}

#[test]
fn a_run_without_a_successful_delete_is_inconclusive() {
    let inconclusive = |outcome| {
        let history = run(&[add("a0", 0), add("a1", 20)], &[delete(10, outcome)], &["a1"]);
        judge(&history).iter().map(|it| it.inconclusive.len()).collect::<Vec<_>>()
    };
    assert_eq!(inconclusive(Outcome::Ok), [0, 0]);
    assert_eq!(inconclusive(Outcome::Unknown), [1, 0]);
    assert_eq!(inconclusive(Outcome::Failed), [1, 1]);
    assert!(judge(&history([])).is_empty());
}
