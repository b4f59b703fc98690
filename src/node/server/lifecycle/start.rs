//! Wiring: from a data directory and bound ports to a node that runs.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use coterie_base::{Boot, NodeId, NodeName};
use coterie_protocol::control::{ControlInput, Identity};
use coterie_store as store;
use coterie_store::{Committer, DataDirectory, FjallStore, Flag, Opened};
use futures_util::FutureExt as _;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::directory::Directory;
use super::ending::Ending;
use super::wires::{Completions, News, Switchboard, tell_news};
use super::{cores, enforced};
use crate::config::budget::Budget;
use crate::config::{Config, Seed as ConfiguredSeed, units};
use crate::gossip::{Gossip, Mailbox, Options, Outlet, Seed, SystemClock};
use crate::peers::bus::Bus;
use crate::peers::{Limits, Peers};
use crate::ports::{Pool, request_bytes_max};
use crate::security::Security;
use crate::server::handle::{Beats, NodeHandle};
use crate::server::health::collector::Collector;
use crate::server::health::directory_watch::DirectoryWatch;
use crate::server::health::watched_store::WatchedStore;
use crate::server::host::{Host, Surroundings};
use crate::server::requests::admin_commands::PendingCommands;
use crate::server::requests::window::Backpressure;
use crate::telemetry::Traces;

/// The data path updates its heartbeat this often, so that the liveness probe can tell idle from stuck.
const BEAT_EVERY: Duration = Duration::from_secs(1);

/// How long a restarted node keeps its client port closed while it reconnects to its peers. After
/// that it answers anyway, so that operators and probes can see what it waits for.
const WARM_UP_MAX: Duration = Duration::from_millis(500);
const WARM_UP_CHECK_EVERY: Duration = Duration::from_millis(5);

/// For tests and benchmarks: a duration for [`FjallStore::delay_reads`].
const READ_DELAY_VARIABLE: &str = "COTERIE_READ_DELAY";

/// What was opened before anything runs: may take a while, and blocks.
pub struct Prepared {
    directory: Directory,
    security: Option<Security>,
}

/// A node that runs.
pub struct Node {
    /// For the services.
    pub handle: NodeHandle,
    switchboard: Arc<Switchboard>,
    gossip: Gossip,
    tasks: CancellationToken,
    watch: DirectoryWatch,
    store: Arc<FjallStore>,
    /// Holds the directory's lock until everything else is gone.
    _directory: DataDirectory,
}

impl Prepared {
    /// Reads the security files, then opens the data directory and reads what the control core needs.
    ///
    /// # Errors
    /// Each says what to do.
    pub(crate) fn open(settings: &Config) -> anyhow::Result<Self> {
        let security = Security::load(&settings.security, &settings.node.name)
            .context("cannot use the security files")?;
        enforced::check(settings)?;
        let directory = Directory::open(settings)?;
        enforced::record(settings)?;
        Ok(Self { directory, security })
    }

    /// The id of the data directory's disk.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.directory.opened.directory.id()
    }
}

fn identity(Opened { directory, recovered, .. }: &Opened) -> Identity {
    Identity {
        id: directory.id(),
        name: directory.name().clone(),
        generation: directory.generation(),
        boot: Boot(rand::random()),
        recovered: recovered.number,
    }
}

impl Node {
    /// Starts a node on the present runtime; the services are not started.
    ///
    /// # Errors
    /// If the system refuses a thread or a socket.
    pub(crate) fn start(
        settings: &Config,
        prepared: Prepared,
        internal: std::net::TcpListener,
        gossip: std::net::UdpSocket,
        traces: Traces,
    ) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Handle::current();
        let budget = Budget::of(settings);
        budget.log(settings);
        let Prepared { directory: Directory { opened, meta }, security } = prepared;
        let identity = identity(&opened);
        let Opened { directory, store, recovered, mark } = opened;
        if let Some(security) = &security {
            security.watch_files().context("watching the security files")?;
        }
        inject_read_delay(&store)?;
        let watched = WatchedStore::new(store.clone());
        let (clock, ending) = (SystemClock::start(), Ending::default());
        let watch = DirectoryWatch::start(directory.path(), ending.clone())
            .context("watching the data directory")?;
        let (mailbox, letters) = Mailbox::new();

        let (me, workers, now) = (identity.id, budget.threads.workers, clock.now());
        let worker = |index| cores::worker(settings, index, workers, &identity, recovered.clock);
        let workers = (0..workers).map(worker).collect();
        let core = Arc::new(Mutex::new(cores::control(settings, identity, meta, now)?));

        let (durability, recovered) =
            (settings.storage.durability, (recovered, directory.secret()));
        let completions = Completions::new(&mailbox, &ending, clock);
        let reports = completions.clone();
        // The guard makes older builds refuse the directory before a new feature level is stored in it.
        let guarded = Arc::new(store::FormatGuard::new(store.clone(), directory.path()));
        let committer = Committer::start(guarded, durability, mark, recovered, move |batch| {
            reports.push(batch);
        });
        let committer = Arc::new(committer.context("starting the committer")?);
        let peers = peers(&budget, runtime.clone(), security.clone());
        let around = Surroundings {
            me,
            clock,
            store: watched.clone(),
            commits: committer.clone(),
            peers: peers.clone(),
            control: mailbox.clone(),
            runtime,
            ending: ending.clone(),
            traces,
        };
        let (news, news_of_control) = mpsc::unbounded_channel();
        let switchboard = Arc::new(Switchboard {
            me,
            host: Host::new(around, workers, budget.threads.readers, budget.memory.scripts),
            core: core.clone(),
            peers: peers.clone(),
            bus: Bus::new(),
            committer,
            mailbox: mailbox.clone(),
            admin_commands: PendingCommands::default(),
            collector: Collector::new(settings, &budget.files, &peers),
            notes: AtomicU64::new(1),
            news,
            synced: Arc::default(),
            clock,
            ending,
        });
        let tasks = CancellationToken::new();
        let data_beat = spawn_tasks(&tasks, &switchboard, &completions, news_of_control);
        let notes = note_cluster(switchboard.host.clone(), settings.clone());
        spawn(&tasks, &switchboard.ending, "the cluster's name and size", notes);

        let inbox = Arc::downgrade(&switchboard);
        let listener = tokio::net::TcpListener::from_std(internal)?;
        switchboard.peers.start(listener, inbox);
        let outlet: Arc<dyn Outlet> = switchboard.clone();
        let options = Options { socket: gossip, seeds: seeds(settings), clock };
        let (mail, sessions) = ((mailbox, letters), peers.sessions());
        let gossip = Gossip::start(core, mail, outlet, options, sessions)
            .context("starting the gossip thread")?;
        let beats = Beats { data: data_beat, gossip: gossip.beat_cell() };
        let handle = NodeHandle::new(
            settings.clone(),
            security,
            switchboard.clone(),
            completions,
            beats,
            watched,
            window(&budget, settings),
        );
        Ok(Self { handle, switchboard, gossip, tasks, watch, store, _directory: directory })
    }

    /// Waits briefly until a member of a cluster can serve quorum requests.
    pub(crate) async fn warm_up(&self) {
        let Switchboard { core, host, .. } = &*self.switchboard;
        let is_cold = || {
            let serves = host.is_serving();
            core.lock().is_ok_and(|core| core.cluster().is_some() && !(serves && core.is_settled()))
        };
        let start = Instant::now();
        while is_cold() && start.elapsed() < WARM_UP_MAX {
            tokio::time::sleep(WARM_UP_CHECK_EVERY).await;
        }
    }

    pub(crate) fn bus(&self) -> Bus {
        self.switchboard.bus.clone()
    }

    /// How it ends.
    #[must_use]
    pub fn ending(&self) -> &Ending {
        &self.switchboard.ending
    }

    /// No new requests from now on.
    pub fn drain(&self) {
        // Not by way of the control core, which may be busy for longer than the drain takes.
        self.switchboard.host.drain();
        self.switchboard.mailbox.input(ControlInput::Draining);
    }

    /// Whether a peer may still forward a write to this node, which is draining.
    pub(super) fn awaits_peers(&self) -> bool {
        self.switchboard.host.stats().awaiting_peers > 0
    }

    pub(super) fn has_peers(&self) -> bool {
        self.switchboard.peers.report().peers > 0
    }

    /// Stops all parts. Afterwards, every acknowledged write is on disk, and the mark records the last synced commit.
    pub fn stop(mut self) {
        self.switchboard.host.give_up();
        self.switchboard.committer.stop();
        if !self.switchboard.ending.has_failed() {
            // The note lets the next start detect tables that are older than the journal, as in an inconsistent copy.
            self.store.note_flushes();
        }
        self.switchboard.peers.stop();
        self.gossip.stop();
        self.tasks.cancel();
        self.watch.stop();
    }
}

/// Gives the store the read delay, if one is injected.
fn inject_read_delay(store: &FjallStore) -> anyhow::Result<()> {
    if let Ok(text) = std::env::var(READ_DELAY_VARIABLE) {
        let delay = units::duration(&text).with_context(|| {
            format!("{READ_DELAY_VARIABLE} is `{text}`: expected a duration such as 1ms")
        })?;
        tracing::warn!("{READ_DELAY_VARIABLE} is set: uncached reads are delayed by {text}");
        store.delay_reads(delay);
    }
    Ok(())
}

fn peers(budget: &Budget, runtime: tokio::runtime::Handle, security: Option<Security>) -> Peers {
    let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
    let limits = Limits {
        streams_max: budget.files.peers,
        strangers_max: budget.files.handshakes,
        queue_bytes_max: size(budget.memory.peer_queue()),
    };
    Peers::new(limits, size(budget.memory.peers), runtime, security)
}

/// Starts the tasks that run until the node ends, and returns the data path's heartbeat.
fn spawn_tasks(
    tasks: &CancellationToken,
    switchboard: &Arc<Switchboard>,
    completions: &Arc<Completions>,
    news: mpsc::UnboundedReceiver<News>,
) -> Arc<AtomicU64> {
    let Switchboard { host, synced, mailbox, clock, ending, collector, .. } = &**switchboard;
    let beat = Arc::new(AtomicU64::new(clock.mono().0));
    spawn(tasks, ending, "timers", host.clone().keep_time());
    spawn(tasks, ending, "commits", host.clone().keep_committing());
    spawn(tasks, ending, "commit reports", completions.clone().deliver(host.clone()));
    spawn(tasks, ending, "news", tell_news(host.clone(), news, collector.timeline.clone()));
    spawn(tasks, ending, "synced numbers", synced.clone().tell(mailbox.clone()));
    let outlet = switchboard.clone();
    let bus = switchboard.bus.clone().run(switchboard.me, move |to, frame| outlet.send(to, frame));
    spawn(tasks, ending, "the bus", bus);
    spawn(tasks, ending, "publishing", host.clone().keep_publishing(switchboard.bus.clone()));
    spawn(tasks, ending, "the beat", keep_beat(*clock, beat.clone()));
    beat
}

/// Shows that the data path's loop turns.
async fn keep_beat(clock: SystemClock, beat: Arc<AtomicU64>) {
    loop {
        beat.store(clock.mono().0, Ordering::Relaxed);
        tokio::time::sleep(BEAT_EVERY).await;
    }
}

/// Once the node is in a cluster, leaves its name beside the data, for `serve --check`. The file also
/// shows that the directory has a past if its engine is lost.
async fn note_cluster(host: Host, settings: Config) {
    while host.view().is_none() {
        tokio::time::sleep(BEAT_EVERY).await;
    }
    let (directory, initial) = (settings.node.data.clone(), settings.control().founders);
    let note = move || DataDirectory::note_cluster(&settings.node.data, &settings.cluster.name);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(note).await {
        tracing::warn!(%error, "failed to record the cluster name in the data directory");
    }
    note_resizing(host, directory, &initial).await;
}

/// Keeps [`Flag::Resized`] up to date. A node that loses its membership must not bootstrap again if the cluster has a
/// later member, or more members than replicas, because a new placement could leave out data.
async fn note_resizing(host: Host, directory: PathBuf, initial: &[NodeName]) {
    let mut noted = None;
    loop {
        let is_resized = host.view().map(|view| {
            view.live().iter().map(|version| &version.placement).any(|placement| {
                placement.members.len() > usize::from(placement.replicas)
                    || placement.members.iter().any(|member| !initial.contains(&member.name))
            })
        });
        if let Some(is_resized) = is_resized.filter(|it| noted != Some(*it)) {
            let directory = directory.clone();
            let note = move || Flag::Resized.set(&directory, is_resized);
            // On a full disk, it is tried again.
            if let Ok(Ok(())) = tokio::task::spawn_blocking(note).await {
                noted = Some(is_resized);
            }
        }
        tokio::time::sleep(BEAT_EVERY).await;
    }
}

/// Starts a task that must not end before the node does.
fn spawn(
    tasks: &CancellationToken,
    ending: &Ending,
    what: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let (tasks, ending) = (tasks.clone(), ending.clone());
    let work = tokio::spawn(tasks.run_until_cancelled_owned(work).boxed());
    let task = async move {
        if work.await.is_err_and(|error| error.is_panic()) {
            ending.defect(&format!("the task for {what} panicked"));
        }
    };
    tokio::spawn(task.boxed());
}

fn window(budget: &Budget, settings: &Config) -> Backpressure {
    let pool_bytes = budget.memory.request_pool(settings.limits.record_bytes);
    let pool = Pool::new(pool_bytes, request_bytes_max(settings.limits.value_bytes));
    Backpressure::new(budget.memory.write_window(), pool)
}

pub fn seeds(settings: &Config) -> Vec<Seed> {
    let seed = |seed: &ConfiguredSeed| match seed {
        ConfiguredSeed::Host(at) => Seed::one(at.host(), at.port()),
        ConfiguredSeed::Dns(at) => Seed::all(at.host(), at.port()),
    };
    settings.bootstrap.seeds.iter().map(seed).collect()
}
