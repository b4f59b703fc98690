//! C7: what was collected stays gone, and nothing was collected too early.
//!
//! The observer sees each dead record leave a disk, and each living one forget actors none of whose writes is left. At that moment no disk, wherever it is and whether its
//! node runs or not, may hold anything that the record had superseded: as a replica's own copy or as a hint
//! (but one that has not drained the round, and will have to catch up).
//! At the end no replica may, and no read that began later may have shown it. What a disk has collected is
//! remembered here: other checkers ask what a replica *knows*, which is what it holds and what it collected.

use coterie_base::{Dot, Key, SmallMap};
use coterie_protocol::model::{Content, Record, Sibling};

use crate::model::clock::Time;

/// What has been collected.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    /// From each disk.
    by_node: SmallMap<(usize, Key), Record>,
    /// Of each key, everything that was collected anywhere. Every replica held it when the round was opened.
    by_key: SmallMap<Key, Record>,
    /// Each one, and since when.
    pub(crate) records: Vec<(Time, Key, Record)>,
}

impl Collected {
    /// How many records have left a disk.
    pub(crate) fn count(&self) -> u64 {
        self.records.len() as u64
    }

    /// Whether anything of a key was collected.
    pub(crate) fn has(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    /// What a replica knows of a key: what it holds, and what it has collected.
    pub(crate) fn known(&self, node: usize, key: &Key, held: Option<Record>) -> Option<Record> {
        let gone = self.by_node.get(&(node, key.clone()));
        match (held, gone) {
            (Some(held), Some(gone)) => Some(held.merge(gone)),
            (held, gone) => held.or_else(|| gone.cloned()),
        }
    }

    /// What every replica knows of a key that holds this.
    pub(crate) fn known_everywhere(&self, key: &Key, held: &Record) -> Record {
        self.by_key.get(key).map_or_else(|| held.clone(), |gone| held.merge(gone))
    }

    /// Whether a write was seen by a record that was collected.
    pub(crate) fn covers(&self, key: &Key, dot: Dot) -> bool {
        self.by_key.get(key).is_some_and(|gone| gone.seen().covers(dot))
    }

    /// Whether a write was seen by a record that some replica had collected by then.
    pub(crate) fn covers_by(&self, key: &Key, dot: Dot, by: Time) -> bool {
        let mut gone = self.records.iter().filter(|(since, of, _)| *since <= by && of == key);
        gone.any(|(_, _, record)| record.seen().covers(dot))
    }

    /// Whether all that a copy no longer holds was collected, or superseded by what was: it had missed the round; or its removal was refused,
    /// and something new was written over it. (Seed 51345.)
    pub(crate) fn has_superseded(
        &self,
        key: &Key,
        before: &Record,
        after: Option<&Record>,
    ) -> bool {
        let Some(gone) = self.by_key.get(key) else { return false };
        let has = |record: &Record, dot| record.siblings().iter().any(|s| s.dot == dot);
        let is_gone =
            |s: &Sibling| gone.seen().covers(s.dot) && (!has(gone, s.dot) || is_mortal(s));
        let forgets = |after: &Record| !after.merge(gone).seen().covers_all(before.seen());
        !after.is_some_and(forgets)
            && before
                .siblings()
                .iter()
                .all(|s| after.is_some_and(|it| has(it, s.dot)) || is_gone(s))
    }

    pub(super) fn note(&mut self, time: Time, node: usize, key: &Key, record: &Record) {
        let gone = self.by_node.entry((node, key.clone())).or_default();
        *gone = gone.merge(record);
        let gone = self.by_key.entry(key.clone()).or_default();
        *gone = gone.merge(record);
        self.records.push((time, key.clone(), record.clone()));
    }
}

/// Whether a sibling may be collected without being written over.
pub(super) fn is_mortal(sibling: &Sibling) -> bool {
    matches!(sibling.content, Content::Tombstone) || sibling.expiry.is_some()
}

/// The first value in `held` that `gone` had superseded.
pub(crate) fn revived<'a>(held: &'a Record, gone: &Record) -> Option<&'a Sibling> {
    let superseded = |dot: Dot| {
        gone.seen().covers(dot) && !gone.siblings().iter().any(|sibling| sibling.dot == dot)
    };
    held.siblings().iter().find(|s| matches!(s.content, Content::Value(_)) && superseded(s.dot))
}
