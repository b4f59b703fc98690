//! One engine of a surviving node, as sorted streams of records.

use bytes::Bytes;
use coterie_base::{Key, Partition, SmallSet, Stamp};
use coterie_protocol::control::{META_PREFIX, StoredCluster};
use coterie_protocol::model::Sealed;
use coterie_protocol::model::register::{Ballot, Journal, RegisterKey, belongs_to};
use coterie_protocol::model::rounds::{PastCut, Rounds};
use coterie_protocol::stored::lost::{LossMarker, lost_marker};
use coterie_protocol::stored::partition_key;
use coterie_protocol::worker::{CUTS_PREFIX, LOST_RECORD_PREFIX, QUARANTINE_PREFIX, ROUNDS_PREFIX};
use coterie_store::{Entries, OfflineStore, Space};

/// The default, which is assumed if the records fit it and no directory names the cluster.
const USUAL_PARTITIONS: u16 = 4096;
/// The limit of `replication.partitions`.
const PARTITIONS_MAX: u16 = 16_384;

pub(super) struct Source {
    pub(super) store: OfflineStore,
    /// `None` if the node never joined a cluster, or its metadata is damaged.
    pub(super) cluster: Option<StoredCluster>,
    pub(super) streams: Vec<Stream>,
    /// Whether hints may have been lost to damage.
    pub(super) has_damaged_hints: bool,
}

/// The records under the keys `prefix ‖ partition ‖ key`.
pub(super) struct Stream {
    pub(super) kind: Kind,
    prefix: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The node's own copies.
    Replica,
    /// The hints for one other node.
    Hints,
    /// Records or hints that the node quarantined because it had missed tombstone GC rounds.
    Quarantined,
}

/// The metadata that a source has for one partition.
pub(super) struct PartitionState {
    pub(super) rounds: Rounds,
    /// The whole copy was being rebuilt.
    pub(super) is_rebuilding: bool,
    /// Single records were being rebuilt.
    pub(super) lacks_records: bool,
    /// Some of this could not be read.
    pub(super) is_damaged: bool,
}

/// The intact records that one stream has for one partition, in key order. The promise and the journal are
/// left out.
pub(super) struct Records<'a> {
    entries: Entries<'a>,
    key_at: usize,
    partition: Partition,
    partitions: u16,
    /// How many failed their checksum so far.
    pub(super) corrupt: u64,
    /// The promise, once it has been passed.
    pub(super) promise: Ballot,
    /// The journal, once it has been passed.
    pub(super) journal: StoredJournal,
}

/// The default stands for a copy without a journal.
#[derive(Default)]
pub(super) struct StoredJournal {
    pub(super) stamp: Stamp,
    pub(super) journal: Journal,
}

impl Source {
    pub(super) fn new(store: OfflineStore) -> Self {
        let control: Vec<_> = store.scan(Space::Meta, META_PREFIX).collect();
        let cluster = StoredCluster::read(&control, store.node.as_ref());
        let mut hints = store.scan(Space::Hints, b"");
        let targets: SmallSet<_> =
            hints.by_ref().filter_map(|(key, _)| hint_prefix(&key, 0)).collect();
        let has_damaged_hints = hints.is_damaged();
        drop(hints);
        let quarantined = store.scan(Space::Meta, QUARANTINE_PREFIX);
        let quarantined: SmallSet<_> =
            quarantined.filter_map(|(key, _)| quarantine_prefix(&key)).collect();
        let mut streams = vec![Stream { kind: Kind::Replica, prefix: Bytes::new() }];
        for (kind, prefixes) in [(Kind::Hints, targets), (Kind::Quarantined, quarantined)] {
            streams.extend(prefixes.into_iter().map(|prefix| Stream { kind, prefix }));
        }
        Self { store, cluster, streams, has_damaged_hints }
    }

    pub(super) fn has_data(&self) -> bool {
        // A mere read of a register stores a promise.
        let is_promise =
            |stored: &Bytes| stored.get(2..) == Some(&RegisterKey::promise().bytes()[..]);
        // Any stream beyond the node's own replicas holds hints or quarantined records.
        self.streams.len() > 1
            || self.store.scan(Space::Records, b"").any(|(stored, _)| !is_promise(&stored))
    }

    /// A number of partitions that puts the records where they are stored.
    pub(super) fn infer_partitions(&self) -> u16 {
        let mut counts: Vec<u16> = (1..=PARTITIONS_MAX).collect();
        for (stored, value) in self.store.scan(Space::Records, b"") {
            let Some(&partition) = stored.first_chunk() else { continue };
            let partition = Partition(u16::from_be_bytes(partition));
            if let Some((key, _)) = verified(partition, stored.slice(2..), value) {
                counts.retain(|&count| belongs_to(&key, partition, count));
            }
            if counts.len() <= 1 {
                break;
            }
        }
        let unusual = counts.first().filter(|_| !counts.contains(&USUAL_PARTITIONS));
        unusual.copied().unwrap_or(USUAL_PARTITIONS)
    }

    pub(super) fn records(
        &self,
        stream: &Stream,
        partition: Partition,
        partitions: u16,
    ) -> Records<'_> {
        self.records_with_prefix(stream, partition, partitions, b"")
    }

    /// Reads only the journal of a register partition. A damaged one is empty.
    pub(super) fn journal(
        &self,
        stream: &Stream,
        partition: Partition,
        partitions: u16,
    ) -> Journal {
        let key = RegisterKey::journal();
        let mut found =
            self.records_with_prefix(stream, partition, partitions, key.stored().bytes());
        found.by_ref().for_each(drop);
        found.journal.journal
    }

    fn records_with_prefix(
        &self,
        stream: &Stream,
        partition: Partition,
        partitions: u16,
        key_prefix: &[u8],
    ) -> Records<'_> {
        let space = match stream.kind {
            Kind::Replica => Space::Records,
            Kind::Hints => Space::Hints,
            Kind::Quarantined => Space::Meta,
        };
        let prefix = partition_key(&stream.prefix, partition);
        let entries = self.store.scan(space, &[&prefix[..], key_prefix].concat());
        Records {
            entries,
            key_at: prefix.len(),
            partition,
            partitions,
            corrupt: 0,
            promise: Ballot::default(),
            journal: StoredJournal::default(),
        }
    }

    pub(super) fn state(&self, partition: Partition) -> PartitionState {
        let mut is_damaged = false;
        let mut first = |prefix: &[u8]| {
            let mut entries = self.store.scan(Space::Meta, prefix);
            let first = entries.next();
            is_damaged |= entries.is_damaged();
            first
        };
        let key = partition_key(ROUNDS_PREFIX, partition);
        let rounds = first(&key).filter(|(found, _)| *found == key);
        let rounds = rounds.map_or_else(|| Ok(Rounds::default()), |(_, it)| Rounds::decode(it));
        let mut is_lost =
            |it| first(&lost_marker(it)).is_some_and(|(_, it)| LossMarker::is_loss(&it));
        // The marker of an ordinary partition also stands for its registers.
        let is_rebuilding =
            is_lost(partition) || (partition.holds_registers() && is_lost(partition.ordinary()));
        let lacks_records = first(&partition_key(LOST_RECORD_PREFIX, partition)).is_some();
        let is_damaged = is_damaged || rounds.is_err();
        PartitionState {
            rounds: rounds.unwrap_or_default(),
            is_rebuilding,
            lacks_records,
            is_damaged,
        }
    }

    /// What the recent tombstone GC rounds of a partition removed, and whether all of it was readable.
    pub(super) fn cuts(&self, partition: Partition) -> (Vec<PastCut>, bool) {
        let mut entries = self.store.scan(Space::Meta, &partition_key(CUTS_PREFIX, partition));
        let cuts: Vec<_> = entries.by_ref().map(|(_, cut)| PastCut::from_stored(cut)).collect();
        let is_intact = !entries.is_damaged() && cuts.iter().all(Result::is_ok);
        (cuts.into_iter().flatten().collect(), is_intact)
    }
}

impl Records<'_> {
    /// Whether a record so far may be missing or out of date.
    pub(super) fn is_damaged(&self) -> bool {
        self.corrupt > 0 || self.entries.is_damaged()
    }

    /// `None` if the journal is malformed.
    fn open_journal(&self, key: &Key, sealed: &Sealed) -> Option<StoredJournal> {
        let record = sealed.open(self.partition, key).ok()?;
        let journal = Journal::of(&record).ok()?;
        let mut keys = journal.entries.iter().map(|(key, _)| key);
        let is_placed = keys.all(|key| key.partition(self.partitions) == self.partition);
        is_placed.then(|| StoredJournal { stamp: record.seen().highest(), journal })
    }
}

impl Iterator for Records<'_> {
    type Item = (Key, Sealed);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (key, value) = self.entries.next()?;
            match verified(self.partition, key.slice(self.key_at..), value) {
                Some((key, sealed))
                    if self.partition.holds_registers() && RegisterKey::is_promise(&key) =>
                {
                    let record = sealed.open(self.partition, &key).unwrap_or_default();
                    self.promise = Ballot::of(record.seen().highest());
                }
                Some((key, sealed))
                    if self.partition.holds_registers() && RegisterKey::is_journal(&key) =>
                {
                    match self.open_journal(&key, &sealed) {
                        Some(journal) => self.journal = journal,
                        None => self.corrupt += 1,
                    }
                }
                Some(record) if belongs_to(&record.0, self.partition, self.partitions) => {
                    return Some(record);
                }
                _ => self.corrupt += 1,
            }
        }
    }
}

fn verified(partition: Partition, key: Bytes, value: Bytes) -> Option<(Key, Sealed)> {
    let (key, sealed) = (Key::new(key).ok()?, Sealed::from_stored(value).ok()?);
    sealed.verify(partition, &key).ok()?;
    Some((key, sealed))
}

/// A key up to the end of the hint's target, whose length is at `at`.
fn hint_prefix(key: &[u8], at: usize) -> Option<Bytes> {
    key.get(..=at + usize::from(*key.get(at)?)).map(Bytes::copy_from_slice)
}

/// The part before the partition in `prefix ‖ round (8 bytes) ‖ r or h ‖ original key`.
fn quarantine_prefix(key: &[u8]) -> Option<Bytes> {
    let kind = QUARANTINE_PREFIX.len() + 8;
    match key.get(kind)? {
        b'h' => hint_prefix(key, kind + 1),
        _ => Some(Bytes::copy_from_slice(&key[..=kind])),
    }
}
