//! Many keys at once.
//!
//! ```text
//!  entries ──▶ batches within the limits, a few at a time ──▶ a node ──▶ results, key by key
//!                             ▲                                  │
//!                             └── those that may be tried again ◀┘
//! ```
//!
//! What is sent again is only what has failed and is safe to send again: each write has a request
//! id of its own, which it keeps. Everything ends within one time. A batch that is refused for its size
//! is sent in halves.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use coterie_proto as proto;
use rustc_hash::FxHashMap;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;

use super::batch_kind::{ANSWER_FULL, Gets, Kind, Outcome, Sets};
use super::call::{self, Preference, Tried};
use super::conflict;
use super::error::{Error, OUT_OF_TIME};
use super::follow::Shared;
use super::handle::Client;
use super::nodes::Node;
use super::options::{BatchOptions, expires_ms, request_id, ttl_ms};
use super::results::{Got, Reading, Written};
use super::ring::{Router, Routes};
use super::transport::Effect;

/// Keys of a batch. More save little, and fewer spread over more nodes.
pub(super) const KEYS: usize = 256;
/// Bytes of a batch: within nginx's default limit of 1 MiB. An entry that is larger goes alone.
pub(super) const BYTES: usize = 1_000_000;
/// Batches of one call that are under way at a time.
const AT_A_TIME: usize = 8;
/// Bounds how soon a slow batch makes way for another, so that a busy cluster is not flooded.
const WAVES_MAX: u32 = 8;
/// A call is split by replica if that leaves each node this many keys on average. With fewer, the
/// additional calls cost more than the hops that they save.
const KEYS_PER_REPLICA_MIN: usize = 32;
/// In that decision, this many bytes count as another key, because a hop copies them.
const BYTES_PER_HOP: usize = 4 << 10;
/// The pause before what has failed in a batch is tried again; doubled each time.
const PAUSE: Duration = Duration::from_millis(25);

/// A key to be written, or deleted, in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetEntry {
    /// The key.
    pub key: Bytes,
    /// The value; none deletes the key.
    pub value: Option<Bytes>,
    /// The context of the read that this write is based on; empty: overwrite.
    pub context: Bytes,
    /// How long the value lives; none: for ever. Ignored by deletes.
    pub ttl: Option<Duration>,
    /// As in [`WriteOptions`](super::WriteOptions). Ignored by deletes.
    pub expires_ms: Option<u64>,
    /// As in [`WriteOptions`](super::WriteOptions). Ignored by deletes.
    pub keep_ttl: Option<bool>,
    /// Whether a concurrent plain write wins over this one, instead of causing a conflict. It needs a context.
    pub yields: bool,
    /// For a restore of saved siblings, which may exceed the limits on the siblings and the size of a key.
    /// `Group::set_many` ignores it.
    pub copies_sibling: bool,
    /// Names the write of this entry; none: a random one.
    pub request_id: Option<[u8; 16]>,
}

impl SetEntry {
    /// Writes a value, over whatever is there.
    pub fn set(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::of(key.into(), Some(value.into()))
    }

    /// Deletes a key, whatever is there.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::of(key.into(), None)
    }

    /// Makes it replace only what the read with this context saw, and yield to any plain write since.
    #[must_use]
    pub fn yielding(self, context: Bytes) -> Self {
        Self { context, yields: true, ..self }
    }

    fn of(key: Bytes, value: Option<Bytes>) -> Self {
        let (context, ttl, expires_ms, keep_ttl, yields, copies_sibling, request_id) =
            Default::default();
        Self { key, value, context, ttl, expires_ms, keep_ttl, yields, copies_sibling, request_id }
    }

    fn into_proto(self) -> Result<proto::BatchSetEntry, Error> {
        let is_set = self.value.is_some();
        Ok(proto::BatchSetEntry {
            key: self.key,
            delete: !is_set,
            value: self.value.unwrap_or_default(),
            context: self.context,
            ttl_ms: ttl_ms(self.ttl.filter(|_| is_set))?,
            expires_ms: expires_ms(self.expires_ms.filter(|_| is_set)),
            keep_ttl: self.keep_ttl.filter(|_| is_set),
            yields: self.yields,
            copies_sibling: self.copies_sibling,
            request_id: request_id(self.request_id),
        })
    }
}

impl Gets {
    fn new(client: &Client, options: &BatchOptions) -> Self {
        let BatchOptions { consistency, strict, sloppy, all_siblings, latest, .. } = *options;
        let (strict, sloppy) = client.mode(strict, sloppy);
        let consistency = client.consistency(consistency);
        Self { consistency, strict, sloppy, all_siblings, latest, is_check: false }
    }
}

impl Sets {
    pub(super) fn new(client: &Client, options: &BatchOptions) -> Self {
        let (strict, sloppy) = client.mode(options.strict, options.sloppy);
        Self { consistency: client.consistency(options.consistency), strict, sloppy }
    }
}

impl Client {
    /// Reads many keys: a result for each, in their order. A key in conflict has an error.
    pub async fn get_many<K: Into<Bytes>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<Option<Got>, Error>> {
        let readings = self.get_many_with(keys, &BatchOptions::default()).await;
        readings.into_iter().map(|reading| reading.map(Reading::into_got)).collect()
    }

    /// Reads many keys in the way that `options` says: a result for each, in their order.
    pub async fn get_many_with<K: Into<Bytes>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        options: &BatchOptions,
    ) -> Vec<Result<Reading, Error>> {
        self.read_batches(|gets| gets, keys.into_iter().map(Into::into).collect(), options).await
    }

    /// Writes many keys: a result for each entry, in their order. It is no transaction, and
    /// entries are written at the same time: a key that comes twice is refused, and all with it.
    pub async fn set_many(
        &self,
        entries: impl IntoIterator<Item = SetEntry>,
    ) -> Vec<Result<Written, Error>> {
        self.set_many_with(entries, &BatchOptions::default()).await
    }

    /// Writes many keys in the way that `options` says: see [`Client::set_many`].
    pub async fn set_many_with(
        &self,
        entries: impl IntoIterator<Item = SetEntry>,
        options: &BatchOptions,
    ) -> Vec<Result<Written, Error>> {
        self.write_batches(Sets::new(self, options), entries, options).await
    }

    /// Reads keys from all their replicas, which repairs them. Returns the error of each, if any. A conflict is not an error.
    #[doc(hidden)]
    pub async fn check_many(&self, keys: Vec<Bytes>) -> Vec<Option<Error>> {
        let consistency = Some(super::Consistency::All);
        // With `latest`, a key in conflict returns a value instead of an error. `is_check` leaves that value out.
        let options = BatchOptions { consistency, latest: true, ..BatchOptions::default() };
        let kind = Gets { is_check: true, ..Gets::new(self, &options) };
        self.run_batches(kind, keys, &options).await.into_iter().map(Result::err).collect()
    }

    /// Identifies a replica of the key with this hash. A batch whose keys have the same ID needs no extra
    /// hop. Equal turns choose the same replica for the keys of one partition.
    #[doc(hidden)]
    pub fn replica_id(&self, hash: u64, turn: u16) -> Option<usize> {
        let routes = self.shared.router.as_ref()?.routes();
        let replica = routes.as_ref()?.replica_of_hash(hash, turn, self.shared.nodes.now())?;
        Some(Arc::as_ptr(&replica).addr())
    }

    /// `kind` tells whether the names are keys, or the sort keys of some group.
    pub(super) async fn read_batches<K: Kind<Entry = Bytes, Answer = Reading>>(
        &self,
        kind: impl Fn(Gets) -> K,
        names: Vec<Bytes>,
        options: &BatchOptions,
    ) -> Vec<Result<Reading, Error>> {
        let (until, gets) = (self.deadline(options.timeout), kind(Gets::new(self, options)));
        let reads = self.run_batches(gets, names.clone(), options).await;
        let again = |open: &[usize], all: BatchOptions| {
            let names: Vec<Bytes> = open.iter().map(|at| names[*at].clone()).collect();
            let gets = kind(Gets::new(self, &all));
            async move { self.run_batches(gets, names, &all).await }
        };
        conflict::complete_all(reads, options, until, again).await
    }

    pub(super) async fn write_batches(
        &self,
        kind: impl Kind<Entry = proto::BatchSetEntry, Answer = Written>,
        entries: impl IntoIterator<Item = SetEntry>,
        options: &BatchOptions,
    ) -> Vec<Result<Written, Error>> {
        let entries: Vec<_> = entries.into_iter().collect();
        let count = entries.len();
        let refuse = |told: &str| {
            let error = || Err(Error::invalid(format!("{told}; nothing was written")));
            std::iter::repeat_with(error).take(count).collect()
        };
        let entries: Vec<_> = match entries.into_iter().map(SetEntry::into_proto).collect() {
            Ok(entries) => entries,
            Err(error) => return refuse(error.message()),
        };
        // A node finds duplicates only within one batch, and these entries may be split into several.
        let mut keys = HashSet::with_capacity(entries.len());
        if let Some(twice) = entries.iter().find(|entry| !keys.insert(&entry.key)) {
            let key = String::from_utf8_lossy(&twice.key);
            return refuse(&format!("the key `{key}` appears more than once in the batch"));
        }
        self.run_batches(kind, entries, options).await
    }

    async fn run_batches<K: Kind>(
        &self,
        kind: K,
        entries: Vec<K::Entry>,
        options: &BatchOptions,
    ) -> Vec<Result<K::Answer, Error>> {
        let Some(throttle) = &self.throttle else {
            return Box::pin(self.send_batches(kind, entries, options)).await;
        };
        let began = Instant::now();
        let send = |mut entries: Vec<K::Entry>| {
            let waited = began.elapsed();
            for entry in &mut entries {
                K::deduct_wait(entry, waited);
            }
            Box::pin(self.send_batches(kind.clone(), entries, options))
        };
        Box::pin(throttle.many(entries, K::bytes, kind.outlasts(), send)).await
    }

    async fn send_batches<K: Kind>(
        &self,
        kind: K,
        entries: Vec<K::Entry>,
        options: &BatchOptions,
    ) -> Vec<Result<K::Answer, Error>> {
        let until = self.deadline(options.timeout);
        let count = entries.len();
        let mut batches = plan(&self.shared, &kind, entries);
        if batches.len() <= 1 {
            return match batches.pop() {
                Some(batch) => {
                    Box::pin(run(self, &kind, batch.replica, batch.entries, until)).await
                }
                None => vec![],
            };
        }
        // A key without a quorum is retried until the deadline, and must not keep later batches
        // from starting. Each wave of batches therefore holds its permits for a share of the time.
        let waves = u32::try_from(batches.len().div_ceil(AT_A_TIME)).unwrap_or(u32::MAX);
        let hold = until.saturating_duration_since(Instant::now()) / (2 * waves.min(WAVES_MAX));
        let mut tasks = JoinSet::new();
        let room = Arc::new(Semaphore::new(AT_A_TIME));
        for Batch { replica, places, entries, .. } in batches {
            let (client, kind, room) = (self.clone(), kind.clone(), room.clone());
            tasks.spawn(async move {
                // The semaphore is never closed; without a permit it would only be quicker.
                let permit = room.acquire().await;
                let mut running = Box::pin(run(&client, &kind, replica, entries, until));
                let early = tokio::time::timeout(hold, &mut running).await;
                drop(permit);
                let results = match early {
                    Ok(results) => results,
                    Err(_) => running.await,
                };
                places.into_iter().zip(results)
            });
        }
        let mut results: Vec<_> = (0..count).map(|_| None).collect();
        while let Some(done) = tasks.join_next().await {
            match done {
                Ok(batch) => batch.for_each(|(at, result)| results[at] = Some(result)),
                Err(failed) => std::panic::resume_unwind(failed.into_panic()),
            }
        }
        results.into_iter().flatten().collect()
    }
}

/// The entries of one request.
struct Batch<E> {
    /// A replica of all its keys, if one was chosen.
    replica: Option<Arc<Node>>,
    /// The position of each entry in the caller's list.
    places: Vec<usize>,
    entries: Vec<E>,
    bytes: usize,
}

/// Splits entries into batches. Unless one node is a replica of all, it also splits by replica if that pays.
fn plan<K: Kind>(shared: &Shared, kind: &K, entries: Vec<K::Entry>) -> Vec<Batch<K::Entry>> {
    let hops = entries.len() + entries.iter().map(K::bytes).sum::<usize>() / BYTES_PER_HOP;
    let guard = shared.router.as_ref().map(Router::routes);
    let routes = guard.as_deref().and_then(Option::as_ref);
    let nodes = routes.map_or(0, Routes::node_count);
    let routes = routes.filter(|_| nodes > 0);
    let (turn, now) = (rand::random(), shared.nodes.now());
    let bytes_max = shared.batch_bytes.load(Relaxed);
    // The items of a group have one routing key.
    let mut previous = None;
    let keys = entries.iter().map(|entry| kind.routing_key(entry));
    let keys = keys.filter(|key| previous.replace(*key) != Some(*key));
    if let Some(replica) = routes.and_then(|it| it.common_replica(keys, turn, now)) {
        return split::<K>(entries, bytes_max, |_| Some(replica.clone()));
    }
    let routes = routes.filter(|_| hops >= KEYS_PER_REPLICA_MIN * nodes);
    split::<K>(entries, bytes_max, |entry| routes?.replica(kind.routing_key(entry), turn, now))
}

/// Batches within the limits, each for one replica, in the order of their first entries.
fn split<K: Kind>(
    entries: Vec<K::Entry>,
    bytes_max: usize,
    replica_of: impl Fn(&K::Entry) -> Option<Arc<Node>>,
) -> Vec<Batch<K::Entry>> {
    let mut batches: Vec<Batch<K::Entry>> = Vec::new();
    // The index of each replica's last batch.
    let mut last = FxHashMap::<_, usize>::default();
    for (place, entry) in entries.into_iter().enumerate() {
        let (replica, bytes) = (replica_of(&entry), K::bytes(&entry));
        let at = last.entry(replica.as_ref().map(Arc::as_ptr)).or_insert(batches.len());
        let fits = |it: &Batch<K::Entry>| it.entries.len() < KEYS && it.bytes + bytes <= bytes_max;
        if !batches.get(*at).is_some_and(fits) {
            *at = batches.len();
            batches.push(Batch { replica, places: vec![], entries: vec![], bytes: 0 });
        }
        let batch = &mut batches[*at];
        batch.places.push(place);
        batch.entries.push(entry);
        batch.bytes += bytes;
    }
    batches
}

/// An entry that has no result yet.
struct Open<E> {
    at: usize,
    entry: E,
    attempts: u32,
    outcome_unknown: bool,
    /// The most informative error so far.
    told: Option<Error>,
}

/// Runs one batch until every entry has its result.
async fn run<K: Kind>(
    client: &Client,
    kind: &K,
    mut replica: Option<Arc<Node>>,
    entries: Vec<K::Entry>,
    until: Instant,
) -> Vec<Result<K::Answer, Error>> {
    let mut results: Vec<Option<Result<K::Answer, Error>>> = entries.iter().map(|_| None).collect();
    let open = |(at, entry)| Open { at, entry, attempts: 0, outcome_unknown: false, told: None };
    let mut open: Vec<Open<K::Entry>> = entries.into_iter().enumerate().map(open).collect();
    // `halves` holds the entries that wait their turn after a batch was split for its size.
    let (mut rounds, mut asked, mut halves) = (0, Vec::new(), Vec::new());
    // An attempt with an unknown outcome can start until `starts_until`, and could undo the caller's next write.
    let (mut starts_until, mut start_time_min) = (None, Duration::ZERO);
    while !open.is_empty() {
        let began = Instant::now();
        let request = kind.request(open.iter().map(|open| open.entry.clone()).collect());
        let preference = Preference { replica: replica.as_ref(), asked: &asked, start_time_min };
        let tried =
            call::run(client, preference, K::METHOD, request, K::EFFECT, until, &K::send).await;
        let tried = tried.map(K::outcomes);
        starts_until = starts_until.max(tried.starts_until);
        // A batch that is too large uses up no round. The client also limits later batches to half of its size.
        if open.len() > 1
            && tried.answer.as_ref().is_err_and(|it| it.reason() == proto::REQUEST_TOO_LARGE)
        {
            let bytes: usize = open.iter().map(|it| K::bytes(&it.entry)).sum();
            client.shared.batch_bytes.fetch_min(bytes / 2, Relaxed);
            open.iter_mut().for_each(|it| it.outcome_unknown |= tried.outcome_unknown);
            halves.push(open.split_off(open.len() / 2));
            continue;
        }
        rounds += 1;
        let (options, pause) = (&client.shared.options, PAUSE * (1 << (rounds - 1).min(5)));
        let has_attempts = rounds < options.attempts;
        let pause = if has_attempts { pause } else { call::QUORUM_PAUSE_MAX };
        let spare = call::time_until(until).saturating_sub(pause);
        // A key is retried while attempts and time are left. If it only lacks a quorum, time alone limits that.
        let again = |error: &Error| {
            (has_attempts && !spare.is_zero())
                || (call::waits_out(error, options) && spare > call::FURTHER_MIN)
        };
        asked.push(tried.node.clone());
        let before = open.len();
        let retries =
            |error: &Error| again(error) && !client.leaves_to_throttle(error, asked.len());
        if has_key_error(&tried, |it| it.reason == OUT_OF_TIME) {
            start_time_min = start_time_min.max(call::start_time_after(began.elapsed()));
        }
        let is_in_doubt = has_key_error(&tried, |it| !it.outcome_known);
        let in_doubt = tried.last_start_by.filter(|_| is_in_doubt);
        open = settle::<K>(open, tried, retries, &mut results);
        // A key that is left in doubt may yet succeed, in the next round or through the throttle.
        if !open.is_empty() || client.throttle.is_some() {
            starts_until = starts_until.max(in_doubt);
        }
        if open.iter().all(|open| open.attempts == 0) && open.len() < before {
            // The remaining keys only lacked room in the response, so this round does not count as an attempt.
            rounds -= 1;
        } else if !open.is_empty() {
            // A retry goes to any node, because whatever has cut off this replica may have cut off the others.
            replica = None;
            tokio::time::sleep(pause).await;
        }
        if open.is_empty() {
            (open, rounds) = (halves.pop().unwrap_or_default(), 0);
        }
    }
    let has_succeeded = results.iter().flatten().any(Result::is_ok);
    client.outlive_attempts(starts_until, has_succeeded).await;
    let none = || Err(Error::invalid("the entry was not sent".to_owned()));
    results.into_iter().map(|result| result.unwrap_or_else(none)).collect()
}

fn has_key_error<A>(tried: &Tried<Vec<Outcome<A>>>, is_it: fn(&proto::KeyError) -> bool) -> bool {
    tried.answer.iter().flatten().filter_map(|it| it.as_ref().err()).any(is_it)
}

/// Gives entries their results; returns those that are to be tried again.
fn settle<K: Kind>(
    open: Vec<Open<K::Entry>>,
    tried: Tried<Vec<Outcome<K::Answer>>>,
    retries: impl Fn(&Error) -> bool,
    results: &mut [Option<Result<K::Answer, Error>>],
) -> Vec<Open<K::Entry>> {
    let Tried { answer, node, attempts, outcome_unknown, .. } = tried;
    let outcomes = match answer {
        Ok(outcomes) if outcomes.len() == open.len() => outcomes,
        Ok(outcomes) => {
            let (got, asked) = (outcomes.len(), open.len());
            let told = format!("the node returned {got} results for {asked} keys");
            let error = Error::from_status(Status::internal(told), &node.address, true);
            return fail_all(open, &error, results);
        }
        Err(error) => return fail_all(open, &error, results),
    };
    let mut left = Vec::new();
    for (mut entry, outcome) in open.into_iter().zip(outcomes) {
        entry.outcome_unknown |= outcome_unknown;
        let error = match outcome {
            Ok(answer) => {
                results[entry.at] = Some(Ok(answer));
                continue;
            }
            Err(error) if error.reason == ANSWER_FULL => {
                left.push(entry);
                continue;
            }
            Err(error) => error,
        };
        let error = Error::from_key_error(error, &node.address, K::EFFECT == Effect::Writes);
        node.note_error(&error);
        entry.attempts += attempts;
        entry.outcome_unknown |= !error.outcome_is_known();
        // An error that no other node would change is final, and replaces those of earlier attempts.
        let settled = !error.worth_another_node();
        let mut error = if settled { error } else { error.or_more_telling(entry.told.take()) };
        error.note_attempts(entry.attempts, entry.outcome_unknown);
        if !settled && retries(&error) {
            entry.told = Some(error);
            left.push(entry);
        } else {
            results[entry.at] = Some(Err(error));
        }
    }
    left
}

fn fail_all<E, A>(
    open: Vec<Open<E>>,
    error: &Error,
    results: &mut [Option<Result<A, Error>>],
) -> Vec<Open<E>> {
    for entry in open {
        let unknown = entry.outcome_unknown || !error.outcome_is_known();
        let attempts = entry.attempts + error.attempts();
        let settled = !error.worth_another_node();
        let error = error.clone();
        let mut error = if settled { error } else { error.or_more_telling(entry.told) };
        error.note_attempts(attempts, unknown);
        results[entry.at] = Some(Err(error));
    }
    vec![]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_the_throttle_does_not_move_an_expiry() {
        let left = |ttl_ms| {
            let mut entry = proto::BatchSetEntry { ttl_ms, ..Default::default() };
            Sets::deduct_wait(&mut entry, Duration::from_millis(300));
            entry.ttl_ms
        };
        assert_eq!([0, 100, 1000].map(left), [0, 1, 700]);
    }

    #[test]
    fn batches_keep_to_their_limits_and_to_the_order() {
        let sizes = |sizes: &[usize]| {
            let entry = |(at, size): (usize, &usize)| {
                SetEntry::set(at.to_string(), vec![0; *size]).into_proto().unwrap()
            };
            let entries = sizes.iter().enumerate().map(entry).collect();
            split::<Sets>(entries, BYTES, |_| None)
                .iter()
                .map(|it| it.entries.len())
                .collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[]), [0; 0]);
        assert_eq!(sizes(&[1; 600]), [KEYS, KEYS, 88]);
        assert_eq!(sizes(&[BYTES / 2, BYTES / 3, BYTES / 3, 1]), [2, 2]);
        assert_eq!(sizes(&[1, 3 * BYTES, 1, 1]), [1, 1, 2], "what is too large goes alone");
        let keys = (0..600).map(|i| Bytes::from(i.to_string()));
        let batches = split::<Gets>(keys.clone().collect(), BYTES, |_| None);
        assert!(batches.into_iter().flat_map(|batch| batch.entries).eq(keys));
    }
}
