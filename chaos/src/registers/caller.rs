//! Makes one register call with the stock gRPC stub, and records it. It never retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie::proto::register_condition::Kind;
use coterie::proto::{
    RegisterCondition, RegisterDeleteRequest, RegisterExpireRequest, RegisterGetRequest,
    RegisterIncrementRequest, RegisterSetRequest, RegisterState,
};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::caller::Nodes;
use crate::history::registers::{
    Answer, Call, Condition, Error, Outcome, Purpose, Reply, Request, Response, Version, Workload,
};
use crate::history::{Event, Recorder};
use crate::stock::{Stock, causes, detail, never_connected};

/// The gRPC deadline. It leaves time for the takeover from a frozen proposer.
pub const DEADLINE: Duration = Duration::from_secs(3);
/// The stub's own timer starts only once it has a connection.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Caller {
    pub nodes: Arc<Nodes>,
    pub recorder: Arc<Recorder>,
}

/// A key, and the node to call.
#[derive(Clone, Debug)]
pub struct Route {
    pub workload: Workload,
    pub key: String,
    pub node: usize,
}

impl Caller {
    /// Returns the call's number and its response.
    pub async fn call(&self, route: &Route, purpose: Purpose, request: Request) -> (u64, Response) {
        let op = self.recorder.next_op();
        self.recorder.record(&Event::RegisterCall(Call {
            t_us: self.recorder.now_us(),
            op,
            workload: route.workload,
            purpose,
            node: self.nodes.name(route.node).to_owned(),
            key: route.key.clone(),
            request: request.clone(),
        }));
        let response = send(self.nodes.stock(route.node), &route.key, request).await;
        let reply = Reply { t_us: self.recorder.now_us(), op, response: response.clone() };
        self.recorder.record(&Event::RegisterReply(reply));
        (op, response)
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
            let set = RegisterSetRequest { key, value, ttl_ms, keep_ttl: false, condition };
            stub.set(stock.request(set, deadline)?).await?
        }
        Request::Delete { condition } => {
            let delete = RegisterDeleteRequest { key, condition: condition.map(encode) };
            stub.delete(stock.request(delete, deadline)?).await?
        }
        Request::Increment => {
            let increment = RegisterIncrementRequest { key, delta: 1, ttl_ms: 0, condition: None };
            stub.increment(stock.request(increment, deadline)?).await?
        }
        Request::Expire { ttl_ms } => {
            let ttl_ms = ttl_ms.unwrap_or(0);
            let expire = RegisterExpireRequest { key, ttl_ms, condition: None };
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
        None if never_connected(status) || was_never_dispatched(status) => Outcome::NotSent,
        // A node of an older release has no such service.
        None if status.code() == Code::Unimplemented => Outcome::Known,
        None => Outcome::Broken,
    };
    let reason = info.map_or_else(|| format!("{:?}", status.code()), |it| it.reason);
    Error { outcome, reason, message: detail(status) }
}

/// Whether the connection closed while the request was still in the stub's own queue. Other gRPC
/// libraries then reconnect unnoticed. An error after the request was written is of another kind.
fn was_never_dispatched(status: &Status) -> bool {
    causes(status).filter_map(|it| it.downcast_ref()).any(hyper::Error::is_canceled)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tonic_types::ErrorDetails;

    use super::*;

    #[tokio::test]
    async fn a_refused_connection_sent_nothing_but_a_closed_one_is_a_broken_call() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let outcome = async || {
            let stock = Stock::new(&address, None).unwrap();
            let Response::Error(error) = send(&stock, "k", Request::Increment).await else {
                panic!("nobody can have answered")
            };
            error.outcome
        };
        let node = std::thread::spawn(move || {
            let connection = listener.accept().unwrap();
            std::thread::sleep(Duration::from_millis(300));
            drop((listener, connection));
        });
        assert_eq!(outcome().await, Outcome::Broken);
        node.join().unwrap();
        assert_eq!(outcome().await, Outcome::NotSent);
    }

    #[test]
    fn an_outcome_is_known_only_if_the_node_says_so() {
        let told = |outcome: &str| {
            let metadata = [("outcome".to_owned(), outcome.to_owned())];
            let details = ErrorDetails::with_error_info("REASON", "coterie.v1", metadata);
            classify(&Status::with_error_details(Code::Unavailable, "", details)).outcome
        };
        assert_eq!([told("known"), told("unknown")], [Outcome::Known, Outcome::Unknown]);
        assert_eq!(classify(&Status::unavailable("")).outcome, Outcome::Broken);
    }
}
