//! The keys of one program while commands run on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::KeyEntry;
use crate::reply::{Error, ErrorKind};

/// The port sends no such program.
const NOT_LOADED: Error =
    Error::of(ErrorKind::Refused, "a command names a key outside its request");

/// Invariant: it has at least one entry.
#[derive(Clone, Debug)]
pub struct Keyspace {
    /// In the order of the program's keys.
    entries: SmallVec<KeyEntry, 1>,
    /// The index of each name. `None` in a program on one key, which is not told that key's name.
    indexes: Option<Arc<BTreeMap<Bytes, usize>>>,
}

impl Keyspace {
    /// Every name stands for this entry.
    pub(crate) fn of_one(entry: KeyEntry) -> Self {
        Self { entries: SmallVec::from([entry]), indexes: None }
    }

    /// The names must be distinct. `None` if there are none.
    pub(crate) fn of_named(named: impl Iterator<Item = (Bytes, KeyEntry)>) -> Option<Self> {
        let (names, entries): (Vec<Bytes>, SmallVec<_, _>) = named.unzip();
        let indexes = Arc::new(names.into_iter().zip(0..).collect());
        (!entries.is_empty()).then_some(Self { entries, indexes: Some(indexes) })
    }

    pub fn entries(&self) -> &[KeyEntry] {
        &self.entries
    }

    pub fn into_entries(self) -> impl Iterator<Item = KeyEntry> {
        self.entries.into_iter()
    }

    pub fn first(&mut self) -> &mut KeyEntry {
        &mut self.entries[0]
    }

    pub fn entry(&mut self, name: &[u8]) -> Result<&mut KeyEntry, Error> {
        let index = self.indexes.as_ref().map_or(Some(&0), |indexes| indexes.get(name));
        Ok(&mut self.entries[*index.ok_or(NOT_LOADED)?])
    }

    /// Fails unless each of these names has an entry of its own.
    pub fn check<'a>(&self, mut names: impl Iterator<Item = &'a Bytes>) -> Result<(), Error> {
        let has_all = match &self.indexes {
            Some(indexes) => names.all(|name| indexes.contains_key(name)),
            None => names.next().is_none_or(|first| names.all(|name| name == first)),
        };
        if has_all { Ok(()) } else { Err(NOT_LOADED) }
    }

    /// The stored size of all values.
    pub fn size(&self) -> usize {
        self.entries.iter().map(KeyEntry::size).sum()
    }
}
