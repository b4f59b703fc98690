//! The ordinary client, and an oracle that judges the store as that client would.
//!
//! Each client writes one key at a time, strictly in sequence, at QUORUM and without contexts: set,
//! set with a TTL, delete. It retries through random nodes with the same request id, and some of its
//! attempts arrive long after it has given up on them. The oracle is a map from each key to its last
//! write. It knows nothing of dots.

use std::fmt;

use bytes::Bytes;
use coterie_base::{Key, RequestId, SmallMap, SmallSet};
use coterie_protocol::model::{Action, Consistency, FREED_BYTES_MIN, Op, Put, REPLACES_MAX};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::model::clock::Time;
use crate::model::describe;
use crate::model::event::Event;
use crate::model::history::End;
use crate::observer::violation::Check;
use crate::world::state::World;

/// Added to a client's index, this is its number in the history and names its turn in the agenda.
pub(crate) const SEQUENTIAL: usize = 1 << 40;
const CLIENTS: usize = 2;
/// Writes of one client in a run, about: enough for a few keys, without slowing runs much.
const WRITES: u64 = 24;
/// Writes of one key at most: more than a retry is recognised across.
const WRITES_OF_KEY_MAX: usize = REPLACES_MAX + 3;
/// Attempts of one write before the client gives up on its key.
const ATTEMPTS: usize = 8;
/// The client's deadline, in microseconds of the nodes' time. Most pauses are longer.
const TIMEOUT: Time = 500_000;
/// One write in this many has its first attempt held up on the way, for at most this long.
const DELAYED_EVERY: u32 = 6;
const DELAY_MAX: Time = 10 * TIMEOUT;
/// A TTL that may run out before the final read, and one that outlasts every run and clock fault.
const TTLS_MS: [u64; 2] = [200, 86_400_000];

/// The ordinary clients of a run.
pub(crate) struct Sequential {
    rng: ChaCha8Rng,
    think: Time,
    /// Each client's key, and how many more writes it gets.
    current: [Option<(Key, usize)>; CLIENTS],
    /// The writes of each key, in order, as places in the history.
    writes: SmallMap<Key, Vec<usize>>,
}

/// What the oracle has judged, and the wrong final values that it excused, by documented limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Judged {
    keys: u64,
    writes: u64,
    unchecked_writes: u64,
    excused_unchecked: u64,
    excused_wrong_clock: u64,
}

/// What the client knows of one of its writes.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about one write")]
struct Write {
    /// None for a delete.
    value: Option<Bytes>,
    may_expire: bool,
    acknowledged: bool,
    /// Whether it was sloppy and missed a majority. A default write has no such excuse.
    unchecked: bool,
    /// Whether an attempt other than the acknowledged one may have been applied.
    repeated: bool,
}

/// A documented limit of the guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Excuse {
    Unchecked,
    /// An attempt was stored in time, under a wrong clock, and surfaced when the key no longer listed its request.
    WrongClock,
}

impl Sequential {
    pub(crate) fn new(seed: u64, length: Time) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed ^ 0x5e9),
            think: length / WRITES,
            current: Default::default(),
            writes: SmallMap::new(),
        }
    }

    pub(crate) fn begin(&mut self, world: &mut World) {
        (0..CLIENTS).for_each(|client| self.rest(world, client));
    }

    /// A client sends its next write.
    pub(crate) fn turn(&mut self, world: &mut World, client: usize) {
        let (key, left) = self.current[client].take().unwrap_or_else(|| {
            let key = Key::new(format!("p{}", self.writes.len()));
            let key = key.unwrap_or_else(|_| unreachable!("a key is one letter and digits"));
            (key, self.rng.random_range(2..=WRITES_OF_KEY_MAX))
        });
        self.current[client] = (left > 1).then(|| (key.clone(), left - 1));
        let value = Bytes::from(format!("{:0FREED_BYTES_MIN$}", world.history.ops.len()));
        let (value, ttl_ms) = match self.rng.random_range(0..6) {
            0 | 1 => (None, None),
            2 => (Some(value), Some(TTLS_MS[self.rng.random_range(0..TTLS_MS.len())])),
            _ => (Some(value), None),
        };
        let put =
            Put { value, ttl_ms, request: Some(RequestId(self.rng.random())), ..Put::default() };
        let (consistency, action) = (Consistency::Quorum, Action::Put(put));
        let op = Op { key: key.clone(), consistency, strict: false, sloppy: false, action };
        let nodes = (0..ATTEMPTS).map(|_| self.rng.random_range(0..world.config.nodes)).collect();
        let delayed = self.rng.random_ratio(1, DELAYED_EVERY);
        let delay = if delayed { self.rng.random_range(0..=world.paced(DELAY_MAX)) } else { 0 };
        let op = world.submit_delayed(SEQUENTIAL + client, op, nodes, world.paced(TIMEOUT), delay);
        self.writes.entry(key).or_default().push(op);
    }

    /// A write has ended. After one that was never acknowledged, the client leaves its key alone.
    pub(crate) fn ended(&mut self, world: &mut World, op: usize) {
        let record = &world.history.ops[op];
        let client = record.client - SEQUENTIAL;
        if record.receipt().is_none() {
            self.current[client] = None;
        }
        self.rest(world, client);
    }

    /// Half of the writes follow the previous one at once, before its hints are delivered.
    pub(crate) fn rest(&mut self, world: &mut World, client: usize) {
        let longest = if self.rng.random_ratio(1, 2) { 0 } else { 4 * self.think };
        world.schedule(self.rng.random_range(0..=longest), Event::Planned(SEQUENTIAL + client));
    }

    /// C5: the final read of each key shows its last write, and nothing beside it.
    pub(crate) fn judge(
        &self,
        world: &mut World,
        final_reads: &SmallMap<Key, usize>,
        are_clocks_right: bool,
    ) -> Judged {
        let mut judged = Judged::default();
        for (key, ops) in &self.writes {
            let read = final_reads.get(key).and_then(|&read| world.history.ops[read].end.as_ref());
            let Some(End::Read(read)) = read else { continue };
            let shown: Vec<Bytes> = read.visible.iter().map(|it| it.value.clone()).collect();
            let writes: Vec<Write> = ops.iter().map(|op| Write::of(world, *op)).collect();
            judged.keys += 1;
            judged.writes += writes.len() as u64;
            judged.unchecked_writes += writes.iter().filter(|it| it.unchecked).count() as u64;
            match verdict(&writes, &shown, are_clocks_right) {
                Ok(None) => {}
                Ok(Some(Excuse::Unchecked)) => judged.excused_unchecked += 1,
                Ok(Some(Excuse::WrongClock)) => judged.excused_wrong_clock += 1,
                Err(wrong) => {
                    let values: Vec<_> = writes.iter().map(|write| &write.value).collect();
                    let key = describe::key(key);
                    let what =
                        format!("{wrong}: {key} shows {shown:?} after the writes {values:?}");
                    world.observer.violate(Check::C5, world.time, what);
                }
            }
        }
        judged
    }
}

impl Write {
    fn of(world: &World, op: usize) -> Self {
        let record = &world.history.ops[op];
        let Action::Put(put) = &record.op.action else { unreachable!("these clients only write") };
        let forwarded_twice =
            put.request.is_some_and(|id| world.observer.forwarded_twice.contains(&id));
        Self {
            value: put.value.clone(),
            may_expire: put.ttl_ms == Some(TTLS_MS[0]),
            acknowledged: record.receipt().is_some(),
            unchecked: record.unchecked && !world.observer.is_default(&record.op),
            repeated: record.maybe || forwarded_twice,
        }
    }

    /// Whether a read can show `value`, or nothing, because this write is in effect.
    fn explains(&self, value: Option<&Bytes>) -> bool {
        self.value.as_ref() == value || (self.may_expire && value.is_none())
    }
}

/// Judges what the final read of a key shows: right, excused, or wrong and how.
fn verdict(
    writes: &[Write],
    shown: &[Bytes],
    are_clocks_right: bool,
) -> Result<Option<Excuse>, &'static str> {
    // Only the last write can be unacknowledged. It may or may not have been applied.
    let Some(last) = writes.iter().rposition(|write| write.acknowledged) else { return Ok(None) };
    let values: SmallSet<Option<&Bytes>> =
        if shown.is_empty() { [None].into() } else { shown.iter().map(Some).collect() };
    let mut excused = None;
    for value in values {
        if writes[last..].iter().any(|write| write.explains(value)) {
            continue;
        }
        let excuse = |at: usize| match &writes[at] {
            _ if writes[at..].iter().any(|write| write.unchecked) => Some(Excuse::Unchecked),
            Write { repeated: false, .. } => None,
            _ if are_clocks_right || writes.len() - 1 - at <= REPLACES_MAX => None,
            _ => Some(Excuse::WrongClock),
        };
        let excuse = (0..last).filter(|&at| writes[at].explains(value)).find_map(excuse);
        excused = Some(excuse.ok_or(match (value, &writes[last].value) {
            (None, _) => "lost write",
            (Some(_), None) => "revived key",
            (Some(_), Some(_)) => "stale value",
        })?);
    }
    Ok(excused)
}

impl Judged {
    pub(crate) fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.writes += other.writes;
        self.unchecked_writes += other.unchecked_writes;
        self.excused_unchecked += other.excused_unchecked;
        self.excused_wrong_clock += other.excused_wrong_clock;
    }
}

impl fmt::Display for Judged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "sequential clients: {} writes ({} sloppy and unchecked) to {} keys; keys excused: {} after \
             such a write, {} after an attempt that was stored under a wrong clock",
            self.writes,
            self.unchecked_writes,
            self.keys,
            self.excused_unchecked,
            self.excused_wrong_clock,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty value stands for a delete.
    fn writes(values: &[&'static str]) -> Vec<Write> {
        let write = |value: &&'static str| Write {
            value: (!value.is_empty()).then(|| Bytes::from(*value)),
            may_expire: false,
            acknowledged: true,
            unchecked: false,
            repeated: false,
        };
        values.iter().map(write).collect()
    }

    #[test]
    fn anything_but_the_last_write_is_wrong() {
        let (a, b) = (Bytes::from("a"), Bytes::from("b"));
        assert_eq!(verdict(&writes(&["a", "b"]), std::slice::from_ref(&b), false), Ok(None));
        assert_eq!(verdict(&writes(&["a", "b"]), &[a.clone(), b], false), Err("stale value"));
        assert_eq!(verdict(&writes(&["a", ""]), &[a], true), Err("revived key"));
        assert_eq!(verdict(&writes(&["", "b"]), &[], true), Err("lost write"));
    }

    #[test]
    fn a_retry_is_excused_only_beyond_eight_writes_and_with_wrong_clocks() {
        let after = |later: usize, are_clocks_right| {
            let mut all = writes(&[vec!["old"], vec![""; later]].concat());
            all[0].repeated = true;
            verdict(&all, &["old".into()], are_clocks_right)
        };
        assert_eq!(after(8, false), Err("revived key"));
        assert_eq!(after(9, false), Ok(Some(Excuse::WrongClock)));
        assert_eq!(after(9, true), Err("revived key"));
    }

    #[test]
    fn an_unchecked_write_excuses_nothing_that_came_after_it() {
        let mut all = writes(&["a", "b", "c"]);
        all[0].unchecked = true;
        assert_eq!(verdict(&all, &["a".into()], false), Ok(Some(Excuse::Unchecked)));
        assert_eq!(verdict(&all, &["b".into()], false), Err("stale value"));
    }
}
