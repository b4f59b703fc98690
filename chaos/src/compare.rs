//! Runs a scenario's register workload and faults against Valkey. The result never decides the verdict.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::time::{Instant, sleep, sleep_until};

use crate::caller::Nodes;
use crate::checkers::tally;
use crate::history::comparison::{Tally, ValkeySettings};
use crate::history::{Event, FaultEvent, History, Phase, Recorder, say};
use crate::registers::{Caller, Load, Redis, read_back};
use crate::scenario::Scenario;
use crate::target::Valkey;

/// Writes the calls and the faults to `history`, and returns their tally.
///
/// # Errors
/// If Valkey does not start or recover, or a fault has no effect or does not fit into the run.
pub async fn run(
    valkey: &mut Valkey,
    settings: &ValkeySettings,
    scenario: &Scenario,
    seed: u64,
    history: &Path,
) -> anyhow::Result<Tally> {
    let registers = scenario.registers.as_ref().context("the scenario has no register clients")?;
    valkey.start_all(settings).await?;
    let names = (0..).map(|node| format!("valkey-{node}"));
    let nodes = Nodes::new(&names.zip(valkey.servers()).collect::<Vec<_>>(), scenario.nodes)?;
    let redis = Redis::new(valkey.servers(), Some(valkey.sentinels()), registers.timeout);
    let recorder = Arc::new(Recorder::create(history)?);
    let caller = Caller { redis: Some(Arc::new(redis)), ..Caller::grpc(Arc::new(nodes), recorder) };
    let load = Load::start(registers, caller.clone(), "valkey", seed).await;
    let until = Instant::now() + Duration::from_secs(scenario.seconds.into());
    for (fault, nemesis) in (0..).zip(&scenario.nemesis) {
        if Instant::now() + nemesis.pause + nemesis.lasts > until {
            bail!("the run was too short for the {}", nemesis.fault);
        }
        sleep(nemesis.pause).await;
        let master = caller.master().context("the clients do not use Sentinel")?;
        let record = |phase, seen: String| {
            let (t_us, name) = (caller.recorder.now_us(), caller.nodes.name(master).to_owned());
            say(t_us, &seen);
            caller.recorder.record(&Event::Fault(FaultEvent {
                t_us,
                fault,
                kind: nemesis.fault.to_string(),
                phase,
                nodes: vec![name.clone()],
                impaired: vec![name],
                seen: (phase != Phase::Begin).then_some(seen),
                unseen: None,
                down_since_us: None,
            }));
        };
        record(Phase::Begin, format!("{}: {}", nemesis.fault, caller.nodes.name(master)));
        record(Phase::Held, valkey.hold(nemesis.fault, master, nemesis.lasts).await?);
        record(Phase::End, valkey.heal(nemesis.fault, master).await?);
    }
    sleep_until(until).await;
    load.stop().await?;
    let is_read = read_back(&caller, &History::read(history)?).await;
    caller.recorder.finish()?;
    if !is_read {
        bail!("some keys could not be read after the last fault");
    }
    Ok(tally(&History::read(history)?))
}
