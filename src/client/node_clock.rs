//! Deadlines on a node's clock, after which the node does not start an attempt of a write.
//!
//! Each response to a write has a reading of that clock, so a busy client needs no further call. See `NodeTime` in
//! kv.proto for the protocol.

use std::sync::Mutex;
use std::time::Duration;

use coterie_base::clock_rate::least_elapsed;
use coterie_base::sync::lock;
use coterie_proto as proto;
use coterie_proto::NodeTime;
use coterie_proto::kv_client::KvClient;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status, Streaming};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::connection::Connection;
use super::error::Error;
use super::transport::{is_cut_off, silent};

/// How long a call waits for another's reading. That call's future may not be polled any more.
const SHARING_MAX: Duration = Duration::from_millis(250);

/// The latest reading of the clock behind a connection.
#[derive(Debug, Default)]
pub(super) struct NodeClock {
    last: Mutex<Option<Reading>>,
    /// Held while a call reads the clock, so that concurrent calls share its reading.
    asking: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// `None` from a node that has not been upgraded from release 0.2 yet.
    time: Option<NodeTime>,
    /// The node read its clock before this.
    received: Instant,
}

/// The times of one attempt.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// When the client stops waiting for it.
    pub(super) end: Instant,
    /// For a write, when it must have started, and the reading that puts this on the node's clock.
    pub(super) start_by: Option<(Instant, Reading)>,
}

/// A request that can carry a deadline, if it is a write.
pub(super) trait Timed: Clone + prost::Message {
    fn set_deadline(&mut self, _: Option<NodeTime>) {}

    /// Whether it has a field that guards an expiry. Release 0.2 would ignore that, and store a permanent value.
    fn names_expiry(&self) -> bool {
        false
    }
}

/// A response that has a reading, if it answers a write.
pub(super) trait Clocked {
    fn clock(&self) -> Option<NodeTime> {
        None
    }
}

impl NodeClock {
    /// A reading of at most `age_max`. Without one, it asks the node, and waits until `end`. An error therefore
    /// means that the write was not sent. `address` adds the node's identity to the request, and picks a connection.
    pub(super) async fn read(
        &self,
        address: impl FnOnce(&mut MetadataMap) -> Connection,
        age_max: Duration,
        end: Instant,
    ) -> Result<Reading, Status> {
        let began = Instant::now();
        let recent = || lock(&self.last).filter(|it| began.duration_since(it.received) <= age_max);
        if let Some(reading) = recent() {
            return Ok(reading);
        }
        let ask = async {
            let _asking = timeout(SHARING_MAX, self.asking.lock()).await;
            if let Some(reading) = recent() {
                return Ok(reading);
            }
            let mut request = Request::new(proto::ClockRequest {});
            let connection = address(request.metadata_mut());
            match KvClient::new(connection).clock(request).await {
                Ok(response) => Ok(self.note(Some(response.into_inner()))),
                Err(status) if status.code() == Code::Unimplemented => Ok(self.note(None)),
                Err(status) => Err(status),
            }
        };
        match timeout_at(end, Box::pin(ask)).await {
            Ok(Err(status)) if is_cut_off(&status) => Err(silent(end - began)),
            Ok(result) => result,
            Err(_) => Err(silent(end - began)),
        }
    }

    pub(super) fn on_response(&self, response: &impl Clocked) {
        if let Some(time) = response.clock() {
            self.note(Some(time));
        }
    }

    /// A missed deadline may be the reading's fault, and a node that has failed may return as another process.
    pub(super) fn on_error(&self, error: &Error) {
        if error.is_late() || error.blames_the_node() {
            *lock(&self.last) = None;
        }
    }

    fn note(&self, time: Option<NodeTime>) -> Reading {
        *lock(&self.last).insert(Reading { time, received: Instant::now() })
    }
}

impl Limits {
    /// Until when the attempt can start, unless it has no deadline to wait for.
    pub(super) fn starts_until(self) -> Option<Instant> {
        self.start_by.filter(|(end, reading)| reading.deadline(*end).is_some()).map(|it| it.0)
    }
}

impl Reading {
    /// A time that the node's clock has reached by `end`, whatever the rates of the two clocks.
    pub(super) fn deadline(&self, end: Instant) -> Option<NodeTime> {
        let passed = end.saturating_duration_since(self.received).as_millis();
        let passed = least_elapsed(u64::try_from(passed).unwrap_or(u64::MAX));
        self.time.map(|it| NodeTime { elapsed_ms: it.elapsed_ms.saturating_add(passed), ..it })
    }

    /// Refuses to send a write that names an expiry to a node that would ignore it. Another node may take it.
    pub(super) fn check_support(&self, names_expiry: bool) -> Result<(), Status> {
        if !names_expiry || self.time.is_some() {
            return Ok(());
        }
        let message = "the node cannot set or keep a time of expiry; upgrade the cluster to 0.3.0";
        let details = ErrorDetails::with_error_info("UPGRADE_REQUIRED", proto::ERROR_DOMAIN, []);
        Err(Status::with_error_details(Code::Unavailable, message, details))
    }
}

/// Implements [`Timed`] for writes. Each closure tells whether the request names an expiry.
macro_rules! writes {
    ($($request:ident: |$it:pat_param| $names_expiry:expr;)+) => {$(
        impl Timed for proto::$request {
            fn set_deadline(&mut self, deadline: Option<NodeTime>) {
                self.deadline = deadline;
            }

            fn names_expiry(&self) -> bool {
                let $it = self;
                $names_expiry
            }
        }
    )+};
}

writes! {
    SetRequest: |it| guards(it.expires_ms, it.keep_ttl);
    SetItemRequest: |it| guards(it.expires_ms, it.keep_ttl);
    BatchSetRequest: |it| it.entries.iter().any(|it| guards(it.expires_ms, it.keep_ttl));
    BatchSetItemsRequest: |it| it.entries.iter().any(|it| guards(it.expires_ms, it.keep_ttl));
    DeleteRequest: |_| false;
    DeleteItemRequest: |_| false;
}

fn guards(expires_ms: u64, keep_ttl: Option<bool>) -> bool {
    expires_ms != 0 || keep_ttl == Some(true)
}

impl Timed for proto::ClockRequest {}
impl Timed for proto::GetRequest {}
impl Timed for proto::GetItemRequest {}
impl Timed for proto::BatchGetRequest {}
impl Timed for proto::BatchGetItemsRequest {}
impl Timed for proto::QueryRequest {}
impl Timed for proto::CountRequest {}
impl Timed for proto::FindRequest {}

/// Implements [`Clocked`] for the responses to writes, and then for those to reads.
macro_rules! responses {
    ($($written:ident),+; $($read:ident),+) => {
        $(impl Clocked for proto::$written {
            fn clock(&self) -> Option<NodeTime> {
                self.clock
            }
        })+
        $(impl Clocked for proto::$read {})+
    };
}

responses! {
    SetResponse, DeleteResponse, BatchSetResponse, RegisterWriteResponse, TransactResponse,
    RegisterGroupLoadResponse;
    GetResponse, BatchGetResponse, QueryResponse, CountResponse, FindResponse, RegisterState, RegisterLimits,
    RegisterDumpResponse, RegisterQueryResponse, NodeTime
}

/// The start of a register scan.
impl<T> Clocked for (MetadataMap, Streaming<T>, T) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_has_passed_on_a_slow_node_when_a_fast_client_gives_up() {
        let time = NodeTime { process: 1, origin_ms: 2, elapsed_ms: 500 };
        let reading = NodeClock::default().note(Some(time));
        // In ten seconds, the client's clock advances by 11 and the node's by 9.
        let deadline = reading.deadline(reading.received + Duration::from_secs(11));
        assert_eq!(deadline, Some(NodeTime { elapsed_ms: 9300, ..time }));
    }

    #[test]
    fn an_expiry_is_not_sent_to_a_node_that_would_ignore_it() {
        let reading = NodeClock::default().note(None);
        assert!(reading.check_support(false).is_ok());
        let error = Error::from_status(reading.check_support(true).unwrap_err(), "node", false);
        assert_eq!(error.reason(), "UPGRADE_REQUIRED");
        assert!(error.outcome_is_known() && error.worth_another_node());
    }
}
