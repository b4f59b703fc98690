//! Who is measured: a cluster of our own, one that runs already, or echo servers.

use std::time::Duration;

use anyhow::Context as _;
use tempfile::TempDir;

use super::conditions::Conditions;
use super::echo::EchoServers;
use super::series::Series;
use super::side::{Side, Who};
use super::system::{Running, SERVERS};
use super::target::{Shape, Target};
use crate::client::{Client, Dialer, Options};
use crate::collections::SmallMap;
use crate::harness::cluster::temporary_dir;
use crate::harness::load::Measured;
use crate::proto::StatusResponse;

/// A cluster of our own is ready within this.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Running servers. Those that were started for the benchmark are killed when this is dropped.
pub enum Servers {
    Echo(EchoServers),
    Own { running: Box<Running>, status: Box<StatusResponse>, _dir: TempDir },
    Given { addresses: Vec<String>, dialer: Dialer, status: Box<StatusResponse> },
}

/// Measures named sides in interleaved pairs. Sides share servers and keys where they can. Each has
/// its credentials for nodes that run already.
///
/// # Errors
/// If servers do not start, or no request of a run succeeds.
pub async fn measure(
    title: &str,
    sides: &[(&str, &Side, &Dialer)],
    pairs: u32,
) -> anyhow::Result<Vec<(Conditions, Vec<Measured>)>> {
    let (mut servers, mut targets) = (SmallMap::new(), SmallMap::new());
    let (mut conditions, mut target_of) = (Vec::new(), Vec::new());
    let data =
        |Side { shape, .. }: &Side| (shape.connections, shape.distribution, shape.value_bytes);
    for (at, &(name, side, dialer)) in sides.iter().enumerate() {
        let shares = |to: &usize| {
            sides[*to].1.who == side.who && sides[*to].2.uses_tls() == dialer.uses_tls()
        };
        let owner = (0..at).find(shares).unwrap_or(at);
        if owner == at {
            let started = Servers::start(&side.who, &side.shape, dialer).await;
            servers.insert(at, started.with_context(|| format!("starting {name}"))?);
        }
        let loader = (0..at).filter(shares).find(|to| data(sides[*to].1) == data(side));
        if loader.is_none() {
            targets.insert(at, servers[&owner].target(&side.shape).await?);
        }
        conditions.push(servers[&owner].conditions(side));
        target_of.push(loader.unwrap_or(at));
    }
    let cases: Vec<_> = sides.iter().zip(&target_of).map(|(it, at)| (it.0, &targets[at])).collect();
    let run = async |at: usize| {
        let (name, side, _) = sides[at];
        let run = cases[at].1.drive(&side.shape, side.workload, side.consistency).await;
        run.with_context(|| format!("measuring {name}"))
    };
    let runs = Series { title, cases: &cases, pairs, is_strict: true }.run(run).await;
    conditions.into_iter().zip(runs).map(|(it, runs)| Ok((it, runs?.measured))).collect()
}

impl Servers {
    /// Starts them, or finds them.
    ///
    /// # Errors
    /// If they do not start, or cannot be reached.
    pub async fn start(who: &Who, shape: &Shape, dialer: &Dialer) -> anyhow::Result<Self> {
        Ok(match who {
            Who::Echo { threads } => {
                Self::Echo(EchoServers::start(SERVERS.into(), *threads, shape.value_bytes).await?)
            }
            Who::Own(system) => {
                let system = system.clone().on_free_ports()?;
                let dir = temporary_dir("bench")?;
                let mut running = Box::new(system.start(dir.path(), READY_WITHIN).await?);
                let client = running.cluster().status_client();
                let status = status_of(&client, &running.addresses[0]).await?;
                Self::Own { running, status, _dir: dir }
            }
            Who::Given(addresses) => {
                let (addresses, dialer) = (addresses.clone(), dialer.clone());
                let client = Client::dial(dialer.clone(), addresses.clone(), Options::default())?;
                Self::Given { status: status_of(&client, &addresses[0]).await?, addresses, dialer }
            }
        })
    }

    /// Connects to them and writes every key once.
    ///
    /// # Errors
    /// If one cannot be reached, or a write fails.
    pub async fn target(&self, shape: &Shape) -> anyhow::Result<Target> {
        let target = match self {
            Self::Echo(echo) => echo.target(shape).await?,
            Self::Own { running, .. } => running.connect(shape).await?,
            Self::Given { addresses, dialer, .. } => {
                Target::connect(addresses, Vec::new(), shape, dialer).await?
            }
        };
        target.preload(shape).await?;
        Ok(target)
    }

    /// The conditions of what is measured of them.
    #[must_use]
    pub fn conditions(&self, side: &Side) -> Conditions {
        let Side { workload, consistency, ref shape, .. } = *side;
        let (Self::Own { status, .. } | Self::Given { status, .. }) = self else {
            let threads = if let Who::Echo { threads } = side.who { threads } else { None };
            return Conditions::of_echo(SERVERS.into(), threads, workload, shape);
        };
        let conditions = Conditions::of_cluster(status, workload, consistency, shape);
        let served_by = if self.is_secure() { "secured cluster" } else { conditions.served_by };
        Conditions { served_by, ..conditions }
    }

    fn is_secure(&self) -> bool {
        match self {
            Self::Echo(_) => false,
            Self::Own { running, .. } => running.system.secure,
            Self::Given { dialer, .. } => dialer.uses_tls(),
        }
    }
}

async fn status_of(client: &Client, address: &str) -> anyhow::Result<Box<StatusResponse>> {
    client.status(address).await.map(Box::new).map_err(|error| {
        let what = if error.is_an_answer() { "get the status of" } else { "reach" };
        anyhow::Error::from(error).context(format!("cannot {what} {address}"))
    })
}
