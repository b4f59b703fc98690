//! The types that the inputs and effects of a [`super::worker::Worker`] carry, and its settings.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use coterie_base::{Key, NodeName, Wall};

use super::model::{Outline, Record};

/// A driver reports a busy link each time that it has waited this long for the rest of a message, in
/// microseconds. That is well within the default replica timeout.
pub const BUSY_REPORT_MICROS: u64 = 100_000;

/// One of the ordered maps of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// Records of the partitions that this node is a replica of: `partition (2, big-endian) ‖ key`.
    Records,
    /// Hints: `target name's length (1) ‖ name ‖ partition (2, big-endian) ‖ key`.
    Hints,
    /// Everything else that must survive a restart, by name.
    Meta,
    /// A view of the records, only for reading. A store may show a record's [outline](Outline) in its place.
    Outlines,
}

impl Space {
    /// The map that it shows.
    #[must_use]
    pub fn stored(self) -> Self {
        if self == Self::Outlines { Self::Records } else { self }
    }

    /// The records, with their values or without.
    pub(crate) fn of_records(needs_values: bool) -> Self {
        if needs_values { Self::Records } else { Self::Outlines }
    }

    /// What a value that was read counts toward a page. An outline counts as its record.
    pub(crate) fn weight(self, value: &[u8]) -> usize {
        let outlined = (self == Self::Outlines).then(|| Outline::record_bytes(value));
        outlined.flatten().unwrap_or(value.len())
    }
}

/// A put, or the removal of what is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The map that changes.
    pub space: Space,
    /// At most 65,535 bytes.
    pub key: Bytes,
    /// The new value; none removes the key.
    pub value: Option<Bytes>,
}

/// A page of a scan of the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys and values in order of key.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Whether nothing is left behind the last entry.
    pub done: bool,
}

impl Page {
    /// Takes the first entry, and further ones within both limits. It reads one more than it returns.
    pub(crate) fn fill<E>(
        entries: impl Iterator<Item = Result<(Bytes, Bytes), E>>,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Self, E> {
        Self::fill_lazily(Space::Records, entries, |_| 0, Ok, (count_max, bytes_max))
    }

    /// Like [`Self::fill`], but does not `load` an entry whose estimated `size` shows that it does not fit.
    pub fn fill_lazily<T, E>(
        space: Space,
        entries: impl Iterator<Item = Result<T, E>>,
        size: impl Fn(&T) -> usize,
        load: impl Fn(T) -> Result<(Bytes, Bytes), E>,
        (count_max, bytes_max): (usize, usize),
    ) -> Result<Self, E> {
        let (mut page, mut bytes) = (Self::default(), 0);
        for entry in entries {
            let (entry, count) = (entry?, page.entries.len());
            // The first entry always fits, or a scan could never get past a large record.
            let fits = |bytes| count == 0 || (count < count_max && bytes <= bytes_max);
            if !fits(bytes + size(&entry)) {
                return Ok(page);
            }
            let (key, value) = load(entry)?;
            bytes += key.len() + space.weight(&value);
            if !fits(bytes) {
                return Ok(page);
            }
            page.entries.push((key, value));
        }
        Ok(Self { done: true, ..page })
    }

    /// The answer to a `WorkerEffect::Seek`. Its keys are the prefixes that may have a record.
    pub fn of_prefixes(prefixes: Vec<Bytes>) -> Self {
        Self { entries: prefixes.into_iter().map(|it| (it, Bytes::new())).collect(), done: true }
    }
}

/// A read of the store failed. What is stored is unknown, not absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadFailed;

/// Joins a read or a scan to its answer; counts up within a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// Numbers the commits of one worker, from 1 at each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct CommitId(pub u64);

/// Identifies a client's request to the driver, which routes the answer by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Whether a peer can be asked for something, as seen from here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// It has a stream to this node, and answers.
    Answers,
    /// It is connected, but has not answered in time. It may only be slow, and still answer.
    Silent,
    /// It is disconnected, or gossip has declared it dead. Its outstanding requests will get no answer.
    #[default]
    Away,
}

impl Reach {
    /// Whether it is worth asking.
    #[must_use]
    pub fn answers(self) -> bool {
        self == Self::Answers
    }
}

impl fmt::Display for Reach {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Answers => "answers",
            Self::Silent => "is silent",
            Self::Away => "cannot be reached",
        })
    }
}

/// Conditions of the whole node that workers heed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Conditions {
    /// A majority of members has confirmed, since this start, that this node forgot nothing.
    pub confirmed: bool,
    /// This node's wall clock is further than `clock.max_skew` from an agreeing majority.
    pub clock_suspect: bool,
    /// The node is stopping: no new client requests.
    pub draining: bool,
}

/// A page of a partition, merged from R replicas.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct MergedPage {
    /// Keys in order, each with the merged record.
    pub entries: Vec<(Key, Record)>,
    /// The next page starts after this key. `None` if the partition ends here.
    pub next: Option<Key>,
}

/// What a worker has done since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Stats {
    /// Gets answered.
    pub gets: u64,
    /// Writes acknowledged.
    pub puts: u64,
    /// Gets that found their key in conflict.
    pub conflict_reads: u64,
    /// Acknowledged writes that left another value or a conflict beside their own.
    pub sibling_writes: u64,
    /// Ops that failed.
    pub failures: u64,
    /// Hints written or grown on this node.
    pub hints_written: u64,
    /// Hints delivered to their target and deleted.
    pub hints_replayed: u64,
    /// Distinct hints held now.
    pub hints_held: u64,
    /// Bytes of hints held now.
    pub hint_bytes: u64,
    /// Bytes of hints that may be held.
    pub hint_bytes_max: u64,
    /// Hints refused because there is no room for more.
    pub hints_refused: u64,
    /// Hints refused because their target is no member.
    pub hints_unknown: u64,
    /// Records sent to a replica whose answer to a read lacked something.
    pub repairs_sent: u64,
    /// Reads for which another replica was asked because one was slow.
    pub hedges: u64,
    /// Writes forwarded to a replica.
    pub passed: u64,
    /// Records lost here to damage.
    pub records_lost: u64,
    /// Reads of the store that failed: a damaged block, or a disk that does not return it.
    pub store_reads_failed: u64,
    /// Messages refused because their sender's node ID was replaced or is unknown.
    pub messages_refused: u64,
    /// Records of peers that were not taken in: damaged, or not what was asked for.
    pub records_refused: u64,
    /// Ops under way now.
    pub in_flight: u64,
    /// During a shutdown, the workers to which a peer may still forward a write.
    pub awaiting_peers: u64,
    /// Completed anti-entropy comparisons, each of one lane with one replica.
    pub syncs: u64,
    /// Those of them that found everything equal at once.
    pub syncs_equal: u64,
    /// Anti-entropy sessions that timed out or were refused.
    pub syncs_failed: u64,
    /// Anti-entropy sessions that were aborted because the other replica's reply was invalid.
    pub syncs_refused: u64,
    /// Records fetched from, and sent to, other replicas because they differed.
    pub sync_records: u64,
    /// Bytes of records fetched and sent so.
    pub sync_bytes: u64,
    /// Lost partitions that are being rebuilt now.
    pub partitions_rebuilding: u64,
    /// Lost partitions that were rebuilt.
    pub partitions_rebuilt: u64,
    /// Partitions whose hash tree is not known yet, because they have to be read first.
    pub trees_unknown: u64,
    /// Hash trees that disagreed with the store, and were rebuilt.
    pub trees_rebuilt: u64,
    /// Records that were read again and verified by scrubs.
    pub records_scrubbed: u64,
    /// GC rounds that this node opened as their driver.
    pub rounds_opened: u64,
    /// Of those, rounds that all members have closed and applied.
    pub rounds_over: u64,
    /// Rounds of this driver that a member refused, usually because a record had changed.
    pub rounds_refused: u64,
    /// Dead records of this node's own that were collected.
    pub records_collected: u64,
    /// Rounds that this node drives now.
    pub rounds_open: u64,
    /// For how long the oldest of them has been open, in microseconds; 0 if none is.
    pub round_age_micros_max: u64,
    /// Partitions that have moved to other nodes, and whose records are not all deleted yet.
    pub partitions_leaving: u64,
}

/// How many of a node's partitions are in sync with their other replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RepairReport {
    /// Partitions that the node is a replica of.
    pub partitions: u64,
    /// Those that were lost, and are being rebuilt.
    pub rebuilding: u64,
    /// The replicas that these wait for, each with how many of them do.
    pub waits_for: BTreeMap<NodeName, u64>,
    /// Partitions that were read again and verified, and that all other replicas hold alike.
    pub whole: u64,
    /// When the oldest of those verifications took place.
    pub whole_since: Option<Wall>,
    /// Partitions that are not known to be in sync.
    pub unverified: u64,
}

/// Adds the fields of another, or takes the larger one; one that is left out does not compile.
macro_rules! add_up {
    ($self:ident, $other:expr; sum: $($sum:ident)+; max: $($max:ident)+) => {
        let Self { $($sum,)+ $($max),+ } = $other;
        $($self.$sum += $sum;)+
        $($self.$max = $self.$max.max(*$max);)+
    };
}

impl Stats {
    /// Adds what another worker has done and holds.
    pub fn add(&mut self, of: &Self) {
        add_up! { self, of;
            sum: gets puts conflict_reads sibling_writes failures
                hints_written hints_replayed hints_held hint_bytes hint_bytes_max hints_refused hints_unknown
                repairs_sent hedges passed records_lost store_reads_failed messages_refused records_refused in_flight
                syncs syncs_equal syncs_failed syncs_refused sync_records sync_bytes
                partitions_rebuilding partitions_rebuilt trees_unknown trees_rebuilt records_scrubbed
                rounds_opened rounds_over rounds_refused records_collected rounds_open awaiting_peers partitions_leaving;
            max: round_age_micros_max
        }
    }
}

/// A worker's settings. Durations are in microseconds, unless their name says otherwise.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// Siblings that a put may leave.
    pub siblings_max: usize,
    /// Bytes of a record that a put may leave.
    pub record_bytes_max: usize,
    /// Whether requests are acknowledged before an fsync.
    pub is_buffered: bool,
    /// How far clocks may differ, in milliseconds.
    pub skew_ms_max: u64,
    /// How long a write waits for a replica before it stores a hint and counts a timeout. A forwarded request waits
    /// three times as long for a silent peer.
    pub replica_timeout: u64,
    /// A read waits at least this long before it asks another replica.
    pub hedge_min: u64,
    /// Bytes of hints that this worker keeps.
    pub hint_bytes_max: u64,
    /// Hints on their way to one target at a time.
    pub replay_window: usize,
    /// Bytes of recently used records that this worker keeps in memory.
    pub recent_bytes_max: usize,
    /// Ops that may be under way at a time; beyond, requests are refused as overload.
    pub in_flight_max: usize,
    /// Queued bytes at which the worker refuses writes. Otherwise a slow disk would fall ever further behind.
    pub commit_bytes_max: usize,
    /// Bytes of earlier states that this worker keeps for snapshots.
    pub snapshot_bytes_max: usize,
    /// The tombstones of the shortest run that listings skip. A shorter one costs them less than a round.
    pub deleted_run_min: usize,
    /// How often two replicas compare what they hold.
    pub sync_interval: u64,
    /// Bytes a second that this worker exchanges for that, or reads to know its trees; at least 1.
    pub sync_bytes_per_second: u64,
    /// Bytes a second that this worker fetches to rebuild lost partitions; at least 1.
    pub rebuild_bytes_per_second: u64,
    /// How often every record is read again and verified.
    pub scrub_interval: u64,
    /// Bytes a second that this worker reads for that; at least 1.
    pub scrub_bytes_per_second: u64,
    /// How often GC searches a partition for dead records. Zero disables it.
    pub collect_interval: u64,
    /// The pause of that search after a full page without a dead record.
    pub collect_rest: u64,
    /// The stale entries that a version vector may have before GC prunes them. Each takes 16 bytes.
    pub bygone_max: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            siblings_max: 64,
            record_bytes_max: 8 << 20,
            is_buffered: false,
            skew_ms_max: 60_000,
            replica_timeout: 250_000,
            hedge_min: 5_000,
            hint_bytes_max: 4 << 30,
            replay_window: 128,
            recent_bytes_max: 16 << 20,
            in_flight_max: 16_384,
            commit_bytes_max: 64 << 20,
            snapshot_bytes_max: 64 << 20,
            deleted_run_min: 64,
            sync_interval: 600_000_000,
            sync_bytes_per_second: 16 << 20,
            rebuild_bytes_per_second: 128 << 20,
            scrub_interval: 7 * 86_400_000_000,
            scrub_bytes_per_second: 4 << 20,
            collect_interval: 300_000_000,
            collect_rest: 100_000,
            bygone_max: 16,
        }
    }
}
