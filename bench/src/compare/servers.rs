//! The servers of one side: a local cluster, one that runs already, or echo servers.

use coterie_cli::diagnosis::bench::{BenchArgs, READY_WITHIN};
use coterie_cli::harness::bench::conditions::Conditions;
use coterie_cli::harness::bench::link::Endpoints;
use coterie_cli::harness::cluster::temporary_dir;
use coterie_cli::support::exit::{Coded, Exit};
use tempfile::TempDir;

use super::side::{Side, Who};
use crate::stores::echo::EchoServers;
use crate::stores::system::{Running, SERVERS};
use crate::stores::target::Target;

/// Running servers. Those that were started for the benchmark are killed when this is dropped.
pub enum Servers {
    Echo(EchoServers),
    Own { running: Box<Running>, _dir: TempDir },
    Given(Endpoints),
}

impl Servers {
    /// Starts them, or finds them with the credentials of `args`.
    pub async fn start(side: &Side, args: &BenchArgs) -> anyhow::Result<Self> {
        let servers = match &side.who {
            Who::Echo { threads } => Self::Echo(
                EchoServers::start(SERVERS.into(), *threads, side.shape.value_bytes).await?,
            ),
            Who::Own(system) => {
                let (system, dir) = (system.clone().on_free_ports()?, temporary_dir("bench")?);
                let running = Box::new(system.start(dir.path(), READY_WITHIN).await?);
                Self::Own { running, _dir: dir }
            }
            Who::Given(addresses) if side.secure == Some(false) => {
                Self::Given(Endpoints::plaintext(addresses.clone()))
            }
            Who::Given(addresses) => Self::Given(args.endpoints(addresses.clone())?),
        };
        if side.secure == Some(true) && !servers.nodes().is_some_and(|it| it.uses_tls()) {
            let why = "secure=true needs --local, or a cluster and its credentials";
            return Err(Coded::error(Exit::Usage, why));
        }
        Ok(servers)
    }

    /// Connects to them and writes every key once.
    pub async fn target(&self, Side { shape, .. }: &Side) -> anyhow::Result<Target> {
        let target = match self {
            Self::Echo(echo) => echo.target(shape).await?,
            Self::Own { running, .. } => running.connect(shape).await?,
            Self::Given(nodes) => Target::connect(nodes, Vec::new(), shape).await?,
        };
        target.clients.preload(shape).await?;
        Ok(target)
    }

    /// The conditions of what is measured of them.
    pub async fn conditions(&self, side: &Side) -> anyhow::Result<Conditions> {
        let Side { workload, consistency, ref shape, .. } = *side;
        let Some(nodes) = self.nodes() else {
            return Ok(Conditions::without_replicas("echo", SERVERS.into(), workload, shape));
        };
        let status = nodes.status().await?;
        Ok(Conditions::of_cluster(&status, nodes.uses_tls(), workload, consistency, shape))
    }

    fn nodes(&self) -> Option<Endpoints> {
        match self {
            Self::Echo(_) => None,
            Self::Own { running, .. } => Some(running.endpoints()),
            Self::Given(nodes) => Some(nodes.clone()),
        }
    }
}
