//! Quarantine of a late replica when no member knows what the missed rounds removed.
//!
//! The replica may hold ghosts, which would resurrect deleted data. So its records and hints move
//! to keys that nothing reads. The partition is marked first, because a replica that has lost part
//! of its data must never count as complete.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use super::local_data::{LocalData, possible_hint_targets};
use super::stored::{commit, data_prefix};
use crate::protocol::lost::Mark;
use crate::protocol::step::{Change, Page, ReadFailed, Space};
use crate::protocol::worker::continuation::{Durable, Reading};
use crate::protocol::worker::services::{Context, RecordId, stored_name};
use crate::types::{NodeName, Partition, RoundNumber};

/// Metadata keys that hold quarantined data: `prefix ‖ round (8 bytes, big-endian) ‖ r or h ‖ key`.
pub const QUARANTINE_PREFIX: &[u8] = b"aside/";
/// Bytes moved in one commit.
const PAGE_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub struct Quarantine {
    partition: Partition,
    missed: RoundNumber,
    /// What is left to move: the records (`None`), then the hints for each target.
    sources: VecDeque<Option<NodeName>>,
    is_marked: bool,
    /// Whether a read or commit is in flight.
    is_busy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Running,
    /// A read or commit failed. Call [`Quarantine::advance`] again later.
    Failed,
    Done,
}

impl Quarantine {
    pub fn new(
        partition: Partition,
        missed: RoundNumber,
        data: &impl LocalData,
        cx: &Context,
    ) -> Self {
        let hints = possible_hint_targets(data, cx).into_iter().map(Some);
        let sources = std::iter::once(None).chain(hints).collect();
        Self { partition, missed, sources, is_marked: false, is_busy: false }
    }

    /// Marks the partition, or reads the next page to move.
    pub fn advance(&mut self, cx: &mut Context) -> Progress {
        if std::mem::replace(&mut self.is_busy, true) {
            return Progress::Running;
        }
        if !self.is_marked {
            cx.gc.set_quarantined(self.partition);
            let mark = Mark::Moving(self.missed).set(self.partition);
            commit(self.partition, vec![mark], Durable::Quarantine, cx);
            return Progress::Running;
        }
        let Some(source) = self.sources.front() else { return Progress::Done };
        let space = if source.is_some() { Space::Hints } else { Space::Records };
        let prefix = data_prefix(self.partition, source.as_ref());
        let reading = Reading::Quarantine(self.partition);
        cx.store.scan(space, prefix, Bytes::new(), PAGE_BYTES, reading, &mut cx.env);
        Progress::Running
    }

    pub fn on_page(&mut self, result: Result<Page, ReadFailed>, cx: &mut Context) -> Progress {
        let Ok(page) = result else {
            self.is_busy = false;
            return Progress::Failed;
        };
        if page.entries.is_empty() {
            self.is_busy = false;
            self.sources.pop_front();
            return self.advance(cx);
        }
        let is_hint = self.sources.front().is_some_and(Option::is_some);
        let space = if is_hint { Space::Hints } else { Space::Records };
        let mut changes = Vec::with_capacity(2 * page.entries.len());
        for (key, value) in page.entries {
            if !is_hint && let Some(name) = stored_name(&key) {
                cx.store.cache.forget(&RecordId::own(self.partition, &name));
            }
            let moved = quarantine_key(self.missed, is_hint, &key);
            changes.push(Change { space, key, value: None });
            changes.push(Change { space: Space::Meta, key: moved, value: Some(value) });
        }
        commit(self.partition, changes, Durable::Quarantine, cx);
        Progress::Running
    }

    pub fn on_commit(&mut self, durable: bool, cx: &mut Context) -> Progress {
        self.is_busy = false;
        self.is_marked |= durable;
        if durable { self.advance(cx) } else { Progress::Failed }
    }
}

fn quarantine_key(missed: RoundNumber, is_hint: bool, key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(QUARANTINE_PREFIX.len() + 9 + key.len());
    out.put_slice(QUARANTINE_PREFIX);
    out.put_u64(missed.0);
    out.put_u8(if is_hint { b'h' } else { b'r' });
    out.put_slice(key);
    out.freeze()
}
