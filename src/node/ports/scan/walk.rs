//! Streams the pages of a scan to a gRPC client, in messages that each carry a page token.
//!
//! A scan holds at most two messages besides its pages, and ends if the client stops reading.
//!
//! A scan reads either in key order or partition by partition. A register scan whose client has not asked for key order
//! can do both. It first reads in key order, and skips the registers with a hash tag (`{...}` in the name). Those can
//! change together in a transaction, and only a read of their partition shows them at one instant. If it has skipped
//! any, it then reads the partitions, and returns only the registers with a tag.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::{ClusterId, Key, Partition, Wall};
use coterie_proto as proto;
use coterie_protocol::model::Consistency;
use coterie_protocol::model::register::SnapshotId;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::sync::mpsc::{self};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::instants::Instants;
use super::order::{KeyOrder, ScanStage};
use super::pager::{Gap, Order, Page, Position, Selection};
use super::show::{Scope, Show};
use super::sorted::{Sorted, has_tag};
use super::token::{PageToken, TokenError};
use crate::ports::admission::gate::{Gate, GatePermit};
use crate::ports::error;
use crate::ports::node::DataPath;
use crate::ports::request::{self, Fields};
use crate::ports::settings::Settings;
use crate::ports::timer::Timer;
use crate::ports::trace::Traced;

/// A message is sent once it has this many bytes, or after this time so that progress can be shown.
const MESSAGE_DUE: (usize, Duration) = (256 << 10, Duration::from_millis(250));
/// The same for a scan with a prefix, whose few keys should arrive in one message. With one more
/// page, that message stays below the 4 MiB that gRPC clients accept by default.
const PREFIX_MESSAGE_DUE: (usize, Duration) = (704 << 10, Duration::from_millis(500));

type Sender = mpsc::Sender<Result<proto::ScanResponse, Status>>;

/// The state of one scan call. A page token lets a later call continue it, on any node.
pub(crate) struct Walk {
    selection: Selection,
    show: Show,
    cluster: ClusterId,
    order: KeyOrder,
    stage: ScanStage,
    /// How many more entries it may return, if it has a limit.
    left: Option<u32>,
    /// The position after the entries that were gathered. In key order, its partition counts the reads since
    /// the last key instead, because clients give up on a scan whose token does not change.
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

/// Why a walk stops early.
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
        (cluster, partitions): (ClusterId, u16),
        settings: &Settings,
    ) -> Result<Self, Status> {
        let mut fields = Fields::default();
        let prefix = match scope {
            Scope::Keys => fields.prefix(message.prefix.clone()),
            Scope::Registers { database: Some(database), .. } => {
                let key = fields.register_key(database, &message.prefix);
                key.map(|key| key.stored().bytes().clone())
            }
            Scope::Registers { database: None, .. } => Some(Bytes::new()),
        };
        let (Some(prefix), Some(consistency)) = (prefix, fields.consistency(message.consistency))
        else {
            return Err(fields.into_status());
        };
        let is_partial = metadata.get(proto::ALLOW_PARTIAL).is_some_and(|value| value == "true");
        let selection = Selection {
            registers: scope != Scope::Keys,
            prefix,
            values: !message.keys_only,
            consistency,
            partial: is_partial,
            order: Order::Sorted,
            timeout: settings.request_timeout,
            partitions,
            within: None,
        };
        let Some(order) = KeyOrder::of(&message, &selection, &mut fields) else {
            return Err(fields.into_status());
        };
        let (stage, position, snapshot) = if message.page_token.is_empty() {
            let stage = order.first_stage(&selection, message.unsorted);
            (stage, Position::start_of(Partition(0)), None)
        } else {
            resume(&message.page_token, cluster, &order, &selection).map_err(|error| {
                fields.refuse::<()>("page_token", error.to_string());
                fields.into_status()
            })?
        };
        let asked = metadata.contains_key("grpc-timeout");
        let whole = || Instant::now() + request::timeout(metadata, Duration::from_hours(24));
        let until = asked.then(whole);
        let proto::ScanRequest {
            keys_only,
            all_siblings,
            omit_value,
            latest,
            skip_overruled,
            contexts,
            ..
        } = message;
        let show = Show {
            scope,
            cluster,
            keys_only,
            all_siblings,
            omit_value,
            latest,
            skip_overruled,
            contexts,
        };
        let reports_groups = scope != Scope::Keys
            && consistency != Consistency::One
            && metadata.get(proto::GROUP_REPORTS).is_some_and(|value| value == "true");
        Ok(Self {
            selection,
            show,
            cluster,
            order,
            stage,
            left: Some(message.limit).filter(|limit| *limit > 0),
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
        place: GatePermit<Arc<Gate>>,
        traced: Traced,
        timer: Timer,
    ) -> ReceiverStream<Result<proto::ScanResponse, Status>> {
        self.timer = timer;
        count(&backend);
        // One slot is for messages. The other is reserved for the final error, so that sending it never waits.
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
                // Dropping the span and the timer records the call as cancelled.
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
        if self.is_in_key_order() {
            self.walk_keys(backend, sender, &mut gathered).boxed().await?;
        }
        if self.is_in_key_order() {
            Ok(())
        } else {
            self.walk_partitions(backend, sender, gathered).await
        }
    }

    /// Reads in key order. If it has skipped a hash tag, it ends by switching to `ScanStage::Tags`, and leaves its
    /// unsent entries to that stage.
    async fn walk_keys<B: DataPath>(
        &mut self,
        backend: &B,
        sender: &Sender,
        gathered: &mut Gathered,
    ) -> Result<(), End> {
        let request = (self.selection.clone(), self.order.clone(), self.show);
        let mut keys =
            Sorted::new(backend.clone(), request, Key::new(self.position.after.clone()).ok());
        let ended = loop {
            let entries = match keys.next(self.left.unwrap_or(u32::MAX)).await {
                Ok(_) if self.is_late() => break Err(error::out_of_time("scan")),
                Ok(entries) => entries,
                Err(status) => break Err(status),
            };
            let taken = u32::try_from(entries.len()).unwrap_or(u32::MAX);
            self.left = self.left.map(|left| left - taken);
            gathered.extend(entries);
            let after = keys.position().map_or_default(|key| key.bytes().clone());
            let reads = keys.preparing().min(usize::from(self.selection.partitions) - 1);
            let partition = Partition(u16::try_from(reads).unwrap_or_default());
            if after != self.position.after || partition > self.position.partition {
                self.position = Position { partition, after };
            }
            // The stage is part of the page token, so a resumed scan still knows that it has skipped tags.
            if keys.has_skipped_tags {
                self.stage = ScanStage::KeysBeforeTags;
            }
            if keys.has_ended() && self.stage == ScanStage::KeysBeforeTags {
                (self.stage, self.position) = (ScanStage::Tags, Position::start_of(Partition(0)));
                return Ok(());
            } else if keys.has_ended() {
                self.position = Position::start_of(Partition(self.selection.partitions));
                break Ok(());
            } else if self.left == Some(0) {
                break Ok(());
            } else if self.is_due(gathered) {
                self.send(gathered, <_>::default(), sender).await?;
                count(backend);
            }
        };
        self.finish(ended, gathered, <_>::default(), sender).await
    }

    async fn walk_partitions<B: DataPath>(
        &mut self,
        backend: &B,
        sender: &Sender,
        mut gathered: Gathered,
    ) -> Result<(), End> {
        let (selection, position) = (self.selection.clone(), self.position.clone());
        // A page that may be torn fails the scan, unless the client accepts that or gets a report of it.
        let goes_on = self.reports_groups
            || matches!(self.show.scope, Scope::Registers { allows_torn: true, .. });
        let mut pager =
            Instants::resume(backend.clone(), selection, position, self.snapshot, goes_on);
        let ended = loop {
            let page = match pager.next().await {
                Ok(Some(page)) => page,
                ended => break ended.map(drop).map_err(Status::from),
            };
            if self.is_late() {
                break Err(error::out_of_time("scan"));
            }
            let was_inside = self.snapshot.is_some();
            (self.position, self.snapshot) = pager.position();
            self.gather(backend, page, &mut gathered);
            // The end of a snapshot is where a backup can take a checkpoint.
            let is_due = self.is_due(&gathered) || was_inside && self.snapshot.is_none();
            if is_due && !self.has_ended() {
                self.send(&mut gathered, pager.take_report(), sender).await?;
                count(backend);
            }
        };
        self.finish(ended, &mut gathered, pager.take_report(), sender).await
    }

    async fn finish(
        &mut self,
        ended: Result<(), Status>,
        gathered: &mut Gathered,
        report: proto::RegisterScanPage,
        sender: &Sender,
    ) -> Result<(), End> {
        // Before an error, a message that says nothing new would pass for progress.
        if ended.is_ok() || self.sent != self.position || !gathered.entries.is_empty() {
            self.send(gathered, report, sender).await?;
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
        // In the stage `Tags`, the registers without a tag have already been returned in key order.
        let wanted =
            page.entries.iter().filter(|it| self.stage != ScanStage::Tags || has_tag(&it.0));
        gathered.extend(wanted.filter_map(|(key, record)| self.show.entry(key, record, now)));
    }

    fn is_in_key_order(&self) -> bool {
        matches!(self.stage, ScanStage::Keys | ScanStage::KeysBeforeTags)
    }

    fn is_late(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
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
            prefix: self.order.fingerprint(self.stage, &self.selection),
            partition,
            // The caller may have no right to see a key outside the prefix.
            after: if after < self.selection.prefix { Bytes::new() } else { after },
            snapshot: self.snapshot,
        };
        let mut page_token = if self.has_ended() { Bytes::new() } else { token.encode() };
        // Gaps and reports travel as wrappers around the token, only to clients whose metadata has asked for them.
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
            partitions_done: if self.is_in_key_order() && !self.has_ended() {
                0
            } else {
                partition.0.into()
            },
            partitions_total: u32::from(self.selection.partitions),
            in_key_order: self.is_in_key_order(),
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

/// The stage, the position and the snapshot of a page token.
fn resume(
    token: &Bytes,
    cluster: ClusterId,
    order: &KeyOrder,
    selection: &Selection,
) -> Result<(ScanStage, Position, Option<SnapshotId>), TokenError> {
    // A token has no field for its stage. The stage is hashed into its fingerprint, so each one is tried.
    for &stage in order.stages() {
        let fingerprint = order.fingerprint(stage, selection);
        match PageToken::decode(token.clone(), cluster, fingerprint, selection.partitions) {
            Ok(PageToken { partition, after, snapshot, .. }) => {
                return Ok((stage, Position { partition, after }, snapshot));
            }
            Err(TokenError::ForeignPrefix) => {}
            Err(error) => return Err(error),
        }
    }
    Err(TokenError::ForeignPrefix)
}

/// Counts the start of a message for `coterie top`, so that a long scan shows while it runs.
fn count(backend: &impl DataPath) {
    backend.traffic().count_keyless(std::time::Instant::now());
}

impl Gathered {
    fn new() -> Self {
        Self { entries: vec![], bytes: 0, since: Instant::now() }
    }

    fn extend(&mut self, entries: impl IntoIterator<Item = proto::ScanEntry>) {
        for entry in entries {
            self.bytes += entry.encoded_len();
            self.entries.push(entry);
        }
    }
}
