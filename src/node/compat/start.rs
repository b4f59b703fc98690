//! The entry points that take the released [`Settings`].

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::host::DataCore;
use crate::api;
use crate::config::{self, Settings};
use crate::gossip::ControlCore;
use crate::node::handle::NodeHandle;
use crate::node::health::reports::Reports;
use crate::node::lifecycle::cores::{control, run_server, worker};
use crate::node::lifecycle::run::{Served, Servers, run_node};
use crate::node::lifecycle::start::{Node, Prepared, Startup};
use crate::protocol::control::{Control, Identity};
use crate::protocol::worker::Worker;
use crate::telemetry::Traces;
use crate::types::{Now, Stamp};

/// Everything that cores start from.
#[derive(Debug)]
pub struct Start<'a> {
    /// The configuration.
    pub settings: &'a Settings,
    /// Who this node is.
    pub identity: Identity,
    /// How many workers there are.
    pub workers: usize,
    /// The clock's last value in the newest commit.
    pub clock: Stamp,
    /// What the control core has made durable: names and values, by name.
    pub meta: Vec<(bytes::Bytes, bytes::Bytes)>,
    /// Now.
    pub now: Now,
}

/// Makes the cores of a node.
pub trait Cores {
    /// A worker.
    type Worker: DataCore;
    /// The control core.
    type Control: ControlCore + Reports;

    /// The worker of this index.
    fn worker(&self, start: &Start<'_>, index: usize) -> Self::Worker;

    /// The control core. To be made last: it takes what was made durable.
    ///
    /// # Errors
    /// A configuration or a data folder that cannot be used.
    fn control(&self, start: Start<'_>) -> anyhow::Result<Self::Control>;
}

/// Makes workers and the control core as the configuration says.
#[derive(Clone, Copy, Debug)]
pub struct RealCores;

/// Serves one port for a node until the token is cancelled, and then ends soon.
pub type Serve<B> = fn(TcpListener, B, &Settings, CancellationToken) -> Served;

/// The services that a node offers.
pub struct Services<B> {
    /// gRPC on the client port: runs on the data path's threads.
    pub grpc: Serve<B>,
    /// HTTP on the admin port: runs on threads of its own.
    pub admin: Serve<B>,
}

/// Runs one node as the configuration says, until `shutdown` or until it fails: see [`run`].
///
/// # Errors
/// Why it could not start, or had to stop; each says what to do.
pub fn serve(settings: &Settings, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    run_server(&settings.to_config(), shutdown)
}

/// Runs a node until `shutdown`, or until it fails. Binds every port before anything is written
/// to disk.
///
/// # Errors
/// Why it could not start, or had to stop; each says what to do.
pub fn run<C: Cores>(
    settings: &Settings,
    cores: &C,
    services: &Services<NodeHandle<C::Worker, C::Control>>,
    shutdown: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let server = |serve: Serve<_>| {
        let settings = settings.clone();
        Box::new(move |listener, node, _: &_, close| serve(listener, node, &settings, close))
    };
    let servers = Servers { grpc: server(services.grpc), admin: server(services.admin) };
    run_node(&settings.to_config(), |start| make(cores, settings, start), servers, shutdown)
}

impl Prepared {
    /// Reads the security files, then opens the data folder and reads what the control core needs.
    ///
    /// # Errors
    /// Each says what to do.
    pub fn open(settings: &Settings) -> anyhow::Result<Self> {
        Self::from_config(&settings.to_config())
    }
}

impl<W: DataCore, K: ControlCore + Reports> Node<W, K> {
    /// Starts a node on the present runtime; the services are not started.
    ///
    /// # Errors
    /// If the system refuses a thread or a socket.
    pub fn start<C: Cores<Worker = W, Control = K>>(
        settings: &Settings,
        prepared: Prepared,
        internal: std::net::TcpListener,
        gossip: std::net::UdpSocket,
        cores: &C,
        traces: Traces,
    ) -> anyhow::Result<Self> {
        let cores = |start| make(cores, settings, start);
        Self::launch(&settings.to_config(), prepared, internal, gossip, cores, traces)
    }
}

impl api::Settings {
    /// What the configuration says; limits that it does not have are fixed here.
    #[must_use]
    pub fn of(settings: &config::Settings) -> Self {
        Self::from_config(&settings.to_config())
    }
}

impl Cores for RealCores {
    type Worker = Worker;
    type Control = Control;

    fn worker(&self, start: &Start<'_>, index: usize) -> Worker {
        worker(&start.settings.to_config(), index, start.workers, &start.identity, start.clock)
    }

    fn control(&self, start: Start<'_>) -> anyhow::Result<Control> {
        control(&start.settings.to_config(), start.identity, start.meta, start.now)
    }
}

fn make<C: Cores>(
    cores: &C,
    settings: &Settings,
    startup: Startup,
) -> anyhow::Result<(Vec<C::Worker>, C::Control)> {
    let Startup { identity, workers, clock, meta, now } = startup;
    let start = Start { settings, identity, workers, clock, meta, now };
    let workers = (0..workers).map(|index| cores.worker(&start, index)).collect();
    Ok((workers, cores.control(start)?))
}
