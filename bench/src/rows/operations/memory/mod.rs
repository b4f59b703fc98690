//! The peak memory of nodes whose clients all send one kind of request, promptly, slowly or not to its end.
//!
//! One cluster serves all kinds in turn, so its caches are full and earlier floods have fragmented its heap.
//! It is replaced only if a flood has left work behind.

mod flood;
mod kinds;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use coterie_cli::support::term;
use futures_util::future::try_join_all;

use self::flood::{Flood, Pace};
use self::kinds::Kind;
use super::lab::{self, Lab, SMALLEST_BUDGET};
use crate::report::outcome::Bound::AtMost;
use crate::stores::resp::Pool;
use crate::stores::system::{Running, System};
use crate::usage;

/// The second is that of the Helm chart.
const BUDGETS: [(&str, &str); 2] = [SMALLEST_BUDGET, (SMALLEST_BUDGET.0, "768MiB")];
const PROBE_EVERY: Duration = Duration::from_millis(100);
const SUCCESS_WITHIN: Duration = Duration::from_secs(30);
const IDLE_WITHIN: Duration = Duration::from_secs(5);
/// The buffers of the benchmark's own connections take less.
const IDLE_BYTES: u64 = 2 << 20;

/// A cluster that holds the data of all kinds.
struct Nodes {
    running: Running,
    redis: String,
    budget: f64,
}

/// What one flood has done to a cluster.
struct Peak {
    bytes: u64,
    /// The calls of the flood that have succeeded.
    served: usize,
    /// Whether prompt clients had no success at all.
    is_starved: bool,
    /// The small requests of another client that have failed.
    failed_probes: usize,
}

/// The connections are a hundredth of the records of the size.
pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (connections, duration) = (lab.rows.size.records / 100, lab.rows.shape().measure);
    for budget in BUDGETS {
        let system = lab.system().with(&[budget]).over_redis();
        let mut nodes = Nodes::start(lab, &system).await?;
        let (mut failed_probes, mut starved) = (0, 0);
        for kind in kinds::all()? {
            let mut worst = 0;
            for pace in [Pace::Prompt, Pace::Slow, Pace::Stalled] {
                if !nodes.become_idle().await? {
                    drop(nodes);
                    nodes = Nodes::start(lab, &system).await?;
                }
                let peak = peak(&nodes, &kind, pace, connections, duration).await?;
                let (name, ratio) = (kind.name, peak.bytes as f64 / nodes.budget);
                term::note(format_args!(
                    "{name}, {pace:?}: {ratio:.2} of {}, {} calls served, {} small ones failed",
                    budget.1, peak.served, peak.failed_probes
                ));
                worst = worst.max(peak.bytes);
                failed_probes += peak.failed_probes;
                starved += u32::from(peak.is_starved);
            }
            let title = format!("peak ÷ {}, {}, {connections} connections", budget.1, kind.name);
            lab.judge(&title, worst as f64 / nodes.budget, AtMost(1.15))?;
        }
        lab.report(&format!("failed small requests at {}", budget.1), failed_probes.to_string())?;
        lab.judge(
            &format!("floods without a success at {}", budget.1),
            starved.into(),
            AtMost(0.0),
        )?;
    }
    Ok(())
}

impl Nodes {
    async fn start(lab: &Lab<'_>, system: &System) -> anyhow::Result<Self> {
        let (running, target) = lab.start(system, &lab.rows.shape()).await?;
        let budget = target.nodes.memory_budget_bytes.context("the nodes state no budget")? as f64;
        let redis = running.nodes().layout().redis_address(0).context("no Redis port")?.to_string();
        kinds::fill(&running.addresses, &Pool::new(&redis)).await?;
        Ok(Self { running, redis, budget })
    }

    /// A node still runs the Redis commands that it has received from a closed connection, which can take minutes.
    async fn become_idle(&self) -> anyhow::Result<bool> {
        usage::settle(&self.running.processes(), Duration::from_millis(200), IDLE_WITHIN).await;
        Ok(lab::total(&self.running, "coterie_request_pool_connection_bytes").await? < IDLE_BYTES)
    }
}

/// All clients call the first node. A prompt flood lasts until a call has succeeded, so that it proves something.
async fn peak(
    Nodes { running, redis, .. }: &Nodes,
    kind: &Kind,
    pace: Pace,
    connections: usize,
    duration: Duration,
) -> anyhow::Result<Peak> {
    let (processes, served) = (running.processes(), Cell::new(0));
    usage::reset_peak_memory(&processes)?;
    let flood = Flood { grpc: &running.addresses[0], redis, kind, pace, served: &served };
    let clients = try_join_all((0..connections).map(|number| flood.client(number)));
    let is_starved = || pace == Pace::Prompt && kind.ends && served.get() == 0;
    let probes = async {
        let (began, probe, mut failed) = (Instant::now(), Pool::new(redis), 0);
        while began.elapsed() < if is_starved() { SUCCESS_WITHIN } else { duration } {
            failed += usize::from(probe.get(kinds::SMALL_KEY).await.is_err());
            if let Some(message) = &kind.published {
                let _ = probe.call(&[&[b"PUBLISH", kinds::CHANNEL, message]]).await;
            }
            tokio::time::sleep(PROBE_EVERY).await;
        }
        failed
    };
    let failed_probes = tokio::select! {
        failed = probes => failed,
        ended = clients => ended.map(|_| 0)?,
    };
    let bytes = usage::peak_memory_bytes(&processes).context("a node has exited")?;
    Ok(Peak { bytes, served: served.get(), is_starved: is_starved(), failed_probes })
}
