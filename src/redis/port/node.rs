//! What all connections of a node share, and their way to its core.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::memory::Pool;
use super::scripts::Scripts;
use crate::api::backend::Backend;
use crate::api::error::register_failed;
use crate::api::trace::Sampling;
use crate::api::usage::Usage;
use crate::config::{Redis, Settings};
use crate::metrics::{CommandMeters, Limit, RequestResult, Tally};
use crate::protocol::register::{Answer, Refusal, RegisterError, Request};
use crate::redis::program::Limits;
use crate::redis::reply::Error;
use crate::redis::table::{Access, COMMANDS, Command};

/// The port starts at most this part of `limits.in_flight`, and queues the rest. The core refuses
/// requests at that limit, and also counts those of gRPC clients and of other nodes.
const IN_FLIGHT_DIVISOR: usize = 8;
/// Concurrent SCAN, KEYS, DBSIZE and flush commands. Further ones wait.
const WALKS_MAX: usize = 8;

pub(super) struct Node<B> {
    pub(super) backend: B,
    pub(super) settings: Redis,
    /// The host and port that it tells Sentinel clients.
    pub(super) address: (String, u16),
    pub(super) limits: Limits,
    pub(super) timeout: Duration,
    pub(super) scripts: Scripts,
    pub(super) meters: Arc<CommandMeters>,
    pub(super) requests: Pool,
    pub(super) replies: Pool,
    pub(super) walks: Semaphore,
    in_flight: Semaphore,
    sampling: Arc<Sampling>,
}

/// Why the cluster gave no reply for a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) error: Error,
    pub(super) cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The command itself is wrong.
    Client,
    DiskFull,
    Overloaded,
    Unavailable,
    /// This node does not reach a majority, so that other requests will fail too.
    CutOff,
    /// The command may have taken effect.
    Unknown,
}

impl<B: Backend> Node<B> {
    pub(super) fn new(backend: B, settings: &Settings) -> Self {
        let (redis, telemetry) = (settings.redis().clone(), &settings.telemetry);
        let limits =
            Limits { value_bytes: settings.limits.value_bytes, script_time: redis.script_time };
        let pool_bytes = usize::try_from(settings.memory.redis_pool()).unwrap_or(usize::MAX);
        let pool = || Pool::new(pool_bytes.max(2 * limits.message_bytes()));
        let address = settings.redis_address().unwrap_or_default();
        let (ratio, slow) = (telemetry.sample_ratio, telemetry.slow_request);
        let sampling = Sampling::new(backend.traces(), ratio, slow, || None).for_redis(address.1);
        let meters = Arc::new(CommandMeters::new(COMMANDS.iter().map(|it| (it.name, tally(it)))));
        backend.calls().add_redis(meters.clone());
        Self {
            backend,
            settings: redis,
            address,
            limits,
            timeout: settings.timeouts.request,
            scripts: Scripts::default(),
            meters,
            requests: pool(),
            replies: pool(),
            walks: Semaphore::new(WALKS_MAX),
            in_flight: Semaphore::new(settings.limits.in_flight.div_ceil(IN_FLIGHT_DIVISOR)),
            sampling: Arc::new(sampling),
        }
    }

    /// Runs one request. Its span is named after `command`.
    pub(super) async fn run(
        &self,
        request: Request,
        command: &Command,
        client: &Arc<Usage>,
    ) -> Result<Answer, Failure> {
        let mut traced = self.sampling.begin(command.label, None);
        traced.note_register_client(client);
        let result = match tokio::time::timeout(self.timeout, self.in_flight.acquire()).await {
            Ok(_place) => self.backend.register(request, self.timeout, traced.context()).await,
            Err(_) => Err(RegisterError::NotStarted(Refusal::Overloaded)),
        };
        let (error, status) = match result {
            Ok(answer) => {
                traced.end(&Ok(()));
                return Ok(answer);
            }
            Err(error) => (error, register_failed(error, &self.backend)),
        };
        let (cause, text) = (self.cause(error), status.message().replace("register", "key"));
        traced.end::<()>(&Err(status));
        Err(Failure::new(cause, &text))
    }

    /// Whether this node is not serving, or reaches fewer than a majority of the members.
    pub(super) fn is_cut_off(&self) -> bool {
        let status = self.backend.status();
        let members = || status.members.iter().filter(|member| member.home);
        let reached = members().filter(|it| it.reachable || it.node_id == status.node_id).count();
        2 * reached <= members().count() || self.backend.not_serving().is_some()
    }

    pub(super) fn out_of_memory(&self) -> Error {
        Limit::RequestBuffer.reached(self.requests.limit);
        Error::fixed(
            "ERR this node holds too many large requests; nothing was changed, so try again",
        )
    }

    fn cause(&self, error: RegisterError) -> Cause {
        match error {
            RegisterError::Unknown => Cause::Unknown,
            RegisterError::NotAnInteger | RegisterError::Overflow | RegisterError::WrongType => {
                Cause::Client
            }
            RegisterError::NotStarted(Refusal::DiskFull) => Cause::DiskFull,
            RegisterError::NotStarted(Refusal::Overloaded) => Cause::Overloaded,
            RegisterError::NotStarted(_) if self.is_cut_off() => Cause::CutOff,
            RegisterError::NotStarted(_) => Cause::Unavailable,
        }
    }
}

impl Failure {
    pub(super) fn new(cause: Cause, text: &str) -> Self {
        // Sentinel clients look for another node after this code, and after no other.
        let code = if cause == Cause::CutOff { "READONLY" } else { "ERR" };
        Self { error: format!("{code} {text}").into(), cause }
    }

    pub(super) fn result(&self) -> RequestResult {
        match self.cause {
            Cause::Client => RequestResult::ClientError,
            Cause::Overloaded => RequestResult::Overloaded,
            Cause::DiskFull | Cause::Unavailable | Cause::CutOff | Cause::Unknown => {
                RequestResult::Unavailable
            }
        }
    }

    /// The failure of a command that may already have changed other keys.
    pub(super) fn after_changes(&self) -> Self {
        let why = self.error.0.split_once(' ').map_or("", |(_code, why)| why);
        let why = why.trim_end_matches("; nothing was changed");
        let text =
            format!("ERR outcome unknown: other keys may have been changed; for one key, {why}");
        Self { error: text.into(), cause: Cause::Unknown }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, cause: Cause::Client }
    }
}

/// How the console counts a command.
fn tally(command: &Command) -> Tally {
    if command.writes() || command.name == "exec" {
        Tally::Write
    } else if matches!(command.access, Access::Read | Access::Scan) {
        Tally::Read
    } else {
        Tally::Other
    }
}
