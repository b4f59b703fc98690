//! Tells an interrupted restore, which may run again, from a finished one, which may not.
//!
//! A restore into a new cluster first writes a marker key, and deletes it last. A finished restore therefore
//! leaves only the backup's data. If the marker is absent for any other reason, the restore counts as finished
//! too, which is the safe mistake.

use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::{ClusterId, Key};
use coterie_client::{Client, Error, ReadOptions, WriteOptions};
use coterie_protocol::model::Context;
use tonic::Code;

use super::entry::{BackupEntry, KeySpace};
use super::manifest::Manifest;
use super::online::{RETRY_PAUSE, is_transient};

const PREFIX: &str = "coterie/unfinished-restore/";

/// The marker of one backup. Selections can overlap, so they share it.
pub struct Marker {
    client: Client,
    key: Bytes,
    patience: Duration,
}

/// What a cluster knows of a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// It was never written, or its tombstone was garbage collected, or the user may not read it.
    Absent,
    Unfinished,
    /// Its tombstone is still there.
    Finished,
}

impl Marker {
    pub fn new(client: &Client, manifest: &Manifest, patience: Duration) -> Self {
        let key = format!("{PREFIX}{}", manifest.id);
        Self { client: client.clone(), key: key.into(), patience }
    }

    /// Whether this is the marker of any restore.
    pub(super) fn is_one(entry: &BackupEntry) -> bool {
        entry.space == KeySpace::Ordinary && entry.name().starts_with(PREFIX.as_bytes())
    }

    pub async fn read(&self, cluster: ClusterId) -> anyhow::Result<Mark> {
        let options = ReadOptions { strict: Some(true), latest: true, ..ReadOptions::default() };
        let reading = self.persist(|| self.client.get_with(self.key.clone(), &options)).await?;
        let Some(reading) = reading else { return Ok(Mark::Absent) };
        if reading.value.is_some() {
            return Ok(Mark::Unfinished);
        }
        let context = Context::decode(reading.context, cluster, &Key::new(self.key.clone())?)?;
        Ok(if context.seen.entries().is_empty() { Mark::Absent } else { Mark::Finished })
    }

    pub async fn write(&self) -> Result<(), Error> {
        let options = strict_write();
        self.persist(|| self.client.set_with(self.key.clone(), "", &options)).await.map(drop)
    }

    /// Deletes it if it is there. A restore with a flag can finish one that began without.
    pub async fn end(&self, cluster: ClusterId) -> anyhow::Result<()> {
        if self.read(cluster).await? == Mark::Unfinished {
            let options = strict_write();
            self.persist(|| self.client.delete_with(self.key.clone(), &options)).await?;
        }
        Ok(())
    }

    /// Repeats a call through an outage. `None` if the user's roles do not cover the marker.
    async fn persist<T, Called>(&self, call: impl Fn() -> Called) -> Result<Option<T>, Error>
    where
        Called: Future<Output = Result<T, Error>>,
    {
        let began = Instant::now();
        loop {
            match call().await {
                Err(error) if error.code() == Code::PermissionDenied => return Ok(None),
                Err(error) if is_transient(&error) && began.elapsed() < self.patience => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result.map(Some),
            }
        }
    }
}

/// All attempts share a request ID, so that one which surfaces late cannot write the marker again.
fn strict_write() -> WriteOptions {
    WriteOptions { strict: Some(true), request_id: Some(rand::random()), ..WriteOptions::default() }
}
