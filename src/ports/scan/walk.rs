//! Streams the pages of a scan to a gRPC client, in messages that each carry a page token.
//!
//! A scan holds at most two messages besides its pages, and ends if the client stops reading.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::sync::mpsc::{self, error::SendTimeoutError};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::groups::Groups;
use super::pager::{Gap, Order, Page, Position, Selection};
use super::show::{Scope, Show};
use super::token::{self, PageToken};
use crate::base::types::{ClusterId, Key, Partition, Wall};
use crate::ports::admission::gate::{Gate, Place};
use crate::ports::error;
use crate::ports::node::DataPath;
use crate::ports::request::{self, Fields};
use crate::ports::settings::Settings;
use crate::ports::timer::Timer;
use crate::ports::trace::Traced;
use crate::proto;
use crate::protocol::model::quorum::Consistency;
use crate::protocol::model::record::Record;
use crate::protocol::model::register::SnapshotId;

/// A message is sent once it has this many bytes, or after this time so that progress can be shown.
const MESSAGE_DUE: (usize, Duration) = (256 << 10, Duration::from_millis(250));
/// The same for a scan with a prefix, whose few keys should arrive in one message. With one more
/// page, that message stays below the 4 MiB that gRPC clients accept by default.
const PREFIX_MESSAGE_DUE: (usize, Duration) = (704 << 10, Duration::from_millis(500));

type Sender = mpsc::Sender<Result<proto::ScanResponse, Status>>;

/// A walk, and where it stands.
pub(crate) struct Walk {
    selection: Selection,
    show: Show,
    cluster: ClusterId,
    /// The position after the entries that were gathered.
    position: Position,
    /// The snapshot that the position lies in.
    snapshot: Option<SnapshotId>,
    /// The position in the last message.
    sent: Position,
    /// How long a client may take nothing.
    patience: Duration,
    /// When the client's own deadline is, if it has set one.
    until: Option<Instant>,
    /// In a partial scan, the gaps since the last message.
    gaps: Option<proto::PartialScanPage>,
    /// Whether each token is wrapped in a report on register groups.
    reports_groups: bool,
    timer: Timer,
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
    pub(crate) fn new(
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
            Scope::Registers { database: Some(database), .. } => {
                let key = fields.register_key(database, &message.prefix);
                key.map(|key| key.stored().bytes().clone())
            }
            Scope::Registers { database: None, .. } => Some(Bytes::new()),
        };
        let prefix_hash = token::prefix_hash(prefix.as_deref().unwrap_or_default());
        let consistency = fields.consistency(message.consistency);
        let start = match message.page_token {
            token if token.is_empty() => Some((Partition(0), Bytes::new(), None)),
            token => match PageToken::decode(token, cluster, prefix_hash, partitions) {
                Ok(token) => Some((token.partition, token.after, token.snapshot)),
                Err(error) => fields.refuse("page_token", error.to_string()),
            },
        };
        let (Some(prefix), Some(consistency), Some((at, after, snapshot))) =
            (prefix, consistency, start)
        else {
            return Err(fields.into_status());
        };
        let asked = metadata.contains_key("grpc-timeout");
        let whole = || Instant::now() + request::timeout(metadata, Duration::from_hours(24));
        let until = asked.then(whole);
        let proto::ScanRequest {
            keys_only, all_siblings, latest, skip_overruled, contexts, ..
        } = message;
        let show =
            Show { scope, cluster, keys_only, all_siblings, latest, skip_overruled, contexts };
        let is_partial = metadata.get(proto::ALLOW_PARTIAL).is_some_and(|value| value == "true");
        let reports_groups = scope != Scope::Keys
            && consistency != Consistency::One
            && metadata.get(proto::GROUP_REPORTS).is_some_and(|value| value == "true");
        let selection = Selection {
            registers: scope != Scope::Keys,
            prefix,
            values: !keys_only,
            consistency,
            partial: is_partial,
            order: Order::Sorted,
            timeout: settings.request_timeout,
            partitions,
            within: None,
        };
        let position = Position { partition: at, after };
        Ok(Self {
            selection,
            show,
            cluster,
            sent: position.clone(),
            position,
            snapshot,
            patience: settings.scan_patience,
            until,
            gaps: is_partial.then(proto::PartialScanPage::default),
            reports_groups,
            timer: Timer::default(),
        })
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.gaps.is_some()
    }

    pub(crate) fn reports_groups(&self) -> bool {
        self.reports_groups
    }

    /// Walks in a task of its own, which ends when the client goes, or takes nothing any more.
    pub(crate) fn start<B: DataPath>(
        mut self,
        backend: B,
        place: Place<Arc<Gate>>,
        traced: Traced,
        timer: Timer,
    ) -> ReceiverStream<Result<proto::ScanResponse, Status>> {
        self.timer = timer;
        count(&backend);
        // Room for a message, and for the status at the end: it never waits for the client.
        let (sender, receiver) = mpsc::channel(2);
        let task = async move {
            let Ok(last) = sender.clone().reserve_owned().await else { return };
            let gone = sender.clone();
            let ended = tokio::select! {
                ended = self.walk(&backend, &sender) => ended,
                () = gone.closed() => Err(End::Gone),
            };
            drop(place);
            let answer = match ended {
                Ok(()) => Ok(()),
                Err(End::Failed(status)) => Err(status),
                // Nobody needs to know; the span is told as cancelled.
                Err(End::Gone) => return,
            };
            self.timer.note(answer.as_ref().err());
            traced.end(&answer);
            if let Err(status) = answer {
                last.send(Err(status));
            }
        };
        tokio::spawn(task.boxed());
        ReceiverStream::new(receiver)
    }

    async fn walk<B: DataPath>(&mut self, backend: &B, sender: &Sender) -> Result<(), End> {
        let mut gathered = Gathered::new();
        let (selection, position) = (self.selection.clone(), self.position.clone());
        let goes_on = self.reports_groups
            || matches!(self.show.scope, Scope::Registers { allows_torn: true, .. });
        let mut pager =
            Groups::resume(backend.clone(), selection, position, self.snapshot, goes_on);
        let ended = loop {
            let page = match pager.next().await {
                Ok(Some(page)) => page,
                ended => break ended.map(drop),
            };
            if self.until.is_some_and(|until| Instant::now() >= until) {
                break Err(error::out_of_time("scan"));
            }
            let was_inside = self.snapshot.is_some();
            (self.position, self.snapshot) = pager.position();
            self.gather(backend, page, &mut gathered);
            // The end of a snapshot is where a backup can take a checkpoint.
            let is_due = self.is_due(&gathered) || was_inside && self.snapshot.is_none();
            if is_due && !self.has_ended() && !(self.reports_groups && pager.is_inside_turn()) {
                self.send(&mut gathered, pager.take_report(), sender).await?;
                count(backend);
            }
        };
        // Before an error, a message that says nothing new would pass for progress.
        if ended.is_ok() || self.sent != self.position {
            self.send(&mut gathered, pager.take_report(), sender).await?;
        }
        ended.map_err(End::Failed)
    }

    fn gather(&mut self, backend: &impl DataPath, page: Page, gathered: &mut Gathered) {
        if let (Some(gaps), Some(gap)) = (&mut self.gaps, page.gap) {
            let list = match gap {
                Gap::Incomplete => &mut gaps.incomplete,
                Gap::Missing => &mut gaps.missing,
            };
            list.push(page.partition.0.into());
            list.dedup();
        }
        // The pager has already judged the expiry of registers.
        let now = if self.selection.registers { Wall(0) } else { backend.expiry_time() };
        gathered.add(page.entries, self.show, now);
    }

    fn has_ended(&self) -> bool {
        self.position.partition.0 >= self.selection.partitions
    }

    fn is_due(&self, gathered: &Gathered) -> bool {
        let (bytes, time) =
            if self.selection.prefix.is_empty() { MESSAGE_DUE } else { PREFIX_MESSAGE_DUE };
        gathered.bytes >= bytes || gathered.since.elapsed() >= time
    }

    /// Sends what was gathered, with the token of where the walk stands.
    async fn send(
        &mut self,
        gathered: &mut Gathered,
        mut report: proto::RegisterScanPage,
        sender: &Sender,
    ) -> Result<(), End> {
        let Position { partition, after } = self.position.clone();
        let token = PageToken {
            cluster: self.cluster,
            prefix: token::prefix_hash(&self.selection.prefix),
            partition,
            // The caller may have no right to see a key outside the prefix.
            after: if after < self.selection.prefix { Bytes::new() } else { after },
            snapshot: self.snapshot,
        };
        let mut page_token = if self.has_ended() { Bytes::new() } else { token.encode() };
        if let Some(gaps) = self.gaps.as_mut().map(std::mem::take) {
            page_token = proto::PartialScanPage { page_token, ..gaps }.encode_to_vec().into();
        }
        report.is_inside_snapshot = self.snapshot.is_some();
        if self.reports_groups {
            page_token = proto::RegisterScanPage { page_token, ..report }.encode_to_vec().into();
        }
        let message = proto::ScanResponse {
            entries: std::mem::take(&mut gathered.entries),
            page_token,
            partitions_done: u32::from(partition.0),
            partitions_total: u32::from(self.selection.partitions),
        };
        *gathered = Gathered::new();
        self.sent = self.position.clone();
        // A client may stop reading once it has what it needs.
        self.timer.note(None);
        match self.timer.excluding(sender.send_timeout(Ok(message), self.patience)).await {
            Ok(()) => Ok(()),
            Err(SendTimeoutError::Timeout(_)) => Err(End::Failed(error::not_read(self.patience))),
            Err(SendTimeoutError::Closed(_)) => Err(End::Gone),
        }
    }
}

/// Counts the start of a message for `coterie top`, so that a long scan shows while it runs.
fn count(backend: &impl DataPath) {
    backend.traffic().count_keyless(std::time::Instant::now());
}

impl Gathered {
    fn new() -> Self {
        Self { entries: vec![], bytes: 0, since: Instant::now() }
    }

    fn add(&mut self, entries: Vec<(Key, Record)>, show: Show, now: Wall) {
        for (key, record) in entries {
            if let Some(entry) = show.entry(&key, &record, now) {
                self.bytes += entry.encoded_len();
                self.entries.push(entry);
            }
        }
    }
}
