//! Writes batches of records, and keeps or counts the values that are already there.
//!
//! An ordinary key is read first. Unless the import overwrites, the write carries the context of that read, and
//! *yields*: a write without a context that comes in between wins, instead of causing a conflict. The siblings of an
//! imported conflict do not yield, or only one would remain.
//!
//! A register is written on the condition that it does not exist, which returns its value if it does. Registers with
//! one hash tag, the text in braces in their names, are first tried together in one transaction.
//!
//! A record that the cluster already has counts as written. The two flags of `count_write` say whether the record is a
//! deletion, and whether it is a register.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_client::registers::Load;
use coterie_client::{BatchOptions, Client, Error, ErrorKind, SetEntry, Written};
use coterie_protocol::model::Context;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::numbered::Numbered;
use super::stored::{Found, Stored, read_keys, read_register};
use super::tally::{Mode, Tally};
use crate::data::transfer::record::{Record, Register};

/// A transaction takes three commits, so fewer registers gain nothing from one.
const TOGETHER_MIN: usize = 4;

pub async fn keys(client: &Client, tally: &Tally, batch: Vec<Numbered>) {
    let keeps = tally.mode == Mode::Keep;
    // An overwrite reads only to count the values that it replaces, and gives that up once a read has failed.
    let skips_read = !keeps && tally.unchecked.get().is_some();
    let names =
        batch.iter().filter(|_| !skips_read).map(|it| Bytes::copy_from_slice(&it.record.key));
    // The read is strict if existing values are kept, because a key that already has its value is then not written.
    let mut found = read_keys(client, names.collect(), keeps).await.into_iter();

    let now_ms = tally.clock.now_ms();
    let mut writes = Vec::with_capacity(batch.len());
    for mut it in batch {
        // The record may have waited in the queue. This drops its expired siblings, and turns an expired update into a
        // deletion, before `admit` judges it.
        it.record = it.record.applied_at(now_ms);
        let found = found.next().unwrap_or_else(|| Ok(Stored::default()));
        match admit(tally, &it, found, now_ms) {
            // A strict read leaves what it returns on a majority.
            Some(stored) if keeps && stored.is_copy_of(&it.record) => {
                tally.count_write(it.bytes(), false, false);
            }
            Some(stored) if keeps => writes.push((it, stored.context)),
            Some(_) => writes.push((it, Bytes::new())),
            None => {}
        }
    }
    let entries: Vec<SetEntry> =
        writes.iter().map(|(it, context)| oldest(&it.record, context)).collect();
    for ((it, context), mut result) in writes.into_iter().zip(client.set_many(entries).await) {
        // The context of a write is partial if the key has other values, which here means that another client has
        // written since the read. Only the first write shows that, because the record's own siblings follow it.
        let is_concurrent =
            keeps && result.as_ref().is_ok_and(|it| Context::is_partial(&it.context));
        if it.record.has_siblings()
            && let Ok(first) = result
        {
            result = Box::pin(write_siblings(client, &it.record, &context, first)).await;
        }
        match result {
            Ok(_) if is_concurrent => tally.fail(it.place, written_meanwhile(&it.record)),
            Ok(_) => tally.count_write(it.bytes(), it.record.is_deletion, false),
            Err(error) => tally.fail_request(&it, &error),
        }
    }
}

/// Creates the adjacent registers of each hash tag together. Returns the other records, and those that shared a
/// transaction with an existing register, whose expiry may differ.
pub async fn new_tags(client: &Client, tally: &Tally, mut batch: Vec<Numbered>) -> Vec<Numbered> {
    if batch.iter().all(|it| it.tag().is_none()) || tally.unchecked.get().is_some() {
        return batch;
    }
    let now_ms = tally.clock.now_ms();
    // A repeat expects an existing value, and the other two kinds create nothing, so `register` handles them.
    let is_plain = |it: &Numbered| {
        !it.record.is_repeat && !it.record.is_deletion && !it.record.has_expired(now_ms)
    };
    let create = async |run: &[Numbered]| {
        if run.len() < TOGETHER_MIN || !run.iter().all(is_plain) {
            return vec![false; run.len()];
        }
        let loads = run.iter().filter_map(|it| Some(load_of(&it.record, it.record.register?)));
        client.registers().create_many(&loads.collect::<Vec<_>>()).await
    };
    let mut creating = Vec::new();
    for run in batch.chunk_by(|a, b| a.tag().is_some() && a.tag() == b.tag()) {
        creating.push(create(run).boxed());
    }
    let mut created = join_all(creating).await.into_iter().flatten();
    for it in batch.extract_if(.., |_| created.next() == Some(true)) {
        tally.count_write(it.bytes(), false, true);
    }
    batch
}

pub async fn register(client: &Client, tally: &Tally, mut it: Numbered, register: Register) {
    it.record = it.record.applied_at(tally.clock.now_ms());
    if it.record.is_deletion {
        return Box::pin(delete_register(client, tally, it, register)).await;
    }
    let (registers, keeps) = (client.registers(), tally.mode == Mode::Keep);
    // Version 0 requires an absent register. An overwrite tries that first too, to see the value that it replaces.
    let mut version = (keeps || tally.unchecked.get().is_none()).then_some(0);
    if it.record.has_expired(tally.clock.now_ms()) {
        tally.expired.fetch_add(1, Relaxed);
        return;
    }
    let error = loop {
        let load = Load { version, ..load_of(&it.record, register) };
        let found = match registers.load(&load).await {
            Ok(response) if version.is_some() && !response.succeeded => {
                // The response has the value only of a string, whose type number is 0. Anything else is read.
                match response.state.filter(|state| !state.value.is_empty()) {
                    Some(state) => Ok(Stored::of_register(&state, 0, tally.clock)),
                    None => read_register(client, tally.clock, &it.record, register).await,
                }
            }
            Ok(_) => return tally.count_write(it.bytes(), false, true),
            // The condition needs the read role, so this denial counts as a failed read, and an overwrite goes on
            // without it.
            Err(error) if version.is_some() && error.is_denial() => Err(error),
            Err(error) => break error,
        };
        let Some(stored) = admit(tally, &it, found, tally.clock.now_ms()) else { return };
        if stored.is_copy_of(&it.record) {
            // A write would only change the version, which is a lock's fencing token.
            return tally.count_write(it.bytes(), false, true);
        }
        // Without `--overwrite`, only the value that `admit` has accepted may be replaced.
        version = keeps.then_some(stored.version);
    };
    tally.fail_request(&it, &error);
}

/// Deletes a register. Without `--overwrite`, the delete is conditional on the version that `admit` has accepted, and
/// the loop starts again if that has changed.
async fn delete_register(client: &Client, tally: &Tally, it: Numbered, register: Register) {
    let (registers, name) = (client.registers(), Bytes::copy_from_slice(&it.record.key));
    loop {
        let found = read_register(client, tally.clock, &it.record, register).await;
        let Some(stored) = admit(tally, &it, found, tally.clock.now_ms()) else { return };
        let version = (tally.mode == Mode::Keep).then_some(stored.version);
        // Version 0 means that the register is already absent. `false` says that this is no restore, which alone may
        // write to a group that a restore has closed.
        let deleted = match version {
            Some(0) => Ok(true),
            _ => registers.unload(&name, version, false).await,
        };
        match deleted {
            Ok(true) => return tally.count_write(it.bytes(), true, true),
            Ok(false) => {}
            Err(error) => return tally.fail_request(&it, &error),
        }
    }
}

/// Decides whether a record may be written, given what its key holds. If so, it returns what the key holds. Otherwise
/// it counts the record as expired, failed or kept. It also notes each value that an overwrite replaces.
fn admit(tally: &Tally, it: &Numbered, found: Found, now_ms: u64) -> Option<Stored> {
    let (record, identity) = (&it.record, it.record.identity());
    if record.has_expired(now_ms) {
        tally.expired.fetch_add(1, Relaxed);
        return None;
    }
    let stored = match found {
        Ok(stored) => stored,
        // A user with only the write role can overwrite, and so can one whose read has failed.
        Err(error) if tally.mode == Mode::Overwrite && error.kind() != ErrorKind::Invalid => {
            tally.unchecked.get_or_init(|| error.to_string());
            return Some(Stored::default());
        }
        Err(error) => {
            if error.is_denial() {
                tally.unchecked.get_or_init(|| error.to_string());
            }
            tally.fail_request(it, &error);
            return None;
        }
    };
    if stored.is_absent() && !record.is_repeat {
        return Some(stored);
    }
    let mut differences = lock(&tally.differences);
    let original = differences.get(identity);
    // A repeated key that has shown no difference holds this import's own earlier record, which may be replaced. After
    // a failure, or beyond what is remembered, the key's first record may have left another value.
    let is_own = record.is_repeat
        && original.is_none()
        && differences.is_exact()
        && !tally.has_failed_request.load(Relaxed);
    let is_settled = match original.filter(|_| tally.mode == Mode::Overwrite) {
        // An earlier record has replaced that value, and this one may bring it back.
        Some(digest) => !record.is_deletion && digest == xxh3_64(&record.value),
        None => is_own || stored.difference(record).is_none(),
    };
    if is_settled {
        differences.settle(identity);
        return Some(stored);
    }
    differences.add(identity, stored.digest(), &|| (it.place, record.label()));
    (tally.mode == Mode::Overwrite).then_some(stored)
}

fn load_of(record: &Record, Register { database, kind }: Register) -> Load {
    let (name, value) =
        (Bytes::copy_from_slice(&record.key), Bytes::copy_from_slice(&record.value));
    Load { database, name, kind: kind as u8, value, expires_ms: record.expires_ms, version: None }
}

/// The write of a record's oldest value.
fn oldest(record: &Record, context: &Bytes) -> SetEntry {
    entry(record, record.siblings.len(), context)
}

/// Writes the values after the `first`, in their order. Each write is strict, so it gets a later timestamp.
async fn write_siblings(
    client: &Client,
    record: &Record,
    read: &Bytes,
    first: Written,
) -> Result<Written, Error> {
    // Without a read, the first write provides the context, so its value has to be written again.
    let (context, count) = match record.siblings.len() {
        older if read.is_empty() => (first.context.clone(), older + 1),
        older => (read.clone(), older),
    };
    let (mut last, options) =
        (first, BatchOptions { strict: Some(true), ..BatchOptions::default() });
    let delete = record.has_concurrent_delete.then(|| SetEntry {
        context: context.clone(),
        copies_sibling: true,
        ..SetEntry::delete(Bytes::copy_from_slice(&record.key))
    });
    for write in (0..count).rev().map(|index| entry(record, index, &context)).chain(delete) {
        last = client.set_many_with(vec![write], &options).await.remove(0)?;
    }
    Ok(last)
}

/// The write of one of a record's values, counted from the latest.
fn entry(record: &Record, index: usize, context: &Bytes) -> SetEntry {
    let (value, expires_ms) = record.values().nth(index).expect("the record has this value");
    // A resumed import repeats a write that its read has missed. With the same ID, it leaves no sibling.
    let request_id = (!context.is_empty())
        .then(|| xxh3_128_with_seed(context, record.fingerprint() ^ index as u64).to_le_bytes());
    SetEntry {
        key: Bytes::copy_from_slice(&record.key),
        value: (!record.is_deletion).then(|| Bytes::copy_from_slice(value)),
        context: context.clone(),
        ttl: None,
        expires_ms,
        // A write that ends a conflict would otherwise inherit its expiry.
        keep_ttl: record.is_repeat.then_some(false),
        yields: !context.is_empty() && !record.has_siblings(),
        copies_sibling: record.has_siblings(),
        request_id,
    }
}

fn written_meanwhile(record: &Record) -> String {
    format!(
        "another client wrote {} at the same time, and its write was kept; see \
         `coterie get --all-siblings`",
        record.label()
    )
}
