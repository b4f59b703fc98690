//! G1 to G4: the listings of carts, which are sorted groups, against the edits of their lines.
//!
//! Each line is added once, and removed with the context of that add or of a listing. So a line must be
//! listed from its add until a remove begins, and must be absent after a remove.

mod split;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::guarantee;
use super::judgement::Judgement;
use crate::history::carts::{Carts, Edit, Line, Listing, ListingKind, value_of};
use crate::history::{Fault, Header, History, faults};

/// The edits of one line that may have had an effect.
struct Life<'a> {
    add: &'a Edit,
    removes: Vec<&'a Edit>,
    /// A node that is not a replica forwards a write, and retries it if the replica goes down. A remove
    /// then spares the attempt that its context does not cover.
    may_have_run_twice: bool,
}

type Cart<'a> = BTreeMap<&'a str, Life<'a>>;

pub fn judge(history: &History) -> Vec<Judgement> {
    if history.header.carts == Carts::Off {
        return Vec::new();
    }
    let promise =
        "a listing is sorted, keeps its bound and limit, and has only lines that were added";
    let mut form = Judgement::new("G1", promise);
    let promise =
        "a QUORUM listing reflects every earlier default edit, and every sloppy one on a majority";
    let mut fresh = Judgement::new("G2", promise);
    let promise = "in the end, acknowledged adds are listed and acknowledged removes stay removed";
    let mut last = Judgement::new("G3", promise);
    let (carts, empty) = (carts(history), Cart::new());
    for listing in history.listings.iter().filter(|listing| !listing.pages.is_empty()) {
        let cart = carts.get(listing.call.cart.as_str()).unwrap_or(&empty);
        check_form(listing, cart, &mut form);
        let is_stored = |edit: &Edit| {
            guarantee::is_on_majority(history, edit) && edit.call.ended_us < listing.call.began_us
        };
        match listing.kind {
            ListingKind::One => {}
            ListingKind::Quorum => check_edits(listing, cart, is_stored, &mut fresh),
            ListingKind::Final => check_edits(listing, cart, |it| it.call.is_ok(), &mut last),
        }
    }
    check_final_listings(history, &mut last);
    let count = |is_remove: bool| {
        let edits = history.edits.iter().filter(|edit| edit.call.is_ok());
        edits.filter(|edit| edit.removes.is_some() == is_remove).count()
    };
    let (adds, removes) = (count(false), count(true));
    last.note = format!("{adds} adds and {removes} removes were acknowledged");
    last.count([("adds", adds), ("removes", removes)]);
    let mut judgements = vec![form, fresh, last];
    if history.header.carts == Carts::Split {
        judgements.push(split::judge(history));
    }
    for judgement in judgements.iter_mut().filter(|judgement| judgement.judged == 0) {
        let why = format!("{} checked nothing, although the cart clients ran", judgement.id);
        judgement.inconclusive.push(why);
    }
    judgements
}

/// Whether a node may have forwarded this add, and retried it.
pub fn may_have_run_twice(header: &Header, faults: &[Fault], add: &Edit) -> bool {
    let overlaps = |fault: &Fault| fault.overlaps(add.call.began_us, add.call.ended_us);
    header.nodes.len() > header.replicas && faults.iter().any(overlaps)
}

fn carts(history: &History) -> BTreeMap<&str, Cart<'_>> {
    let (faults, mut carts) = (faults(history), BTreeMap::<&str, Cart>::new());
    let edits = || history.edits.iter().filter(|edit| edit.call.may_have_effect());
    for add in edits().filter(|edit| edit.removes.is_none()) {
        let may_have_run_twice = may_have_run_twice(&history.header, &faults, add);
        let life = Life { add, removes: Vec::new(), may_have_run_twice };
        carts.entry(&add.call.cart).or_default().insert(&add.line, life);
    }
    for remove in edits().filter(|edit| edit.removes.is_some()) {
        let cart = carts.entry(&remove.call.cart).or_default();
        // Otherwise its context came from a listing that violates G1.
        if let Some(life) = cart.get_mut(remove.line.as_str()) {
            life.removes.push(remove);
        }
    }
    carts
}

fn check_form(listing: &Listing, cart: &Cart, to: &mut Judgement) {
    to.judged += 1;
    let mut wrong = |what: String| {
        to.wrong(&listing.call.cart, format!("{} {what}", described(listing)));
    };
    if let Some(page) = listing.pages.iter().find(|page| page.len() > listing.limit) {
        wrong(format!("has a page of {} lines, with a limit of {}", page.len(), listing.limit));
    }
    for (first, second) in listing.lines().zip(listing.lines().skip(1)) {
        if !precedes(listing, &first.name, &second.name) {
            wrong(format!("has `{}` after `{}`", second.name, first.name));
        }
    }
    for Line { name, value, .. } in listing.lines() {
        let add = cart.get(name.as_str()).map(|life| life.add);
        if add.is_none_or(|add| add.call.began_us > listing.call.ended_us) {
            wrong(format!("has `{name}`, which no client had added"));
        } else if *value != value_of(name) {
            wrong(format!("has `{name}` with the value `{value}`, which no client wrote"));
        } else if is_before_bound(listing, name) {
            wrong(format!("has `{name}`, which is outside of its range"));
        }
    }
}

/// Checks that the part of the cart which `listing` covers reflects each edit that `is_due`.
fn check_edits(listing: &Listing, cart: &Cart, is_due: impl Fn(&Edit) -> bool, to: &mut Judgement) {
    let (key, last) = (&listing.call.cart, listing.lines().next_back());
    let listed: BTreeMap<&str, &Line> = listing.lines().map(|it| (it.name.as_str(), it)).collect();
    let is_covered = |name: &str| {
        !is_before_bound(listing, name)
            && (listing.complete || last.is_some_and(|last| !precedes(listing, &last.name, name)))
    };
    for (name, life) in cart.iter().filter(|(name, _)| is_covered(name)) {
        let (line, removes) = (listed.get(name), life.removes.iter());
        let mut due = removes.clone().filter(|remove| is_due(remove)).peekable();
        if due.peek().is_some() {
            let removed: BTreeSet<&u64> = due.flat_map(|it| it.removes.iter().flatten()).collect();
            let is_other_attempt = |line: &Line| {
                life.may_have_run_twice && !line.versions.iter().any(|it| removed.contains(it))
            };
            if line.is_some_and(|line| is_other_attempt(line)) {
                to.open += 1;
                continue;
            }
            to.judged += 1;
            if line.is_some() {
                to.wrong(key, format!("{} has `{name}`, which was removed", described(listing)));
            }
        } else if is_due(life.add)
            && removes.clone().all(|remove| remove.call.began_us > listing.call.ended_us)
        {
            to.judged += 1;
            if line.is_none() {
                let what = format!("{} lacks `{name}`, which was added", described(listing));
                match listing.kind {
                    ListingKind::Final => to.lost(key, what),
                    ListingKind::One | ListingKind::Quorum => to.wrong(key, what),
                }
            }
        }
    }
}

/// Every cart with an acknowledged edit can be listed in the end.
fn check_final_listings(history: &History, to: &mut Judgement) {
    let edits = history.edits.iter().filter(|edit| edit.call.is_ok());
    let mut unread: BTreeSet<&String> = edits.map(|edit| &edit.call.cart).collect();
    for listing in history.listings.iter().filter(|it| it.kind == ListingKind::Final) {
        let call = &listing.call;
        if listing.complete {
            unread.remove(&call.cart);
        } else {
            to.wrong(&call.cart, format!("{} failed: {}", described(listing), call.error));
        }
    }
    for cart in unread {
        to.lost(cart, "edits were acknowledged, but no final listing succeeded");
    }
}

fn precedes(listing: &Listing, first: &str, second: &str) -> bool {
    if listing.reverse { first > second } else { first < second }
}

fn is_before_bound(listing: &Listing, name: &str) -> bool {
    listing.from.as_ref().is_some_and(|from| precedes(listing, name, from))
}

fn described(listing: &Listing) -> String {
    let direction = if listing.reverse { "reverse" } else { "forward" };
    let (node, seconds) = (&listing.call.node, listing.call.began_us as f64 / 1e6);
    format!("the {direction} listing through {node} at {seconds:.3} s")
}
