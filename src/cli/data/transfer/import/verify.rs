//! `import --verify`: compares batches of records with the cluster, and writes nothing.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_client::Client;

use super::numbered::Numbered;
use super::stored::{EXPIRY_SLACK_MS, Found, read_keys, read_register};
use super::tally::Tally;
use crate::data::transfer::record::Register;

pub async fn keys(client: &Client, tally: &Tally, batch: Vec<Numbered>) {
    let names = batch.iter().map(|it| Bytes::copy_from_slice(&it.record.key)).collect();
    // The read is not strict (`false`), because no write depends on it.
    for (it, found) in batch.iter().zip(read_keys(client, names, false).await) {
        note(tally, it, found);
    }
}

pub async fn register(client: &Client, tally: &Tally, it: Numbered, register: Register) {
    note(tally, &it, read_register(client, tally.clock, &it.record, register).await);
}

fn note(tally: &Tally, it: &Numbered, found: Found) {
    let (Numbered { place, record, .. }, now_ms) = (it, tally.clock.now_ms());
    let stored = match found {
        Ok(stored) => stored,
        Err(error) => return tally.fail_request(it, &error),
    };
    // Import skips an expired record, so another value under its key is not its business.
    if record.has_expired(now_ms) && !stored.has_value_of(record) {
        tally.expired.fetch_add(1, Relaxed);
        return;
    }
    tally.done.fetch_add(1, Relaxed);
    // Expiry times are only compared within the slack, so a copy may have expired that much earlier.
    let may_be_gone = record.is_deletion || record.has_expired(now_ms + EXPIRY_SLACK_MS);
    let missing =
        (stored.is_absent() && !may_be_gone).then(|| "is missing, or has expired".to_owned());
    // The last record of a key decides, so a match clears an earlier difference. Only an overwrite uses the digest of a
    // difference, so it is 0 here.
    let mut differences = lock(&tally.differences);
    match missing.or_else(|| stored.difference(record)) {
        None => differences.settle(record.identity()),
        Some(what) => {
            differences
                .add(record.identity(), 0, &|| (*place, format!("{} {what}", record.label())));
        }
    }
}
