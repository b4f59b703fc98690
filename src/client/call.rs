//! One call: attempts at one node after the other, within one time.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

use super::error::Error;
use super::follow::{self, Shared};
use super::handle::Client;
use super::nodes::{Node, pause_before_attempt};
use super::options::Options;
use super::stub::RpcClient;
use super::throttle::Overload as _;
use super::trace::Attempt;
use super::transport::{Effect, is_cut_off, silent};
use super::window::Setback;
use crate::proto::UNCHECKED;

/// A further attempt gets this much time, or it is not begun: a node keeps a part of it for its
/// answer's way back (see `ports::request`), and an attempt that ends in silence turns a failure that
/// is known into an outcome that is not. Of short calls, this part of their time.
pub(super) const FURTHER_MIN: Duration = Duration::from_millis(250);
pub(super) const FURTHER_MIN_PART: u32 = 4;

/// The time that an attempt gets for each byte of its message: nodes give up nobody who sends as fast.
const SENDING_PER_BYTE: Duration = Duration::from_micros(16);
/// The longest pause between two rounds over nodes that have no quorum.
pub(super) const QUORUM_PAUSE_MAX: Duration = Duration::from_millis(200);

/// How a call ended, and what its attempts tell beside that.
pub(super) struct Tried<R> {
    pub(super) answer: Result<R, Error>,
    /// The node that was asked last.
    pub(super) node: Arc<Node>,
    pub(super) attempts: u32,
    /// Whether an attempt that failed may have been carried out.
    pub(super) outcome_unknown: bool,
}

/// Which nodes a call asks first, and which last.
pub(super) struct Preference<'a> {
    /// Gets the first attempt, unless it has failed since it was chosen. Retries go to any node,
    /// because whatever has cut off one replica may have cut off the others.
    pub(super) replica: Option<&'a Arc<Node>>,
    /// Nodes that an earlier call for the same keys has asked.
    pub(super) asked: &'a [Arc<Node>],
}

impl Client {
    /// When a call with this timeout must have ended.
    pub(super) fn deadline(&self, timeout: Option<Duration>) -> Instant {
        within(timeout.unwrap_or(self.shared.options.timeout))
    }
}

/// Runs a call against one node after the other until one answers it.
pub(super) async fn run<S: RpcClient, M, R, F, Called>(
    client: &Client,
    preference: Preference<'_>,
    method: &'static str,
    message: M,
    effect: Effect,
    until: Instant,
    send: &F,
) -> Tried<R>
where
    M: Clone + prost::Message,
    F: Fn(S, Request<M>) -> Called,
    Called: Future<Output = Result<Response<R>, Status>>,
{
    let bytes = message.encoded_len();
    let attempt = move |node: Arc<Node>, end| {
        let message = message.clone();
        async move { attempt(&node, method, message, end, send).await }
    };
    Box::pin(retry(client, preference, bytes, effect, until, attempt)).await
}

/// Like [`run`], for a request of `bytes`. `attempt` asks one node, and ends by the time it is given.
pub(super) async fn retry<R, Attempted>(
    client: &Client,
    Preference { replica, asked }: Preference<'_>,
    bytes: usize,
    effect: Effect,
    until: Instant,
    attempt: impl Fn(Arc<Node>, Instant) -> Attempted,
) -> Tried<R>
where
    Attempted: Future<Output = Result<R, Status>>,
{
    let shared = &client.shared;
    let Shared { nodes, options, .. } = &**shared;
    let all = nodes.all();
    if let Err(error) = nodes.choose_cluster(&all, options, until).await {
        let node = all[0].clone();
        return Tried { answer: Err(error), node, attempts: 0, outcome_unknown: false };
    }
    let place = |node: &Arc<Node>| all.iter().position(|known| Arc::ptr_eq(known, node));
    let mut tried: Vec<usize> = asked.iter().filter_map(place).collect();
    let before = tried.len();
    let (mut outcome_unknown, mut told, mut unsent) = (false, None, 0);
    let whole = until.saturating_duration_since(Instant::now());
    let further_min = FURTHER_MIN.min(whole / FURTHER_MIN_PART);
    let sending = SENDING_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
    let expected = client.throttle.as_ref().map_or(Duration::ZERO, |it| it.attempt_timeout());
    let wanted = options.attempt_timeout.saturating_add(sending).max(expected);
    // Half of the time is left for another node.
    let patience = options.attempt_timeout.max(wanted.min(whole / 2));
    let mut first = replica.and_then(place).filter(|&at| all[at].may_be_asked(nodes.now()));
    let end = loop {
        let at = first.take().unwrap_or_else(|| shared.pick(&all, &tried));
        let node = all[at].clone();
        tried.push(at);
        let so_far = tried.len() - before;
        let attempts = u32::try_from(so_far - unsent).unwrap_or(u32::MAX);
        let last = attempts >= options.attempts;
        let end = attempt_end(until, all.len(), patience, last);
        let credentials = nodes.dialer.version();
        let error = match attempt(node.clone(), end).await {
            Ok(answer) => {
                if node.broke() {
                    // By now its address may be another's.
                    shared.follow.hurry(nodes.now());
                }
                break Tried { answer: Ok(answer), node, attempts, outcome_unknown };
            }
            Err(status) => Error::from_status(status, &node.address, effect == Effect::Writes),
        };
        node.note_error(&error);
        if error.blames_the_node() {
            nodes.failed(&node, &error);
            shared.follow.hurry(nodes.now());
        }
        outcome_unknown |= !error.outcome_is_known();
        let turned_away = error.was_turned_away();
        // The same bytes again would only lengthen the queue, so the throttle shrinks its window first.
        let is_congested = client.throttle.is_some() && error.setback() == Some(Setback::Timeout);
        let settled =
            !error.worth_another_node() && !nodes.dialer.was_outdated(credentials, &error);
        // What settles a call is its answer, whatever attempts before it have told.
        let mut error = if settled { error } else { error.or_more_telling(told.take()) };
        error.note_attempts(attempts, outcome_unknown);
        let pause = pause_before_attempt(all.len(), tried.len());
        let waits = client.waits_for_quorum && waits_out(&error, options);
        let pause = if waits { pause.min(QUORUM_PAUSE_MAX) } else { pause };
        // Who takes no connection, or nothing on any more, was not asked, while there are others.
        let counts = so_far >= all.len() || !turned_away;
        unsent += usize::from(!counts);
        let given_up = (last && counts && !waits) || client.leaves_to_throttle(&error, so_far);
        if given_up || settled || is_congested || Instant::now() + pause + further_min >= until {
            break Tried { answer: Err(error), node, attempts, outcome_unknown };
        }
        told = Some(error);
        tokio::time::sleep(pause).await;
    };
    follow::look_around(shared);
    end
}

/// Sends one RPC to one node.
pub(super) async fn attempt<S: RpcClient, M, R, F, Called>(
    node: &Node,
    method: &'static str,
    message: M,
    end: Instant,
    send: &F,
) -> Result<R, Status>
where
    F: Fn(S, Request<M>) -> Called,
    Called: Future<Output = Result<Response<R>, Status>>,
{
    let limit = end.saturating_duration_since(Instant::now());
    let mut request = Request::new(message);
    request.set_timeout(limit);
    node.expect(request.metadata_mut());
    let attempt = Attempt::begin(method, &node.address);
    attempt.tell(request.metadata_mut());
    let answer = match timeout_at(end, send(S::on(node.channel()), request)).await {
        Ok(Ok(answer)) => {
            node.answered();
            if answer.metadata().contains_key(UNCHECKED) {
                node.set_suspect(true);
            }
            node.cluster.learn(answer.metadata());
            Ok(answer.into_inner())
        }
        Ok(Err(status)) if is_cut_off(&status) => Err(silent(limit)),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(silent(limit)),
    };
    attempt.end(&answer);
    answer
}

/// Whether a call is retried until its timeout, however many attempts that takes. A node that has no
/// quorum refuses at once, so the client does the waiting.
pub(super) fn waits_out(error: &Error, options: &Options) -> bool {
    error.lacks_quorum() && options.attempts > 1
}

/// When an attempt gives up: early if there is another node to ask.
fn attempt_end(until: Instant, nodes: usize, patience: Duration, last: bool) -> Instant {
    if nodes == 1 || last { until } else { until.min(within(patience)) }
}

/// So long from now; `Duration::MAX` is a year.
pub(super) fn within(limit: Duration) -> Instant {
    Instant::now() + limit.min(Duration::from_hours(365 * 24))
}

pub(super) fn time_until(end: Instant) -> Duration {
    end.saturating_duration_since(Instant::now())
}
