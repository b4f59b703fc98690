//! Processes on this machine, each on its own ports of 127.0.0.1 or in its own network namespace.

use std::time::Duration;

use super::backup_tool::BackupTool;
use super::disk::disks_can_be_made;
use super::interface::{ANTI_ENTROPY, Build, Plan, Target, linux_only, not_here};
use super::netns::Netns;
use super::ports::Ports;
use super::processes::{Place, Processes, clocks_can_jump};
use super::security_tool::SecurityTool;
use super::volume::Volume;
use crate::fault::Fault;
use crate::partition::Wire;
use crate::scenario::Network;
use crate::spelling::parse_span;

/// See the module.
#[derive(Debug)]
pub struct Local {
    processes: Processes,
    _ports: Option<Ports>,
    netns: Option<Netns>,
}

impl Local {
    /// Nothing runs yet.
    ///
    /// # Errors
    /// If there are no free ports.
    pub fn new(plan: &Plan) -> anyhow::Result<Self> {
        let ports = Ports::reserve(plan.nodes + plan.spares)?;
        let place = |&port| Place { ip: "127.0.0.1".to_owned(), port, prefix: Vec::new() };
        let processes = Processes::new(plan, ports.clients.iter().map(place).collect());
        Ok(Self { processes, _ports: Some(ports), netns: None })
    }

    /// The `netns` target. Nothing is set up yet.
    ///
    /// # Errors
    /// If this is not root.
    pub fn in_namespaces(plan: &Plan) -> anyhow::Result<Self> {
        let netns = Netns::new(plan)?;
        let processes = Processes::new(plan, netns.places());
        Ok(Self { processes, _ports: None, netns: Some(netns) })
    }

    /// Adds an environment variable for a node's next start.
    pub fn set_variable(&mut self, node: usize, name: &'static str, value: &str) {
        self.processes.set_variable(node, name, value);
    }

    /// Makes [`Target::shape`] apply only to the links between this node and its peers.
    pub async fn divert_links(&mut self, node: usize) -> anyhow::Result<()> {
        let Some(netns) = &mut self.netns else { return not_here("degraded link") };
        netns.divert_links(node).await
    }

    fn netns(&self, fault: &str) -> anyhow::Result<&Netns> {
        self.netns.as_ref().map_or_else(|| not_here(fault), Ok)
    }
}

impl Target for Local {
    fn nodes(&self) -> Vec<(String, String)> {
        self.processes.nodes()
    }

    fn redis_addresses(&self) -> Vec<String> {
        self.processes.redis_addresses()
    }

    async fn set_up(&mut self) -> anyhow::Result<()> {
        let Some(netns) = &mut self.netns else { return Ok(()) };
        netns.set_up().await
    }

    fn offers(&self, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Kill
            | Fault::Pause
            | Fault::HoldPackets
            | Fault::RollingRestart
            | Fault::Upgrade
            | Fault::Backup
            | Fault::EnableSecurity
            | Fault::RotateSecrets
            | Fault::Wipe
            | Fault::Join
            | Fault::Leave
            | Fault::Remove
            | Fault::Die
            | Fault::ReturnLate => Ok(()),
            Fault::Partition | Fault::ZoneLoss | Fault::ZoneCut | Fault::Network => match &self
                .netns
            {
                Some(netns) if fault == Fault::Network => netns.worse.clone(),
                Some(_) => Ok(()),
                None => {
                    Err("all nodes share the loopback interface; use the netns target".to_owned())
                }
            },
            Fault::FullDisk | Fault::SlowDisk | Fault::PowerCut => disks_can_be_made(),
            Fault::FillVolumes => linux_only("a private mount namespace"),
            Fault::ClockJump => clocks_can_jump(),
        }
    }

    async fn compares_every(&self) -> anyhow::Result<Duration> {
        parse_span(&self.processes.interval(ANTI_ENTROPY)).map_err(anyhow::Error::msg)
    }

    async fn start_all(&mut self) -> anyhow::Result<()> {
        self.processes.start_all().await
    }

    async fn start(&mut self, node: usize) -> anyhow::Result<()> {
        self.processes.start(node)
    }

    async fn start_missing(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.processes.start_missing(nodes)
    }

    async fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<String> {
        self.processes.kill(nodes).await
    }

    async fn cut_power(&mut self, hung_syncs: Duration) -> anyhow::Result<String> {
        self.processes.cut_power(hung_syncs).await
    }

    async fn stop(&mut self, node: usize) -> anyhow::Result<String> {
        self.processes.stop(node).await
    }

    fn install(&mut self, node: usize, build: Build) -> anyhow::Result<()> {
        self.processes.install(node, build);
        Ok(())
    }

    fn admin_address(&self, node: usize) -> anyhow::Result<String> {
        Ok(self.processes.admin_address(node))
    }

    fn backup_tool(&self) -> anyhow::Result<BackupTool> {
        Ok(self.processes.backup_tool())
    }

    fn security_tool(&self) -> anyhow::Result<SecurityTool> {
        Ok(self.processes.security_tool())
    }

    fn set_security_mode(&mut self, mode: &'static str) -> anyhow::Result<()> {
        self.processes.set_security_mode(mode)
    }

    async fn pause(&mut self, node: usize) -> anyhow::Result<String> {
        self.processes.pause(node).await
    }

    async fn resume(&mut self, node: usize) -> anyhow::Result<()> {
        self.processes.resume(node).await
    }

    async fn cut(&mut self, wires: &[Wire]) -> anyhow::Result<()> {
        self.netns("partition")?.cut(wires).await
    }

    async fn dropped(&mut self, wires: &[Wire]) -> anyhow::Result<Vec<u64>> {
        self.netns("partition")?.dropped(wires).await
    }

    async fn mend(&mut self) -> anyhow::Result<()> {
        self.netns("partition")?.mend().await
    }

    async fn shape(&mut self, network: Option<Network>) -> anyhow::Result<()> {
        self.netns("degraded network")?.shape(network).await
    }

    async fn shaped(&mut self, network: Network) -> anyhow::Result<String> {
        self.netns("degraded network")?.shaped(network, &self.processes.running()).await
    }

    async fn fill(&mut self, node: usize) -> anyhow::Result<String> {
        self.processes.disk(node)?.fill().await
    }

    async fn unfill(&mut self, node: usize) -> anyhow::Result<()> {
        self.processes.disk(node)?.unfill()
    }

    fn volume(&self, node: usize) -> anyhow::Result<&Volume> {
        self.processes.volume(node)
    }

    async fn stall(&mut self, node: usize, lasts: Duration) -> anyhow::Result<String> {
        self.processes.disk(node)?.stall(lasts).await
    }

    async fn set_clock(&mut self, node: usize, ahead_s: i64) -> anyhow::Result<()> {
        self.processes.set_clock(node, ahead_s)
    }

    async fn wipe(&mut self, node: usize) -> anyhow::Result<String> {
        self.processes.wipe(node).await
    }

    async fn join(&mut self, node: usize) -> anyhow::Result<()> {
        self.processes.join(node)
    }

    async fn left(&mut self, node: usize) -> anyhow::Result<String> {
        self.processes.left(node).await
    }

    fn unasked_ends(&mut self) -> Vec<String> {
        self.processes.unasked_ends()
    }

    async fn clean_up(&mut self) -> Vec<String> {
        let mut troubles = self.processes.clean_up().await;
        if let Some(netns) = &mut self.netns {
            troubles.extend(netns.clean_up().await);
        }
        troubles
    }
}
