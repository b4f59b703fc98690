//! Starts the servers of one system on loopback: Coterie, etcd, Kvrocks or Valkey.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::link::{Endpoints, Link as _};
use coterie_cli::harness::cluster::{Cluster, Durability, POLL_INTERVAL, Place, Plan, Process};
use coterie_cli::support::term;
use coterie_client::Connection;
use coterie_proto::Consistency;

use super::etcd::{self, Etcd};
use super::link::StoreLink;
use super::resp::Pool;
use super::target::Target;
use super::{kvrocks, valkey};
use crate::usage::{self, Nodes};

/// The servers of a system, unless a row needs more.
pub const SERVERS: u16 = 3;
/// The distance between the first ports of two systems.
pub const PORTS_APART: u16 = 100;
/// After a start or a load, servers must be idle for this long.
const IDLE_WINDOW: Duration = Duration::from_secs(1);
const BUDGET: &str = "coterie_memory_budget_bytes";
/// One readiness check of a peer.
const PROBE_WITHIN: Duration = Duration::from_secs(2);

/// Which store a system is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Coterie,
    /// Like [`Kind::Coterie`], but the load goes to the nodes' Redis ports.
    RedisPort,
    Etcd,
    Kvrocks,
    Valkey,
}

/// How to start a system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct System {
    /// Its name in the results.
    pub name: String,
    pub kind: Kind,
    pub program: PathBuf,
    /// The hash of the program, if it is a baseline. Its nodes do not inherit the settings in the
    /// environment, because another build may not know them.
    pub baseline: Option<u64>,
    /// The client port of its first server.
    pub port: u16,
    pub servers: u16,
    pub durability: Durability,
    /// Whether the nodes require TLS and a token.
    pub secure: bool,
    /// The budget of each node, unless `environment` has one, or the caches of each Kvrocks server.
    pub memory: Option<u64>,
    /// Variables for Coterie's nodes.
    pub environment: Vec<(&'static str, &'static str)>,
}

/// The servers of a system. Dropping this kills them.
pub struct Running {
    pub system: System,
    /// Where they serve clients.
    pub addresses: Vec<String>,
    dir: PathBuf,
    /// Coterie's nodes.
    cluster: Option<Cluster>,
    /// A peer's servers.
    others: Vec<Process>,
}

impl System {
    /// Three servers. Nodes sync their commits, and serve plaintext.
    pub fn new(name: &str, kind: Kind, program: PathBuf, port: u16) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            program,
            baseline: None,
            port,
            servers: SERVERS,
            durability: Durability::Fsync,
            secure: false,
            memory: None,
            environment: Vec::new(),
        }
    }

    /// These nodes on the first free ports, from their own on.
    pub fn on_free_ports(self) -> anyhow::Result<Self> {
        let plan = self.plan(Path::new(""), self.servers)?.on_free_ports()?;
        Ok(Self { port: plan.first.port(), ..self })
    }

    /// These nodes, with the load on their Redis ports.
    #[must_use]
    pub fn over_redis(&self) -> Self {
        Self { name: format!("{}-redis", self.name), kind: Kind::RedisPort, ..self.clone() }
    }

    /// A second cluster like this one, on the last 100 ports.
    #[must_use]
    pub fn twin(&self) -> Self {
        Self { port: self.port + 4 * PORTS_APART, ..self.clone() }
    }

    /// This system with more variables for its nodes.
    #[must_use]
    pub fn with(&self, variables: &[(&'static str, &'static str)]) -> Self {
        Self { environment: [self.environment.as_slice(), variables].concat(), ..self.clone() }
    }

    /// Whether its servers are Coterie's nodes.
    pub fn has_nodes(&self) -> bool {
        matches!(self.kind, Kind::Coterie | Kind::RedisPort)
    }

    /// Starts the servers on the data in `dir`, and waits until they are ready and idle.
    ///
    /// # Errors
    /// If a port is in use, a server exits, or they are not ready within `patience`.
    pub async fn start(&self, dir: &Path, patience: Duration) -> anyhow::Result<Running> {
        let running = if self.has_nodes() {
            self.start_nodes(dir, patience).await?
        } else {
            self.start_peer(dir, patience).await?
        };
        running.settle(patience).await;
        Ok(running)
    }

    /// Coterie's nodes, of which none runs yet.
    pub fn planned(&self, dir: &Path) -> anyhow::Result<Running> {
        let plan = self.plan(dir, self.servers)?;
        plan.check_ports()?;
        ensure_free(redis_addresses(&plan).map(|address| address.port()))?;
        let mut cluster = Cluster::new(plan)?;
        (0..cluster.size()).for_each(|node| self.configure(cluster.place_mut(node)));
        Ok(self.running(dir, cluster.addresses(), Some(cluster)))
    }

    fn running(&self, dir: &Path, addresses: Vec<String>, cluster: Option<Cluster>) -> Running {
        Running { system: self.clone(), addresses, dir: dir.into(), cluster, others: Vec::new() }
    }

    async fn start_nodes(&self, dir: &Path, patience: Duration) -> anyhow::Result<Running> {
        let mut running = self.planned(dir)?;
        let cluster = running.cluster();
        (0..cluster.size()).try_for_each(|node| cluster.spawn(node))?;
        cluster.wait_ready(patience).await?;
        cluster.wait_for_newest_level().await;
        Ok(running)
    }

    async fn start_peer(&self, dir: &Path, patience: Duration) -> anyhow::Result<Running> {
        let ports: Vec<u16> = (0..self.servers).map(|index| self.port + 10 * index).collect();
        ensure_free(ports.iter().flat_map(|port| [*port, port + 1]))?;
        let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut running = self.running(dir, addresses, None);
        for index in 0..ports.len() {
            let data = dir.join(format!("server-{index}"));
            std::fs::create_dir_all(&data)?;
            std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o700))?;
            let flags = match self.kind {
                Kind::Etcd => etcd::flags(index, &ports, &data),
                Kind::Kvrocks => kvrocks::flags(index, &ports, &data, self.memory),
                Kind::Valkey => valkey::flags(index, &ports, &data),
                Kind::Coterie | Kind::RedisPort => unreachable!("nodes are no peer"),
            };
            let log = data.with_extension("log");
            running.others.push(Process::spawn_foreign(&self.program, &flags, &log)?);
        }
        let (began, dir) = (Instant::now(), dir.display());
        loop {
            let probed = tokio::time::timeout(PROBE_WITHIN, running.probe()).await;
            if let Some(status) = running.others.iter_mut().find_map(Process::ended) {
                bail!("a server exited ({status}). The logs are in {dir}");
            }
            match probed.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(()) => return Ok(running),
                Err(error) if began.elapsed() > patience => {
                    bail!("the servers did not become ready: {error:#}. The logs are in {dir}");
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn plan(&self, dir: &Path, nodes: u16) -> anyhow::Result<Plan> {
        let mut plan = Plan::new(nodes, dir.to_owned(), self.port, self.durability)?;
        (plan.program, plan.secure) = (self.program.clone(), self.secure);
        if self.kind == Kind::RedisPort {
            plan.open_redis_ports();
        }
        Ok(plan)
    }

    fn configure(&self, place: &mut Place) {
        place.isolated = self.baseline.is_some();
        let budget = self.memory.map(|bytes| ("COTERIE__MEMORY__BUDGET", bytes.to_string().into()));
        let variables = self.environment.iter().map(|it| (it.0, it.1.into()));
        place.environment = budget.into_iter().chain(variables).collect();
    }
}

impl Running {
    /// The process IDs of the servers.
    pub fn processes(&self) -> Vec<u32> {
        let nodes = self.cluster.iter().flat_map(Cluster::places).filter_map(|(_, id)| id);
        nodes.chain(self.others.iter().map(Process::id)).collect()
    }

    /// Coterie's nodes. Panics for a peer.
    pub fn cluster(&mut self) -> &mut Cluster {
        self.cluster.as_mut().expect("only Coterie has nodes")
    }

    /// Like [`Running::cluster`].
    pub fn nodes(&self) -> &Cluster {
        self.cluster.as_ref().expect("only Coterie has nodes")
    }

    /// The directory of all servers.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The directories and addresses of Coterie's nodes.
    pub fn places(&self) -> impl Iterator<Item = &Place> {
        self.cluster.iter().flat_map(Cluster::places).map(|(place, _)| place)
    }

    /// Connects the load generator.
    ///
    /// # Errors
    /// If a server cannot be reached.
    pub async fn connect(&self, shape: &Shape) -> anyhow::Result<Target> {
        Ok(Target::new(self.links(shape.connections).await?, self.processes(), shape))
    }

    /// Connects the load generator for a row, which also reports on disks and memory.
    ///
    /// # Errors
    /// If a server cannot be reached, or a node's metrics cannot be read.
    pub async fn target(&self, shape: &Shape) -> anyhow::Result<Target> {
        let mut target = self.connect(shape).await?;
        let budget = self.places().next().map(|place| usage::gauges(place.admin, [BUDGET]));
        let budget = budget.transpose().with_context(|| format!("cannot read {BUDGET}"))?;
        target.dir.clone_from(&self.dir);
        target.nodes = Nodes {
            data_dirs: self.places().map(|place| place.data.clone()).collect(),
            memory_budget_bytes: budget.and_then(|[bytes]| bytes),
        };
        Ok(target)
    }

    /// Fills the caches of every server that answers reads, with one pass over the data.
    ///
    /// # Errors
    /// If a read fails, or a key is missing.
    pub async fn warm(&self, target: &Target) -> anyhow::Result<()> {
        let (System { name, kind, servers, .. }, began) = (&self.system, Instant::now());
        let failures =
            target.clients.warm(if *kind == Kind::Etcd { (*servers).into() } else { 1 }).await;
        term::note(format_args!("warmed the caches of {name} in {}", term::span(began.elapsed())));
        let Some(first) = failures.first() else { return Ok(()) };
        bail!("{} of the reads that warm the caches failed: {}", failures.len(), first.message())
    }

    /// Waits until the servers are idle, or warns that they are not.
    pub async fn settle(&self, patience: Duration) {
        if !usage::settle(&self.processes(), IDLE_WINDOW, patience).await {
            term::note(format_args!("warning: {} did not become idle", self.system.name));
        }
    }

    /// Their gRPC ports, with the credentials that they require.
    pub fn endpoints(&self) -> Endpoints {
        match &self.cluster {
            Some(cluster) => Endpoints::within(cluster, self.addresses.clone()),
            None => Endpoints::plaintext(self.addresses.clone()),
        }
    }

    async fn links(&self, count: usize) -> anyhow::Result<Vec<StoreLink>> {
        let link: fn(Connection) -> StoreLink = match self.system.kind {
            Kind::Valkey => return Ok(vec![StoreLink::Valkey(Pool::new(&self.addresses[0]))]),
            Kind::Kvrocks => return Ok(vec![StoreLink::Redis(Pool::new(&self.addresses[0]))]),
            Kind::RedisPort => {
                let addresses = self.cluster.iter().flat_map(|it| redis_addresses(it.layout()));
                let link = |at: SocketAddr| StoreLink::Redis(Pool::new(&at.to_string()));
                return Ok(addresses.map(link).collect());
            }
            Kind::Etcd => |connection| StoreLink::Etcd(Etcd::new(connection)),
            Kind::Coterie => StoreLink::grpc,
        };
        Ok(self.endpoints().connect(count).await?.into_iter().map(link).collect())
    }

    /// Succeeds if every server of a peer takes part in requests.
    async fn probe(&self) -> anyhow::Result<()> {
        for link in self.links(self.addresses.len()).await? {
            match link {
                StoreLink::Valkey(pool) => valkey::probe(&pool, self.system.servers - 1).await?,
                StoreLink::Redis(pool) => kvrocks::probe(&pool, self.system.servers - 1).await?,
                mut member => drop(member.get("probe".into(), Consistency::Quorum).await?),
            }
        }
        Ok(())
    }
}

fn redis_addresses(plan: &Plan) -> impl Iterator<Item = SocketAddr> {
    (0..plan.nodes).filter_map(|node| plan.redis_address(node))
}

/// Without this check, the load could reach a server that belongs to someone else.
fn ensure_free(ports: impl Iterator<Item = u16>) -> anyhow::Result<()> {
    for port in ports {
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        free.with_context(|| format!("port {port} is in use: choose others with --port"))?;
    }
    Ok(())
}
