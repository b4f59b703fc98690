//! What all connections of a node share, and their way to its core.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::metrics::{CommandMeters, Reason, RequestResult, Tally};
use coterie_health::RecentRefusals;
use coterie_protocol::model::register::{
    Answer, Program, Refusal, RegisterError, RegisterKey, RegisterResult, Request, Time,
};
use coterie_redis::program::Limits;
use coterie_redis::{Access, COMMANDS, Command, Error, ErrorKind, WRONG_TYPE};
use coterie_store::Durability;
use smallvec::SmallVec;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::census::Census;
use super::durability::Reach;
use super::hub::Hub;
use super::routing::Routes;
use super::scripts::Scripts;
use super::target::Obstacle;
use crate::config::budget::Budget;
use crate::config::{Config, Redis};
use crate::peers::bus::Bus;
use crate::ports::admission::memory::{Pool, tab};
use crate::ports::admission::usage::Usage;
use crate::ports::node::NodeApi;
use crate::ports::register_error::explain;
use crate::ports::trace::{Sampling, Traced};

/// The port starts at most this part of `limits.in_flight` in wide rounds, and as many lone requests. It queues
/// the rest. The core refuses requests at that limit, and also counts those of gRPC clients and of other nodes.
const IN_FLIGHT_DIVISOR: usize = 8;
/// The most that the reply to one command or transaction may have, over all its keys.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// Concurrent SCAN, KEYS, DBSIZE and flush commands. Further ones wait.
const WALKS_MAX: usize = 8;
/// A node finds its peers within this time. Some clients remember the role that they saw on reconnecting for a minute.
const STARTING: Duration = Duration::from_secs(10);

/// Each listener has one, and they share their scripts, subscriptions and limits.
#[derive(Clone)]
pub(super) struct Node<B> {
    pub(super) backend: B,
    pub(super) settings: Redis,
    /// The advertised host and port of the listener.
    pub(super) address: (String, u16),
    /// Only on the cluster-mode listener.
    pub(super) routes: Option<Routes>,
    pub(super) limits: Limits,
    pub(super) timeout: Duration,
    durability: Durability,
    pub(super) scripts: Arc<Scripts>,
    pub(super) bus: Bus,
    pub(super) hub: Arc<Hub>,
    pub(super) census: Arc<Census>,
    pub(super) clients_max: usize,
    pub(super) meters: Arc<CommandMeters>,
    pub(super) refusals: Arc<RecentRefusals>,
    pub(super) pool: Arc<Pool>,
    /// With a small pool, it is lower than [`REPLY_BYTES_MAX`].
    pub(super) reply_bytes_max: usize,
    pub(super) walks: Arc<Semaphore>,
    wide_rounds: Arc<Semaphore>,
    lone_requests: Arc<Semaphore>,
    /// The requests that all connections together may run at a time.
    pub(super) in_flight_max: usize,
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
    /// A plain Get has found a collection.
    WrongType,
    /// The values of a transaction exceed its limit.
    TooLarge,
    DiskFull,
    Overloaded,
    /// It would move this many bytes, and has not had its turn yet. A pipeline sends it again.
    Oversized(usize),
    Unavailable,
    /// Its place in the key's queue was dropped. A pipeline sends it again if the order allows that.
    PlaceLost,
    /// This node does not reach a majority, so that other requests will fail too.
    CutOff,
    /// The command may have taken effect.
    Unknown,
}

impl<B: NodeApi> Node<B> {
    pub(super) fn new(
        backend: B,
        bus: Bus,
        refusals: Arc<RecentRefusals>,
        settings: &Config,
    ) -> Self {
        let (redis, telemetry) = (settings.redis.clone(), &settings.telemetry);
        let limits =
            Limits { value_bytes: settings.limits.value_bytes, script_time: redis.script_time };
        let pool = backend.pool().clone();
        let address = settings
            .redis_address()
            .or_else(|| settings.redis_cluster_address())
            .unwrap_or_default();
        let (ratio, slow) = (telemetry.sample_ratio, telemetry.slow_request);
        let node = backend.clone();
        let replicas = move || Some(usize::from(node.view()?.newest().placement.replicas));
        let sampling = Sampling::new(backend.traces(), ratio, slow, replicas).for_redis(address.1);
        let meters = Arc::new(CommandMeters::new(COMMANDS.iter().map(|it| (it.name, tally(it)))));
        backend.calls().add_redis(meters.clone());
        let in_flight_max = settings.limits.in_flight.div_ceil(IN_FLIGHT_DIVISOR);
        Self {
            backend,
            settings: redis,
            address,
            routes: None,
            limits,
            timeout: settings.timeouts.request,
            durability: settings.storage.durability,
            scripts: Arc::default(),
            bus,
            hub: Arc::new(Hub::new(&pool)),
            census: Arc::default(),
            clients_max: Budget::of(settings).files.redis,
            meters,
            refusals,
            reply_bytes_max: REPLY_BYTES_MAX.min(pool.size() / 8 * 5),
            pool,
            walks: Arc::new(Semaphore::new(WALKS_MAX)),
            wide_rounds: Arc::new(Semaphore::new(in_flight_max)),
            lone_requests: Arc::new(Semaphore::new(in_flight_max)),
            in_flight_max,
            sampling: Arc::new(sampling),
        }
    }

    /// The same node, for the cluster-mode listener at `address`.
    pub(super) fn in_cluster_mode(&self, address: (String, u16), routes: Routes) -> Self {
        Self { address, routes: Some(routes), ..self.clone() }
    }

    /// As INFO and HELLO name it.
    pub(super) fn mode(&self) -> &'static str {
        if self.routes.is_some() { "cluster" } else { "standalone" }
    }

    /// Cluster-mode clients retry after CLUSTERDOWN, and look for another node.
    pub(super) fn in_mode(&self, mut failure: Failure) -> Failure {
        if self.routes.is_some() && failure.cause == Cause::CutOff {
            failure.error.kind = ErrorKind::ClusterDown;
        }
        failure
    }

    /// Counts a command for `coterie top`: once for each key and whether it writes that, or just once.
    pub(super) fn count<'k>(
        &self,
        now: Instant,
        keys: impl Iterator<Item = (&'k RegisterKey, bool)>,
    ) {
        let traffic = self.backend.traffic();
        let mut keys = keys.peekable();
        if keys.peek().is_none() {
            traffic.count_keyless(now);
        }
        keys.for_each(|(key, is_write)| traffic.count_register(now, key, is_write));
    }

    /// Runs one request. Its span is named after `command`.
    pub(super) async fn run(
        &self,
        request: Request,
        command: &'static Command,
        client: &Arc<Usage>,
    ) -> Result<Answer, Failure> {
        let mut results = self.run_all(vec![(request, command)], None, client).await;
        results.pop().unwrap_or_else(|| Err(unreadable()))
    }

    /// Runs up to `in_flight_max` requests together, and returns their results in order. `admission` has the permits
    /// from `enter` if the caller already holds them. Otherwise this waits for them.
    pub(super) async fn run_all<'a>(
        &'a self,
        requests: Vec<(Request, &'static Command)>,
        mut admission: Option<SemaphorePermit<'a>>,
        client: &Arc<Usage>,
    ) -> Vec<Result<Answer, Failure>> {
        let mut spans = SmallVec::<Traced, 1>::new();
        let begin = |(request, command): (Request, &Command)| {
            let mut traced = self.sampling.begin(command.label, None);
            traced.note_register_client(client);
            let context = traced.context();
            spans.push(traced);
            (request, context)
        };
        let requests: Vec<_> = requests.into_iter().map(begin).collect();
        if admission.is_none() {
            admission = self.enter(requests.len()).await;
        }
        let results = match admission {
            Some(_admission) => self.backend.registers(requests, self.timeout).await,
            None => vec![Err(RegisterError::NotStarted(Refusal::Overloaded)); requests.len()],
        };
        let end = |(result, traced): (RegisterResult, Traced)| match result {
            Ok(answer) => {
                traced.end(&Ok(()));
                Ok(answer)
            }
            Err(error) => {
                let (status, why) = explain("key", error, &self.backend);
                let failure = self.failure(error, &why);
                // An oversized request only waits for memory and is sent again, so its span is not an error.
                let waits = matches!(failure.cause, Cause::Oversized(_));
                traced.end(&if waits { Ok(()) } else { Err(status) });
                Err(failure)
            }
        };
        results.into_iter().zip(spans).map(end).collect()
    }

    /// Runs scripts without a key on this node, and returns their output.
    pub(super) async fn run_keyless(&self, program: Program, time: Time) -> Result<Bytes, Failure> {
        let output = self.backend.run_keyless(program, time, self.timeout).await;
        output.ok_or_else(|| Failure::unchanged(Cause::Overloaded, "the node is overloaded"))
    }

    /// Whether this node is not serving, or is on the side of an outage with fewer quorums.
    pub(super) fn is_cut_off(&self) -> bool {
        !self.backend.reaches_majority() || self.backend.not_serving().is_some()
    }

    /// The role that it reports. A node that has lost its majority passes for a replica without a master, so
    /// that balancers and Sentinel clients leave it. In cluster mode, the slot map gives the roles.
    pub(super) fn is_master(&self) -> bool {
        let is_starting = !self.is_ready() || self.meters.uptime() < STARTING;
        self.routes.is_some() || is_starting || self.backend.reaches_majority()
    }

    /// Whether the node has a placement.
    pub(super) fn is_ready(&self) -> bool {
        self.backend.view().is_some()
    }

    /// For commands that do not reach the core, which makes the same check.
    pub(super) fn check_ready(&self) -> Result<(), Failure> {
        if self.is_ready() {
            return Ok(());
        }
        let error = RegisterError::NotStarted(Refusal::NotBootstrapped);
        let (_, why) = explain("key", error, &self.backend);
        Err(self.failure(error, &why))
    }

    /// What every acknowledged write has reached.
    pub(super) fn reach(&self) -> Reach {
        let replicas = self.backend.view().map_or(0, |view| {
            let placement = &view.reads().placement;
            placement.members.len().min(placement.replicas.into()) / 2
        });
        let replicas = i64::try_from(replicas).unwrap_or(0);
        Reach { replicas, is_synced: self.durability != Durability::Buffered }
    }

    /// Waits until so many requests may start, but no longer than the request timeout.
    ///
    /// A *wide* round has several requests, and keeps its permits while it waits for memory. It must not hold up small
    /// commands, or the *lead*, the request that the pool serves first and whose memory the others wait for. Those two
    /// therefore have their own semaphore.
    pub(super) async fn enter(&self, requests: usize) -> Option<SemaphorePermit<'_>> {
        let is_wide = requests > 1 && !tab::is_lead();
        let lane = if is_wide { &self.wide_rounds } else { &self.lone_requests };
        let places = u32::try_from(requests).unwrap_or(u32::MAX);
        if let Ok(places) = lane.try_acquire_many(places) {
            return Some(places);
        }
        Box::pin(tokio::time::timeout(self.timeout, lane.acquire_many(places))).await.ok()?.ok()
    }

    fn failure(&self, error: RegisterError, text: &str) -> Failure {
        let cause = match error {
            RegisterError::WrongType => {
                return Failure { error: WRONG_TYPE, cause: Cause::WrongType };
            }
            RegisterError::TooLarge => {
                let error = Obstacle::Bytes.several_keys("a transaction").unchanged();
                return Failure { error, cause: Cause::TooLarge };
            }
            RegisterError::Unknown => return Failure::new(Cause::Unknown, text),
            RegisterError::NotAnInteger | RegisterError::Overflow => Cause::Client,
            RegisterError::NotStarted(Refusal::DiskFull) => Cause::DiskFull,
            RegisterError::NotStarted(Refusal::Overloaded) => Cause::Overloaded,
            RegisterError::NotStarted(Refusal::Oversized(size)) => Cause::Oversized(size.bytes()),
            RegisterError::NotStarted(Refusal::PlaceLost) => Cause::PlaceLost,
            RegisterError::NotStarted(_) if self.is_cut_off() => Cause::CutOff,
            RegisterError::NotStarted(_)
            | RegisterError::SnapshotLost
            | RegisterError::Restoring => Cause::Unavailable,
        };
        let mut failure = Failure::unchanged(cause, text);
        if matches!(error, RegisterError::NotStarted(Refusal::UpgradeRequired)) {
            failure.error = failure.error.because(Reason::Upgrade);
        } else if matches!(error, RegisterError::NotStarted(Refusal::NotBootstrapped)) {
            failure.error.kind = ErrorKind::Loading;
        }
        self.in_mode(failure)
    }
}

impl Failure {
    pub(super) fn new(cause: Cause, text: &str) -> Self {
        let kind = match cause {
            // Sentinel clients look for another node after this code, and after no other.
            Cause::CutOff => ErrorKind::ReadOnly,
            Cause::Client | Cause::WrongType | Cause::Unknown => ErrorKind::Generic,
            Cause::TooLarge => ErrorKind::Refused,
            Cause::DiskFull => ErrorKind::Oom,
            // phpredis would return `ERR` as `false`, like an absent key.
            Cause::Overloaded | Cause::Oversized(_) | Cause::Unavailable | Cause::PlaceLost => {
                ErrorKind::Unavailable
            }
        };
        let reason = match cause {
            Cause::DiskFull => Some(Reason::DiskFull),
            Cause::Overloaded => Some(Reason::Overloaded),
            _ => None,
        };
        Self { error: Error::new(kind, text).because(reason), cause }
    }

    /// A failure that also says that nothing was changed.
    pub(super) fn unchanged(cause: Cause, text: &str) -> Self {
        Self { error: Self::new(cause, text).error.unchanged(), cause }
    }

    pub(super) fn result(&self) -> RequestResult {
        match self.cause {
            Cause::Client | Cause::WrongType | Cause::TooLarge => RequestResult::ClientError,
            Cause::Overloaded | Cause::Oversized(_) => RequestResult::Overloaded,
            Cause::DiskFull
            | Cause::Unavailable
            | Cause::PlaceLost
            | Cause::CutOff
            | Cause::Unknown => RequestResult::Unavailable,
        }
    }

    /// The failure of a command that may already have changed other keys.
    pub(super) fn after_changes(&self) -> Self {
        let why = self.error.why();
        let text = format!("outcome unknown: other keys may have been changed; for one key, {why}");
        Self { error: Error::from(text).because(self.error.reason()), cause: Cause::Unknown }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, cause: Cause::Client }
    }
}

/// The error of a command that has got no room in the pool.
pub(super) fn out_of_memory() -> Error {
    let why = "this node holds too many large requests; nothing was changed, so try again, or \
               send less at a time";
    Error::of(ErrorKind::Oom, why).because(Reason::Memory)
}

/// The failure for an answer that this build cannot decode.
pub(super) fn unreadable() -> Failure {
    let error =
        Error::fixed("outcome unknown: a replica sent an answer that this node cannot read");
    Failure { error, cause: Cause::Unknown }
}

pub(super) fn unconfirmed() -> Failure {
    Failure::new(Cause::Unknown, "outcome unknown: most nodes did not confirm the message")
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
