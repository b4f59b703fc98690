//! The document of the Key view: what `coterie explain` shows, and what a Get would return.

use coterie_base::Dot;
use coterie_base::item::item_label;
use serde::Serialize;

use crate::explain::document::Document;
use crate::explain::held::{Held, HeldRecord, Writes};
use crate::explain::judge::Findings;

#[derive(Serialize)]
pub struct KeyDocument<'a> {
    #[serde(flatten)]
    explanation: Document<'a>,
    /// The group and the sort key, if the key names an item.
    item: Option<String>,
    /// `None` if no copy that a read would use is known.
    read: Option<Read>,
}

/// The result of a read of every copy that can count toward a quorum. Writes are named by their dots.
#[derive(Debug, Serialize)]
pub(super) struct Read {
    /// Oldest first. Without a conflict, a Get returns the last.
    values: Vec<String>,
    /// Whether a Get reports a conflict. `None` if no replica has all the siblings.
    conflict: Option<bool>,
    /// Writes that some copy still stores, although a later write replaced them.
    superseded: Vec<String>,
}

impl<'a> KeyDocument<'a> {
    pub fn new(key: &[u8], explanation: Document<'a>, findings: &Findings) -> Self {
        Self {
            explanation: explanation.redacted(),
            item: item_label(key),
            read: Read::of(findings),
        }
    }
}

impl Read {
    pub(super) fn of(findings: &Findings) -> Option<Self> {
        let replicas = findings.homes.iter().filter_map(|replica| replica.own.as_ref().ok());
        let in_sync = replicas.clone().filter(|own| !own.rebuilding).map(|own| &own.held);
        // A read uses a hint only in place of a replica that does not answer.
        let is_silent =
            |name: &String| findings.homes.iter().any(|it| it.name == *name && it.own.is_err());
        let hints =
            findings.elsewhere.iter().filter(|it| it.target.as_ref().is_some_and(is_silent));
        let copies = in_sync.chain(hints.map(|hint| &hint.held));
        let copies: Vec<&Held> = copies.filter(|held| **held != Held::Damaged).collect();
        if copies.is_empty() {
            return None;
        }
        let writes = copies.iter().filter_map(|held| held.writes());
        let merged = writes.fold(Writes::default(), |sum, one| sum.merge(one));

        // The copies here lack their values, so only a replica that stores the merged record can tell of a conflict.
        // Fewer than two siblings are never one.
        let mut own = replicas.clone().filter_map(|own| record(&own.held));
        let conflict = own.find(|it| it.writes == merged).map(|it| it.in_conflict);
        let conflict = conflict.or((merged.siblings().len() < 2).then_some(false));

        let all = replicas.map(|own| &own.held).chain(findings.elsewhere.iter().map(|it| &it.held));
        let stored = all.filter_map(record).flat_map(|record| &record.siblings);
        // A Get skips a write if any copy has it as a tombstone, as expired, or as hidden by a later write.
        let is_readable = |dot: &Dot| {
            let mut versions = stored.clone().filter(|sibling| sibling.dot == *dot);
            versions.all(|sibling| sibling.kind == "value" && !sibling.hidden)
        };
        let current: Vec<Dot> = merged.siblings().iter().map(|sibling| sibling.dot).collect();
        let is_superseded = |dot: &Dot| merged.seen().covers(*dot) && !current.contains(dot);
        let name = |dot: Dot| format!("{dot:?}");
        Some(Self {
            values: current.iter().copied().filter(is_readable).map(name).collect(),
            conflict,
            superseded: stored.clone().map(|it| it.dot).filter(is_superseded).map(name).collect(),
        })
    }
}

fn record(held: &Held) -> Option<&HeldRecord> {
    match held {
        Held::Record(record) => Some(record),
        Held::Nothing | Held::Damaged => None,
    }
}
