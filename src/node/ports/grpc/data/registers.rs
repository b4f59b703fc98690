//! The `Registers` service.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::metrics::Limit;
use coterie_proto as proto;
use coterie_proto::registers_server::Registers;
use coterie_proto::{RegisterState, RegisterWriteResponse};
use coterie_protocol::model::register;
use coterie_protocol::model::register::{
    Answer, Operation, Refusal, RegisterError, RegisterKey, Value, Write,
};
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::kv::{CallContext, KvService, Leveled, leveled, places, unless_given_up};
use crate::ports::admission::gate::Gate;
use crate::ports::error;
use crate::ports::grpc::node_clock;
use crate::ports::node::NodeApi;
use crate::ports::register_error::register_failed;
use crate::ports::request::{self, Fields};
use crate::ports::scan::show::{Scope, register_entry};

/// Watches that a node serves at a time. Each reads its register about once a second.
const WATCHES_MAX: usize = 10_000;
const WATCH_DEFAULT: Duration = Duration::from_secs(30);
const WATCH_MAX: Duration = Duration::from_secs(3600);
/// A watch is a series of requests that each wait this long at most. It therefore soon notices a lost
/// quorum, a revoked role or a client that has gone.
const WATCH_STEP: Duration = Duration::from_secs(2);

pub(crate) struct RegisterService<B> {
    /// Registers share the limits and the sampling of ordinary keys.
    keys: Arc<KvService<B>>,
    watches: Gate,
}

/// The register of a write, and the client's deadline for reaching it.
struct Target<'a> {
    database: u32,
    name: &'a Bytes,
    /// Whether to write it even if a restore has closed it.
    is_restore: bool,
    deadline: Option<proto::NodeTime>,
}

impl<'a> Target<'a> {
    fn plain(name: &'a Bytes, deadline: Option<proto::NodeTime>) -> Self {
        Self { database: 0, name, is_restore: false, deadline }
    }
}

leveled!(|_| (proto::Consistency::Quorum.into(), true);
    RegisterGetRequest, RegisterSetRequest, RegisterDeleteRequest, RegisterIncrementRequest,
    RegisterExpireRequest, RegisterWatchRequest, RegisterScanRequest, RegisterLoadRequest);

impl<B: NodeApi> RegisterService<B> {
    pub(crate) fn new(keys: Arc<KvService<B>>) -> Self {
        Self { keys, watches: Gate::new(Limit::RegisterWatches, "watches", WATCHES_MAX) }
    }

    async fn read(&self, call: &CallContext, name: &Bytes) -> Result<RegisterState, Status> {
        call.grant.read(name)?;
        let _place = Gate::enter(&self.keys.requests, 1)?;
        let mut fields = Fields::default();
        let Some(key) = fields.register_key(0, name) else { return Err(fields.into_status()) };
        self.run(call, register::Request::new(key, Operation::Get), call.timeout).await.map(state)
    }

    /// `parse` returns `None` after it has refused a field.
    async fn write(
        &self,
        call: &CallContext,
        Target { database, name, is_restore, deadline }: Target<'_>,
        condition: Option<proto::RegisterCondition>,
        parse: impl FnOnce(&mut Fields) -> Option<Write>,
    ) -> Result<RegisterWriteResponse, Status> {
        call.grant.write(name)?;
        let mut fields = Fields::default();
        let (key, write) = (fields.register_key(database, name), parse(&mut fields));
        let condition =
            condition.and_then(|it| fields.condition(it, self.keys.settings.value_bytes_max));
        let (Some(key), Some(write), false) = (key, write, fields.any_refused()) else {
            return Err(fields.into_status());
        };
        let (is_delete, is_conditional) = (write == Write::Delete, condition.is_some());
        let operation = Operation::Write(write, condition);
        // A write whose result depends on the stored state reveals that state, so it needs the read role too.
        if is_conditional || !(is_delete || operation.is_blind()) {
            call.grant.read(name)?;
        }
        let _place =
            Gate::enter(&self.keys.requests, places(name.len() + operation.value_bytes()))?;
        unless_given_up().await;
        let timeout = node_clock::limit(call.timeout, deadline, &self.keys.backend)?;
        let request = register::Request { is_restore, ..register::Request::new(key, operation) };
        let answer = self.run(call, request, timeout).await?;
        let is_changed = answer.status == register::Status::Changed;
        Ok(RegisterWriteResponse {
            succeeded: answer.status != register::Status::ConditionFailed,
            deleted: is_delete && is_changed && call.grant.may_read(name),
            state: Some(state(answer)),
            clock: Some(self.keys.reading()),
        })
    }

    async fn wait(
        &self,
        call: &CallContext,
        message: proto::RegisterWatchRequest,
    ) -> Result<RegisterState, Status> {
        let proto::RegisterWatchRequest { key: name, version, timeout_ms } = message;
        call.grant.read(&name)?;
        let mut fields = Fields::default();
        let wait = match Duration::from_millis(timeout_ms) {
            Duration::ZERO => Some(WATCH_DEFAULT),
            wait if wait <= WATCH_MAX => Some(wait),
            _ => fields
                .refuse("timeout_ms", format!("the maximum is {} (1 hour)", WATCH_MAX.as_millis())),
        };
        let (Some(key), Some(wait)) = (fields.register_key(0, &name), wait) else {
            return Err(fields.into_status());
        };
        let _place = Gate::enter(&self.watches, 1)?;
        self.count(&key, false);
        // The wait ends early enough for a last read before the caller's deadline.
        let limit = request::timeout(&call.metadata, 2 * WATCH_MAX);
        let (start, reserve) = (Instant::now(), (limit / 4).min(Duration::from_secs(1)));
        let end = start + wait.min(limit.saturating_sub(reserve));
        loop {
            let step = end.saturating_duration_since(Instant::now()).min(WATCH_STEP);
            let micros = u64::try_from(step.as_micros()).unwrap_or(u64::MAX);
            let timeout = (step + call.timeout).min(limit.saturating_sub(start.elapsed()));
            let watch = register::Request::new(key.clone(), Operation::Watch { version, micros });
            let result = self.attempt(call, watch, timeout).await?;
            let answer = match result {
                // Other watchers of a large value are ahead in the queue.
                Err(RegisterError::NotStarted(Refusal::Oversized(_))) if Instant::now() < end => {
                    continue;
                }
                result => result.map_err(|error| register_failed(error, &self.keys.backend))?,
            };
            // The role may have been revoked during the wait.
            call.grant.renew()?.read(&name)?;
            if answer.version != version {
                return Ok(state(answer));
            } else if Instant::now() >= end {
                // A watch that sees no change omits a large value, so a Get fetches it.
                let timeout = call.timeout.min(limit.saturating_sub(start.elapsed()));
                let result = self
                    .attempt(call, register::Request::new(key, Operation::Get), timeout)
                    .await?;
                return result.map(state).map_err(|it| register_failed(it, &self.keys.backend));
            }
        }
    }

    async fn run(
        &self,
        call: &CallContext,
        request: register::Request,
        timeout: Duration,
    ) -> Result<Answer, Status> {
        self.count(&request.key, request.operation.is_write());
        let result = self.attempt(call, request, timeout).await?;
        result.map_err(|error| register_failed(error, &self.keys.backend))
    }

    fn count(&self, key: &RegisterKey, is_write: bool) {
        self.keys.backend.traffic().count_register(std::time::Instant::now(), key, is_write);
    }

    async fn attempt(
        &self,
        call: &CallContext,
        request: register::Request,
        timeout: Duration,
    ) -> Result<register::RegisterResult, Status> {
        let backend = &self.keys.backend;
        let result = backend.registers(vec![(request, call.traced.context())], timeout).await.pop();
        result.ok_or_else(|| error::defect("a request has no result"))
    }
}

#[tonic::async_trait]
impl<B: NodeApi> Registers for RegisterService<B> {
    async fn get(
        &self,
        request: Request<proto::RegisterGetRequest>,
    ) -> Result<Response<RegisterState>, Status> {
        let (call, message) = self.keys.begin("coterie.v1.Registers/Get", request);
        let answer = self.read(&call, &message.key).await;
        call.end(answer)
    }

    async fn set(
        &self,
        request: Request<proto::RegisterSetRequest>,
    ) -> Result<Response<RegisterWriteResponse>, Status> {
        let (call, message) = self.keys.begin("coterie.v1.Registers/Set", request);
        let proto::RegisterSetRequest {
            key,
            value,
            ttl_ms,
            expires_ms,
            keep_ttl,
            condition,
            deadline,
        } = message;
        let ttl_ms = match node_clock::ttl_ms(ttl_ms, expires_ms, &self.keys.backend) {
            Ok(ttl_ms) => ttl_ms,
            Err(status) => return call.end(Err(status)),
        };
        let parse = |fields: &mut Fields| {
            let value = fields.value(value, self.keys.settings.value_bytes_max);
            Some(Write::Set {
                kind: Value::PLAIN,
                ttl_ms: fields.ttl(ttl_ms)?,
                value: value?,
                keep_ttl,
            })
        };
        let answer = self.write(&call, Target::plain(&key, deadline), condition, parse).await;
        call.end(answer)
    }

    async fn delete(
        &self,
        request: Request<proto::RegisterDeleteRequest>,
    ) -> Result<Response<RegisterWriteResponse>, Status> {
        let (call, message) = self.keys.begin("coterie.v1.Registers/Delete", request);
        let target = Target {
            is_restore: message.during_restore,
            ..Target::plain(&message.key, message.deadline)
        };
        let answer = self.write(&call, target, message.condition, |_| Some(Write::Delete)).await;
        call.end(answer)
    }

    async fn increment(
        &self,
        request: Request<proto::RegisterIncrementRequest>,
    ) -> Result<Response<RegisterWriteResponse>, Status> {
        let (call, message) = self.keys.begin("coterie.v1.Registers/Increment", request);
        let proto::RegisterIncrementRequest { key, delta, ttl_ms, condition, deadline } = message;
        let parse =
            |fields: &mut Fields| Some(Write::Increment { delta, ttl_ms: fields.ttl(ttl_ms)? });
        let answer = self.write(&call, Target::plain(&key, deadline), condition, parse).await;
        call.end(answer)
    }

    async fn expire(
        &self,
        request: Request<proto::RegisterExpireRequest>,
    ) -> Result<Response<RegisterWriteResponse>, Status> {
        let (call, message) = self.keys.begin("coterie.v1.Registers/Expire", request);
        let proto::RegisterExpireRequest { key, ttl_ms, expires_ms, condition, deadline } = message;
        let ttl_ms = match node_clock::ttl_ms(ttl_ms, expires_ms, &self.keys.backend) {
            Ok(ttl_ms) => ttl_ms,
            Err(status) => return call.end(Err(status)),
        };
        let parse = |fields: &mut Fields| Some(Write::Expire { ttl_ms: fields.ttl(ttl_ms)? });
        let answer = self.write(&call, Target::plain(&key, deadline), condition, parse).await;
        call.end(answer)
    }

    async fn watch(
        &self,
        request: Request<proto::RegisterWatchRequest>,
    ) -> Result<Response<RegisterState>, Status> {
        let (mut call, message) = self.keys.begin("coterie.v1.Registers/Watch", request);
        call.traced.expect_slow();
        let answer = self.wait(&call, message).await;
        call.end(answer)
    }

    type ScanStream = BoxStream<proto::RegisterScanResponse>;

    async fn scan(
        &self,
        request: Request<proto::RegisterScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (call, message) = self.keys.begin("coterie.v1.Registers/Scan", request);
        let scope = match scope(&message) {
            Ok(scope) => scope,
            Err(status) => return call.end(Err(status)),
        };
        let proto::RegisterScanRequest {
            prefix,
            page_token,
            keys_only,
            stored_values,
            key_order,
            limit,
            unsorted,
            ..
        } = message;
        let level = call.metadata.get(proto::SCAN_CONSISTENCY);
        // Without the metadata, 0 selects the default. An unreadable value becomes -1, which the scan refuses.
        let consistency =
            level.map_or(0, |it| it.to_str().ok().and_then(|it| it.parse().ok()).unwrap_or(-1));
        let message = proto::ScanRequest {
            prefix,
            page_token,
            keys_only,
            consistency,
            key_order,
            limit,
            unsorted,
            ..Default::default()
        };
        let pages = self.keys.scan_pages(call, message, scope)?;
        let convert = move |page: Result<_, _>| page.map(|page| scan_response(page, stored_values));
        Ok(pages.map(|pages| Box::pin(pages.map(convert)) as Self::ScanStream))
    }

    async fn load(
        &self,
        request: Request<proto::RegisterLoadRequest>,
    ) -> Result<Response<RegisterWriteResponse>, Status> {
        let (call, message) = self.keys.begin("coterie.v1.Registers/Load", request);
        let proto::RegisterLoadRequest {
            key,
            value,
            ttl_ms,
            expires_ms,
            condition,
            database,
            r#type,
            deadline,
        } = message;
        let ttl_ms = match node_clock::ttl_ms(ttl_ms, expires_ms, &self.keys.backend) {
            Ok(ttl_ms) => ttl_ms,
            Err(status) => return call.end(Err(status)),
        };
        let parse = |fields: &mut Fields| {
            let value = fields.value(value, self.keys.settings.value_bytes_max)?;
            let kind = checked_kind(fields, r#type, &value)? as u8;
            Some(Write::Set {
                kind,
                value,
                ttl_ms: (ttl_ms != 0).then_some(ttl_ms),
                keep_ttl: false,
            })
        };
        // Restores write with `Load`, so it must reach the registers that they have closed.
        let target = Target { database, name: &key, is_restore: true, deadline };
        let answer = self.write(&call, target, condition, parse).await;
        call.end(answer)
    }

    async fn limits(
        &self,
        _: Request<proto::RegisterLimitsRequest>,
    ) -> Result<Response<proto::RegisterLimits>, Status> {
        let value_bytes = self.keys.settings.value_bytes_max as u64;
        Ok(Response::new(proto::RegisterLimits { value_bytes }))
    }
}

/// The type with this number, if `value` is a valid stored value of it.
pub(super) fn checked_kind(
    fields: &mut Fields,
    number: i32,
    value: &Bytes,
) -> Option<register::Kind> {
    match register::Kind::from_wire(number) {
        None => fields.refuse("type", format!("{number} is not a type that this node knows")),
        Some(kind) if kind.decode(value.clone()).is_ok() => Some(kind),
        Some(kind) => fields.refuse("value", format!("it is not a valid stored {}", kind.name())),
    }
}

fn scope(message: &proto::RegisterScanRequest) -> Result<Scope, Status> {
    if message.all_databases && (message.database != 0 || !message.prefix.is_empty()) {
        let mut fields = Fields::default();
        fields.refuse::<()>("all_databases", "it excludes a prefix and a database".to_owned());
        return Err(fields.into_status());
    }
    let database = (!message.all_databases).then_some(message.database);
    Ok(Scope::Registers { database, allows_torn: message.allow_torn })
}

pub(super) fn state(answer: Answer) -> RegisterState {
    RegisterState {
        version: answer.version,
        value: answer.value,
        ttl_ms: answer.ttl_ms.unwrap_or(0),
    }
}

fn scan_response(page: proto::ScanResponse, stored_values: bool) -> proto::RegisterScanResponse {
    let proto::ScanResponse {
        entries,
        page_token,
        partitions_done,
        partitions_total,
        in_key_order,
    } = page;
    let entry = |entry| {
        let mut entry = register_entry(entry);
        if !stored_values && entry.r#type != i32::from(Value::PLAIN) {
            entry.value = Bytes::new();
        }
        entry
    };
    let entries = entries.into_iter().map(entry).collect();
    proto::RegisterScanResponse {
        entries,
        page_token,
        partitions_done,
        partitions_total,
        in_key_order,
    }
}
