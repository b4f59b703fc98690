use super::*;
use crate::history::carts::{Call, Outcome};
use crate::history::testing::{fault, history, of_kind};

type Change = fn(&mut History);

fn call(began_us: u64) -> Call {
    let (cart, node) = ("cart".to_owned(), "n0".to_owned());
    Call { cart, node, began_us, ended_us: began_us + 5, ..Call::default() }
}

/// An add that a majority stored.
fn add(line: &str, at: u64) -> Edit {
    Edit { call: call(at), line: line.to_owned(), removes: None, stored: 2, sloppy: false }
}

fn remove(line: &str, at: u64) -> Edit {
    Edit { removes: Some(vec![1]), ..add(line, at) }
}

fn ending(outcome: Outcome, edit: Edit) -> Edit {
    Edit { call: Call { outcome, ..edit.call }, stored: 0, ..edit }
}

/// A complete listing at time 100, with two lines a page.
fn listing(kind: ListingKind, names: &[&str]) -> Listing {
    let line = |&name: &&str| Line { name: name.into(), value: value_of(name), versions: vec![1] };
    let mut pages: Vec<_> = names.chunks(2).map(|page| page.iter().map(line).collect()).collect();
    pages.push(Vec::new());
    Listing { call: call(100), kind, limit: 2, pages, complete: true, ..Listing::default() }
}

fn quorum(names: &[&str]) -> Listing {
    listing(ListingKind::Quorum, names)
}

fn run(edits: &[Edit], listings: &[Listing]) -> History {
    let mut history = History { edits: edits.into(), listings: listings.into(), ..history([]) };
    history.header.carts = Carts::On;
    history
}

fn judgement(id: &str, history: &History) -> Judgement {
    judge(history).into_iter().find(|judgement| judgement.id == id).unwrap()
}

/// Whether each violation is a loss.
fn violations(id: &str, edits: &[Edit], listing: Listing) -> Vec<bool> {
    judgement(id, &run(edits, &[listing])).violations.iter().map(|it| it.lost).collect()
}

#[test]
fn a_listing_is_sorted_across_its_pages_and_keeps_its_bound_and_limit() {
    let edits = [add("a", 0), add("b", 0), add("c", 0)];
    let count = |listing| violations("G1", &edits, listing).len();
    let reverse = |names| Listing { reverse: true, ..quorum(names) };
    assert_eq!((count(quorum(&["a", "b", "c"])), count(reverse(&["c", "b", "a"]))), (0, 0));
    assert_eq!((count(quorum(&["a", "c", "b"])), count(reverse(&["a", "b"]))), (1, 1));
    assert_eq!((count(quorum(&["a", "b", "b"])), count(reverse(&["c", "b", "b"]))), (1, 1));
    assert_eq!(count(Listing { limit: 1, ..quorum(&["a", "b"]) }), 1);
    let from = || Some("b".to_owned());
    assert_eq!(count(Listing { from: from(), ..quorum(&["a", "b"]) }), 1);
    assert_eq!(count(Listing { from: from(), ..reverse(&["c", "b"]) }), 1);
}

#[test]
fn a_listing_at_any_level_has_only_what_was_added() {
    let one = || listing(ListingKind::One, &["a"]);
    assert!(violations("G1", &[ending(Outcome::Unknown, add("a", 0))], one()).is_empty());
    let elsewhere = Edit { call: Call { cart: "other".into(), ..call(0) }, ..add("a", 0) };
    for edit in [add("b", 0), add("a", 200), ending(Outcome::Failed, add("a", 0)), elsewhere] {
        assert_eq!(violations("G1", &[edit], one()), [false]);
    }
    let mut changed = one();
    changed.pages[0][0].value.clear();
    assert_eq!(violations("G1", &[add("a", 0)], changed), [false]);
}

#[test]
fn a_quorum_listing_reflects_what_a_majority_had_stored() {
    let count = |edits: &[Edit], names| violations("G2", edits, quorum(names)).len();
    assert_eq!((count(&[add("a", 0)], &["a"]), count(&[add("a", 0)], &[])), (0, 1));
    assert_eq!(count(&[Edit { stored: 1, ..add("a", 0) }], &[]), 1, "a default edit is always due");
    assert_eq!(count(&[Edit { sloppy: true, ..add("a", 0) }], &[]), 1);
    let removed = [add("a", 0), remove("a", 10)];
    assert_eq!((count(&removed, &[]), count(&removed, &["a"])), (0, 1));
    for remove in [remove("a", 200), ending(Outcome::Failed, remove("a", 10))] {
        assert_eq!(count(&[add("a", 0), remove], &[]), 1);
    }
    assert!(violations("G2", &removed, listing(ListingKind::One, &["a"])).is_empty());
}

#[test]
fn a_quorum_listing_may_miss_an_edit_that_is_concurrent_or_sloppy_and_only_on_a_minority() {
    for edits in [
        vec![add("a", 98)],
        vec![Edit { stored: 1, sloppy: true, ..add("a", 0) }],
        vec![add("a", 0), remove("a", 98)],
        vec![add("a", 0), Edit { stored: 1, sloppy: true, ..remove("a", 10) }],
        vec![add("a", 0), ending(Outcome::Unknown, remove("a", 10))],
    ] {
        for names in [&["a"][..], &[]] {
            assert!(violations("G2", &edits, quorum(names)).is_empty(), "{edits:?}");
        }
    }
}

#[test]
fn a_short_read_is_found_in_each_direction() {
    let edits = [add("a", 0), add("b", 0), add("c", 0)];
    for (reverse, [first, second, third]) in [(false, ["a", "b", "c"]), (true, ["c", "b", "a"])] {
        let count = |names: &[&str], from: Option<&str>, complete| {
            let from = from.map(str::to_owned);
            violations("G2", &edits, Listing { reverse, from, complete, ..quorum(names) }).len()
        };
        assert_eq!(count(&[first, second], None, false), 0);
        assert_eq!(count(&[first, second], None, true), 1, "it ends early");
        assert_eq!(count(&[first, third], None, false), 1, "it skips a line");
        assert_eq!(count(&[second, third], Some(second), true), 0);
        assert_eq!(count(&[third], Some(second), true), 1, "the bound is inclusive");
    }
}

#[test]
fn every_acknowledged_edit_holds_in_the_end() {
    let found = |edits: &[Edit], names| violations("G3", edits, listing(ListingKind::Final, names));
    let added = [Edit { stored: 0, ..add("a", 0) }];
    assert_eq!((found(&added, &["a"]), found(&added, &[])), (vec![], vec![true]));
    let removed = [add("a", 0), Edit { stored: 0, ..remove("a", 10) }];
    assert_eq!((found(&removed, &[]), found(&removed, &["a"])), (vec![], vec![false]));
    let attempted = [add("a", 0), ending(Outcome::Unknown, remove("a", 10))];
    assert!(found(&attempted, &[]).is_empty() && found(&attempted, &["a"]).is_empty());
    let failed = Listing { kind: ListingKind::Final, call: call(100), ..Listing::default() };
    assert_eq!(violations("G3", &added, failed), [false, true]);
}

#[test]
fn only_another_attempt_of_an_add_that_was_forwarded_in_a_fault_may_survive_a_remove() {
    let found = |nodes: usize, added_at: u64, version: u64| {
        let mut last = listing(ListingKind::Final, &["a"]);
        last.pages[0][0].versions = vec![version];
        let mut run = run(&[add("a", added_at), remove("a", 50)], &[last]);
        run.header.nodes.resize(nodes, String::new());
        run.faults = history([fault(&["n1"], 0, 20, Some("killed"))]).faults;
        let judgement = judgement("G3", &run);
        (judgement.violations.len(), judgement.open)
    };
    assert_eq!(found(5, 10, 2), (0, 1));
    assert_eq!([found(5, 10, 1), found(5, 30, 2), found(3, 10, 2)], [(1, 0); 3]);
}

#[test]
fn each_side_of_a_split_must_add_remove_and_list_while_it_lasts() {
    let on = |node: &str| Call { node: node.to_owned(), ..call(100) };
    let mut whole = run(&[], &[]);
    for node in ["n0", "n1"] {
        let edits = [add(node, 0), remove(node, 0)];
        whole.edits.extend(edits.map(|edit| Edit { call: on(node), ..edit }));
        whole.listings.push(Listing { call: on(node), ..listing(ListingKind::One, &[]) });
    }
    whole.header.carts = Carts::Split;
    whole.faults = history([of_kind("partition", fault(&["n1"], 0, 300, Some("cut")))]).faults;
    (whole.faults[1].down_since_us, whole.faults[1].t_us) = (Some(50), 200);
    assert_eq!(judgement("G4", &whole).violations, []);
    let changes: [(Change, &str); 5] = [
        (|it| it.edits[0].call.began_us = 40, "no adds succeeded on the larger"),
        (|it| it.edits[2].call.ended_us = 210, "no adds succeeded on the smaller"),
        (|it| it.edits[3].call.outcome = Outcome::Unknown, "no removes succeeded on the smaller"),
        (|it| it.listings[0].kind = ListingKind::Quorum, "no listings succeeded on the larger"),
        (|it| it.listings[1].call.node = "n2".into(), "no listings succeeded on the smaller"),
    ];
    for (change, what) in changes {
        let mut history = whole.clone();
        change(&mut history);
        let found = judgement("G4", &history).violations;
        assert!(found.len() == 1 && found[0].what.starts_with(what), "{found:?}");
    }
    whole.faults.clear();
    assert_eq!(judgement("G4", &whole).inconclusive.len(), 1);
}

#[test]
fn a_run_that_checked_no_cart_is_inconclusive() {
    let failed = run(&[ending(Outcome::Failed, add("a", 0))], &[]);
    assert_eq!(judge(&failed).iter().flat_map(|it| &it.inconclusive).count(), 3);
}
