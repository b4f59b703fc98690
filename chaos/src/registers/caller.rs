//! Makes one register call with the stock gRPC stub or the Redis client, and records it. It never retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_proto::register_condition::Kind;
use coterie_proto::{
    RegisterCondition, RegisterDeleteRequest, RegisterExpireRequest, RegisterGetRequest,
    RegisterIncrementRequest, RegisterSetRequest, RegisterState,
};
use tonic::Status;
use tonic_types::StatusExt as _;

use super::redis::Redis;
use super::settings::DEADLINE;
use crate::caller::Nodes;
use crate::history::registers::{
    Answer, Call, Condition, Error, Group, Outcome, Purpose, Reply, Request, Response, Version,
    Workload,
};
use crate::history::{Event, Recorder};
use crate::stock::{Stock, causes, detail, never_connected};

/// The stub's own timer starts only once it has a connection.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Caller {
    pub nodes: Arc<Nodes>,
    pub recorder: Arc<Recorder>,
    pub group: Group,
    /// Set if the calls go to the Redis port.
    pub redis: Option<Arc<Redis>>,
}

/// A key, and the node to call.
#[derive(Clone, Debug)]
pub struct Route {
    pub workload: Workload,
    pub key: String,
    pub node: usize,
}

impl Caller {
    pub fn grpc(nodes: Arc<Nodes>, recorder: Arc<Recorder>) -> Self {
        Self { nodes, recorder, group: Group::Main, redis: None }
    }

    /// Returns the call's number and its response.
    pub async fn call(&self, route: &Route, purpose: Purpose, request: Request) -> (u64, Response) {
        let node = match &self.redis {
            Some(redis) => redis.route(route.node).await,
            None => Some(route.node),
        };
        let op = self.recorder.next_op();
        self.recorder.record(&Event::RegisterCall(Call {
            t_us: self.recorder.now_us(),
            op,
            group: self.group,
            workload: route.workload,
            purpose,
            node: self.nodes.name(node.or(self.master()).unwrap_or(route.node)).to_owned(),
            key: route.key.clone(),
            request: request.clone(),
        }));
        let response = match &self.redis {
            Some(redis) => redis.send(node, self.nodes.credentials(), &route.key, &request).await,
            None => send(self.nodes.stock(route.node), &route.key, request).await,
        };
        let reply = Reply { t_us: self.recorder.now_us(), op, response: response.clone() };
        self.recorder.record(&Event::RegisterReply(reply));
        (op, response)
    }

    /// The node that Sentinel clients use.
    pub fn master(&self) -> Option<usize> {
        self.redis.as_ref()?.master()
    }
}

/// Makes a call without recording it.
pub async fn send(stock: &Stock, key: &str, request: Request) -> Response {
    let call = rpc(stock, Bytes::from(key.to_owned()), request);
    let result = tokio::time::timeout(GIVE_UP_AFTER, call).await;
    match result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response"))) {
        Ok((changed, state)) => Response::Answer(Answer {
            changed,
            version: Version(state.version),
            value: String::from_utf8_lossy(&state.value).into_owned(),
        }),
        Err(status) => Response::Error(classify(&status)),
    }
}

/// Returns whether the register changed, and its state.
async fn rpc(stock: &Stock, key: Bytes, request: Request) -> Result<(bool, RegisterState), Status> {
    let (mut stub, deadline) = (stock.registers(), Some(DEADLINE));
    let is_delete = matches!(request, Request::Delete { .. });
    let response = match request {
        Request::Get => {
            let state = stub.get(stock.request(RegisterGetRequest { key }, deadline)?).await?;
            return Ok((false, state.into_inner()));
        }
        Request::Set { value, ttl_ms, condition } => {
            let (value, ttl_ms) = (value.into(), ttl_ms.unwrap_or(0));
            let condition = condition.map(encode);
            let set = RegisterSetRequest {
                key,
                value,
                ttl_ms,
                keep_ttl: false,
                condition,
                ..Default::default()
            };
            stub.set(stock.request(set, deadline)?).await?
        }
        Request::Delete { condition } => {
            let delete = RegisterDeleteRequest {
                key,
                condition: condition.map(encode),
                during_restore: false,
                ..Default::default()
            };
            stub.delete(stock.request(delete, deadline)?).await?
        }
        Request::Increment => {
            let increment = RegisterIncrementRequest {
                key,
                delta: 1,
                ttl_ms: 0,
                condition: None,
                ..Default::default()
            };
            stub.increment(stock.request(increment, deadline)?).await?
        }
        Request::Expire { ttl_ms } => {
            let ttl_ms = ttl_ms.unwrap_or(0);
            let expire =
                RegisterExpireRequest { key, ttl_ms, condition: None, ..Default::default() };
            stub.expire(stock.request(expire, deadline)?).await?
        }
    };
    let response = response.into_inner();
    let changed = if is_delete { response.deleted } else { response.succeeded };
    Ok((changed, response.state.unwrap_or_default()))
}

fn encode(condition: Condition) -> RegisterCondition {
    let kind = match condition {
        Condition::Exists(exists) => Kind::Exists(exists),
        Condition::Version(version) => Kind::Version(version.0),
        Condition::Value(value) => Kind::Value(value.into()),
    };
    RegisterCondition { kind: Some(kind) }
}

fn classify(status: &Status) -> Error {
    let info = status.get_details_error_info();
    let outcome = match info.as_ref().and_then(|it| it.metadata.get("outcome")) {
        Some(outcome) if outcome == "known" => Outcome::Known,
        Some(_) => Outcome::Unknown,
        None if never_connected(status) || was_never_accepted(status) => Outcome::NotSent,
        None => Outcome::Broken,
    };
    let reason = info.map_or_else(|| format!("{:?}", status.code()), |it| it.reason);
    Error::new(outcome, reason, detail(status))
}

/// Whether HTTP/2 proves that the node never took the request: it was still in the stub's own queue, or
/// it came after the last stream that the node's GOAWAY accepted (RFC 9113, section 6.8). Other gRPC
/// libraries resend such a request unnoticed.
fn was_never_accepted(status: &Status) -> bool {
    let is_after_last = |it: &h2::Error| {
        it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR)
    };
    causes(status).any(|cause| {
        cause.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || cause.downcast_ref().is_some_and(is_after_last)
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, SocketAddr, TcpListener};

    use tonic_types::ErrorDetails;

    use super::*;

    async fn outcome(address: SocketAddr) -> Outcome {
        let stock = Stock::new(&address.to_string(), None).unwrap();
        match send(&stock, "k", Request::Increment).await {
            Response::Error(error) => error.outcome,
            Response::Answer(answer) => panic!("nobody can have answered {answer:?}"),
        }
    }

    /// A node that reads a request, sends these frames after its SETTINGS, and closes the connection.
    fn node(frames: Vec<u8>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut connection, mut received) = (listener.accept().unwrap().0, Vec::new());
            connection.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).unwrap();
            // The request ends with its key and its delta.
            while !received.ends_with(b"k\x10\x02") {
                let mut byte = [0];
                connection.read_exact(&mut byte).unwrap();
                received.extend(byte);
            }
            connection.write_all(&frames).unwrap();
            connection.shutdown(Shutdown::Write).unwrap();
            let _ = connection.read_to_end(&mut received);
        });
        address
    }

    #[tokio::test]
    async fn a_call_is_broken_unless_the_node_provably_never_took_it() {
        let go_away =
            |last_stream| vec![0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
        assert_eq!(outcome(node(Vec::new())).await, Outcome::Broken);
        assert_eq!(outcome(node(go_away(1))).await, Outcome::Broken);
        assert_eq!(outcome(node(go_away(0))).await, Outcome::NotSent);
        let (closed, _held) = crate::closed_port::closed_port().await;
        assert_eq!(outcome(closed).await, Outcome::NotSent);
    }

    #[test]
    fn an_outcome_is_known_only_if_the_node_says_so() {
        let told = |outcome: &str| {
            let metadata = [("outcome".to_owned(), outcome.to_owned())];
            let details = ErrorDetails::with_error_info("REASON", "coterie.v1", metadata);
            classify(&Status::with_error_details(tonic::Code::Unavailable, "", details)).outcome
        };
        assert_eq!([told("known"), told("unknown")], [Outcome::Known, Outcome::Unknown]);
        assert_eq!(classify(&Status::unavailable("")).outcome, Outcome::Broken);
    }
}
