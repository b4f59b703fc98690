use super::*;
use crate::history::testing::*;
use crate::history::{Conflict, Event, Final};

const KEY: &str = "mixed/a";

/// Operation `n` runs from `10 n` to `10 n + 9`.
fn set(n: u64) -> Vec<Event> {
    write(n, KEY, &format!("v{n}"), 10 * n, 10 * n + 9)
}

fn del(n: u64) -> Vec<Event> {
    delete(n, KEY, 10 * n, 10 * n + 9)
}

fn get(n: u64, values: &[&str]) -> Vec<Event> {
    read(n, KEY, values, 10 * n, 10 * n + 9)
}

/// What C10 makes of the reads under load: `stale`, `invented`, an excuse, or nothing.
fn finding(events: &[Vec<Event>], last_read: Vec<Event>) -> String {
    let judgement = judge_default(&history(events.iter().cloned().chain([last_read])));
    // These histories have no final read.
    let violations = judgement.violations.iter().filter(|it| !it.lost);
    let kinds = violations.map(|it| if it.what.contains("without") { "stale" } else { "invented" });
    kinds.chain(judgement.excused.keys().copied()).collect()
}

fn after(events: &[Vec<Event>], values: &[&str]) -> String {
    finding(events, get(90_000, values))
}

fn conflict_after(events: &[Vec<Event>], values: &[&str], deleted: bool) -> String {
    finding(events, in_conflict(deleted, get(90_000, values)))
}

#[test]
fn a_read_shows_the_last_acknowledged_set_or_delete() {
    assert_eq!(after(&[], &[]), "");
    assert_eq!(after(&[set(1), set(2)], &["v2"]), "");
    assert_eq!(after(&[set(1), set(2)], &["v1"]), "stale");
    assert_eq!(after(&[set(1)], &[]), "stale");
    assert_eq!(after(&[set(1), del(2)], &[]), "");
    assert_eq!(after(&[set(1), del(2)], &["v1"]), "stale");
    assert_eq!(after(&[set(1), del(2), set(3)], &[]), "stale");
}

#[test]
fn a_stale_read_during_a_fault_fails_although_the_key_ends_right() {
    let partition = of_kind("partition", fault(&["n1"], 15, 50, Some("cut")));
    let events =
        [set(1), reported_unchecked(set(2)), get(3, &["v1"]), partition, last(KEY, &["v2"])];
    let judgement = judge_default(&history(events));
    assert_eq!((judgement.judged, judgement.figures["reads_in_faults"]), (2, 1));
    let [violation] = &judgement.violations[..] else { panic!("{judgement:?}") };
    assert!(!violation.lost && violation.what.contains("plain write (`v2`)"), "{violation:?}");
}

#[test]
fn a_write_that_the_final_read_lacks_is_lost() {
    for end in [last(KEY, &["v1"]), unreadable(KEY)] {
        let violations = judge_default(&history([set(1), del(2), end])).violations;
        assert!(violations.len() == 1 && violations[0].lost, "{violations:?}");
    }
}

#[test]
fn a_read_may_miss_a_write_that_overlaps_it_or_was_not_acknowledged() {
    for second in [write(2, KEY, "v2", 20, 900_005), unknown(2, KEY, "v2", 20, 29)] {
        let events = [set(1), second];
        assert_eq!([&["v1"][..], &["v2"], &[]].map(|it| after(&events, it)), ["", "", "stale"]);
    }
}

#[test]
fn either_of_two_overlapping_plain_writes_may_win() {
    let events = [set(1), write(2, KEY, "v2", 15, 29)];
    assert_eq!([after(&events, &["v1"]), after(&events, &["v2"])], ["", ""]);
    assert_eq!(conflict_after(&events, &["v2", "v1"], false), "invented");
}

#[test]
fn an_update_replaces_only_what_its_read_showed() {
    let update = [set(1), get(2, &["v1"]), based_on(2, set(3))];
    assert_eq!([after(&update, &["v3"]), after(&update, &["v1"])], ["", "stale"]);
    // The second write overlaps the read, which did not show it.
    let raced = [update.concat(), write(4, KEY, "v4", 21, 39)];
    assert_eq!(after(&raced, &["v3"]), "stale");
    assert_eq!(conflict_after(&raced, &["v3", "v4"], false), "");
}

#[test]
fn two_updates_of_one_read_are_a_conflict_until_a_write_replaces_both() {
    let both = [set(1), get(2, &["v1"]), based_on(2, set(3)), based_on(2, set(4))].concat();
    let (merge, partly) =
        (in_conflict(false, get(5, &["v4", "v3"])), read(5, KEY, &["v3"], 39, 45));
    let events = [both.clone()];
    assert_eq!([after(&events, &["v4"]), after(&events, &["v3"])], ["stale", "stale"]);
    assert_eq!(conflict_after(&events, &["v4", "v3"], false), "");
    assert_eq!(conflict_after(&events, &["v4", "v1"], false), "stale");
    assert_eq!(after(&[both.clone(), merge, based_on(5, set(6))], &["v6"]), "");
    assert_eq!(after(&[both.clone(), partly, based_on(5, set(6))], &["v6"]), "stale");
    assert_eq!(after(&[both, set(5)], &["v5"]), "");
}

#[test]
fn a_delete_and_a_concurrent_update_are_a_conflict() {
    for (update, delete) in [(3, 4), (4, 3)] {
        let events = [set(1), get(2, &["v1"]), based_on(2, set(update)), based_on(2, del(delete))];
        let value = format!("v{update}");
        assert_eq!([after(&events, &[&value]), after(&events, &[])], ["stale", "stale"]);
        assert_eq!(conflict_after(&events, &[&value], true), "");
    }
}

#[test]
fn a_read_shows_nothing_that_no_write_caused() {
    assert_eq!(after(&[set(1), failed(2, KEY, "v2", 20, 29)], &["v2"]), "invented");
    assert_eq!(finding(&[set(2)], get(1, &["v2"])), "invented");
    let update = [set(1), get(2, &["v1"]), based_on(2, set(3))];
    assert_eq!(conflict_after(&update, &["v3"], true), "invented");
}

#[test]
fn a_retry_is_excused_only_if_it_may_have_outlived_a_tombstone() {
    let during = |kind, second| {
        let fault = of_kind(kind, fault(&["n1"], 0, 99, Some("seen")));
        after(&[retried(set(1)), second, fault], &["v1"])
    };
    assert_eq!(during("partition", del(2)), Excuse::Collected.label());
    assert_eq!([during("partition", set(2)), during("pause", del(2))], ["stale", "stale"]);
}

#[test]
fn an_update_need_not_conflict_with_a_delete_that_gc_had_time_to_collect() {
    let events = [set(1), get(2, &["v1"]), del(3), based_on(2, set(9000))];
    assert_eq!(after(&events, &["v9000"]), Excuse::Collected.label());
}

#[test]
fn sloppy_reads_may_be_stale_but_a_sloppy_delete_holds_in_the_end() {
    let ending = |values| {
        let events = [set(1), unchecked(del(2)), get(3, &["v1"])].map(sloppy);
        let history = history(events.into_iter().chain([last(KEY, values)]));
        assert_eq!(judge_default(&history).judged, 0);
        let judgement = judge_sloppy(&history);
        (judgement.judged, judgement.figures["stale"], judgement.violations.len())
    };
    assert_eq!([ending(&[]), ending(&["v1"])], [(1, 1, 0), (1, 1, 1)]);
}

#[test]
fn a_restore_keeps_the_conflicts_that_began_before_the_backup() {
    let violations = |backup: Range<u64>, conflict| {
        let values = Some(vec!["v3".to_owned()]);
        let restored =
            vec![Event::Restored(Final { t_us: 999, key: KEY.into(), values, conflict })];
        let events = [set(1), get(2, &["v1"]), based_on(2, set(3)), based_on(2, del(4)), restored];
        let mut judgement = Judgement::new("B1", "");
        check_restore(&history(events), &backup, &mut judgement);
        judgement.violations.len()
    };
    let conflict = Some(Conflict { deleted: true });
    assert_eq!([violations(50..60, conflict), violations(50..60, None)], [0, 1]);
    assert_eq!([violations(45..60, conflict), violations(45..60, None)], [0, 0]);
    assert_eq!(violations(20..35, conflict), 1);
}
