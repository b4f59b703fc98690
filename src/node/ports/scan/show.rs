//! Turns a record into the entry of a scan or a query.

use coterie_base::{ClusterId, Key, Wall};
use coterie_proto as proto;
use coterie_protocol::model::register::{RegisterKey, RegisterState};
use coterie_protocol::model::{Context, Record, Sibling};

use crate::ports::conflict::{self, IN_RESPONSE_BYTES_MAX};

/// Which keys a scan lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Keys,
    /// Those of one database, or of all. The prefix must be empty for all, because the database comes
    /// first in a stored key. Read the entries with [`register_entry`].
    Registers {
        database: Option<u32>,
        allows_torn: bool,
    },
}

/// What is shown of each key, beside its name. The flags are those of `ScanRequest`.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent options of a request")]
pub(crate) struct Show {
    pub(crate) scope: Scope,
    pub(crate) cluster: ClusterId,
    pub(crate) keys_only: bool,
    pub(crate) all_siblings: bool,
    pub(crate) omit_value: bool,
    pub(crate) latest: bool,
    pub(crate) skip_overruled: bool,
    pub(crate) contexts: bool,
}

impl Show {
    /// None if the key is absent to readers.
    pub(crate) fn entry(self, key: &Key, record: &Record, now: Wall) -> Option<proto::ScanEntry> {
        let visible =
            if self.skip_overruled { record.competing_values(now) } else { record.shown(now) };
        let latest = self.sibling(visible.last()?);
        let mut entry = proto::ScanEntry {
            value: latest.value,
            siblings: u32::try_from(visible.len() - 1).unwrap_or(u32::MAX),
            expires_ms: latest.expires_ms,
            ..Default::default()
        };
        if self.scope != Scope::Keys {
            let (key, state) = (RegisterKey::from_stored(key.clone())?, RegisterState::of(record));
            let about = [key.database(), state.value.as_ref()?.kind];
            let context = [&state.version().to_le_bytes()[..], &about].concat().into();
            return Some(proto::ScanEntry { key: key.name(), context, ..entry });
        }
        let all = || visible.iter().rev().map(|it| self.sibling(it)).collect();
        let context = |partial| {
            let seen = record.context();
            Context { cluster: self.cluster, key_hash: key.hash(), partial, seen }
        };
        entry.key = key.bytes().clone();
        if let Some(found) = record.conflict(now) {
            (entry.in_conflict, entry.concurrent_delete) = (true, found.deleted);
            if !self.all_siblings && !self.latest {
                let room = if self.keys_only { 0 } else { IN_RESPONSE_BYTES_MAX };
                entry.conflict = Some(conflict::message(found, all(), context(false), room));
                entry.value.clear();
                entry.expires_ms = 0;
                // The only sign of it for a client that does not know `conflict`.
                entry.siblings = entry.siblings.saturating_add(found.deleted.into());
            }
        }
        if self.all_siblings {
            entry.all = all();
        }
        if self.omit_value {
            entry.value.clear();
        }
        if self.contexts {
            let has_others = entry.siblings > 0 || entry.in_conflict;
            entry.context = context(has_others && !self.all_siblings).encode();
        }
        Some(entry)
    }

    fn sibling(self, sibling: &Sibling) -> proto::Sibling {
        proto::Sibling {
            value: sibling.value().filter(|_| !self.keys_only).cloned().unwrap_or_default(),
            written_ms: sibling.dot.stamp.wall().0,
            expires_ms: sibling.expiry.map_or(0, |expiry| expiry.0),
        }
    }
}

/// Converts an entry of a register scan, whose context holds the version, the database and the type.
pub(crate) fn register_entry(entry: proto::ScanEntry) -> proto::RegisterEntry {
    let proto::ScanEntry { key, value, context, expires_ms, .. } = entry;
    let [version @ .., database, kind] = <[u8; 10]>::try_from(&context[..]).unwrap_or_default();
    let (version, database) = (u64::from_le_bytes(version), database.into());
    proto::RegisterEntry { key, value, version, expires_ms, r#type: kind.into(), database }
}
