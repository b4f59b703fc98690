//! Reads the keys of one SCAN page, in three pipelined steps:
//!
//! ```text
//!   TYPE ──▶ length and MEMORY USAGE ──▶ MULTI, value, PTTL, EXEC
//! ```
//!
//! The sizes keep the server from building a reply that is far too large to import. The transaction
//! reads a value and its TTL at one moment.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use coterie_protocol::model::register::{Kind, RegisterKey, Score, element_bytes};
use xxhash_rust::xxh3::xxh3_64;

use super::resp::{Bounds, Command, Connection, Reply, malformed};
use crate::data::transfer::clock::Clock;
use crate::data::transfer::elements::stored_collection;

/// A page of this many keys takes the server about a millisecond.
const PAGE_KEYS: &[u8] = b"1000";
/// One more byte of a key shows that it is too long.
const PAGE_BOUNDS: Bounds = Bounds { each: RegisterKey::NAME_BYTES_MAX + 1, total: 256 << 20 };
/// About how many bytes of values one round trip asks for.
const ROUND_BYTES: usize = 4 << 20;
/// A collection with more elements is measured in pieces of this many before it is read at once.
const PIECE_ELEMENTS: usize = 1000;
const PIECE: &[u8] = b"1000";
/// MEMORY USAGE is at most this many times a collection's stored size, plus this much for each element.
const MEMORY_FACTOR: usize = 4;
const ELEMENT_OVERHEAD_BYTES: usize = 1024;
/// Scores are sent as text, so a reply is up to this many times its stored size.
const REPLY_FACTOR: usize = 3;
/// What a reply has besides the elements of a value, such as a cursor or a TTL.
const REPLY_OVERHEAD_BYTES: usize = 64;

/// Reads keys of the selected database.
pub struct Fetcher {
    pub clock: Clock,
    pub connection: Connection,
    pub value_bytes_max: usize,
}

/// A key whose value is worth reading.
pub struct Wanted {
    key: Bytes,
    kind: Kind,
    /// An estimate of its size.
    bytes: usize,
}

/// What became of a key.
pub enum Found {
    Value {
        kind: Kind,
        stored: Bytes,
        expires_ms: Option<u64>,
    },
    /// It was deleted or has expired since the scan.
    Gone,
    /// It was replaced by another type between two steps.
    Retyped,
    Unsupported(String),
    Oversized,
    Failed(String),
}

pub type Results = Vec<(Bytes, Found)>;

impl Fetcher {
    /// The first two steps. The keys that it does not return are added to `results`.
    pub fn examine(&mut self, keys: Vec<Bytes>, results: &mut Results) -> io::Result<Vec<Wanted>> {
        let commands = keys.iter().map(|key| vec![&b"TYPE"[..], key]);
        let (types, mut typed) = (self.connection.pipeline(commands, Bounds::SMALL)?, Vec::new());
        for (key, reply) in keys.into_iter().zip(types) {
            let Reply::Text(name) = reply else {
                results.push((key, failure(reply)?));
                continue;
            };
            match Kind::ALL.into_iter().find(|kind| kind.name() == name) {
                Some(kind) => typed.push((key, kind)),
                None if name == "none" => {}
                None => {
                    results.push((key, Found::Unsupported(String::from_utf8_lossy(&name).into())));
                }
            }
        }
        let commands = typed.iter().flat_map(|(key, kind)| size_commands(key, *kind));
        let mut replies = self.connection.pipeline(commands, Bounds::SMALL)?.into_iter();
        let mut wanted = Vec::new();
        for (key, kind) in typed {
            let length = replies.next().ok_or_else(malformed)?;
            let memory = if kind == Kind::String { None } else { replies.next() };
            let Some(length) = size(&length) else {
                results.push((key, failure(length)?));
                continue;
            };
            match self.estimate(&key, kind, length, memory.as_ref().and_then(size))? {
                Some(bytes) => wanted.push(Wanted { key, kind, bytes }),
                None => results.push((key, Found::Oversized)),
            }
        }
        Ok(wanted)
    }

    /// The third step, for as many of the last keys in `wanted` as fit into one round trip.
    pub fn read(&mut self, wanted: &mut Vec<Wanted>, results: &mut Results) -> io::Result<()> {
        let (mut round, mut bytes) = (Vec::new(), 0);
        while bytes < ROUND_BYTES
            && let Some(next) = wanted.pop()
        {
            bytes += next.bytes;
            round.push(next);
        }
        let commands = round.iter().flat_map(|it| read_commands(&it.key, it.kind));
        let bounds = self.bounds();
        let mut replies = self.connection.pipeline(commands, bounds)?.into_iter();
        // The time after the replies, so that no copy expires before its original.
        let now_ms = self.clock.now_ms();
        for Wanted { key, kind, .. } in round {
            let [multi, value, ttl, exec] =
                std::array::from_fn(|_| replies.next().unwrap_or(Reply::Null));
            if let Reply::Error(error) = multi {
                return Err(io::Error::other(format!("the server refused MULTI: {error}")));
            }
            let found = match (value, ttl, exec) {
                (refusal @ Reply::Error(_), ..) | (_, refusal @ Reply::Error(_), _) => {
                    failure(refusal)?
                }
                (.., Reply::Array(replies)) => self.convert(kind, replies, now_ms)?,
                (.., other) => failure(other)?,
            };
            results.push((key, found));
        }
        Ok(())
    }

    fn convert(&self, kind: Kind, replies: Vec<Reply>, now_ms: u64) -> io::Result<Found> {
        let [value, ttl] = <[Reply; 2]>::try_from(replies).map_err(|_| malformed())?;
        // PTTL answers -1 for a key without a TTL, and -2 for one that is gone.
        let expires_ms = match ttl {
            Reply::Integer(-1) => None,
            Reply::Integer(ttl @ 0..) => Some(now_ms + ttl.unsigned_abs()),
            Reply::Integer(_) => return Ok(Found::Gone),
            other => return failure(other),
        };
        let stored = match (kind, value) {
            (Kind::String, Reply::Text(value)) => value,
            (Kind::String, Reply::Null) => return Ok(Found::Gone),
            (_, Reply::Array(elements)) if elements.is_empty() => return Ok(Found::Gone),
            (Kind::Hash | Kind::Set | Kind::List | Kind::SortedSet, Reply::Array(elements)) => {
                let elements = texts(elements)?;
                let sizes = entries(kind, &elements).map(|entry| entry_bytes(kind, entry));
                if sizes.sum::<usize>() > self.value_bytes_max {
                    return Ok(Found::Oversized);
                }
                stored_collection(kind, elements.iter().map(Ok)).map_err(|_| malformed())?.into()
            }
            (_, other) => return failure(other),
        };
        let fits = stored.len() <= self.value_bytes_max;
        Ok(if fits { Found::Value { kind, stored, expires_ms } } else { Found::Oversized })
    }

    /// About how large a value is. `None` if it is certainly too large.
    fn estimate(
        &mut self,
        key: &[u8],
        kind: Kind,
        length: usize,
        memory: Option<usize>,
    ) -> io::Result<Option<usize>> {
        let most = self.value_bytes_max;
        // The key counts toward MEMORY USAGE too.
        let memory_max = MEMORY_FACTOR * (most + key.len())
            + ELEMENT_OVERHEAD_BYTES * length.min(PIECE_ELEMENTS);
        // Every element takes at least a byte, so a length above the limit is too large for any type. Without MEMORY
        // USAGE, a sixteenth of the limit is a guess: it only sizes the round trip, and the reply itself is still
        // bounded.
        Ok(match (kind, memory) {
            _ if length > most => None,
            (Kind::String, _) => Some(length),
            _ if length > PIECE_ELEMENTS => self.measure(key, kind)?,
            (_, Some(memory)) => (memory <= memory_max).then_some(memory),
            (_, None) => Some(most / 16),
        })
    }

    /// Adds up a long collection piece by piece, and stops at the limit. If the server cannot scan
    /// it, the estimate is the limit.
    fn measure(&mut self, key: &[u8], kind: Kind) -> io::Result<Option<usize>> {
        let (mut bytes, mut cursor, mut seen) = (0, Bytes::from("0"), BTreeSet::new());
        let (bounds, most) = (self.bounds(), self.value_bytes_max);
        for start in (0..).step_by(PIECE_ELEMENTS) {
            let [first, last] = [start, start + PIECE_ELEMENTS - 1].map(|it| it.to_string());
            let command: Command = match kind {
                Kind::Hash => vec![b"HSCAN", key, &cursor, b"COUNT", PIECE],
                Kind::Set => vec![b"SSCAN", key, &cursor, b"COUNT", PIECE],
                Kind::SortedSet => vec![b"ZSCAN", key, &cursor, b"COUNT", PIECE],
                Kind::String | Kind::List => {
                    vec![b"LRANGE", key, first.as_bytes(), last.as_bytes()]
                }
            };
            let (elements, is_last) = match self.connection.call(&command, bounds)? {
                Reply::TooLarge => return Ok(None),
                Reply::Error(_) => return Ok(Some(most)),
                Reply::Array(elements) if kind == Kind::List => {
                    let is_last = elements.len() < PIECE_ELEMENTS;
                    (texts(elements)?, is_last)
                }
                page => {
                    let (next, elements) = scan_page(page)?;
                    cursor = next;
                    (elements, cursor == "0")
                }
            };
            // A scan may return an element twice.
            let entries = entries(kind, &elements);
            let new = entries.filter(|entry| kind == Kind::List || seen.insert(xxh3_64(&entry[0])));
            bytes += new.map(|entry| entry_bytes(kind, entry)).sum::<usize>();
            if is_last || bytes > most {
                break;
            }
        }
        Ok((bytes <= most).then_some(bytes))
    }

    fn bounds(&self) -> Bounds {
        Bounds {
            each: usize::MAX,
            total: REPLY_FACTOR * self.value_bytes_max + REPLY_OVERHEAD_BYTES,
        }
    }
}

/// The next cursor, unless the scan has ended, and one page of keys.
pub fn scan_keys(
    connection: &mut Connection,
    cursor: &[u8],
) -> io::Result<(Option<Bytes>, Vec<Bytes>)> {
    let command = [b"SCAN", cursor, b"COUNT", PAGE_KEYS];
    let (cursor, keys) = scan_page(connection.call(&command, PAGE_BOUNDS)?)?;
    Ok(((cursor != "0").then_some(cursor), keys))
}

/// Each member, with its value or score.
fn entries(kind: Kind, elements: &[Bytes]) -> impl Iterator<Item = &[Bytes]> {
    elements.chunks(if kind.has_pairs() { 2 } else { 1 })
}

/// The stored size of a member, with its value or score.
fn entry_bytes(kind: Kind, entry: &[Bytes]) -> usize {
    if kind == Kind::SortedSet {
        return element_bytes(&entry[0]) + element_bytes(&[0; Score::BYTES]);
    }
    entry.iter().map(|element| element_bytes(element)).sum()
}

/// The cursor and the elements in a reply of any scan command.
fn scan_page(reply: Reply) -> io::Result<(Bytes, Vec<Bytes>)> {
    match reply {
        Reply::Array(parts) => match <[Reply; 2]>::try_from(parts) {
            Ok([Reply::Text(cursor), Reply::Array(elements)]) => Ok((cursor, texts(elements)?)),
            _ => Err(malformed()),
        },
        Reply::Error(error) => Err(io::Error::other(format!("the server refused SCAN: {error}"))),
        _ => Err(malformed()),
    }
}

fn size_commands(key: &[u8], kind: Kind) -> Vec<Command<'_>> {
    let length: &[u8] = match kind {
        Kind::String => return vec![vec![b"STRLEN", key]],
        Kind::Hash => b"HLEN",
        Kind::Set => b"SCARD",
        Kind::List => b"LLEN",
        Kind::SortedSet => b"ZCARD",
    };
    vec![vec![length, key], vec![b"MEMORY", b"USAGE", key, b"SAMPLES", PIECE]]
}

fn read_commands(key: &[u8], kind: Kind) -> [Command<'_>; 4] {
    let value: Command = match kind {
        Kind::String => vec![b"GET", key],
        Kind::Hash => vec![b"HGETALL", key],
        Kind::Set => vec![b"SMEMBERS", key],
        Kind::List => vec![b"LRANGE", key, b"0", b"-1"],
        Kind::SortedSet => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
    };
    [vec![b"MULTI"], value, vec![b"PTTL", key], vec![b"EXEC"]]
}

fn size(reply: &Reply) -> Option<usize> {
    if let Reply::Integer(number) = reply { usize::try_from(*number).ok() } else { None }
}

fn texts(replies: Vec<Reply>) -> io::Result<Vec<Bytes>> {
    let text = |reply| if let Reply::Text(text) = reply { Ok(text) } else { Err(malformed()) };
    replies.into_iter().map(text).collect()
}

/// What a reply other than the expected one means for its key.
fn failure(reply: Reply) -> io::Result<Found> {
    match reply {
        Reply::TooLarge => Ok(Found::Oversized),
        Reply::Error(error) if error.starts_with("WRONGTYPE") => Ok(Found::Retyped),
        Reply::Error(error) => Ok(Found::Failed(error)),
        Reply::Null | Reply::Integer(_) | Reply::Text(_) | Reply::Array(_) => Err(malformed()),
    }
}
