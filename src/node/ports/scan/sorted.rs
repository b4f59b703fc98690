//! Reads keys in key order.
//!
//! A listing gives the next names that may be live. They are then read from R replicas
//! in *waves*, as a query would read them. Adjacent names of one partition share a read.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use coterie_base::{Key, Partition, Wall};
use coterie_proto::ScanEntry;
use coterie_protocol::model::register::RegisterKey;
use coterie_protocol::model::{
    Consistency, Direction, Name, NamePage, NameQuery, RangeScan, just_after,
};
use coterie_protocol::step::MergedPage;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tonic::Status;

use super::error::ScanError;
use super::expired;
use super::order::{KeyOrder, group_of};
use super::pager::Selection;
use super::show::{Scope, Show};
use super::unindexed::Unindexed;
use crate::ports::admission::memory::{Charge, Need};
use crate::ports::node::DataPath;
use crate::ports::request::Fields;

/// What one listing returns at most.
const NAMES_MAX: u32 = 2048;
const NAME_BYTES_MAX: u32 = 128 << 10;
/// The reads of the first wave, when the size of the values is unknown, and of any wave.
const FIRST_WAVE: usize = 32;
const WAVE_MAX: usize = 512;
/// What a wider wave is charged for each read. The scan's own charge covers the first.
const READ_BYTES: usize = 4 << 10;
/// The records that a wave keeps, unless its first alone is larger. It drops later ones, and reads them again.
const WAVE_BYTES: usize = 768 << 10;
const RUN_BYTES: u32 = 256 << 10;
const TORN: &str = "in key order, register groups and registers with a hash tag could show half of a \
    transaction; scan without bounds or sorting, query the group, or accept that with allow_torn \
    (--allow-torn, or snapshot=False in Python)";

/// A scan in key order.
pub(super) struct Sorted<B> {
    backend: B,
    selection: Selection,
    order: KeyOrder,
    show: Show,
    /// The keys that it has not passed, and the size of the next listing.
    rest: RangeScan,
    /// The last key that it has passed.
    position: Option<Key>,
    /// What is left of the last listing.
    names: VecDeque<Name>,
    names_end: Option<Key>,
    unindexed: Unindexed,
    /// The reads of the next wave.
    width: usize,
    /// Whether the last wave has ended inside a run.
    was_cut: bool,
    /// Whether it has passed over a register with a hash tag.
    pub(super) has_skipped_tags: bool,
}

/// Adjacent names of one partition, or of one group if only groups are listed.
struct Run {
    partition: Partition,
    first: Key,
    last: Key,
    group: Option<Range<Bytes>>,
}

impl<B: DataPath> Sorted<B> {
    /// It continues after the key `after`, if that is given.
    pub(super) fn new(
        backend: B,
        (selection, order, show): (Selection, KeyOrder, Show),
        after: Option<Key>,
    ) -> Self {
        let (keys, direction) = (order.keys.clone(), order.direction);
        let mut sorted = Self {
            unindexed: Unindexed::new(backend.pool()),
            backend,
            selection,
            order,
            show,
            rest: RangeScan { keys, direction, count_max: 0, bytes_max: NAME_BYTES_MAX },
            position: None,
            names: VecDeque::new(),
            names_end: None,
            width: FIRST_WAVE,
            was_cut: false,
            has_skipped_tags: false,
        };
        after.into_iter().for_each(|key| sorted.pass(key));
        sorted
    }

    pub(super) fn position(&self) -> Option<&Key> {
        self.position.as_ref()
    }

    /// The reads that it has made since its position last moved.
    pub(super) fn preparing(&self) -> usize {
        self.unindexed.preparing
    }

    pub(super) fn has_ended(&self) -> bool {
        self.rest.keys.is_empty()
    }

    /// Up to `limit` more entries, which may be none before the end.
    pub(super) async fn next(&mut self, limit: u32) -> Result<Vec<ScanEntry>, Status> {
        if self.names.is_empty() && !self.has_ended() && !self.list(limit).await? {
            return Ok(Vec::new());
        }
        let room = Charge::try_new(self.backend.pool(), self.width * READ_BYTES, Need::Optional);
        let width = if room.is_some() { self.width } else { self.width.min(FIRST_WAVE) };
        let runs = self.runs(width.min(limit as usize));
        let mut pages = self.read(&runs).await?;
        drop(room);
        let sizes: Vec<usize> = pages.iter().map(size).collect();
        // Only a proposer judges the expiry of a register.
        let mut now = self.backend.expiry_time();
        if self.selection.registers {
            Box::pin(self.sift_registers(&mut pages, now)).await?;
            // The remaining registers are live. At time zero, `show` cannot take any of them for expired.
            now = Wall(0);
        }
        let (mut entries, mut taken) = (Vec::new(), 0);
        for (run, page) in runs.into_iter().zip(pages) {
            taken += 1;
            self.was_cut = !self.take(run, page, now, limit as usize, &mut entries);
            if self.was_cut || entries.len() == limit as usize {
                break;
            }
        }
        // The next wave aims at half of `WAVE_BYTES`, at this wave's mean size. It grows at most fourfold, and has no
        // more reads than were used if this one has ended inside a run.
        let fitting = taken * WAVE_BYTES / 2 / sizes[..taken].iter().sum::<usize>().max(1);
        self.width =
            fitting.min(if self.was_cut { taken } else { 4 * self.width }).clamp(1, WAVE_MAX);
        if self.names.is_empty() {
            match self.names_end.take() {
                Some(end) => self.pass(end),
                None => self.rest.keys = Range::default(),
            }
        }
        Ok(entries)
    }

    /// The first listing has as many names as are wanted. If that was not enough, they grow. Returns false if it needs
    /// more time.
    async fn list(&mut self, limit: u32) -> Result<bool, Status> {
        let Self { backend, selection, rest, order, .. } = self;
        // Many names can belong to one group, so `limit` says little about how many a list of groups needs.
        let least = if order.groups { NAMES_MAX } else { limit };
        rest.count_max = rest.count_max.saturating_mul(4).max(least).min(NAMES_MAX);
        let Selection { registers, consistency, timeout, .. } = *selection;
        // Most of the time is left for reading the partitions that it does not cover.
        let query = NameQuery { registers, scan: rest.clone(), consistency };
        let listing = backend.names(query, timeout / 4).await;
        let page = self.unindexed.complete(listing, rest, selection, backend).await?;
        let Some(NamePage { mut names, end }) = page else { return Ok(false) };
        let (listed, has_tag) = (names.len(), |it: &Name| registers && has_tag(&it.key));
        if order.groups {
            names.retain(|name| group_of(name.key.bytes(), registers).is_some());
        } else if !order.is_explicit {
            names.retain(|name| !has_tag(name));
            self.has_skipped_tags |= names.len() < listed;
        }
        (self.names, self.names_end) = (names.into(), end);
        Ok(true)
    }

    fn runs(&self, count: usize) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        for Name { key, partition } in &self.names {
            let continues = |run: &&mut Run| match &run.group {
                Some(group) => group.contains(key.bytes()),
                None => run.partition == *partition,
            };
            if let Some(run) = runs.last_mut().filter(continues) {
                run.last = key.clone();
            } else if runs.len() == count {
                break;
            } else {
                let group =
                    self.order.groups.then(|| group_of(key.bytes(), self.selection.registers));
                let (first, last) = (key.clone(), key.clone());
                runs.push(Run { partition: *partition, first, last, group: group.flatten() });
            }
        }
        runs
    }

    /// The pages of the first runs, as many as fit.
    async fn read(&self, runs: &[Run]) -> Result<Vec<MergedPage>, Status> {
        let read = async |(at, run): (usize, &Run)| {
            // One item shows that a group exists, unless it has just turned out to be deleted.
            let wants_one = self.order.groups && !(at == 0 && self.was_cut);
            let count_max = if wants_one { 1 } else { self.rest.count_max };
            let (direction, keys) = (self.order.direction, run.keys(self.order.direction));
            let scan = RangeScan { keys, direction, count_max, bytes_max: RUN_BYTES };
            let Selection { consistency, timeout, .. } = self.selection;
            (at, self.backend.range(run.partition, scan, consistency, timeout).await)
        };
        let mut reads: FuturesUnordered<_> = runs.iter().enumerate().map(read).collect();
        let (mut pages, mut wanted, mut bytes) = (BTreeMap::new(), runs.len(), 0);
        while pages.len() < wanted
            && let Some((at, result)) = reads.next().await
        {
            if at >= wanted {
                continue;
            }
            let page = result.map_err(|failure| ScanError::unread(&self.backend, &failure))?;
            bytes += size(&page);
            pages.insert(at, page);
            while bytes > WAVE_BYTES
                && let Some(last) = pages.last_entry().filter(|it| *it.key() > 0)
            {
                wanted = *last.key();
                bytes -= size(&last.remove());
            }
        }
        Ok(pages.into_values().collect())
    }

    /// Removes the registers that have expired, or that are left for later because of their hash tag.
    async fn sift_registers(&self, pages: &mut [MergedPage], now: Wall) -> Result<(), Status> {
        let all = pages.iter().flat_map(|page| &page.entries);
        let wanted = all.filter(|(key, _)| self.order.is_explicit || !has_tag(key));
        let mut records: Vec<_> = wanted.cloned().collect();
        expired::remove(&self.backend, &mut records, now, self.selection.timeout / 2).await;
        // A tag gets here only if the client has asked for key order, which cannot show it at one instant. That is
        // acceptable for a list of groups, which shows one item of each, and at ONE, which promises no instant.
        let may_tear = self.order.groups
            || self.selection.consistency == Consistency::One
            || matches!(self.show.scope, Scope::Registers { allows_torn: true, .. });
        if !may_tear && records.iter().any(|(key, record)| has_tag(key) && record.has_value()) {
            let mut fields = Fields::default();
            fields.refuse::<()>("allow_torn", TORN.to_owned());
            return Err(fields.into_status());
        }
        let mut kept = records.into_iter().peekable();
        for page in pages {
            page.entries.retain(|(key, _)| kept.next_if(|it| it.0 == *key).is_some());
        }
        Ok(())
    }

    /// Shows the records of a run's page, up to `limit` entries in all. Returns whether it has passed the run.
    fn take(
        &mut self,
        run: Run,
        MergedPage { entries: records, next }: MergedPage,
        now: Wall,
        limit: usize,
        entries: &mut Vec<ScanEntry>,
    ) -> bool {
        for (key, record) in records {
            let Some(entry) = self.show.entry(&key, &record, now) else { continue };
            entries.push(entry);
            if let Some(group) = run.group {
                let edge = if self.order.direction == Direction::Forward {
                    group.end
                } else {
                    group.start
                };
                self.pass(Key::new(edge).unwrap_or(key));
                return true;
            } else if entries.len() == limit {
                self.pass(key);
                return true;
            }
        }
        let is_whole = next.is_none();
        self.pass(next.unwrap_or(run.last));
        is_whole
    }

    /// Moves past `key`, unless it is past it already.
    fn pass(&mut self, key: Key) {
        let is_ahead = match self.order.direction {
            Direction::Forward => *key.bytes() >= self.rest.keys.start,
            Direction::Backward => *key.bytes() < self.rest.keys.end,
        };
        if is_ahead {
            self.rest.skip_through(&key);
            self.position = Some(key);
        }
        while self.names.pop_front_if(|name| !self.rest.keys.contains(name.key.bytes())).is_some() {
        }
    }
}

impl Run {
    fn keys(&self, direction: Direction) -> Range<Bytes> {
        let (low, high) = match direction {
            Direction::Forward => (&self.first, &self.last),
            Direction::Backward => (&self.last, &self.first),
        };
        low.bytes().clone()..just_after(high.bytes())
    }
}

/// Whether this key of a register partition has a hash tag.
pub(super) fn has_tag(key: &Key) -> bool {
    RegisterKey::from_stored(key.clone()).is_some_and(|it| it.tag().is_some())
}

fn size(page: &MergedPage) -> usize {
    page.entries.iter().map(|(key, it)| key.bytes().len() + it.encoded_len_max()).sum()
}
