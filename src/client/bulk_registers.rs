//! The register calls of the operator's tools: backup, restore, export, import and explain.
//!
//! Unlike an application's writes, these are sent again after an unknown outcome, because they store
//! a fixed value.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Response, Status, Streaming};

use super::call::within;
use super::connection::Connection;
use super::error::{Error, ErrorKind};
use super::follow::{self, Shared};
use super::kv::{Client, millis};
use super::nodes::Node;
use super::partial::{Gaps, Partial};
use super::scan::{Entry, ScanOptions, ScanPage};
use super::throttle::Overload as _;
use super::transport::{self, ANSWER_BYTES_MAX, Effect, is_cut_off, silent};
use crate::proto::register_admin_client::RegisterAdminClient;
use crate::proto::register_condition::Kind;
use crate::proto::registers_client::RegistersClient;
use crate::proto::{self, ALLOW_PARTIAL, RegisterScanResponse, SCAN_CONSISTENCY};

/// The pause after every node has failed a write.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The node waits up to 2 s for the other replicas.
const INSPECTED_WITHIN: Duration = Duration::from_secs(5);

/// A scan of registers, in the pages of an ordinary scan. A cluster below feature level 3 has none.
#[derive(Debug)]
pub(crate) struct RegisterPages {
    client: Client,
    options: ScanOptions,
    stream: Option<Streaming<RegisterScanResponse>>,
    partial: Option<Partial>,
    /// Whether the cluster is known to support registers, so that a node which does not is behind.
    is_required: bool,
    has_ended: bool,
}

/// A value to store in a register.
pub(crate) struct RegisterLoad {
    pub(crate) name: Bytes,
    pub(crate) value: Bytes,
    /// The time left when the call starts. Each attempt sends what remains of it.
    pub(crate) ttl: Option<Duration>,
    /// The version that the register must have.
    pub(crate) version: Option<u64>,
}

/// Whether a node refused a call because its build or its feature level has no registers.
pub(crate) fn lacks_registers(error: &Error) -> bool {
    error.reason() == "UPGRADE_REQUIRED"
        || (error.code() == Code::Unimplemented && error.kind() == ErrorKind::Internal)
}

impl Client {
    /// Starts a scan. It ignores the options for siblings, contexts and the timeout.
    pub(crate) fn register_pages(&self, options: ScanOptions, is_required: bool) -> RegisterPages {
        let client = self.clone();
        RegisterPages {
            client,
            options,
            stream: None,
            partial: None,
            is_required,
            has_ended: false,
        }
    }

    /// Sets a register, and retries until the client's timeout. Returns `None` if the value has
    /// expired. A failed condition does not prove that no earlier attempt took effect.
    pub(crate) async fn load_register(
        &self,
        load: &RegisterLoad,
    ) -> Result<Option<proto::RegisterWriteResponse>, Error> {
        let began = Instant::now();
        let send = |node: Arc<Node>, limit| async move {
            let ttl = load.ttl.map(|ttl| ttl.saturating_sub(began.elapsed()));
            if ttl == Some(Duration::ZERO) {
                return Ok(None);
            }
            let condition = |it| proto::RegisterCondition { kind: Some(Kind::Version(it)) };
            let mut request = Request::new(proto::RegisterSetRequest {
                key: load.name.clone(),
                value: load.value.clone(),
                ttl_ms: ttl.map_or(0, millis),
                keep_ttl: false,
                condition: load.version.map(condition),
            });
            request.set_timeout(limit);
            node.expect(request.metadata_mut());
            Ok(Some(bounded(limit, stub(&node).set(request)).await?.into_inner()))
        };
        loop {
            match self.throttled_round(Effect::Writes, &send).await {
                Err(error)
                    if is_outage(&error) && began.elapsed() < self.shared.options.timeout =>
                {
                    sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Asks the node at `address` what the replicas of a register store.
    pub(crate) async fn inspect_register(
        &self,
        address: &str,
        key: Bytes,
    ) -> Result<proto::InspectRegisterResponse, Error> {
        let channel = transport::channel(&self.shared.nodes.dialer, address, &self.shared.options)?;
        let mut admin = RegisterAdminClient::new(channel);
        let answer =
            bounded(INSPECTED_WITHIN, admin.inspect(proto::InspectRegisterRequest { key }));
        answer.await.map(Response::into_inner).map_err(|it| described(it, address, Effect::Reads))
    }

    async fn throttled_round<R, Sent>(
        &self,
        effect: Effect,
        send: &impl Fn(Arc<Node>, Duration) -> Sent,
    ) -> Result<R, Error>
    where
        Sent: Future<Output = Result<R, Status>>,
    {
        match &self.throttle {
            Some(throttle) => throttle.one(|| self.round(effect, send)).await,
            None => self.round(effect, send).await,
        }
    }

    /// Asks each node once, until one succeeds. `send` gets the time that a node has to respond.
    ///
    /// The error satisfies [`lacks_registers`] only if no node failed in a way that shows support.
    async fn round<R, Sent>(
        &self,
        effect: Effect,
        send: &impl Fn(Arc<Node>, Duration) -> Sent,
    ) -> Result<R, Error>
    where
        Sent: Future<Output = Result<R, Status>>,
    {
        let Shared { nodes, options, follow, .. } = &*self.shared;
        let all = nodes.all();
        nodes.choose_cluster(&all, options, within(options.timeout)).await?;
        follow::look_around(&self.shared);
        let limit = (options.timeout / 3).max(options.attempt_timeout).min(options.timeout);
        let (mut tried, mut errors) = (Vec::new(), Vec::new());
        while tried.len() < all.len() {
            let (at, credentials) = (nodes.pick(&all, &tried), nodes.dialer.version());
            let (node, deadline) = (&all[at], within(limit));
            let error = match send(node.clone(), limit).await {
                Ok(answer) => {
                    node.answered();
                    return Ok(answer);
                }
                Err(status) => described(status, &node.address, effect),
            };
            if nodes.dialer.was_outdated(credentials, &error) {
                continue;
            }
            if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Refused)
                && !lacks_registers(&error)
            {
                return Err(error);
            }
            if error.blames_the_node() {
                nodes.failed(node, &error);
                follow.hurry(nodes.now());
            }
            // Such a write can still start until its deadline, and would undo a later one.
            if !error.outcome_is_known() && !error.is_an_answer() {
                sleep_until(deadline).await;
            }
            tried.push(at);
            errors.push(error);
        }
        let rank = |it: &Error| (!it.blames_the_node(), !lacks_registers(it), it.is_overload());
        Err(errors.into_iter().max_by_key(rank).expect("a client has a node"))
    }
}

impl RegisterPages {
    /// Like [`Scan::allow_partial`](super::Scan::allow_partial).
    pub(crate) fn allow_partial(&mut self) -> Arc<Mutex<Gaps>> {
        self.partial.get_or_insert_default().gaps.clone()
    }

    /// False after the end if the nodes said that they do not serve registers.
    pub(crate) fn was_served(&self) -> bool {
        self.has_ended
    }

    /// The next page, or `None` at the end. After an error, another call continues the scan.
    pub(crate) async fn next(&mut self) -> Result<Option<ScanPage>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        let limit = self.client.shared.options.timeout;
        // If the stream has failed, a new one continues, or reports the cause.
        let mut continued = None;
        if let Some(mut stream) = self.stream.take() {
            continued = next_page(&mut stream, limit).await.ok().map(|page| (stream, page));
        }
        let (stream, mut page) = match continued {
            Some(continued) => continued,
            None => match self.open().await {
                Err(error) if lacks_registers(&error) && !self.is_required => return Ok(None),
                opened => opened?,
            },
        };
        if let Some(partial) = &mut self.partial {
            partial.on_page(&mut page).map_err(|status| Error::from_status(status, "", false))?;
        }
        self.options.page_token = page.page_token.clone();
        (self.stream, self.is_required) = (Some(stream), true);
        self.has_ended = page.page_token.is_empty();
        Ok(Some(page))
    }

    /// Opens a stream, and reads its first page.
    async fn open(&mut self) -> Result<(Streaming<RegisterScanResponse>, ScanPage), Error> {
        let (client, options, is_partial) = (&self.client, &self.options, self.partial.is_some());
        let send = |node: Arc<Node>, limit| async move {
            let mut request = Request::new(proto::RegisterScanRequest {
                prefix: options.prefix.clone(),
                page_token: options.page_token.clone(),
                keys_only: options.keys_only,
            });
            let metadata = request.metadata_mut();
            node.expect(metadata);
            metadata.insert(SCAN_CONSISTENCY, client.consistency(options.consistency).into());
            if is_partial {
                metadata.insert(ALLOW_PARTIAL, MetadataValue::from_static("true"));
            }
            let response = bounded(limit, stub(&node).scan(request)).await?;
            let (metadata, mut stream, _): (MetadataMap, _, _) = response.into_parts();
            let page = next_page(&mut stream, client.shared.options.timeout).await?;
            Ok((metadata, stream, page))
        };
        let (metadata, stream, page) = client.throttled_round(Effect::Reads, &send).await?;
        if let Some(partial) = &mut self.partial {
            partial.on_response(&metadata);
        }
        Ok((stream, page))
    }
}

fn stub(node: &Node) -> RegistersClient<Connection> {
    RegistersClient::new(node.channel()).max_decoding_message_size(ANSWER_BYTES_MAX)
}

async fn next_page(
    stream: &mut Streaming<RegisterScanResponse>,
    limit: Duration,
) -> Result<ScanPage, Status> {
    let RegisterScanResponse { entries, page_token, partitions_done, partitions_total } =
        bounded(limit, stream.message())
            .await?
            .ok_or_else(|| Status::unavailable("the scan ended before its last page"))?;
    let entry = |proto::RegisterEntry { key, value, expires_ms, .. }| Entry {
        key,
        value,
        expires_ms,
        ..Entry::default()
    };
    let entries = entries.into_iter().map(entry).collect();
    Ok(ScanPage { entries, page_token, partitions_done, partitions_total })
}

async fn bounded<R>(
    limit: Duration,
    call: impl Future<Output = Result<R, Status>>,
) -> Result<R, Status> {
    match timeout(limit, call).await {
        Ok(Err(status)) if is_cut_off(&status) => Err(silent(limit)),
        Ok(answer) => answer,
        Err(_) => Err(silent(limit)),
    }
}

/// An older build answers `UNIMPLEMENTED` without a message.
fn described(mut status: Status, address: &str, effect: Effect) -> Error {
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        status = Status::unimplemented("the node runs a release without registers");
    }
    Error::from_status(status, address, effect == Effect::Writes)
}

/// Whether a retry may succeed. The throttle has already waited out an overload.
fn is_outage(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::Unavailable | ErrorKind::Timeout)
        && !error.is_overload()
}
