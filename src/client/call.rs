//! One call: attempts at one node after the other, within one time.
//!
//! Each attempt of a write has a short deadline on the node's clock. A retry starts at once, but the call returns
//! only when its unanswered attempts have passed their deadlines. None can then undo the caller's next write.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use coterie_proto::UNCHECKED;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Request, Response, Status};

use super::error::Error;
use super::follow::{self, Shared};
use super::handle::Client;
use super::node_clock::{Clocked, Limits, Timed};
use super::nodes::{Node, pause_before_attempt};
use super::options::Options;
use super::sending::sending_max;
use super::stub::RpcClient;
use super::throttle::Overload as _;
use super::trace::Attempt;
use super::transport::{Effect, is_cut_off, silent};
use super::window::Setback;

/// A retry needs this much time, or a quarter of the call's time if that is less. A node reserves some for its response
/// (see `ports::request`), and a retry that timed out would turn a known failure into an unknown outcome.
pub(super) const FURTHER_MIN: Duration = Duration::from_millis(250);
pub(super) const FURTHER_MIN_PART: u32 = 4;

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
    /// Until when such an attempt can still start.
    pub(super) starts_until: Option<Instant>,
    /// When the last attempt could start no longer, for the keys of a batch that it left in doubt.
    pub(super) last_start_by: Option<Instant>,
}

/// Which nodes a call asks first, and which last.
pub(super) struct Preference<'a> {
    /// Gets the first attempt, unless it has failed since it was chosen. Retries go to any node,
    /// because whatever has cut off one replica may have cut off the others.
    pub(super) replica: Option<&'a Arc<Node>>,
    /// Nodes that an earlier call for the same keys has asked.
    pub(super) asked: &'a [Arc<Node>],
    /// The least time that a write gets to start, because an earlier call for its keys was too late.
    pub(super) start_time_min: Duration,
}

impl<'a> Preference<'a> {
    /// For the first call of its keys.
    pub(super) fn first(replica: Option<&'a Arc<Node>>) -> Self {
        Self { replica, asked: &[], start_time_min: Duration::ZERO }
    }
}

impl<R> Tried<R> {
    fn unsent(error: Error, node: Arc<Node>) -> Self {
        let (answer, starts_until, last_start_by) = (Err(error), None, None);
        Self { answer, node, attempts: 0, outcome_unknown: false, starts_until, last_start_by }
    }

    pub(super) fn map<T>(self, convert: impl FnOnce(R) -> T) -> Tried<T> {
        let Self { answer, node, attempts, outcome_unknown, starts_until, last_start_by } = self;
        let answer = answer.map(convert);
        Tried { answer, node, attempts, outcome_unknown, starts_until, last_start_by }
    }

    /// The answer, once the caller may act on it.
    pub(super) async fn finish(self, client: &Client) -> Result<R, Error> {
        client.outlive_attempts(self.starts_until, self.answer.is_ok()).await;
        self.answer
    }
}

impl Client {
    /// Waits until no attempt can start any more. After an unknown outcome, the caller was promised only that
    /// none starts after the call's deadline. A throttle, however, may turn that outcome into a success.
    pub(super) async fn outlive_attempts(
        &self,
        starts_until: Option<Instant>,
        has_succeeded: bool,
    ) {
        if let Some(until) = starts_until.filter(|_| has_succeeded || self.throttle.is_some()) {
            sleep_until(until).await;
        }
    }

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
    M: Timed,
    R: Clocked,
    F: Fn(S, Request<M>) -> Called,
    Called: Future<Output = Result<Response<R>, Status>>,
{
    let shape = Shape::of(&message, effect);
    let attempt = move |node: Arc<Node>, limits| {
        let message = message.clone();
        async move { attempt(&node, method, message, limits, send).await }
    };
    Box::pin(retry(client, preference, shape, until, attempt)).await
}

/// What the retry loop needs to know of a request.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    bytes: usize,
    effect: Effect,
    names_expiry: bool,
}

impl Shape {
    pub(super) fn of(message: &impl Timed, effect: Effect) -> Self {
        Self { bytes: message.encoded_len(), effect, names_expiry: message.names_expiry() }
    }
}

/// How long the attempts of one call may take.
struct Pace {
    until: Instant,
    /// For an attempt, if there is another node to ask.
    patience: Duration,
    is_only_node: bool,
    /// For a small write to start. It is short even with one address, because an unanswered attempt delays the
    /// call's return by as much.
    start_time: Duration,
}

impl Pace {
    fn new(client: &Client, bytes: usize, until: Instant, nodes: usize) -> Self {
        let first = client.shared.options.attempt_timeout;
        let expected = client.throttle.as_ref().map_or(Duration::ZERO, |it| it.attempt_timeout());
        // Half of the time is left for another node.
        let half = time_until(until) / 2;
        let bounded = |wanted: Duration| first.max(wanted.max(expected).min(half));
        let patience = bounded(first.saturating_add(sending_max(bytes)));
        Self { until, patience, is_only_node: nodes == 1, start_time: bounded(Duration::ZERO) }
    }

    /// Gives further attempts at least this long, to start and to answer.
    fn allow(&mut self, time: Duration) {
        self.start_time = self.start_time.max(time);
        self.patience = self.patience.max(time);
    }

    /// When an attempt that begins now gives up: early if there is another node to ask.
    fn end(&self, is_last: bool) -> Instant {
        if self.is_only_node || is_last {
            self.until
        } else {
            self.until.min(within(self.patience))
        }
    }

    /// The limits of the next attempt. For a write, that may take a reading of the node's clock.
    async fn limits(
        &self,
        node: &Node,
        shape: Shape,
        is_last: bool,
        waits_for_quorum: bool,
    ) -> Result<Limits, Status> {
        if shape.effect == Effect::Reads {
            return Ok(Limits { end: self.end(is_last), start_by: None });
        }
        // The allowance for clock rates takes a fifth of the reading's age from the time to start.
        let age_max = self.start_time.min(time_until(self.until));
        let address = |metadata: &mut _| {
            node.expect(metadata);
            node.channel()
        };
        let reading = node.clock.read(address, age_max, self.end(is_last)).await?;
        reading.check_support(shape.names_expiry)?;
        let end = self.end(is_last);
        let start_time = self.start_time.max(node.sending.allowance(shape.bytes));
        // If no retry can follow, the attempt may start as long as it is awaited.
        let start_by = if is_last && !waits_for_quorum { end } else { end.min(within(start_time)) };
        Ok(Limits { end, start_by: Some((start_by, reading)) })
    }
}

/// The time to start that follows a refusal for lateness. The link or the cluster is slow, and has taken this long.
pub(super) fn start_time_after(refused_after: Duration) -> Duration {
    refused_after.saturating_mul(2)
}

/// Like [`run`]. `attempt` asks one node, within the limits that it is given.
pub(super) async fn retry<R, Attempted>(
    client: &Client,
    Preference { replica, asked, start_time_min }: Preference<'_>,
    shape: Shape,
    until: Instant,
    attempt: impl Fn(Arc<Node>, Limits) -> Attempted,
) -> Tried<R>
where
    Attempted: Future<Output = Result<R, Status>>,
{
    let shared = &client.shared;
    let Shared { nodes, options, .. } = &**shared;
    let all = nodes.all();
    if let Err(error) = nodes.choose_cluster(&all, options, until).await {
        return Tried::unsent(error, all[0].clone());
    }
    let place = |node: &Arc<Node>| all.iter().position(|known| Arc::ptr_eq(known, node));
    let mut tried: Vec<usize> = asked.iter().filter_map(place).collect();
    let before = tried.len();
    // `told` is the most informative error so far. `unsent` counts the tries that have used up no attempt. The first
    // `before` entries of `tried` come from an earlier call, and steer only the choice of nodes and the pauses.
    let (mut outcome_unknown, mut told, mut unsent) = (false, None, 0);
    let further_min = FURTHER_MIN.min(time_until(until) / FURTHER_MIN_PART);
    let (mut pace, mut starts_until) = (Pace::new(client, shape.bytes, until, all.len()), None);
    pace.allow(start_time_min);
    let mut first = replica.and_then(place).filter(|&at| all[at].may_be_asked(nodes.now()));
    let (answer, node, attempts, last_start_by) = loop {
        let at = first.take().unwrap_or_else(|| shared.pick(&all, &tried));
        let node = all[at].clone();
        tried.push(at);
        let so_far = tried.len() - before;
        let attempts = u32::try_from(so_far - unsent).unwrap_or(u32::MAX);
        let last = attempts >= options.attempts;
        let (credentials, began) = (nodes.dialer.version(), Instant::now());
        let limits = pace.limits(&node, shape, last, client.waits_for_quorum).await;
        let last_start_by = limits.as_ref().ok().and_then(|it| it.starts_until());
        // Without limits, the clock reading has failed and the write was never sent, so its outcome is known.
        let writes = limits.is_ok() && shape.effect == Effect::Writes;
        let answer = match limits {
            Ok(limits) => attempt(node.clone(), limits).await,
            Err(unsent) => Err(unsent),
        };
        let error = match answer {
            Ok(answer) => {
                node.sending.note(shape.bytes, began.elapsed());
                if node.broke() {
                    // The node has failed before, so a refresh checks whether its address now belongs to another.
                    shared.follow.hurry(nodes.now());
                }
                break (Ok(answer), node, attempts, last_start_by);
            }
            Err(status) => Error::from_status(status, &node.address, writes),
        };
        if !error.outcome_is_known() {
            starts_until = starts_until.max(last_start_by);
        } else if error.is_late() {
            node.sending.note(shape.bytes, began.elapsed());
            pace.allow(start_time_after(began.elapsed()));
        }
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
        // An error that no other node would change is final, and replaces those of earlier attempts.
        let mut error = if settled { error } else { error.or_more_telling(told.take()) };
        error.note_attempts(attempts, outcome_unknown);
        let pause = pause_before_attempt(all.len(), tried.len());
        let waits = client.waits_for_quorum && waits_out(&error, options);
        let pause = if waits { pause.min(QUORUM_PAUSE_MAX) } else { pause };
        // A node that has turned the call away uses up no attempt, as long as other nodes have not been asked.
        let counts = so_far >= all.len() || !turned_away;
        unsent += usize::from(!counts);
        // The call gives up after its last counted attempt, unless it waits for a quorum until its timeout.
        let given_up = (last && counts && !waits) || client.leaves_to_throttle(&error, so_far);
        if given_up || settled || is_congested || Instant::now() + pause + further_min >= until {
            break (Err(error), node, attempts, last_start_by);
        }
        told = Some(error);
        tokio::time::sleep(pause).await;
    };
    follow::look_around(shared);
    Tried { answer, node, attempts, outcome_unknown, starts_until, last_start_by }
}

/// Sends one RPC to one node.
pub(super) async fn attempt<S: RpcClient, M, R, F, Called>(
    node: &Node,
    method: &'static str,
    mut message: M,
    Limits { end, start_by }: Limits,
    send: &F,
) -> Result<R, Status>
where
    M: Timed,
    R: Clocked,
    F: Fn(S, Request<M>) -> Called,
    Called: Future<Output = Result<Response<R>, Status>>,
{
    let limit = end.saturating_duration_since(Instant::now());
    message.set_deadline(start_by.and_then(|(start_by, reading)| reading.deadline(start_by)));
    let mut request = Request::new(message);
    request.set_timeout(limit);
    node.expect(request.metadata_mut());
    let attempt = Attempt::begin(method, &node.address);
    attempt.tell(request.metadata_mut());
    let answer = match timeout_at(end, send(S::on(node.channel()), request)).await {
        Ok(Ok(answer)) => {
            node.answered();
            // The node has missed a majority of replicas, so it may be cut off from the other zones.
            if answer.metadata().contains_key(UNCHECKED) {
                node.set_suspect(true);
            }
            node.cluster.learn(answer.metadata());
            node.clock.on_response(answer.get_ref());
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

/// So long from now; `Duration::MAX` is a year.
pub(super) fn within(limit: Duration) -> Instant {
    Instant::now() + limit.min(Duration::from_hours(365 * 24))
}

pub(super) fn time_until(end: Instant) -> Duration {
    end.saturating_duration_since(Instant::now())
}
