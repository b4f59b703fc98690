//! Point reads and range reads of the open engine, with separated values or their outlines in place of stubs.
//!
//! They use a [view](super::view), and the engine itself only while that is stale. A view *covers* a read if it holds
//! every write that the read may see. `Views::covering` and `Views::covering_values` run a closure that fixes what the
//! read sees, and then check that. They return `None` for a stale view.
//!
//! A stub and its value are two lookups, and a random *tag* in both shows whether they belong to the same write. A page
//! reads both at one sequence number, because all of its entries must come from one snapshot. A point read needs no
//! snapshot, so it takes the newest of each (`SeqNo::MAX`), and is repeated if the tags differ.
//!
//! A corrupt value is read as its stub. That fails a record's checksum, so the reader treats it like any other corrupt
//! record, and knows its key. An I/O error fails the read instead: it may be temporary, and hit all replicas at once.

use bytes::Bytes;
use coterie_protocol::model::Direction;
use fjall::{Guard, Readable as _, Slice};
use lsm_tree::SeqNo;

use super::blocks::{Keep, Reach};
use super::engine::{Page, Space};
use super::layout::index;
use super::range::{self, Bounds, Live, RangeEntry};
use super::trees::Trees;
use super::values::{ReadFault, Stub, Values};

/// One page of a range.
pub(super) struct PageRead {
    pub space: Space,
    pub bounds: Bounds,
    pub direction: Direction,
    /// The most entries, and the most bytes.
    pub limits: (usize, usize),
}

/// The newest value of a key, or `None` if it has none. `reach` says whether the read may wait for the disk.
pub(super) fn get(
    trees: &Trees,
    space: Space,
    key: &[u8],
    reach: Reach,
) -> fjall::Result<Option<Bytes>> {
    between_commits_if_needed(trees, || {
        let found = match trees.views.get(index(space), key, reach) {
            Some(found) => found?,
            None => trees.keyspace(space).get(key)?,
        };
        let Some(stored) = found else { return Ok(None) };
        let Some(stub) = Stub::decode(space, &stored) else { return Ok(Some(to_bytes(stored))) };
        if let Some(outline) = Stub::outline(space, key, &stored) {
            return Ok(Some(outline));
        }
        let load = |values: Values<'_>| {
            or_stub(values.load(key, stub, reach, Keep::All), &stored).map(Some)
        };
        // The outer option is `None` if the view of the values is stale, and the inner one if they have no keyspace.
        // The closure is empty, because a point read fixes no sequence number. Without a keyspace, the load fails as
        // unmatched.
        match (trees.views.covering_values(|| ()), trees.values()) {
            (Some((Some(view), ())), _) => load(Values::View(&view, SeqNo::MAX)),
            (_, Some(values)) => load(Values::Engine(values, &trees.database.snapshot())),
            (_, None) => load(Values::None),
        }
    })
}

/// Like `get`, but `None` if the read would have to wait, or has failed. If it is a real error, [`get`] reports it.
/// `Some(None)` means that the key has no value.
#[expect(clippy::option_option, reason = "the inner one is the result of a read")]
pub(super) fn try_get(
    trees: &Trees,
    space: Space,
    key: &[u8],
    reach: Reach,
) -> Option<Option<Bytes>> {
    let Some(stored) = trees.views.get(index(space), key, reach)?.ok()? else { return Some(None) };
    let Some(stub) = Stub::decode(space, &stored) else { return Some(Some(to_bytes(stored))) };
    if let Some(outline) = Stub::outline(space, key, &stored) {
        return Some(Some(outline));
    }
    // A stale view, a missing keyspace and a tag that does not match are all left to `get`, which may take locks.
    let view = trees.views.covering_values(|| ())?.0?;
    Values::View(&view, SeqNo::MAX).load(key, stub, reach, Keep::All).ok().map(Some)
}

impl PageRead {
    /// Makes the page on a snapshot.
    pub fn run(&self, trees: &Trees) -> fjall::Result<Page> {
        between_commits_if_needed(trees, || {
            self.of_views(trees).unwrap_or_else(|| self.of_engine(trees))
        })
    }

    /// `None` if the view of the space, or that of the separated values, is stale.
    fn of_views(&self, trees: &Trees) -> Option<Result<Page, ReadFault>> {
        let (Trees { views, gaps, database, .. }, at) = (trees, index(self.space));
        let visible = || database.supervisor.snapshot_tracker.get();
        // Beginning the read fixes its sequence number, and registers it with the known ranges of delete markers, which
        // it may skip.
        let begin = || gaps[at].begin_read(&self.bounds, visible);
        // The calls are nested so that the sequence number is chosen after both views are taken, and before either is
        // checked. Both views then cover it. Hints and metadata have no separated values, and need no second view.
        let (view, begun) = views.covering(at, || match self.space {
            Space::Records | Space::Outlines => views.covering_values(begin),
            Space::Hints | Space::Meta => Some((None, begin())),
        })?;
        // `begun` is `None` if the view of the values is stale, and `values` is `None` if there are no separated
        // values.
        let (values, reading) = begun?;
        let values = values.as_deref().map_or(Values::None, |it| Values::View(it, reading.seqno()));
        let size = |entry: &RangeEntry<'_>| {
            let stub = entry.loaded().and_then(|stored| Stub::decode(self.space, stored));
            stub.map_or_else(|| entry.bytes(), |stub| entry.key.len() + stub.value_bytes())
        };
        let load = |entry: RangeEntry<'_>| self.resolve(values, entry.load()?);
        Some(match Live::new(view.sources(), self.bounds.clone(), self.direction, reading) {
            Ok(live) => {
                Page::fill_lazily(self.space, live.map(|it| Ok(it?)), size, load, self.limits)
            }
            Err(error) => Err(error.into()),
        })
    }

    fn of_engine(&self, trees: &Trees) -> Result<Page, ReadFault> {
        let snapshot = trees.database.snapshot();
        let values = trees.values().map_or(Values::None, |it| Values::Engine(it, &snapshot));
        let entry =
            |guard: Guard| Ok(guard.into_inner().map(|it| (to_bytes(it.0), to_bytes(it.1)))?);
        let entries = snapshot.range(trees.keyspace(self.space), self.bounds.clone()).map(entry);
        let size = |(key, stored): &(Bytes, Bytes)| {
            key.len() + Stub::decode(self.space, stored).map_or(stored.len(), Stub::value_bytes)
        };
        let load = |entry| self.resolve(values, entry);
        match self.direction {
            Direction::Forward => Page::fill_lazily(self.space, entries, size, load, self.limits),
            Direction::Backward => {
                Page::fill_lazily(self.space, entries.rev(), size, load, self.limits)
            }
        }
    }

    /// Replaces a stub with its outline if the read is of `Space::Outlines` and that is readable, or else with its
    /// value.
    fn resolve(
        &self,
        values: Values<'_>,
        (key, stored): (Bytes, Bytes),
    ) -> Result<(Bytes, Bytes), ReadFault> {
        let value = match Stub::decode(self.space, &stored) {
            Some(stub) => match Stub::outline(self.space, &key, &stored) {
                Some(outline) => outline,
                None => or_stub(values.load(&key, stub, Reach::DISK, Keep::Nothing), &stored)?,
            },
            None => stored,
        };
        Ok((key, value))
    }
}

pub(super) fn to_bytes(slice: Slice) -> Bytes {
    let all = 0..slice.len();
    range::to_bytes(slice, all)
}

fn or_stub(value: Result<Bytes, ReadFault>, stub: &[u8]) -> Result<Bytes, ReadFault> {
    match value {
        Err(ReadFault::Corrupt) => Ok(Bytes::copy_from_slice(stub)),
        value => value,
    }
}

/// A read can see the stub of one commit and the value of another, and then fails as `Unmatched`. It is repeated while
/// no commit runs, so a second mismatch is real damage and is returned as an error.
fn between_commits_if_needed<T>(
    trees: &Trees,
    read: impl Fn() -> Result<T, ReadFault>,
) -> fjall::Result<T> {
    let result = match read() {
        Err(ReadFault::Unmatched) => {
            let _no_commit = trees.exclude_commits();
            read()
        }
        result => result,
    };
    Ok(result?)
}
