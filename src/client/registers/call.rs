//! One register call: attempts at one node after the other, for as long as that is safe.
//!
//! A write *is in doubt* once an attempt may have taken effect. A node *turns a call away* if it does nothing at all
//! for it, as when it is starting or stopping. `Kind` decides what may follow an attempt in doubt.

use std::time::Duration;

use coterie_proto::NodeTime;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::{Request, Response, Status};

use super::handle::Registers;
use crate::call::{FURTHER_MIN, FURTHER_MIN_PART, QUORUM_PAUSE_MAX, time_until, waits_out, within};
use crate::error::{Error, ErrorKind};
use crate::follow;
use crate::follow::Shared;
use crate::handle::Client;
use crate::link::{GroupStub, Link, Stub};
use crate::node_clock::{Clocked, Reading};
use crate::nodes::{Node, pause_before_attempt};
use crate::trace::Attempt;
use crate::transport::{is_cut_off, silent, was_refused_by_transport};

/// An attempt that lacks its message. For a write, it has the deadline that the message must carry.
pub(super) type Sending = Request<Option<NodeTime>>;

/// What a call does, which decides whether it may be resent and how long an attempt may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    /// A read that the node may hold back until this time.
    Watch(Instant),
    /// A read that opens a stream, which outlives the call.
    Scan,
    /// A write that is resent only if it certainly had no effect.
    Write,
    /// A write that its condition lets take effect at most once, however often it is sent.
    GuardedWrite,
    /// A write that does no harm if it takes effect twice, however late.
    IdempotentWrite,
    /// The write that takes a lock. A late attempt would take it again after its release.
    Acquire,
    /// The write of an import or a restore. A late attempt would undo a later write.
    Load,
}

pub(super) struct Call<'a, S> {
    client: &'a Client,
    stub: fn(&Link) -> S,
    method: &'static str,
    kind: Kind,
    timeout: Duration,
    until: Instant,
    names_expiry: bool,
}

pub(super) struct Answered<R> {
    pub(super) response: R,
    /// The error of an earlier attempt that may have taken effect.
    pub(super) doubt: Option<Error>,
}

struct Failed {
    error: Error,
    /// Whether the node did nothing at all for the request.
    is_turned_away: bool,
}

impl Kind {
    fn writes(self) -> bool {
        match self {
            Self::Read | Self::Watch(_) | Self::Scan => false,
            Self::Write
            | Self::GuardedWrite
            | Self::IdempotentWrite
            | Self::Acquire
            | Self::Load => true,
        }
    }

    /// Whether each attempt has its own deadline, and is not resent before it. The attempt that succeeds then
    /// settles the earlier ones. Other writes have the deadline of the call.
    fn expires(self) -> bool {
        matches!(self, Self::Acquire | Self::Load)
    }

    /// For how much longer the node may hold its answer back.
    fn hold(self) -> Duration {
        if let Self::Watch(end) = self { time_until(end) } else { Duration::ZERO }
    }
}

impl<'a> Call<'a, Stub> {
    pub(super) fn new(registers: &'a Registers, method: &'static str, kind: Kind) -> Self {
        Self::of(registers, Link::stub, method, kind)
    }

    /// Runs calls until the client's throttle, if it has one, no longer asks for another.
    pub(super) async fn throttled<R, F, Sent>(
        registers: &'a Registers,
        method: &'static str,
        kind: Kind,
        send: F,
    ) -> Result<R, Error>
    where
        R: Clocked,
        F: Fn(Stub, Sending) -> Sent,
        Sent: Future<Output = Result<Response<R>, Status>>,
    {
        let call = || Self::new(registers, method, kind).run(&send);
        let answered = match &registers.client.throttle {
            Some(throttle) => throttle.one(call).await,
            None => call().await,
        };
        Ok(answered?.response)
    }
}

impl<'a> Call<'a, GroupStub> {
    pub(super) fn on_group(registers: &'a Registers, method: &'static str, kind: Kind) -> Self {
        Self::of(registers, Link::group_stub, method, kind)
    }
}

impl<'a, S> Call<'a, S> {
    fn of(
        registers: &'a Registers,
        stub: fn(&Link) -> S,
        method: &'static str,
        kind: Kind,
    ) -> Self {
        let timeout = registers.timeout;
        let until = within(timeout.saturating_add(kind.hold()));
        Self { client: &registers.client, stub, method, kind, timeout, until, names_expiry: false }
    }

    /// Says whether the write names a time of expiry.
    pub(super) fn naming_expiry(self, names_expiry: bool) -> Self {
        Self { names_expiry, ..self }
    }

    /// `send` adds the message to a request, and sends it.
    pub(super) async fn run<R, F, Sent>(self, send: F) -> Result<Answered<R>, Error>
    where
        R: Clocked,
        F: Fn(S, Sending) -> Sent,
        Sent: Future<Output = Result<Response<R>, Status>>,
    {
        let Shared { nodes, options, .. } = &*self.client.shared;
        let all = nodes.all();
        let is_only_address = all.len() == 1;
        nodes.choose_cluster(&all, options, self.until).await?;
        // `free` counts the nodes that may turn the call away without using up an attempt. Behind a load balancer the
        // number of nodes is unknown, so it is at least the number of retries.
        let mut free = all.len().max(options.attempts as usize) - 1;
        let (mut tried, mut attempts, mut awaits_quorum) = (Vec::new(), 0, false);
        let (mut told, mut doubt) = (None::<Error>, None::<Error>);
        let further_min = FURTHER_MIN.min(self.timeout / FURTHER_MIN_PART);
        let result = loop {
            let at = self.client.shared.pick(&all, &tried);
            tried.push(at);
            let (credentials, patience) =
                (nodes.dialer.version(), self.patience(attempts, is_only_address));
            let sent = Instant::now();
            let Failed { error, is_turned_away } =
                match Box::pin(self.ask(&all[at], is_only_address, patience, &send)).await {
                    Ok(response) => break Ok(response),
                    Err(failed) => failed,
                };
            all[at].note_error(&error);
            // A prompt refusal for lack of a quorum uses up no attempt, so the call waits for one until its timeout. A
            // late refusal counts, so that slow nodes get more patience.
            let is_prompt = waits_out(&error, options) && sent.elapsed() < patience / 2;
            awaits_quorum |= is_prompt;
            if is_prompt || (is_turned_away && (awaits_quorum || free > 0)) {
                free = free.saturating_sub(1);
            } else {
                attempts += 1;
            }
            if !error.outcome_is_known() {
                doubt = Some(error.clone());
            }
            // An unguarded write is never resent once its outcome is in doubt, because it could take effect twice.
            let may_help = is_transient(&error) || nodes.dialer.was_outdated(credentials, &error);
            if !may_help
                || self.client.leaves_to_throttle(&error, tried.len())
                || (doubt.is_some() && self.kind == Kind::Write)
            {
                break Err(error);
            }
            let error = error.or_more_telling(told.take());
            let pause = pause_before_attempt(all.len(), tried.len());
            let pause = if awaits_quorum { pause.min(QUORUM_PAUSE_MAX) } else { pause };
            if attempts >= options.attempts || time_until(self.until) <= pause + further_min {
                break Err(error);
            }
            told = Some(error);
            sleep(pause).await;
        };
        follow::look_around(&self.client.shared);
        let conclude = |mut error: Error| {
            error.note_attempts(attempts.max(1), !error.outcome_is_known());
            error.without_request_id()
        };
        match result {
            Ok(response) => Ok(Answered { response, doubt: doubt.map(conclude) }),
            // An attempt in doubt outranks a later refusal, which would tell the caller that nothing has changed.
            Err(error) => Err(conclude(doubt.unwrap_or(error))),
        }
    }

    /// How long the next attempt may take. It doubles with each attempt, in case all nodes are slow.
    fn patience(&self, attempts: u32, is_only_address: bool) -> Duration {
        let options = &self.client.shared.options;
        let first = match self.kind {
            // The rest is for other nodes. An attempt without an answer always takes this long.
            Kind::Load => return options.attempt_timeout.max(self.timeout / 3),
            _ if attempts + 1 >= options.attempts => return self.timeout,
            Kind::Read | Kind::Watch(_) | Kind::IdempotentWrite | Kind::Acquire => {
                options.attempt_timeout.min(self.timeout / 2)
            }
            // Giving up loses the outcome, or the scan's work.
            Kind::Write | Kind::GuardedWrite | Kind::Scan if is_only_address => {
                return self.timeout;
            }
            // The other half is for another node, in case this one answers that it has no quorum.
            Kind::Write | Kind::GuardedWrite | Kind::Scan => {
                options.attempt_timeout.max(self.timeout / 2)
            }
        };
        first.saturating_mul(2_u32.saturating_pow(attempts))
    }

    /// Asks one node, and notes whether it is well.
    async fn ask<R, F, Sent>(
        &self,
        node: &Node,
        is_only_address: bool,
        patience: Duration,
        send: &F,
    ) -> Result<R, Failed>
    where
        R: Clocked,
        F: Fn(S, Sending) -> Sent,
        Sent: Future<Output = Result<Response<R>, Status>>,
    {
        let Shared { nodes, follow, .. } = &*self.client.shared;
        let is_watch = matches!(self.kind, Kind::Watch(_));
        let mut link = node.links.next(is_watch);
        let mut result = self.attempt(node, &link, patience, send).await;
        // A connection that had already ended is no fault of the node, so the node gets another try on a new link.
        if link.is_spent() && result.as_ref().is_err_and(|failed| failed.is_turned_away) {
            link = node.links.next(is_watch);
            result = self.attempt(node, &link, patience, send).await;
        }
        // A retired link lets a load balancer choose another node. With one address, that is also the only way to leave
        // a node without a quorum.
        let error = result.as_ref().err().map(|failed| &failed.error);
        if let Some(error) = error.filter(|error| error.blames_the_node()) {
            nodes.failed(node, error);
            node.links.retire(&link);
        } else if is_only_address && error.is_some_and(Error::lacks_quorum) && !link.is_new() {
            node.links.retire(&link);
        }
        if node.broke() {
            follow.hurry(nodes.now());
        }
        result
    }

    async fn attempt<R, F, Sent>(
        &self,
        node: &Node,
        link: &Link,
        patience: Duration,
        send: &F,
    ) -> Result<R, Failed>
    where
        R: Clocked,
        F: Fn(S, Sending) -> Sent,
        Sent: Future<Output = Result<Response<R>, Status>>,
    {
        let reading = self.read_clock(node, link, patience).await;
        // The write has not been sent yet, so a failure here has a known outcome.
        let reading = reading.map_err(|status| Failed::of(status, node, false))?;
        let end = self.until.min(within(patience.saturating_add(self.kind.hold())));
        let start_by = if self.kind.expires() { end } else { self.until };
        let deadline = reading.and_then(|it| it.deadline(start_by));
        let (mut request, limit) = (Request::new(deadline), time_until(end));
        // A gRPC timeout would apply to the whole stream, which outlives this attempt.
        if self.kind != Kind::Scan {
            request.set_timeout(limit);
        }
        node.expect(request.metadata_mut());
        let span = Attempt::begin(self.method, &node.address);
        span.tell(request.metadata_mut());
        let answer = match timeout_at(end, send((self.stub)(link), request)).await {
            Ok(Err(status)) if is_cut_off(&status) => Err(silent(limit)),
            Ok(answer) => answer,
            Err(_) => Err(silent(limit)),
        };
        span.end(&answer);
        let answer = answer.map_err(|status| Failed::of(status, node, self.kind.writes()));
        if let Err(Failed { error, .. }) = &answer
            && self.kind.expires()
            && !error.outcome_is_known()
            && error.reason().is_empty()
        {
            // A proxy may have given up. The node can start the write until its deadline.
            sleep_until(end).await;
        }
        let answer = answer.inspect_err(|failed| link.clock.on_error(&failed.error))?;
        link.clock.on_response(answer.get_ref());
        node.answered();
        node.cluster.learn(answer.metadata());
        Ok(answer.into_inner())
    }

    /// The reading of the node's clock for a write. The first one also shows that the link leads to a server.
    async fn read_clock(
        &self,
        node: &Node,
        link: &Link,
        patience: Duration,
    ) -> Result<Option<Reading>, Status> {
        if !self.kind.writes() {
            return Ok(None);
        }
        let left = time_until(self.until);
        let end = within(self.client.shared.options.attempt_timeout.min(left / 2));
        // The allowance for clock rates takes a fifth of the reading's age from the time of the whole write.
        let age_max = if self.kind.expires() { patience.min(left) } else { left } / 3;
        let address = |metadata: &mut _| {
            node.expect(metadata);
            link.connection()
        };
        let reading = link.clock.read(address, age_max, end).await?;
        reading.check_support(self.names_expiry)?;
        Ok(Some(reading))
    }
}

impl Failed {
    /// `writes` tells whether a write was handed to the transport.
    fn of(status: Status, node: &Node, writes: bool) -> Self {
        let is_refused = was_refused_by_transport(&status);
        let error = Error::from_status(status, &node.address, writes && !is_refused);
        let is_starting = ["NOT_FOUNDED", "NOT_SERVING"].contains(&error.reason());
        Self { is_turned_away: is_refused || is_starting || error.was_turned_away(), error }
    }
}

fn is_transient(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Unreachable | ErrorKind::Unavailable | ErrorKind::Timeout => true,
        ErrorKind::Invalid | ErrorKind::Refused | ErrorKind::Conflict | ErrorKind::Internal => {
            false
        }
    }
}
