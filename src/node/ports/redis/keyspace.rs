//! SCAN, KEYS and DBSIZE. They merge a majority's records. Only KEYS shows the keys of each hash tag at one instant.
//!
//! They and the flushes leave out the items of register groups, which belong to other applications. Otherwise a
//! cache that clears itself, or deletes what it has listed, would erase those. A pattern can still ask for one group.
//!
//! A SCAN cursor is a partition and a hash of the name. It needs no state on any node, reveals no key,
//! and stays below 2^53, so that a client may parse it as a floating-point number.
//!
//! On the cluster-mode listener they cover a [`Shard`]. A cursor then gives up some bits of the hash for
//! the shard's tag, a hash of the slot map and the node, so that it is valid only with the same slots.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_base::{Partition, register_item};
use coterie_protocol::model::Consistency;
use coterie_protocol::model::register::{Kind, Refusal, RegisterError, RegisterKey, RegisterState};
use coterie_redis::{Error, Glob, Reply, SYNTAX, integer, is, quoted};
use tokio::sync::SemaphorePermit;
use xxhash_rust::xxh3::xxh3_64;

use super::node::{Cause, Failure, Node};
use super::pipeline::too_large;
use super::routing::Shard;
use crate::ports::admission::access::Grant;
use crate::ports::admission::memory::tab;
use crate::ports::node::NodeApi;
use crate::ports::register_error::register_failed;
use crate::ports::scan::instants::Instants;
use crate::ports::scan::pager::{Order, Page, Position, Selection, group_prefix};

/// A batch takes no further page once it has this many keys.
const BATCH_KEYS: usize = 4096;
/// What a walk holds besides the keys that it has gathered: a page, and the keys that it finds there.
const WALK_BYTES: usize = 1 << 20;
/// A SCAN returns at most this many keys, and ends after this time even with fewer than COUNT.
const SCAN_KEYS_MAX: usize = 10_000;
/// With a literal prefix, it aims at this many whatever COUNT says, because each call lists the prefix again.
const PREFIXED_KEYS_MIN: usize = 500;
const SCAN_TIME: Duration = Duration::from_millis(100);
/// With distant replicas, it gets this many round trips more to open its window.
const SCAN_TRIPS: u64 = 8;
/// A command counts again this often for `coterie top`, so that it shows for as long as it runs.
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// The types that SCAN accepts.
const TYPES: [&str; 6] = ["string", "hash", "set", "list", "zset", "stream"];
/// A shard's cursor has 20 bits of its tag, 14 of the partition and 19 of the hash.
const DROPPED_BITS: u32 = 13;
const POSITION_BITS: u32 = 33;
const TAG_BITS: u32 = 20;

/// The keys that a command covers.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) database: u8,
    /// `None` for the whole cluster.
    pub(super) shard: Option<&'a Shard>,
}

/// Lists the keys of a database that have a prefix.
pub(super) struct Walk<'a, B> {
    node: &'a Node<B>,
    pages: Instants<B>,
    partitions: u16,
    /// Whether the prefix starts with `GROUP{GROUP}`, as a register group's items do. Only then are items listed.
    names_group: bool,
    counted: Instant,
    /// The memory of the keys that its caller keeps.
    gathered: usize,
    _place: Option<SemaphorePermit<'a>>,
}

pub(super) struct Found {
    pub(super) key: RegisterKey,
    kind: Option<Kind>,
    cursor: u64,
}

pub(super) async fn count<B: NodeApi>(
    node: &Node<B>,
    scope: Scope<'_>,
    grant: &Grant,
) -> Result<Reply, Failure> {
    let (mut walk, mut count) = (Walk::start(node, scope, b"", 0, Order::Interleaved).await?, 0);
    while let Some(found) = walk.next().await? {
        count += found.iter().filter(|found| grant.may_read(&found.key.name())).count();
    }
    Ok(Reply::count(count))
}

pub(super) async fn keys<B: NodeApi>(
    node: &Node<B>,
    scope: Scope<'_>,
    grant: &Grant,
    pattern: &[u8],
) -> Result<Reply, Failure> {
    let glob = Glob::new(pattern)?;
    let (mut walk, mut keys, mut size) =
        (Walk::start(node, scope, &glob.prefix(), 0, Order::Sorted).await?, Vec::new(), 0);
    while let Some(found) = walk.next().await? {
        for name in found.iter().map(|found| found.key.name()) {
            if grant.may_read(&name) && glob.matches(&name) {
                keys.push(walk.gather(&name));
                size += keys.last().map_or(0, Reply::size);
            }
        }
        if size > node.reply_bytes_max {
            return Err(too_large(node.reply_bytes_max));
        } else if walk.gathered > node.pool.size() / 4 * 3 {
            // With a small pool, the memory of short names reaches its limit first.
            let why = "more keys match than this node's memory.budget has room for; use SCAN";
            return Err(Error::refusal(why).into());
        }
    }
    Ok(Reply::Array(keys))
}

pub(super) async fn scan<B: NodeApi>(
    node: &Node<B>,
    scope: Scope<'_>,
    grant: &Grant,
    args: &[Bytes],
) -> Result<Reply, Failure> {
    let cursor = str::from_utf8(&args[1]).ok().and_then(|text| text.parse::<u64>().ok());
    let (cursor, began) = (cursor.ok_or(Error::fixed("invalid cursor"))?, Instant::now());
    let (glob, count, kind) = scan_options(&args[2..])?;
    let (cursor, dropped) = match scope.shard {
        Some(shard) => (untagged(cursor, shard)?, DROPPED_BITS),
        None => (cursor, 0),
    };
    let first = u16::try_from(cursor >> 32).unwrap_or(u16::MAX);
    let mut walk = Walk::start(node, scope, &glob.prefix(), first, Order::Interleaved).await?;
    let time = SCAN_TIME + Duration::from_micros(SCAN_TRIPS * node.backend.distance_micros());
    // By cursor. Those from `end` on are left for the next call.
    let (mut keys, mut end) = (BTreeMap::<u64, Vec<Reply>>::new(), u64::MAX);
    while let Some(found) = walk.next().await? {
        for Found { key, kind: own, cursor: at } in found {
            // A shard's cursor lacks the low bits. Keys that differ only in those must go into the same reply.
            let at = at >> dropped << dropped;
            let (name, is_of_kind) =
                (key.name(), kind.is_none_or(|it| own.map(Kind::name) == Some(it)));
            if (cursor..end).contains(&at)
                && is_of_kind
                && grant.may_read(&name)
                && glob.matches(&name)
            {
                keys.entry(at).or_default().push(walk.gather(&name));
            }
            if keys.len() > SCAN_KEYS_MAX {
                let (at, dropped) = keys.pop_last().unwrap_or_default();
                walk.gathered -= dropped.iter().map(memory_of).sum::<usize>();
                end = at;
            }
        }
        // Pages come in key order, but cursors in hash order. A call must therefore read every partition that it has
        // begun to its end, and can only stop requesting further ones.
        if keys.len() >= count || began.elapsed() > time {
            walk.pages.pager.wind_down();
        }
    }
    let position = Some(walk.pages.pager.position().partition.0).filter(|it| *it < walk.partitions);
    let next = if end == u64::MAX { position.map_or(0, |it| u64::from(it) << 32) } else { end };
    let next = scope.shard.map_or(next, |shard| tagged(next, shard));
    let keys = keys.into_values().flatten().collect();
    Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(keys)]))
}

fn tagged(cursor: u64, shard: &Shard) -> u64 {
    let tag = shard.tag % (1 << TAG_BITS);
    if cursor == 0 { 0 } else { tag << POSITION_BITS | cursor >> DROPPED_BITS }
}

fn untagged(given: u64, shard: &Shard) -> Result<u64, Error> {
    let cursor = (given % (1 << POSITION_BITS)) << DROPPED_BITS;
    if tagged(cursor, shard) == given {
        return Ok(cursor);
    }
    let why = "invalid cursor: the slot map has changed, or the cursor is another node's; refresh \
               the map, and scan every master again";
    Err(Error::refusal(why).because(Reason::SlotsChanged))
}

/// MATCH, COUNT and TYPE.
fn scan_options(options: &[Bytes]) -> Result<(Glob, usize, Option<&'static str>), Error> {
    let (mut pattern, mut count, mut kind) = (&b"*"[..], 10, None);
    for option in options.chunks(2) {
        match option {
            [name, value] if is(name, "match") => pattern = value,
            [name, value] if is(name, "count") => {
                count = usize::try_from(integer(value)?).ok().filter(|it| *it > 0).ok_or(SYNTAX)?;
            }
            [name, value] if is(name, "type") => {
                let known = TYPES.into_iter().find(|it| is(value, it));
                kind = Some(known.ok_or_else(|| format!("unknown type name '{}'", quoted(value)))?);
            }
            _ => return Err(SYNTAX),
        }
    }
    let glob = Glob::new(pattern)?;
    let least = if glob.prefix().is_empty() { 1 } else { PREFIXED_KEYS_MIN };
    Ok((glob, count.clamp(least, SCAN_KEYS_MAX), kind))
}

impl<'a, B: NodeApi> Walk<'a, B> {
    /// Starts at the partition `first`.
    pub(super) async fn start(
        node: &'a Node<B>,
        Scope { database, shard }: Scope<'_>,
        prefix: &[u8],
        first: u16,
        order: Order,
    ) -> Result<Self, Failure> {
        let refused = |it| {
            unavailable(
                node,
                register_failed(RegisterError::NotStarted(it), &node.backend).message(),
            )
        };
        let view = node.backend.view().ok_or_else(|| refused(Refusal::NotBootstrapped))?;
        let (partitions, place) = (view.partitions(), node.walks.acquire().await.ok());
        let names_group = register_item::is_item(prefix);
        let prefix =
            [&[database], &prefix[..prefix.len().min(RegisterKey::NAME_BYTES_MAX)]].concat();
        let selection = Selection {
            registers: true,
            prefix: prefix.into(),
            values: false,
            consistency: Consistency::Quorum,
            partial: false,
            order,
            timeout: node.timeout,
            partitions,
            within: shard.map(|it| it.partitions.clone()),
        };
        let pages =
            Instants::new(node.backend.clone(), selection, Position::start_of(Partition(first)));
        Ok(Self {
            node,
            pages,
            partitions,
            names_group,
            counted: Instant::now(),
            gathered: 0,
            _place: place,
        })
    }

    /// Some more keys, which may be none. `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Found>>, Failure> {
        if self.counted.elapsed() >= COUNT_EVERY {
            self.counted = Instant::now();
            self.node.count(self.counted, std::iter::empty());
        }
        let Node { pool, timeout, .. } = self.node;
        if !tab::gather(pool, WALK_BYTES + self.gathered, *timeout).await {
            return Err(Failure::new(Cause::Overloaded, "the node is overloaded"));
        }
        let page = self.pages.next().await.map_err(|it| unavailable(self.node, it.message()))?;
        let Some(Page { partition, entries, .. }) = page else { return Ok(None) };
        let found = entries.into_iter().filter_map(|(key, record)| {
            let value = RegisterState::of(&record).value?;
            let cursor = u64::from(partition.0) << 32 | xxh3_64(key.bytes()) >> 32;
            let is_shown = self.names_group || group_prefix(key.bytes()).is_none();
            let key = RegisterKey::from_stored(key).filter(|_| is_shown)?;
            Some(Found { key, kind: Kind::from_number(value.kind), cursor })
        });
        Ok(Some(found.collect()))
    }

    /// Copies a name, which shares the memory of its whole page.
    fn gather(&mut self, name: &[u8]) -> Reply {
        let reply = Reply::Bulk(Bytes::copy_from_slice(name));
        self.gathered += memory_of(&reply);
        reply
    }

    /// How many keys of a batch to work on at a time. It rises with distance.
    pub(super) fn concurrency(&mut self) -> usize {
        (32 * self.pages.pager.width_for_distance()).min(BATCH_KEYS / 4)
    }

    /// The keys of several pages. One page often has only a few, which would make for small commits.
    pub(super) async fn next_batch(&mut self) -> Result<Option<Vec<Found>>, Failure> {
        let Some(mut batch) = self.next().await? else { return Ok(None) };
        for _ in 1..self.pages.pager.width() {
            if batch.len() >= BATCH_KEYS {
                break;
            }
            batch.extend(self.next().await?.unwrap_or_default());
        }
        Ok(Some(batch))
    }
}

fn memory_of(name: &Reply) -> usize {
    size_of::<Reply>() + name.size()
}

fn unavailable<B: NodeApi>(node: &Node<B>, why: &str) -> Failure {
    let cause = if node.is_cut_off() { Cause::CutOff } else { Cause::Unavailable };
    node.in_mode(Failure::new(cause, why))
}
