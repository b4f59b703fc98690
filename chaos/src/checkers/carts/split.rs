//! G4: carts stay usable on both sides of a partition. G3 then checks that those edits hold.

use std::collections::BTreeSet;

use crate::checkers::Judgement;
use crate::history::carts::{Call, ListingKind};
use crate::history::{History, faults};

/// Counts only calls that began and ended while every link was cut.
pub fn judge(history: &History) -> Judgement {
    let promise = "both sides of a partition list carts at ONE, and add and remove lines";
    let (mut judgement, mut notes) = (Judgement::new("G4", promise), Vec::new());
    for fault in faults(history).iter().filter(|fault| fault.begin.kind == "partition") {
        let Some(cut) = fault.down() else { continue };
        for (side, is_smaller) in [("larger", false), ("smaller", true)] {
            let counts = |call: &Call| {
                call.is_ok()
                    && fault.begin.nodes.contains(&call.node) == is_smaller
                    && cut.contains(&call.began_us)
                    && cut.contains(&call.ended_us)
            };
            let edits = history.edits.iter().filter(|edit| counts(&edit.call));
            let (adds, removes): (Vec<_>, Vec<_>) = edits.partition(|edit| edit.removes.is_none());
            let listings = history.listings.iter();
            let listings = listings.filter(|it| it.kind == ListingKind::One && counts(&it.call));
            let carts: BTreeSet<&String> = listings.clone().map(|it| &it.call.cart).collect();
            let (adds, removes, listings) = (adds.len(), removes.len(), listings.count());
            for (what, count) in [("adds", adds), ("removes", removes), ("listings", listings)] {
                judgement.judged += count;
                *judgement.figures.entry(format!("{side}_side_{what}")).or_default() +=
                    count as u64;
                if count == 0 {
                    let seconds = cut.start as f64 / 1e6;
                    let at = format!("the {side} side of the partition at {seconds:.1} s");
                    judgement.wrong("", format!("no {what} succeeded on {at}"));
                }
            }
            notes.push(format!(
                "{side} side: {adds} adds, {removes} removes, {listings} listings of {} carts at ONE",
                carts.len()
            ));
        }
    }
    judgement.note = notes.join("\n");
    judgement
}
