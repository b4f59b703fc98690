//! Walking all keys: partition by partition, each merged from R homes, in order.
//!
//! ```text
//!  first pages of the next partitions, asked for ahead ──▶ │p│p+1│p+2│…│ ──▶ further pages of p
//!                                                                              │ live winners
//!  client ◀── one message at a time, when it wants one ◀── gathered ◀──────────┘ with the prefix
//! ```
//!
//! A scan with a prefix skips the partitions that its [`Plan`] finds empty.
//!
//! What is held is bounded: a page for each partition that is read ahead, and two messages. So is the time for which it is
//! held: a client that takes nothing is not waited for without end.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::sync::mpsc::{self, error::SendTimeoutError};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::backend::Backend;
use super::error;
use super::gate::{Gate, Place};
use super::request::{self, Fields};
use super::scan_plan::{PAGE_BYTES, Plan, SMALL_RECORD_BYTES, next_page};
use super::settings::Settings;
use super::token::{self, PageToken};
use super::trace::Traced;
use crate::proto;
use crate::protocol::context::Context;
use crate::protocol::op::{Action, Failure, Reason};
use crate::protocol::quorum::Consistency;
use crate::protocol::record::{Record, Sibling};
use crate::protocol::register::{RegisterKey, State};
use crate::protocol::scan::{ProbeQuery, ScanFilter, ScanQuery};
use crate::protocol::step::MergedPage;
use crate::types::{ClusterId, KEY_BYTES_MAX, Key, Partition, Wall};

/// Partitions that are asked for ahead of the one that is being walked.
const AHEAD: usize = 8;
/// A message is sent once it has this many bytes, or after this time so that progress can be shown.
const MESSAGE_DUE: (usize, Duration) = (256 << 10, Duration::from_millis(250));
/// The same for a scan with a prefix, whose few keys should arrive in one message. With one more
/// page, that message stays below the 4 MiB that gRPC clients accept by default.
const PREFIX_MESSAGE_DUE: (usize, Duration) = (704 << 10, Duration::from_millis(500));

type Sender = mpsc::Sender<Result<proto::ScanResponse, Status>>;
/// A page, and whether R replicas contributed to it.
type Read = Result<(MergedPage, bool), Failure>;
type Ahead = VecDeque<(Partition, JoinHandle<Read>)>;

/// Which keys a scan lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Keys,
    /// Those of one database, or of all. The prefix must be empty for all, because the database comes
    /// first in a stored key. Read the entries with [`register_entry`].
    Registers(Option<u32>),
}

/// A walk, and where it stands.
pub(super) struct Walk {
    prefix: Bytes,
    show: Show,
    consistency: Consistency,
    cluster: ClusterId,
    partitions: u16,
    at: Partition,
    after: Bytes,
    /// Where the walk stood when the client was last told.
    told: (Partition, Bytes),
    /// The longest that a page may take.
    limit: Duration,
    /// How long a client may take nothing.
    patience: Duration,
    /// When the client's own deadline is, if it has set one.
    until: Option<Instant>,
    /// In a partial scan, the gaps since the last message.
    gaps: Option<proto::PartialScanPage>,
}

/// What is shown of each key, beside its name.
#[derive(Clone, Copy)]
struct Show {
    scope: Scope,
    values: bool,
    all_siblings: bool,
    /// For contexts: the cluster that they are of.
    contexts: Option<ClusterId>,
}

/// The message that is being put together.
struct Gathered {
    entries: Vec<proto::ScanEntry>,
    bytes: usize,
    since: Instant,
}

/// Why a walk ends before its end.
enum End {
    /// The client has gone.
    Gone,
    Failed(Status),
}

impl Walk {
    pub(super) fn new(
        message: proto::ScanRequest,
        scope: Scope,
        metadata: &MetadataMap,
        cluster: ClusterId,
        partitions: u16,
        settings: &Settings,
    ) -> Result<Self, Status> {
        let mut fields = Fields::default();
        let prefix = match scope {
            Scope::Keys => fields.prefix(message.prefix),
            Scope::Registers(Some(database)) => {
                let key = fields.register_key(database, &message.prefix);
                key.map(|key| key.stored().bytes().clone())
            }
            Scope::Registers(None) => Some(Bytes::new()),
        };
        let prefix_hash = token::prefix_hash(prefix.as_deref().unwrap_or_default());
        let consistency = fields.consistency(message.consistency);
        let start = match message.page_token {
            token if token.is_empty() => Some((Partition(0), Bytes::new())),
            token => match PageToken::decode(token, cluster, prefix_hash, partitions) {
                Ok(token) => Some((token.partition, token.after)),
                Err(error) => fields.refuse("page_token", error.to_string()),
            },
        };
        let (Some(prefix), Some(consistency), Some((at, after))) = (prefix, consistency, start)
        else {
            return Err(fields.into_status());
        };
        let asked = metadata.contains_key("grpc-timeout");
        let whole = || Instant::now() + request::timeout(metadata, Duration::from_secs(86_400));
        let until = asked.then(whole);
        let show = Show {
            scope,
            values: !message.keys_only,
            all_siblings: message.all_siblings,
            contexts: message.contexts.then_some(cluster),
        };
        let is_partial = metadata.get(proto::ALLOW_PARTIAL).is_some_and(|value| value == "true");
        let told = (at, after.clone());
        let (limit, patience) = (settings.request_timeout, settings.scan_patience);
        Ok(Self {
            prefix,
            show,
            consistency,
            cluster,
            partitions,
            at,
            after,
            told,
            limit,
            patience,
            until,
            gaps: is_partial.then(proto::PartialScanPage::default),
        })
    }

    pub(super) fn is_partial(&self) -> bool {
        self.gaps.is_some()
    }

    /// Walks in a task of its own, which ends when the client goes, or takes nothing any more.
    pub(super) fn start<B: Backend>(
        mut self,
        backend: B,
        place: Place<Arc<Gate>>,
        traced: Traced,
    ) -> ReceiverStream<Result<proto::ScanResponse, Status>> {
        // Room for a message, and for the status at the end: it never waits for the client.
        let (sender, receiver) = mpsc::channel(2);
        let task = async move {
            let Ok(last) = sender.clone().reserve_owned().await else { return };
            let mut ahead = Ahead::new();
            let gone = sender.clone();
            let ended = tokio::select! {
                ended = self.walk(&backend, &mut ahead, &sender) => ended,
                () = gone.closed() => Err(End::Gone),
            };
            for (_, page) in &ahead {
                page.abort();
            }
            drop(place);
            let answer = match ended {
                Ok(()) => Ok(()),
                Err(End::Failed(status)) => Err(status),
                // Nobody needs to know; the span is told as cancelled.
                Err(End::Gone) => return,
            };
            traced.end(&answer);
            if let Err(status) = answer {
                last.send(Err(status));
            }
        };
        tokio::spawn(task.boxed());
        ReceiverStream::new(receiver)
    }

    async fn walk<B: Backend>(
        &mut self,
        backend: &B,
        ahead: &mut Ahead,
        sender: &Sender,
    ) -> Result<(), End> {
        let mut gathered = Gathered::new();
        let mut plan = Plan::new(self.at.0..self.partitions, !self.prefix.is_empty());
        while self.at.0 < self.partitions {
            if self.is_due(&gathered) {
                self.send(&mut gathered, sender).await?;
            }
            if let Some(window) = plan.due_probe().filter(|_| ahead.is_empty()) {
                plan.note_probe(window.end, self.probe(backend, window).await);
            }
            while ahead.len() < AHEAD
                && let Some(partition) = plan.next_read()
            {
                let after = if partition == self.at { self.after.clone() } else { Bytes::new() };
                ahead.push_back((partition, tokio::spawn(self.page(backend, partition, after))));
            }
            let Some((partition, first)) = ahead.pop_front() else {
                self.skip_to(plan.position());
                continue;
            };
            self.skip_to(partition);
            let walked = match first.await {
                Ok(first) => {
                    plan.note_read(first.as_ref().is_ok_and(|(page, _)| page.entries.is_empty()));
                    self.partition(backend, first, &mut gathered, sender).await
                }
                Err(_) => Err(End::Failed(error::defect("a scan page was never completed"))),
            };
            if let Err(end) = walked {
                // A page that says nothing new would pass for progress.
                if !gathered.entries.is_empty() || self.told != (self.at, self.after.clone()) {
                    self.send(&mut gathered, sender).await?;
                }
                return Err(end);
            }
            self.skip_to(ahead.front().map_or(plan.position(), |(next, _)| *next));
        }
        self.send(&mut gathered, sender).await
    }

    /// Moves to the start of a later partition.
    fn skip_to(&mut self, partition: Partition) {
        if partition > self.at {
            (self.at, self.after) = (partition, Bytes::new());
        }
    }

    /// The partitions of a window that have no key with the prefix.
    async fn probe<B: Backend>(&self, backend: &B, partitions: Range<u16>) -> Vec<Partition> {
        let (prefix, consistency) = (self.prefix.clone(), self.consistency);
        // Most of the time is left for reading the partitions that the probe could not decide.
        let stored = |index| self.show.scope.partition(Partition(index)).0;
        let partitions = stored(partitions.start)..stored(partitions.end);
        let query = ProbeQuery { partitions, prefix, consistency };
        let empty = backend.empty_partitions(query, self.limit / 4).await;
        empty.into_iter().map(Partition::ordinary).collect()
    }

    fn is_due(&self, gathered: &Gathered) -> bool {
        let (bytes, time) = if self.prefix.is_empty() { MESSAGE_DUE } else { PREFIX_MESSAGE_DUE };
        gathered.bytes >= bytes || gathered.since.elapsed() >= time
    }

    /// Walks the pages of one partition.
    async fn partition<B: Backend>(
        &mut self,
        backend: &B,
        first: Read,
        gathered: &mut Gathered,
        sender: &Sender,
    ) -> Result<(), End> {
        let mut page = first;
        loop {
            if self.until.is_some_and(|until| Instant::now() >= until) {
                return Err(End::Failed(error::out_of_time("scan")));
            }
            let MergedPage { entries, next } =
                self.note_gap(page).map_err(|failure| End::Failed(refused(backend, &failure)))?;
            let now = match backend.expiry_time() {
                // A lone survivor has nobody to verify its clock with.
                Wall(0) if self.is_partial() => Wall(crate::health::now_ms()),
                now => now,
            };
            gathered.add(entries, &self.prefix, self.show, now);
            let next = next_page(next, &self.after, &self.prefix).map_err(End::Failed)?;
            let Some(next) = next else { return Ok(()) };
            self.after = next;
            if self.is_due(gathered) {
                self.send(gathered, sender).await?;
            }
            page = self.page(backend, self.at, self.after.clone()).await;
        }
    }

    /// In a partial scan, records a page that too few replicas served. If none did, the partition ends.
    fn note_gap(&mut self, read: Read) -> Result<MergedPage, Failure> {
        let Some(gaps) = &mut self.gaps else { return Ok(read?.0) };
        let (page, list) = match read {
            Ok((page, true)) => return Ok(page),
            Ok((page, false)) => (page, &mut gaps.incomplete),
            Err(failure) if failure.reason != Reason::QuorumNotReached => return Err(failure),
            Err(_) if self.after.is_empty() => (MergedPage::default(), &mut gaps.missing),
            Err(_) => (MergedPage::default(), &mut gaps.incomplete),
        };
        list.push(self.at.0.into());
        list.dedup();
        Ok(page)
    }

    fn page<B: Backend>(
        &self,
        backend: &B,
        partition: Partition,
        after: Bytes,
    ) -> impl Future<Output = Read> + Send + use<B> {
        let omit_values_above = (!self.show.values).then_some(SMALL_RECORD_BYTES);
        let query = ScanQuery {
            partition: self.show.scope.partition(partition),
            // For replicas that do not apply the filter.
            after: after.max(just_before(&self.prefix)),
            bytes_max: PAGE_BYTES,
            consistency: self.consistency,
            partial: self.is_partial(),
            filter: ScanFilter { prefix: self.prefix.clone(), omit_values_above },
        };
        let (backend, limit) = (backend.clone(), self.limit);
        async move { backend.scan_filtered(query, limit).await }
    }

    /// Sends what was gathered, with the token of where the walk stands.
    async fn send(&mut self, gathered: &mut Gathered, sender: &Sender) -> Result<(), End> {
        let ended = self.at.0 >= self.partitions;
        let token = PageToken {
            cluster: self.cluster,
            prefix: token::prefix_hash(&self.prefix),
            partition: self.at,
            // The caller may have no right to see a key outside the prefix.
            after: if self.after < self.prefix { Bytes::new() } else { self.after.clone() },
        };
        let mut page_token = if ended { Bytes::new() } else { token.encode() };
        if let Some(gaps) = self.gaps.as_mut().map(std::mem::take) {
            page_token = proto::PartialScanPage { page_token, ..gaps }.encode_to_vec().into();
        }
        let message = proto::ScanResponse {
            entries: std::mem::take(&mut gathered.entries),
            page_token,
            partitions_done: u32::from(self.at.0),
            partitions_total: u32::from(self.partitions),
        };
        *gathered = Gathered::new();
        self.told = (self.at, self.after.clone());
        match sender.send_timeout(Ok(message), self.patience).await {
            Ok(()) => Ok(()),
            Err(SendTimeoutError::Timeout(_)) => Err(End::Failed(error::not_read(self.patience))),
            Err(SendTimeoutError::Closed(_)) => Err(End::Gone),
        }
    }
}

/// A position before every key with `prefix`, and after nearly all smaller keys.
fn just_before(prefix: &[u8]) -> Bytes {
    let mut position = prefix.to_vec();
    if let Some(smaller) = position.pop().and_then(|last| last.checked_sub(1)) {
        position.push(smaller);
        position.resize((position.len() + 8).min(KEY_BYTES_MAX), 0xff);
    }
    position.into()
}

/// Why there is no page. A walk begins only where the cluster is known: a worker that then speaks of none does not serve yet, or
/// no longer.
fn refused(backend: &impl Backend, failure: &Failure) -> Status {
    if failure.reason != Reason::NotFounded {
        return error::failed(failure, &Action::Get);
    }
    let because = backend.status().not_ready;
    error::not_serving(because.as_deref().unwrap_or("it is starting or stopping"))
}

impl Scope {
    fn partition(self, arc: Partition) -> Partition {
        match self {
            Self::Keys => arc,
            Self::Registers(_) => arc.registers(),
        }
    }
}

impl Show {
    /// None if the key is absent to readers.
    fn entry(self, key: &Key, record: &Record, now: Wall) -> Option<proto::ScanEntry> {
        let visible = record.visible(now);
        let winner = visible.last()?;
        let value = |sibling: &Sibling| {
            sibling.value().filter(|_| self.values).cloned().unwrap_or_default()
        };
        let sibling = |sibling: &&Sibling| proto::Sibling {
            value: value(sibling),
            written_ms: sibling.dot.stamp.wall().0,
            expires_ms: sibling.expiry.map_or(0, |expiry| expiry.0),
        };
        let context = self.contexts.map(|cluster| {
            let partial = !self.all_siblings && visible.len() > 1;
            Context { cluster, key_hash: key.hash(), partial, seen: record.seen().clone() }
        });
        let all = if self.all_siblings { &visible[..] } else { &[] };
        let (key, context) = match self.scope {
            Scope::Keys => {
                (key.bytes().clone(), context.map(|context| context.encode()).unwrap_or_default())
            }
            Scope::Registers(_) => {
                let (key, state) = (RegisterKey::from_stored(key.clone())?, State::of(record));
                let about = [key.database(), state.value.as_ref()?.kind];
                (key.name(), [&state.version().to_le_bytes()[..], &about].concat().into())
            }
        };
        Some(proto::ScanEntry {
            key,
            value: value(winner),
            siblings: u32::try_from(visible.len() - 1).unwrap_or(u32::MAX),
            context,
            expires_ms: winner.expiry.map_or(0, |expiry| expiry.0),
            all: all.iter().rev().map(sibling).collect(),
        })
    }
}

/// Converts an entry of a register scan, whose context holds the version, the database and the type.
pub(super) fn register_entry(entry: proto::ScanEntry) -> proto::RegisterEntry {
    let proto::ScanEntry { key, value, context, expires_ms, .. } = entry;
    let [version @ .., database, kind] = <[u8; 10]>::try_from(&context[..]).unwrap_or_default();
    let (version, database) = (u64::from_le_bytes(version), database.into());
    proto::RegisterEntry { key, value, version, expires_ms, r#type: kind.into(), database }
}

impl Gathered {
    fn new() -> Self {
        Self { entries: vec![], bytes: 0, since: Instant::now() }
    }

    fn add(&mut self, entries: Vec<(Key, Record)>, prefix: &[u8], show: Show, now: Wall) {
        for (key, record) in entries {
            if !key.bytes().starts_with(prefix) {
                continue;
            }
            if let Some(entry) = show.entry(&key, &record, now) {
                self.bytes += entry.encoded_len();
                self.entries.push(entry);
            }
        }
    }
}
