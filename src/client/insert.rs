//! Tries the Insert RPC first in a bulk load.
//!
//! An entry that is declined crosses the network again. So if most of a batch is declined, as in a cluster that has
//! the keys already or lacks a replica, the next batches skip the attempt.

use std::sync::Mutex;

use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::batch_kind::{ENTRY_BYTES, Kind, Outcome};
use super::connection::Connection;
use super::handle::Client;
use super::options::BatchOptions;
use super::transport::Effect;
use crate::base::sync::lock;
use crate::proto::kv_client::KvClient;
use crate::proto::{InsertEntry, InsertRequest};

/// A larger value costs more than the messages that an insert saves.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// The most batches in a row that skip the attempt.
const PAUSE_MAX: u32 = 256;

/// How many batches skip the attempt.
#[derive(Debug, Default)]
pub(super) struct InsertPause(Mutex<Pause>);

#[derive(Debug, Default)]
struct Pause {
    left: u32,
    length: u32,
}

#[derive(Clone, PartialEq)]
struct Inserts {
    plain: bool,
}

impl Client {
    /// Returns for each item whether it was inserted. The others may have been applied, and are left to the caller.
    ///
    /// `entry` gives an item's key, value and request ID, if one write without a TTL stores it. The keys must differ.
    pub(crate) async fn insert_new<'a, T>(
        &self,
        items: &'a [T],
        plain: bool,
        entry: impl Fn(&'a T) -> Option<(&'a [u8], &'a [u8], [u8; 16])>,
    ) -> Vec<bool> {
        let (mut stored, pause) = (vec![false; items.len()], &self.shared.insert_pause);
        if pause.skips() {
            return stored;
        }
        let entry = |(place, item)| {
            let (key, value, id) = entry(item).filter(|it| it.1.len() <= VALUE_BYTES_MAX)?;
            let mut request_id = Bytes::from([key, value, &id].concat());
            let (key, value) = (request_id.split_to(key.len()), request_id.split_to(value.len()));
            Some((place, InsertEntry { key, value, request_id }))
        };
        let (places, entries): (Vec<usize>, Vec<_>) =
            items.iter().enumerate().filter_map(entry).unzip();
        if places.is_empty() {
            return stored;
        }
        let results = self.run_batches(Inserts { plain }, entries, &BatchOptions::default()).await;
        for (place, result) in places.iter().zip(results) {
            stored[*place] = result.unwrap_or(false);
        }
        pause.note(2 * stored.iter().filter(|it| **it).count() > places.len());
        stored
    }
}

impl InsertPause {
    fn skips(&self) -> bool {
        let mut pause = lock(&self.0);
        let skips = pause.left > 0;
        pause.left -= u32::from(skips);
        skips
    }

    fn note(&self, has_paid: bool) {
        let mut pause = lock(&self.0);
        let length = if has_paid { 0 } else { (2 * pause.length).clamp(1, PAUSE_MAX) };
        *pause = Pause { left: length, length };
    }
}

impl Kind for Inserts {
    type Entry = InsertEntry;
    type Request = InsertRequest;
    type Answer = bool;
    type Stub = KvClient<Connection>;

    const METHOD: &'static str = "coterie.v1.Kv/Insert";
    const EFFECT: Effect = Effect::Writes;

    fn key(entry: &InsertEntry) -> &Bytes {
        &entry.key
    }

    fn bytes(entry: &InsertEntry) -> usize {
        ENTRY_BYTES + entry.key.len() + entry.value.len()
    }

    fn request(&self, entries: Vec<InsertEntry>) -> InsertRequest {
        InsertRequest { entries, plain: self.plain }
    }

    async fn send(
        mut kv: KvClient<Connection>,
        request: Request<InsertRequest>,
    ) -> Result<Response<Vec<Outcome<bool>>>, Status> {
        Ok(kv.insert(request).await?.map(|it| it.stored.into_iter().map(Ok).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_that_do_not_pay_become_rare_until_one_does() {
        let pause = InsertPause::default();
        let attempts = |has_paid| {
            (0..1_000).filter(|_| !pause.skips()).inspect(|_| pause.note(has_paid)).count()
        };
        assert_eq!(attempts(true), 1_000);
        assert_eq!(attempts(false), 11);
        assert!(attempts(true) > 700);
    }
}
