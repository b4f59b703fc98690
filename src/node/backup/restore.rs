//! Writes the entries of a backup to a cluster. `restore_registers` handles the registers.
//!
//! A key's values are written oldest first. The first write has no context, so it replaces what the
//! cluster holds. The others carry an empty context, so they become siblings, and are strict, so
//! each gets a later timestamp than the one before. A delete among the siblings is written first.
//!
//! Request IDs derive from the backup's ID. A repeated restore is therefore a retry, and creates no
//! siblings even if an earlier attempt surfaces later. A cluster ignores such a retry if the key was
//! changed in between. Those keys are detected and written again under random IDs.
//!
//! If only missing keys are restored, every write is strict and carries the context that
//! `restore_missing` read. That context is part of the request ID, so a key that was deleted again is
//! a new request. Nothing is deleted or written again. A single value yields to a concurrent plain write.
//! The siblings of a conflict do not, or only one of them would remain.
//!
//! A *context* is the version vector that a write supersedes. A *strict* request needs a majority of the replicas.

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::ClusterId;
use coterie_base::text::count;
use coterie_client::{BatchOptions, Error, SetEntry};
use coterie_protocol::model::{Context, Seen};
use tokio::task::JoinSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::entry::{BackupEntry, KeySpace, Value};
use super::online::unfinished;
use super::reader::Backup;
use super::restore_groups::{Batch, restore_unit};
use super::restore_target::{Restore, Restored, is_oversized};
use super::units::{self, Work};
use super::{restore_missing, restore_registers};

/// The batches that are under way. Between these bounds, there are enough to fill the client's window.
const BATCHES_MIN: usize = 2;
const BATCHES_MAX: usize = 64;

/// What a restore must know of its entries before it writes one.
#[derive(Debug, Default)]
pub struct Extremes {
    /// The size of the largest value, and its entry.
    largest: Option<(usize, BackupEntry)>,
    pub has_registers: bool,
}

/// One attempt to write an entry.
struct Job {
    entry: BackupEntry,
    /// The context of the read that found the key missing. Without one, the entry replaces the key.
    read: Option<Bytes>,
    /// Values that were acknowledged.
    written: usize,
    /// Whether the key may differ from the entry although every write was acknowledged.
    in_doubt: bool,
    oversized: Option<String>,
}

impl Restore {
    /// Fails if the cluster is known to refuse a value that is certain to be written.
    pub fn check_largest_value(&self, extremes: &Extremes) -> anyhow::Result<()> {
        if let Some((_, entry)) = &extremes.largest
            && !self.skip_oversized
            && !self.mode.keeps_values()
            && let Some(why) = self.size_refusal(entry)
        {
            return Err(extremes.refusal(&entry.label(), &why));
        }
        Ok(())
    }

    /// Writes every selected entry. The largest value of the selection goes first, so
    /// that a smaller limit of a node or a proxy is found at the start. After each batch, `progress` gets the
    /// number of entries so far, and the labels of those that a dry run would have written.
    pub async fn run(
        self,
        backup: &Backup,
        extremes: &Extremes,
        mut progress: impl FnMut(u64, &[String]) -> std::io::Result<()>,
    ) -> anyhow::Result<Restored> {
        let (this, seed) = (Arc::new(self), xxh3_64(backup.manifest().id.as_bytes()));
        let check = |restored: &Restored| match restored.oversized.first() {
            Some((key, why)) if !this.skip_oversized => Err(extremes.refusal(key, why)),
            _ => Ok(()),
        };
        let what = if this.dry_run { "dry run" } else { "restore" };
        let stopped = |error: anyhow::Error| match error.downcast::<Error>() {
            Ok(error) => unfinished(error, what, "run the same command again"),
            Err(other) => other,
        };
        let mut total = Restored::default();
        let mut add = |total: &mut Restored, batch: anyhow::Result<Batch>| {
            let (restored, planned) = batch.map_err(stopped)?;
            total.add(restored);
            check(total)?;
            anyhow::Ok(progress(total.processed, &planned)?)
        };
        // A tagged key must be written together with the others of its tag.
        let first = extremes.largest.clone().map(|it| it.1).filter(|it| it.tag().is_none());
        if let Some(entry) = first.clone() {
            add(&mut total, this.run_work(Work::Single(vec![entry]), seed).await)?;
        }
        let selection = this.selection.clone();
        let is_left =
            move |entry: &BackupEntry| selection.contains(entry) && first.as_ref() != Some(entry);
        let (mut batches, mut tasks) = (units::read(backup, is_left), JoinSet::new());
        // These sum up the batches that are under way.
        let (mut keys, mut bytes) = (0, 0);
        loop {
            while (tasks.len() < BATCHES_MIN
                || (tasks.len() < BATCHES_MAX && this.client.window_holds(keys, bytes)))
                && let Some(batch) = batches.recv().await
            {
                let (this, batch) = (this.clone(), batch?);
                let size = batch.size();
                (keys, bytes) = (keys + size.0, bytes + size.1);
                tasks.spawn(async move { (this.run_work(batch, seed).await, size) });
            }
            let Some(done) = tasks.join_next().await else { return Ok(total) };
            let (restored, size) = done?;
            (keys, bytes) = (keys - size.0, bytes - size.1);
            add(&mut total, restored)?;
        }
    }

    async fn run_work(&self, work: Work, seed: u64) -> anyhow::Result<Batch> {
        let units = match work {
            Work::Single(entries) => return Ok(self.restore(entries, seed).await?),
            Work::Units(units) => units,
        };
        let (mut total, mut planned) = (Restored::default(), Vec::new());
        let writes: Vec<_> = units.iter().map(|unit| restore_unit(self, unit)).collect();
        for result in futures_util::future::join_all(writes).await {
            let (restored, labels) = result?;
            total.add(restored);
            planned.extend(labels);
        }
        Ok((total, planned))
    }

    async fn restore(&self, mut entries: Vec<BackupEntry>, seed: u64) -> Result<Batch, Error> {
        let mut restored = Restored { processed: entries.len() as u64, ..Restored::default() };
        let mut planned = Vec::new();
        let registers =
            entries.split_off(entries.partition_point(|it| it.space == KeySpace::Ordinary));
        let mut jobs: Vec<Job> = if self.mode.keeps_values() {
            let missing = restore_missing::find_missing(self, entries, &mut restored).await?;
            missing.into_iter().map(|(entry, read)| Job::new(entry, Some(read))).collect()
        } else {
            entries.into_iter().map(|entry| Job::new(entry, None)).collect()
        };
        for job in &mut jobs {
            job.oversized = self.size_refusal(&job.entry);
        }
        if self.dry_run {
            for job in jobs.iter_mut().filter(|job| job.oversized.is_none()) {
                let now_ms = self.now_ms();
                job.written =
                    job.entry.live(now_ms).count() + usize::from(job.entry.has_delete(now_ms));
                planned.extend((job.written > 0).then(|| job.entry.label()));
            }
        } else if self.mode.keeps_values() {
            self.write(&mut jobs, seed).await?;
            let written = jobs.iter().filter(|job| job.written > 0);
            let written: Vec<BackupEntry> = written.map(|job| job.entry.clone()).collect();
            restore_missing::read_back(self, &written, &mut restored).await?;
        } else {
            let refused: Vec<Job> = jobs.extract_if(.., |job| job.oversized.is_some()).collect();
            self.replace(&mut jobs, seed).await?;
            jobs.extend(refused);
        }
        for Job { entry, written, oversized, .. } in jobs {
            if let Some(why) = oversized {
                restored.add_oversized(&entry, why);
            } else {
                restored.keys += u64::from(written > 0);
                restored.values += written as u64;
                restored.expired_values += (entry.values.len() - written) as u64;
            }
        }
        restored.add(restore_registers::write_all(self, &registers, &mut planned).await?);
        Ok((restored, planned))
    }

    /// Writes the entries over whatever their keys hold.
    async fn replace(&self, jobs: &mut Vec<Job>, seed: u64) -> Result<(), Error> {
        self.write(jobs, seed).await?;
        self.check_siblings(jobs).await;
        // Refused keys are repeated too. One that is refused again after some of its siblings is deleted below.
        let again = jobs.extract_if(.., |job| job.in_doubt || job.oversized.is_some());
        let mut again: Vec<Job> = again.map(|job| Job::new(job.entry, None)).collect();
        self.write(&mut again, rand::random()).await?;
        for job in again.iter().filter(|job| job.oversized.is_some() && job.written > 0) {
            // Otherwise an older sibling would pass for the key's value.
            self.client.delete(job.entry.key.bytes().clone()).await?;
        }
        jobs.extend(again);
        Ok(())
    }

    /// Writes the oldest value of every entry, then the next one, and so on.
    async fn write(&self, jobs: &mut [Job], seed: u64) -> Result<(), Error> {
        let rounds = jobs.iter().map(|job| job.entry.values.len()).max().unwrap_or(0);
        for round in 0..rounds {
            let has_more = |job: &&mut Job| round < job.entry.values.len();
            let open = jobs.iter_mut().filter(has_more).filter(|job| job.oversized.is_none());
            self.write_round(open.collect(), round, seed).await?;
        }
        Ok(())
    }

    async fn write_round(
        &self,
        mut open: Vec<&mut Job>,
        round: usize,
        seed: u64,
    ) -> Result<(), Error> {
        let strict = Some(round > 0 || self.mode.keeps_values());
        let options = BatchOptions { strict, ..BatchOptions::default() };
        let now_ms = self.now_ms();
        open.retain(|job| job.value(round).is_live(now_ms) || job.deletes(round, now_ms));
        let sets = open.iter().map(|job| job.set(round, seed, self.cluster, now_ms));
        let sets: Vec<SetEntry> = sets.collect();
        let results = self.client.set_many_with(sets, &options).await;
        for (job, result) in open.into_iter().zip(results) {
            match result {
                Ok(written) => job.acknowledge(written.context, self.cluster),
                Err(error) if is_oversized(&error) => {
                    job.oversized = Some(error.message().to_owned());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads back the keys with siblings, and doubts those that differ.
    async fn check_siblings(&self, jobs: &mut [Job]) {
        let jobs: Vec<_> = jobs.iter_mut().filter(|job| job.entry.values.len() > 1).collect();
        let keys: Vec<Bytes> = jobs.iter().map(|job| job.entry.key.bytes().clone()).collect();
        let options = BatchOptions { all_siblings: true, ..BatchOptions::default() };
        let readings = self.client.get_many_with(keys, &options).await;
        let now_ms = self.now_ms();
        for (job, reading) in jobs.into_iter().zip(readings) {
            let expected = job.entry.live(now_ms).map(|value| &value.bytes);
            let is_equal = reading.is_ok_and(|it| {
                it.all.iter().map(|it| &it.value).eq(expected)
                    && it.concurrent_delete == job.entry.has_delete(now_ms)
            });
            job.in_doubt |= !is_equal;
        }
    }
}

impl Job {
    fn new(entry: BackupEntry, read: Option<Bytes>) -> Self {
        Self { entry, read, written: 0, in_doubt: false, oversized: None }
    }

    fn value(&self, round: usize) -> &Value {
        &self.entry.values[self.entry.values.len() - 1 - round]
    }

    /// Whether this round writes the concurrent delete. That is the entry's last value, so it comes first.
    fn deletes(&self, round: usize, now_ms: u64) -> bool {
        round == 0 && self.entry.has_delete(now_ms)
    }

    fn set(&self, round: usize, seed: u64, cluster: ClusterId, now_ms: u64) -> SetEntry {
        let key = &self.entry.key;
        let value = (!self.deletes(round, now_ms)).then(|| self.value(round));
        let context = if let Some(read) = &self.read {
            read.clone()
        } else if self.written == 0 {
            Bytes::new()
        } else {
            // What a read of a key that was never written returns.
            let seen = Seen::default();
            Context { cluster, key_hash: key.hash(), partial: false, seen }.encode()
        };
        let seed = seed ^ self.read.as_deref().map_or(0, xxh3_64);
        let request_id = xxh3_128_with_seed(key.bytes(), seed.wrapping_add(round as u64));
        // Merges can grow a key beyond the limits on siblings and record size, so `copies_sibling` relaxes those.
        let has_siblings = self.entry.live(now_ms).count() > 1 || self.entry.has_delete(now_ms);
        SetEntry {
            key: key.bytes().clone(),
            value: value.map(|it| it.bytes.clone()),
            context,
            ttl: None,
            expires_ms: value.and_then(|it| it.expires_ms),
            keep_ttl: None,
            yields: self.read.is_some() && !has_siblings,
            copies_sibling: has_siblings,
            request_id: Some(request_id.to_le_bytes()),
        }
    }

    fn acknowledge(&mut self, context: Bytes, cluster: ClusterId) {
        self.written += 1;
        // The context is partial if the write was ignored as a retry, or is not the only value.
        if self.entry.values.len() == 1 {
            self.in_doubt |= Context::decode(context, cluster, &self.entry.key).is_err();
        }
    }
}

impl Extremes {
    /// Takes an entry into account. The cluster's time is not known yet, so it counts even if it has expired.
    pub fn observe(&mut self, entry: &BackupEntry) {
        let size = entry.values.iter().map(|value| value.bytes.len()).max().unwrap_or(0);
        self.has_registers |= entry.space == KeySpace::Registers;
        if self.largest.as_ref().is_none_or(|(largest, _)| size > *largest) {
            self.largest = Some((size, entry.clone()));
        }
    }

    fn refusal(&self, label: &str, why: &str) -> anyhow::Error {
        anyhow::anyhow!("{why}").context(format!(
            "the key `{label}` exceeds the cluster's limits, so the restore stopped. The backup has up \
             to {} in a value. Raise limits.value_bytes on every node, or use --skip-oversized",
            count(self.largest.as_ref().map_or(0, |it| it.0 as u64), "byte"),
        ))
    }
}
