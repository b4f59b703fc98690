//! The `Kv` service. The other data services share its limits, and its way to begin and end a call.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::ClusterId;
use coterie_base::metrics::Limit;
use coterie_proto as proto;
use coterie_proto::kv_server::Kv;
use coterie_proto::{ALLOW_PARTIAL, UNCHECKED};
use coterie_protocol::model::{Action, Failure, Outcome, Reason};
use tokio_stream::StreamExt as _;
use tonic::codegen::BoxStream;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status};

use super::asked::Described;
use super::batch::{self, Batch};
use super::batch_reads::read_until_full;
use super::convert::{Answering, Level, PutParts, Resolution, deleted, get, put, shown, written};
use crate::ports::admission::access::Grant;
use crate::ports::admission::gate::{Gate, GatePermit};
use crate::ports::admission::memory::{Need, tab};
use crate::ports::admission::usage::Usage;
use crate::ports::conflict::{IN_RESPONSE_BYTES_MAX, IN_STATUS_BYTES_MAX};
use crate::ports::error;
use crate::ports::grpc::node_clock;
use crate::ports::node::NodeApi;
use crate::ports::request::{self, Fields};
use crate::ports::scan::show::Scope;
use crate::ports::scan::walk::Walk;
use crate::ports::settings::Settings;
use crate::ports::timer::Timer;
use crate::ports::trace::{Sampling, Traced};

/// The scans that a node runs at a time. They are few, because each reads several partitions ahead.
const SCANS_MAX: usize = 32;
/// What a scan holds besides its unsent message: the page that it reads, and the message that it gathers.
const SCAN_BYTES: usize = 2 << 20;
/// A write counts toward `limits.in_flight` once for so many bytes.
const PLACE_BYTES: usize = 4 << 10;

pub(crate) struct KvService<B> {
    pub(crate) backend: B,
    pub(crate) settings: Settings,
    pub(crate) requests: Gate,
    scans: Arc<Gate>,
    sampling: Arc<Sampling>,
}

/// A call in progress. Errors too must go through `CallContext::end`, which records them in the span and the slow log.
pub(crate) struct CallContext {
    pub(crate) metadata: MetadataMap,
    pub(crate) grant: Grant,
    pub(crate) timeout: Duration,
    pub(crate) traced: Traced,
    timer: Timer,
    /// The value of [`UNCHECKED`] in the response, if it has one. An *unchecked* write had no context, and did not
    /// read, or was not stored by, a majority of its replicas.
    unchecked: Option<MetadataValue<tonic::metadata::Ascii>>,
}

/// A request with a consistency level.
pub(crate) trait Leveled {
    /// Its `consistency` and `strict` fields.
    fn level(&self) -> (i32, bool);
}

/// Implements [`Leveled`] for several requests in the same way.
macro_rules! leveled {
    (|$it:pat_param| $level:expr; $($request:ident),+) => {$(
        impl Leveled for proto::$request {
            fn level(&self) -> (i32, bool) {
                let $it = self;
                $level
            }
        }
    )+};
}
pub(super) use leveled;

leveled!(|it| (it.consistency, it.strict);
    GetRequest, SetRequest, DeleteRequest, BatchGetRequest, BatchSetRequest,
    GetItemRequest, SetItemRequest, DeleteItemRequest, BatchGetItemsRequest, BatchSetItemsRequest);
leveled!(|it| (it.consistency, false); ScanRequest, QueryRequest, DeleteRangeRequest);

impl PutParts {
    fn places(&self) -> usize {
        let value = self.value.as_ref().map_or(0, Bytes::len);
        places(self.key.len() + value + self.context.len())
    }
}

/// How many times a write of this size counts toward `limits.in_flight`.
pub(crate) fn places(bytes: usize) -> usize {
    bytes.div_ceil(PLACE_BYTES).max(1)
}

impl<B: NodeApi> KvService<B> {
    pub(crate) fn new(backend: B, settings: Settings) -> Self {
        let of_requests = "requests (a batch or a large write counts as several)";
        let requests = Gate::new(Limit::RequestsInFlight, of_requests, settings.in_flight_max);
        let scans = Arc::new(Gate::new(Limit::Scans, "scans", SCANS_MAX));
        let (ratio, slow) = (settings.sample_ratio, settings.slow_request);
        let node = backend.clone();
        let replicas = move || Some(usize::from(node.view()?.newest().placement.replicas));
        let sampling = Arc::new(Sampling::new(backend.traces(), ratio, slow, replicas));
        Self { backend, settings, requests, scans, sampling }
    }

    pub(super) fn cluster(&self) -> Result<(ClusterId, u16), Status> {
        let not_bootstrapped =
            || error::failed(&Failure::before(Reason::NotBootstrapped), &Action::Get);
        self.backend.cluster().ok_or_else(not_bootstrapped)
    }

    /// The node's clock, for the deadline of the client's next write.
    pub(super) fn reading(&self) -> proto::NodeTime {
        node_clock::reading(&self.backend)
    }

    /// Starts a call's span and timer. It comes before the service's checks, so that their refusals are recorded.
    pub(crate) fn begin<M: Leveled + Described>(
        &self,
        method: &'static str,
        request: Request<M>,
    ) -> (CallContext, M) {
        let grant = Grant::of(&request);
        let (metadata, mut extensions, message) = request.into_parts();
        let timeout = request::timeout(&metadata, self.settings.request_timeout);
        let mut traced = self.sampling.begin(method, request::caller(&metadata));
        if traced.is_on() {
            traced.details.connection = extensions.remove::<Arc<Usage>>();
            (traced.details.consistency, traced.details.strict) = message.level();
        }
        let timer = match message.asked() {
            Some(asked) => Timer::start(self.backend.slow_log(), asked, &grant, timeout),
            None => Timer::default(),
        };
        (CallContext { metadata, grant, timeout, traced, timer, unchecked: None }, message)
    }

    pub(super) async fn read(
        &self,
        call: &mut CallContext,
        message: proto::GetRequest,
    ) -> Result<proto::GetResponse, Status> {
        call.grant.read(&message.key)?;
        let _place = Gate::enter(&self.requests, 1)?;
        let proto::GetRequest {
            key,
            consistency,
            strict,
            sloppy,
            all_siblings,
            omit_value,
            latest,
        } = message;
        let op = get(key, Level { consistency, strict, sloppy })?;
        let (cluster, _) = self.cluster()?;
        let asked = Answering::of(&op);
        let outcome = self.backend.get(op, call.timeout, call.traced.context()).await;
        call.traced.note_outcomes([&outcome]);
        let conflict_bytes_max = IN_STATUS_BYTES_MAX;
        shown(
            outcome,
            cluster,
            &asked,
            Resolution { all_siblings, omit_value, latest, conflict_bytes_max },
        )
    }

    pub(super) async fn write(
        &self,
        call: &mut CallContext,
        parts: PutParts,
        level: Level,
        deadline: Option<proto::NodeTime>,
    ) -> Result<proto::SetResponse, Status> {
        call.grant.write(&parts.key)?;
        let parts = PutParts { start_by: node_clock::start_by(deadline, &self.backend), ..parts };
        let _place = Gate::enter(&self.requests, parts.places())?;
        let mut cluster = ClusterId(0);
        let op = put(Fields::default(), parts, level, self.settings.value_bytes_max, || {
            cluster = self.cluster()?.0;
            Ok(cluster)
        })?;
        let asked = Answering::of(&op);
        unless_given_up().await;
        let outcome = self.backend.put(op, call.timeout, call.traced.context()).await;
        call.traced.note_outcomes([&outcome]);
        call.unchecked = outcome.is_unchecked().then(|| MetadataValue::from_static("true"));
        let (context, receipt) = written(outcome, cluster, &asked)?;
        Ok(proto::SetResponse { context, receipt: Some(receipt), clock: Some(self.reading()) })
    }

    pub(super) async fn read_many(
        &self,
        call: &mut CallContext,
        message: proto::BatchGetRequest,
    ) -> Result<proto::BatchGetResponse, Status> {
        let proto::BatchGetRequest {
            keys,
            consistency,
            strict,
            sloppy,
            all_siblings,
            omit_value,
            latest,
        } = message;
        let (level, mut fields) = (Level { consistency, strict, sloppy }, Fields::default());
        let fits = batch::check_count(&mut fields, "keys", keys.len());
        let (Some(()), Some(_)) = (fits, level.parse(&mut fields)) else {
            return Err(fields.into_status());
        };
        let _place = Gate::enter(&self.requests, keys.len())?;
        let common = self.common(level)?;
        let mut batch = Batch::of_gets(keys, common, &call.grant);
        let ops = std::mem::take(&mut batch.ops);
        let outcomes =
            read_until_full(&self.backend, ops, call.timeout, call.traced.context()).await;
        call.note_batch(outcomes.iter().flatten());
        let conflict_bytes_max = IN_RESPONSE_BYTES_MAX;
        let resolution = Resolution { all_siblings, omit_value, latest, conflict_bytes_max };
        let results = batch.got(outcomes, common.cluster, resolution);
        Ok(proto::BatchGetResponse { results })
    }

    /// `key_field` is what the client's message calls the key of an entry.
    pub(super) async fn write_many(
        &self,
        call: &mut CallContext,
        message: proto::BatchSetRequest,
        key_field: &str,
    ) -> Result<proto::BatchSetResponse, Status> {
        let proto::BatchSetRequest { entries, consistency, strict, sloppy, deadline } = message;
        let (level, mut fields) = (Level { consistency, strict, sloppy }, Fields::default());
        let value_bytes_max = self.settings.value_bytes_max;
        let fits = batch::check_sets(&mut fields, &entries, key_field, value_bytes_max);
        let (Some(()), Some(_)) = (fits, level.parse(&mut fields)) else {
            return Err(fields.into_status());
        };
        let each = entries.iter().map(|entry| places(batch::bytes_of(entry)));
        let _place = Gate::enter(&self.requests, each.sum())?;
        let common = self.common(level)?;
        let start_by = node_clock::start_by(deadline, &self.backend);
        let mut batch = Batch::of_sets(entries, common, start_by, &call.grant);
        unless_given_up().await;
        let ops = std::mem::take(&mut batch.ops);
        let outcomes = self.backend.put_many(ops, call.timeout, call.traced.context()).await;
        let unchecked = outcomes.iter().filter(|it| it.is_unchecked()).count();
        call.unchecked = (unchecked > 0).then(|| unchecked.into());
        call.note_batch(outcomes.iter());
        let results = batch.written(outcomes, common.cluster);
        Ok(proto::BatchSetResponse { results, clock: Some(self.reading()) })
    }

    pub(crate) fn scan_pages(
        &self,
        call: CallContext,
        message: proto::ScanRequest,
        scope: Scope,
    ) -> Result<Response<BoxStream<proto::ScanResponse>>, Status> {
        let prefix = message.prefix.clone();
        match self.walk(&call, message, scope) {
            // The stream takes over the span and the timer, and ends them with its last page.
            Ok((walk, place)) => {
                // These options came as metadata, and wrap each page token. The echo tells the client to unwrap it.
                let echoes = [
                    (ALLOW_PARTIAL, walk.is_partial()),
                    (proto::GROUP_REPORTS, walk.reports_groups()),
                ];
                let (grant, backend) = (call.grant, self.backend.clone());
                // The role is checked again as each page leaves, so that a revocation also stops pages read ahead.
                let pages = walk.start(backend, place, call.traced, call.timer).map(move |page| {
                    grant.renew()?.scan(&prefix)?;
                    page
                });
                let mut response = Response::<BoxStream<_>>::new(Box::pin(pages));
                for (name, _) in echoes.into_iter().filter(|it| it.1) {
                    response.metadata_mut().insert(name, MetadataValue::from_static("true"));
                }
                Ok(response)
            }
            Err(status) => call.end(Err(status)),
        }
    }

    fn walk(
        &self,
        call: &CallContext,
        message: proto::ScanRequest,
        scope: Scope,
    ) -> Result<(Walk, GatePermit<Arc<Gate>>), Status> {
        call.grant.scan(&message.prefix)?;
        let place = Gate::enter(self.scans.clone(), 1)?;
        let (cluster, settings) = (self.cluster()?, &self.settings);
        let walk = Walk::new(message, scope, &call.metadata, cluster, settings)?;
        if !tab::try_grow(SCAN_BYTES, Need::Lasting) {
            return Err(error::no_memory(self.backend.pool()));
        }
        Ok((walk, place))
    }

    /// What the keys of a batch have in common, once the batch as a whole is known to be valid.
    fn common(&self, level: Level) -> Result<batch::Common, Status> {
        let (cluster, _) = self.cluster()?;
        let value_bytes_max = self.settings.value_bytes_max;
        Ok(batch::Common { level, cluster, value_bytes_max })
    }
}

#[tonic::async_trait]
impl<B: NodeApi> Kv for KvService<B> {
    async fn get(
        &self,
        request: Request<proto::GetRequest>,
    ) -> Result<Response<proto::GetResponse>, Status> {
        let (mut call, message) = self.begin("coterie.v1.Kv/Get", request);
        let answer = self.read(&mut call, message).await;
        call.end(answer)
    }

    async fn set(
        &self,
        request: Request<proto::SetRequest>,
    ) -> Result<Response<proto::SetResponse>, Status> {
        let (mut call, message) = self.begin("coterie.v1.Kv/Set", request);
        let level = Level {
            consistency: message.consistency,
            strict: message.strict,
            sloppy: message.sloppy,
        };
        let proto::SetRequest {
            key,
            value,
            context,
            ttl_ms,
            expires_ms,
            keep_ttl,
            request_id,
            deadline,
            ..
        } = message;
        let parts = PutParts {
            key,
            value: Some(value),
            ttl_ms,
            expires_ms,
            keep_ttl,
            request_id,
            context,
            ..PutParts::default()
        };
        let written = self.write(&mut call, parts, level, deadline).await;
        call.end(written)
    }

    async fn delete(
        &self,
        request: Request<proto::DeleteRequest>,
    ) -> Result<Response<proto::DeleteResponse>, Status> {
        let (mut call, message) = self.begin("coterie.v1.Kv/Delete", request);
        let level = Level {
            consistency: message.consistency,
            strict: message.strict,
            sloppy: message.sloppy,
        };
        let proto::DeleteRequest { key, context, request_id, deadline, .. } = message;
        let parts = PutParts { key, request_id, context, ..PutParts::default() };
        let written = self.write(&mut call, parts, level, deadline).await;
        call.end(written.map(deleted))
    }

    async fn batch_get(
        &self,
        request: Request<proto::BatchGetRequest>,
    ) -> Result<Response<proto::BatchGetResponse>, Status> {
        let (mut call, message) = self.begin("coterie.v1.Kv/BatchGet", request);
        call.traced.details.batch_size = Some(message.keys.len());
        let answer = self.read_many(&mut call, message).await;
        call.end(answer)
    }

    async fn batch_set(
        &self,
        request: Request<proto::BatchSetRequest>,
    ) -> Result<Response<proto::BatchSetResponse>, Status> {
        let (mut call, message) = self.begin("coterie.v1.Kv/BatchSet", request);
        call.traced.details.batch_size = Some(message.entries.len());
        let answer = self.write_many(&mut call, message, "key").await;
        call.end(answer)
    }

    type ScanStream = BoxStream<proto::ScanResponse>;

    async fn scan(
        &self,
        request: Request<proto::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (call, message) = self.begin("coterie.v1.Kv/Scan", request);
        self.scan_pages(call, message, Scope::Keys)
    }

    async fn clock(
        &self,
        _: Request<proto::ClockRequest>,
    ) -> Result<Response<proto::NodeTime>, Status> {
        Ok(Response::new(self.reading()))
    }
}

impl CallContext {
    pub(crate) fn end<T>(mut self, answer: Result<T, Status>) -> Result<Response<T>, Status> {
        self.timer.note(answer.as_ref().err());
        self.traced.end(&answer);
        let mut response = Response::new(answer?);
        if let Some(unchecked) = self.unchecked {
            response.metadata_mut().insert(UNCHECKED, unchecked);
        }
        Ok(response)
    }

    /// Notes the acknowledgements of a batch, and marks its span as failed if the server failed one
    /// of its keys.
    fn note_batch<'a>(&mut self, outcomes: impl Iterator<Item = &'a Outcome> + Clone) {
        self.traced.note_outcomes(outcomes.clone());
        let mut failures = outcomes.filter_map(|outcome| match outcome {
            Outcome::Failed(failure) => Some(error::failed(failure, &Action::Get)),
            Outcome::Read(_) | Outcome::Written(_) => None,
        });
        if let Some(status) = failures.find(|status| error::is_of_server(status.code())) {
            self.timer.note(Some(&status));
            self.traced.note_failed(status);
        }
    }
}

/// Yields once before a write starts, so that the HTTP/2 server can drop the call if its client has cancelled it.
/// The server checks for that only while a call waits. After a stall, the client may have retried elsewhere and
/// written newer values since, which this write would replace.
pub(crate) async fn unless_given_up() {
    tokio::task::yield_now().await;
}
