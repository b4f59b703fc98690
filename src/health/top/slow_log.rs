//! A sample of the slow requests of this node's clients.
//!
//! The ports time whole requests, and so make one row of a batch or a scan. The workers know what a
//! request has waited for. The two meet here by the request's [`Origin`], in either order, because a
//! worker goes on after its client has given up.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use coterie_base::text::printable;
use coterie_proto::request_details::Scope;
use coterie_proto::{RequestDetails, SlowRequest};

use super::origin::Origin;
use super::report::Slow;
use super::subject::Subject;

/// Well above an fsync, and below the replica timeout.
pub const THRESHOLD_MICROS: u64 = 50_000;
/// A forwarded register write makes this many round trips if its replica must first become the Paxos proposer.
const ROUND_TRIPS: u64 = 4;
const KEPT_MAX: usize = 128;
const KEPT_FOR: Duration = Duration::from_secs(600);
/// A request that no worker has explained is left out after this many like it. Under overload every
/// request is slow, and must not get slower for that.
const ALIKE_PER_SECOND: usize = 5;

pub const OK: &str = "ok";

pub struct SlowLog {
    threshold_micros: AtomicU64,
    state: Mutex<SlowLogState>,
}

/// A request as its client has sent it.
#[derive(Clone, Debug)]
pub struct Asked {
    pub operation: &'static str,
    pub subject: Subject,
    pub batch_size: usize,
}

/// What a worker knows about a slow part of a request.
#[derive(Default)]
pub struct Explanation {
    /// The number of the request's [`Origin`].
    pub origin: u64,
    pub failure: Option<&'static str>,
    pub forwarded_to: String,
    pub waited_for: Vec<String>,
    /// The call that forwarded it.
    pub call: Option<u64>,
}

/// Each list has its newest entry first.
#[derive(Default)]
struct SlowLogState {
    rows: VecDeque<Row>,
    /// Of requests that have not ended.
    explanations: VecDeque<Explanation>,
    /// The requests that this node ran for its peers.
    served: VecDeque<(Instant, Slow)>,
}

struct Row {
    origin: u64,
    ended: Instant,
    request: SlowRequest,
    details: RequestDetails,
    explanation: Option<Explanation>,
}

/// Clients choose their names, so only some printable ASCII is kept.
pub fn client_details(
    address: std::net::SocketAddr,
    user: Option<&str>,
    [name, library]: [&[u8]; 2],
) -> RequestDetails {
    const BYTES_MAX: usize = 48;
    RequestDetails {
        client: address.to_string(),
        client_name: printable(name, BYTES_MAX),
        library: printable(library, BYTES_MAX),
        user: printable(user.unwrap_or_default().as_bytes(), BYTES_MAX),
        ..RequestDetails::default()
    }
}

impl Default for SlowLog {
    fn default() -> Self {
        Self { threshold_micros: THRESHOLD_MICROS.into(), state: Mutex::default() }
    }
}

impl SlowLog {
    pub fn threshold_micros(&self) -> u64 {
        self.threshold_micros.load(Ordering::Relaxed)
    }

    /// Takes the round trip to the farthest member.
    pub fn set_distance(&self, micros: u64) {
        self.threshold_micros.store(THRESHOLD_MICROS + ROUND_TRIPS * micros, Ordering::Relaxed);
    }

    /// A request that has used most of a short timeout is slow too.
    pub fn is_slow(&self, took: Duration, timeout: Duration) -> bool {
        took >= Duration::from_micros(self.threshold_micros()).min(timeout / 5 * 4)
    }

    /// Takes a slow request that has just ended. `client` is called only if it is sampled.
    #[cold]
    pub fn record(
        &self,
        origin: Origin,
        asked: &Asked,
        took: Duration,
        outcome: &'static str,
        client: impl FnOnce() -> RequestDetails,
    ) {
        let ended = Instant::now();
        let mut state = lock(&self.state);
        let explained = state.explanations.iter().position(|it| it.origin == origin.number);
        let explanation = explained.and_then(|at| state.explanations.remove(at));
        if explanation.is_none()
            && state.count_alike(asked.operation, outcome, ended) >= ALIKE_PER_SECOND
        {
            return;
        }
        let (key, scope) = asked.subject.describe();
        let request = SlowRequest {
            key: Some(key),
            operation: asked.operation.to_owned(),
            duration_micros: took.as_micros().try_into().unwrap_or(u64::MAX),
            outcome: outcome.to_owned(),
            ..SlowRequest::default()
        };
        let batch_size = asked.batch_size as u64;
        let details = RequestDetails { batch_size, scope: scope.into(), ..client() };
        push(&mut state.rows, Row { origin: origin.number, ended, request, details, explanation });
    }

    /// Of the parts of one request, the first that has failed explains it, or else the last.
    pub fn explain(&self, new: Explanation) {
        let SlowLogState { rows, explanations, .. } = &mut *lock(&self.state);
        let known = match rows.iter_mut().find(|row| row.origin == new.origin) {
            Some(row) => Some(row.explanation.get_or_insert_default()),
            None => explanations.iter_mut().find(|it| it.origin == new.origin),
        };
        match known {
            Some(known) if known.failure.is_none() => *known = new,
            Some(_) => {}
            None => push(explanations, new),
        }
    }

    /// Takes a slow request that a peer has forwarded in this call.
    pub fn record_served(&self, call: u64, waited_for: Vec<String>) {
        let request = SlowRequest { waited_for, ..SlowRequest::default() };
        let slow = Slow { request, call: Some(call), details: None };
        push(&mut lock(&self.state).served, (Instant::now(), slow));
    }

    /// The requests of this node's clients, and those that it ran for peers. The newest come first.
    pub fn recent(&self, now: Instant, node: &str) -> (Vec<Slow>, Vec<Slow>) {
        let state = lock(&self.state);
        let own = state.rows.iter().filter_map(|row| aged(row.slow(node), row.ended, now));
        let served = state.served.iter().filter_map(|(at, slow)| aged(slow.clone(), *at, now));
        (own.collect(), served.collect())
    }
}

impl SlowLogState {
    /// The rows of the last second that have this operation and outcome.
    fn count_alike(&self, operation: &str, outcome: &str, now: Instant) -> usize {
        let recent = self.rows.iter().take_while(|row| now - row.ended < Duration::from_secs(1));
        recent
            .filter(|it| it.request.operation == operation && it.request.outcome == outcome)
            .count()
    }
}

impl Row {
    fn slow(&self, node: &str) -> Slow {
        let mut request = SlowRequest { coordinator: node.to_owned(), ..self.request.clone() };
        if let Some(explanation) = &self.explanation {
            // Each key of a batch or a flush takes its own way.
            if self.details.batch_size <= 1 && self.details.scope() == Scope::Key {
                request.forwarded_to.clone_from(&explanation.forwarded_to);
            }
            request.waited_for.clone_from(&explanation.waited_for);
            // A worker names a failure more exactly, but a request can succeed in a later attempt.
            if let Some(failure) = explanation.failure.filter(|_| request.outcome != OK) {
                failure.clone_into(&mut request.outcome);
            }
        }
        let call = self.explanation.as_ref().and_then(|it| it.call);
        Slow { request, call, details: Some(self.details.clone()) }
    }
}

fn push<T>(list: &mut VecDeque<T>, newest: T) {
    list.truncate(KEPT_MAX - 1);
    list.push_front(newest);
}

fn aged(mut slow: Slow, at: Instant, now: Instant) -> Option<Slow> {
    let age = Some(now.duration_since(at)).filter(|age| *age < KEPT_FOR)?;
    slow.request.age_ms = age.as_millis().try_into().ok()?;
    Some(slow)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn origin() -> Origin {
        Origin::new(([127, 0, 0, 1], 4711).into())
    }

    fn record(log: &SlowLog, origin: Origin, operation: &'static str, outcome: &'static str) {
        let asked = Asked { operation, subject: Subject::Key("k".into()), batch_size: 3 };
        log.record(origin, &asked, SECOND, outcome, RequestDetails::default);
    }

    fn explain(log: &SlowLog, origin: Origin, failure: Option<&'static str>, node: &str) {
        let waited_for = vec![node.to_owned()];
        log.explain(Explanation {
            origin: origin.number,
            failure,
            waited_for,
            ..Default::default()
        });
    }

    fn rows(log: &SlowLog) -> Vec<String> {
        let row = |Slow { request, .. }: Slow| {
            format!("{} {} {}", request.operation, request.outcome, request.waited_for.concat())
        };
        log.recent(Instant::now(), "node").0.into_iter().map(row).collect()
    }

    #[test]
    fn a_request_has_one_row_whether_its_parts_end_before_or_after_it() {
        let log = SlowLog::default();
        let [batch, abandoned, repeated] = [(); 3].map(|()| origin());
        explain(&log, batch, None, "a");
        explain(&log, batch, Some("no quorum"), "b");
        explain(&log, batch, None, "c");
        record(&log, abandoned, "get", "timeout");
        record(&log, batch, "set", "timeout");
        explain(&log, abandoned, None, "d");
        explain(&log, repeated, Some("overloaded"), "e");
        record(&log, repeated, "incr", OK);
        assert_eq!(rows(&log), ["incr ok e", "set no quorum b", "get timeout d"]);
        assert!(log.recent(Instant::now() + KEPT_FOR, "node").0.is_empty());
    }

    #[test]
    fn a_flood_of_one_operation_keeps_out_neither_another_nor_an_explained_request() {
        let log = SlowLog::default();
        record(&log, origin(), "scan", OK);
        (0..1000).for_each(|_| record(&log, origin(), "get", OK));
        record(&log, origin(), "keys", OK);
        let explained = origin();
        explain(&log, explained, None, "a");
        record(&log, explained, "get", OK);
        let rows = rows(&log);
        assert_eq!(rows[..2], ["get ok a", "keys ok "]);
        assert_eq!(rows.last().unwrap(), "scan ok ");
    }

    #[test]
    fn the_threshold_rises_with_distance_and_falls_with_a_short_timeout() {
        let (log, millis) = (SlowLog::default(), Duration::from_millis);
        assert!(log.is_slow(millis(50), SECOND) && !log.is_slow(millis(49), SECOND));
        log.set_distance(60_000);
        assert!(log.is_slow(millis(290), SECOND) && !log.is_slow(millis(289), SECOND));
        assert!(log.is_slow(millis(8), millis(10)));
    }
}
