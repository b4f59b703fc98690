//! G5 and G6: the final listing of each group, against its adds and range deletes.
//!
//! For an acknowledged add, only the deletes whose range has the item count:
//!
//! | The delete | The item |
//! |---|---|
//! | succeeded, and began after the add had returned | must be gone |
//! | returned before the add began, with or without an error | must survive |
//! | failed with a known outcome | must survive |
//! | any other | may be either |
//!
//! A range delete sees only what a majority of replicas has stored. An item can therefore outlive it if
//! its add counted a hint, or may have run twice.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::carts::may_have_run_twice;
use super::guarantee;
use super::judgement::Judgement;
use crate::history::carts::{Edit, Listing, Outcome, value_of};
use crate::history::ranges::RangeDelete;
use crate::history::{History, faults};

/// The calls for one group that may have had an effect, and its final listing.
#[derive(Default)]
struct GroupHistory<'a> {
    adds: Vec<&'a Edit>,
    deletes: Vec<&'a RangeDelete>,
    listing: Option<&'a Listing>,
}

/// What must have become of an item.
enum Fate<'a> {
    DeletedBy(&'a RangeDelete),
    /// It was added after this delete had returned.
    Follows(&'a RangeDelete),
    Untouched,
    Undecided,
}

pub fn judge(history: &History) -> Vec<Judgement> {
    if !history.header.range_deletes {
        return Vec::new();
    }
    let promise = "items written before a successful range delete are gone";
    let mut gone = Judgement::new("G5", promise);
    let promise = "items outside a deleted range, or written after the delete returned, survive";
    let mut kept = Judgement::new("G6", promise);
    let faults = faults(history);
    let mut later = 0;
    for (name, group) in groups(history) {
        let Some(listing) = group.listing else {
            if group.adds.iter().any(|add| add.call.is_ok()) {
                kept.lost(name, "adds were acknowledged, but no final listing succeeded");
            }
            continue;
        };
        check_origins(name, listing, &group.adds, &mut kept);
        for add in &group.adds {
            let item = &add.line;
            let is_listed = listing.lines().any(|line| line.name == *item);
            let may_escape = !guarantee::is_on_majority(history, add)
                || may_have_run_twice(&history.header, &faults, add);
            match fate(add, &group.deletes) {
                Fate::DeletedBy(_) if is_listed && may_escape => gone.open += 1,
                Fate::DeletedBy(delete) => {
                    gone.judged += 1;
                    if is_listed {
                        gone.wrong(name, format!("`{item}` outlived {}", described(delete)));
                    }
                }
                Fate::Follows(delete) => {
                    kept.judged += 1;
                    later += 1;
                    if !is_listed {
                        let delete = described(delete);
                        kept.lost(name, format!("`{item}` is gone, but was added after {delete}"));
                    }
                }
                Fate::Untouched => {
                    kept.judged += 1;
                    if !is_listed {
                        kept.lost(name, format!("`{item}` is gone, but was in no deleted range"));
                    }
                }
                Fate::Undecided => kept.open += 1,
            }
        }
    }
    summarize(history, later, &mut gone, &mut kept);
    vec![gone, kept]
}

fn groups(history: &History) -> BTreeMap<&str, GroupHistory<'_>> {
    let mut groups = BTreeMap::<&str, GroupHistory>::new();
    for add in history.ranges.adds.iter().filter(|it| it.call.may_have_effect()) {
        groups.entry(&add.call.cart).or_default().adds.push(add);
    }
    for delete in history.ranges.deletes.iter().filter(|it| it.call.may_have_effect()) {
        groups.entry(&delete.call.cart).or_default().deletes.push(delete);
    }
    for listing in history.ranges.listings.iter().filter(|it| it.complete) {
        groups.entry(&listing.call.cart).or_default().listing = Some(listing);
    }
    groups
}

/// `deletes` succeeded or have an unknown outcome.
fn fate<'a>(add: &Edit, deletes: &[&'a RangeDelete]) -> Fate<'a> {
    if !add.call.is_ok() {
        return Fate::Undecided;
    }
    let mut covering = deletes.iter().copied().filter(|delete| delete.covers(&add.line));
    let is_after = |it: &&RangeDelete| it.call.is_ok() && it.call.began_us >= add.call.ended_us;
    let is_before = |it: &RangeDelete| it.call.ended_us <= add.call.began_us;
    if let Some(delete) = covering.clone().find(is_after) {
        Fate::DeletedBy(delete)
    } else if covering.clone().all(is_before) {
        covering.next_back().map_or(Fate::Untouched, Fate::Follows)
    } else {
        Fate::Undecided
    }
}

/// Every listed item comes from one of `adds`.
fn check_origins(group: &str, listing: &Listing, adds: &[&Edit], to: &mut Judgement) {
    for line in listing.lines() {
        if line.value != value_of(&line.name) || !adds.iter().any(|add| add.line == line.name) {
            to.wrong(group, format!("no client wrote `{}` as `{}`", line.name, line.value));
        }
    }
}

/// `later` counts the items that were added to a range after its delete.
fn summarize(history: &History, later: usize, gone: &mut Judgement, kept: &mut Judgement) {
    let deletes = &history.ranges.deletes;
    let count = |outcome| deletes.iter().filter(|it| it.call.outcome == outcome).count();
    let succeeded = count(Outcome::Ok);
    let unknown = count(Outcome::Unknown);
    gone.note =
        format!("{succeeded} range deletes succeeded, and {unknown} had an unknown outcome");
    gone.count([("deletes", succeeded), ("unknown_deletes", unknown)]);
    kept.note = format!("{later} items were added to a range after its delete");
    kept.count([("added_later", later)]);
    if gone.judged == 0 {
        gone.inconclusive.push("G5 checked nothing, although the scenario deletes ranges".into());
    }
    if later == 0 {
        kept.inconclusive.push("G6 checked no item that was added after a range delete".into());
    }
}

fn described(delete: &RangeDelete) -> String {
    let seconds = delete.call.ended_us as f64 / 1e6;
    format!("the delete of {:?}, which returned at {seconds:.3} s", delete.range)
}
