//! Who is measured: a cluster of our own, one that runs already, or echo servers.

use std::time::Duration;

use anyhow::Context as _;
use tempfile::TempDir;

use super::echo::EchoServers;
use super::row::Conditions;
use super::side::{Access, Side, Who};
use super::target::{Shape, Target};
use crate::client::{Client, Dialer, Options};
use crate::harness::cluster::{Cluster, Plan, temporary_dir};
use crate::proto::StatusResponse;

/// A cluster of our own is ready within this.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Echo servers in place of a cluster of three.
const ECHO_SERVERS: usize = 3;

/// Running servers. Those that were started for the benchmark are killed when this is dropped.
pub enum Servers {
    /// Echo servers.
    Echo(EchoServers),
    /// A local cluster, its status, and its directory.
    Own(Box<Cluster>, StatusResponse, #[expect(dead_code, reason = "removed on drop")] TempDir),
    /// An existing cluster, and its status.
    Given(Vec<String>, StatusResponse),
}

impl Servers {
    /// Starts them, or finds them.
    ///
    /// # Errors
    /// If they do not start, or cannot be reached.
    pub async fn start(who: &Who, shape: &Shape, access: &Access) -> anyhow::Result<Self> {
        match who {
            Who::Echo { threads } => {
                let echo = EchoServers::start(ECHO_SERVERS, *threads, shape.value_bytes).await?;
                Ok(Self::Echo(echo))
            }
            Who::Own(own) => {
                let dir = temporary_dir("bench")?;
                let mut plan = Plan::new(own.nodes, dir.path().into(), own.port, own.durability)?;
                plan.program = own.program.clone().unwrap_or(plan.program);
                plan.secure = access.secure;
                let mut cluster = Cluster::start(plan.on_free_ports()?)?;
                cluster.wait_ready(READY_WITHIN).await?;
                let status = cluster.status_client().status(&cluster.address(0)).await;
                let status = status.context("cannot get the status of node-0")?;
                Ok(Self::Own(Box::new(cluster), status, dir))
            }
            Who::Given(addresses) => {
                let client =
                    Client::dial(access.dialer.clone(), addresses.clone(), Options::default())?;
                let status = client.status(&addresses[0]).await.map_err(|error| {
                    let what = if error.is_an_answer() { "get the status of" } else { "reach" };
                    anyhow::Error::from(error).context(format!("cannot {what} {}", addresses[0]))
                })?;
                Ok(Self::Given(addresses.clone(), status))
            }
        }
    }

    /// Connects to them and writes every key once.
    ///
    /// # Errors
    /// If one cannot be reached, or a write fails.
    pub async fn target(&self, shape: &Shape, access: &Access) -> anyhow::Result<Target> {
        let dialer = match self {
            Self::Echo(_) => Dialer::default(),
            Self::Own(cluster, ..) => cluster.status_client().dialer().clone(),
            Self::Given(..) => access.dialer.clone(),
        };
        let (addresses, processes) = match self {
            Self::Echo(echo) => (echo.addresses.clone(), echo.processes()),
            Self::Own(cluster, ..) => {
                (cluster.addresses(), cluster.places().filter_map(|(_, id)| id).collect())
            }
            Self::Given(addresses, _) => (addresses.clone(), Vec::new()),
        };
        let target = Target::connect(&addresses, processes, shape, &dialer).await?;
        target.preload(shape).await?;
        Ok(target)
    }

    /// The conditions of what is measured of them.
    #[must_use]
    pub fn conditions(&self, side: &Side, access: &Access) -> Conditions {
        let Side { workload, consistency, ref shape, .. } = *side;
        match self {
            Self::Echo(echo) => {
                let (servers, threads) = (echo.addresses.len(), echo.threads);
                Conditions::of_echo(servers, threads, workload, shape)
            }
            Self::Own(_, status, _) | Self::Given(_, status) => {
                let conditions = Conditions::of_cluster(status, workload, consistency, shape);
                let served_by =
                    if access.secure { "secured cluster" } else { conditions.served_by };
                Conditions { served_by, ..conditions }
            }
        }
    }
}
