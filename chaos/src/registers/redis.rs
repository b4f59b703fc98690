//! Makes register calls as Redis commands. It never resends one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::time::error::Elapsed;

use super::resp::{Connection, Value};
use super::sentinel::Sentinels;
use crate::credentials::Credentials;
use crate::history::registers::{Answer, Condition, Error, Outcome, Request, Response, Version};

/// Runs a command if the key has the value `ARGV[1]`. Returns 1 if so, and otherwise the value.
const IF_EQUAL: &str = "local value = redis.call('GET', KEYS[1]) \
                        if value ~= ARGV[1] then return value end \
                        redis.call(unpack(ARGV, 2)) return 1";

/// Idle connections, when each was opened, and with which token.
type Idle = Vec<(Connection, Instant, Option<String>)>;

#[derive(Debug)]
pub struct Redis {
    /// The address of each node.
    servers: Vec<String>,
    /// The idle connections to each node.
    idle: Mutex<Vec<Idle>>,
    /// Without them, each client stays with its own node.
    sentinels: Option<Sentinels>,
    timeout: Duration,
    /// An older connection is not used again.
    max_age: Duration,
}

impl Redis {
    pub fn new(servers: Vec<String>, sentinels: Option<Vec<String>>, timeout: Duration) -> Self {
        let idle = Mutex::new(servers.iter().map(|_| Vec::new()).collect());
        Self {
            servers,
            idle,
            sentinels: sentinels.map(Sentinels::new),
            timeout,
            max_age: Duration::MAX,
        }
    }

    pub fn with_max_age(self, max_age: Duration) -> Self {
        Self { max_age, ..self }
    }

    /// The node that Sentinel clients use.
    pub fn master(&self) -> Option<usize> {
        self.sentinels.as_ref().map(Sentinels::master)
    }

    /// The node to call, for a client of `own`. `None` if the sentinels name no master in time.
    pub async fn route(&self, own: usize) -> Option<usize> {
        let Some(sentinels) = &self.sentinels else { return Some(own) };
        tokio::time::timeout(self.timeout, sentinels.find(&self.servers)).await.ok()
    }

    pub async fn send(
        &self,
        node: Option<usize>,
        credentials: Option<&Credentials>,
        key: &str,
        request: &Request,
    ) -> Response {
        let Some(node) = node else {
            return Response::Error(Error::new(
                Outcome::NotSent,
                "NoMaster",
                "no master was found",
            ));
        };
        let error = match self.call(node, credentials, &command(key, request)).await {
            Ok(Value::Error(text)) => refusal(&text),
            Ok(reply) => return Response::Answer(answer(request, reply)),
            Err(error) => error,
        };
        // A Valkey master that is cut off says NOREPLICAS where Coterie says READONLY.
        let moves_on = matches!(error.outcome, Outcome::NotSent | Outcome::Broken)
            || matches!(&*error.reason, "READONLY" | "NOREPLICAS");
        if let Some(sentinels) = self.sentinels.as_ref().filter(|_| moves_on) {
            sentinels.suspect(node);
        }
        Response::Error(error)
    }

    async fn call(
        &self,
        node: usize,
        credentials: Option<&Credentials>,
        command: &[String],
    ) -> Result<Value, Error> {
        let failed =
            |outcome, cause: anyhow::Error| Error::new(outcome, "Connection", format!("{cause:#}"));
        // A rotation revokes the old token, also on open connections.
        let token = credentials.map(Credentials::token).transpose();
        let token = token.map_err(|cause| failed(Outcome::NotSent, cause))?;
        let idle = std::iter::from_fn(|| self.idle()[node].pop())
            .filter(|(_, opened, used)| opened.elapsed() < self.max_age && *used == token)
            .find_map(|mut idle| idle.0.is_open().then_some(idle));
        let (mut connection, opened) = match idle {
            Some((connection, opened, _)) => (connection, opened),
            None => {
                let login = credentials.zip(token.as_deref());
                let new = Connection::open(&self.servers[node], login, self.timeout).await;
                (new.map_err(|cause| failed(Outcome::NotSent, cause))?, Instant::now())
            }
        };
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        let reply = connection.call(&command, self.timeout).await;
        let reply = reply.map_err(|cause| Error {
            timed_out: cause.is::<Elapsed>(),
            ..failed(Outcome::Broken, cause)
        })?;
        self.idle()[node].push((connection, opened, token));
        Ok(reply)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each command is chosen so that its reply shows the value whenever it changes nothing.
fn command(key: &str, request: &Request) -> Vec<String> {
    let words = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
    let (mut command, condition) = match request {
        // A delete of an absent key can only read.
        Request::Get | Request::Delete { condition: Some(Condition::Exists(false)) } => {
            return words(&["GET", key]);
        }
        Request::Delete { condition: None | Some(Condition::Exists(true)) } => {
            return words(&["DEL", key]);
        }
        Request::Increment => return words(&["INCR", key]),
        Request::Expire { ttl_ms: Some(ms) } => return words(&["PEXPIRE", key, &ms.to_string()]),
        // PERSIST would not tell a key without a TTL from an absent one.
        Request::Expire { ttl_ms: None } => return words(&["GETEX", key, "PERSIST"]),
        Request::Delete { condition } => (words(&["DEL", key]), condition),
        Request::Set { value, ttl_ms: None, condition } => (words(&["SET", key, value]), condition),
        Request::Set { value, ttl_ms: Some(ms), condition } => {
            (words(&["SET", key, value, "PX", &ms.to_string()]), condition)
        }
    };
    match condition {
        None => {}
        Some(Condition::Exists(false)) => command.extend(words(&["NX", "GET"])),
        Some(Condition::Exists(true)) => command.push("XX".to_owned()),
        Some(Condition::Value(value)) => {
            return [words(&["EVAL", IF_EQUAL, "1", key, value]), command].concat();
        }
        Some(Condition::Version(_)) => unreachable!("Redis clients see no versions"),
    }
    command
}

fn answer(request: &Request, reply: Value) -> Answer {
    let is_set = matches!(request, Request::Set { .. });
    let is_claim =
        matches!(request, Request::Set { condition: Some(Condition::Exists(false)), .. });
    let (changed, value) = match (request, reply) {
        (Request::Increment, Value::Integer(count)) => (true, Some(count.to_string())),
        (Request::Delete { .. }, Value::Integer(count @ 0..=1)) => (count == 1, None),
        (Request::Expire { .. }, Value::Integer(0)) => (false, None),
        (Request::Expire { .. }, Value::Integer(1) | Value::Bulk(_)) => (true, Some(String::new())),
        (_, Value::Status(_) | Value::Integer(1)) if is_set => (true, Some(String::new())),
        (_, Value::Null) => (is_claim, is_claim.then(String::new)),
        (_, Value::Bulk(value)) => (false, Some(value)),
        // No client writes such a value, so the checkers report it.
        (_, other) => (false, Some(format!("unexpected reply: {other:?}"))),
    };
    Answer { changed, version: Version(value.is_some().into()), value: value.unwrap_or_default() }
}

/// Every error reply but one promises that nothing was changed.
fn refusal(text: &str) -> Error {
    let is_unknown = text.starts_with("ERR outcome unknown");
    let outcome = if is_unknown { Outcome::Unknown } else { Outcome::Known };
    Error::new(outcome, text.split(' ').next().unwrap_or_default(), text)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_write_is_sent_once_and_is_unknown_unless_the_node_says_otherwise() {
        const INCR: &[u8] = b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n";
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut redis = Redis::new(vec![address], None, Duration::from_millis(500));
        let node = tokio::spawn(async move {
            // The first connection breaks in the middle of a reply, and the second falls silent.
            let mut connection = listener.accept().await.unwrap().0;
            for reply in ["-READONLY cut off\r\n", "-ERR outcome unknown: lost\r\n", ":1"] {
                connection.read_exact(&mut [0; INCR.len()]).await.unwrap();
                connection.write_all(reply.as_bytes()).await.unwrap();
            }
            drop(connection);
            let (mut connection, mut received) = (listener.accept().await.unwrap().0, Vec::new());
            connection.read_to_end(&mut received).await.unwrap();
            received
        });
        let outcome =
            async |redis: &Redis| match redis.send(Some(0), None, "k", &Request::Increment).await {
                Response::Error(error) => (error.outcome, error.timed_out),
                Response::Answer(answer) => panic!("nobody has answered {answer:?}"),
            };
        for expected in [Outcome::Known, Outcome::Unknown, Outcome::Broken] {
            assert_eq!(outcome(&redis).await, (expected, false));
        }
        assert_eq!(outcome(&redis).await, (Outcome::Broken, true));
        assert_eq!(node.await.unwrap(), INCR);
        let (closed, _held) = crate::closed_port::closed_port().await;
        redis.servers[0] = closed.to_string();
        assert_eq!(outcome(&redis).await, (Outcome::NotSent, false));
    }
}
