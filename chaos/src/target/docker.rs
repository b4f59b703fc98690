//! Containers on a private network, through the docker command. Their network is reached from
//! outside, by `nsenter` into the namespace of their first process: an image needs no tools.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};

use super::command::{is_root, run};
use super::interface::{
    ANTI_ENTROPY, COLLECTION, LEFT_WITHIN, MEMORY_BUDGET, Plan, SETTLE, Target, linux_only,
    not_here,
};
use super::wires::{Port, Ports};
use crate::fault::Fault;
use crate::partition::Wire;
use crate::scenario::Network;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The engine finishes a request even if its client was killed. Cleanup waits this long for that.
const CREATED_WITHIN: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug)]
pub struct Docker {
    plan: Plan,
    id: u32,
    addresses: Vec<String>,
    /// What was made of the network: a container that starts again has none of it.
    network: Option<Network>,
    /// Why the network cannot become worse, if it cannot.
    worse: Result<(), String>,
    /// The nodes of which there is a container: spares have one once they join.
    there: BTreeSet<usize>,
    /// Whether the engine was asked for anything, so that there may be something to remove.
    has_started: bool,
    /// The nodes that were ended on purpose.
    down: BTreeSet<usize>,
    /// What is to be told of nodes that ended unasked.
    crashes: Vec<String>,
}

impl Docker {
    /// Nothing is set up yet.
    pub fn new(plan: &Plan) -> Self {
        let id = std::process::id();
        let address = |number: usize| format!("10.214.{}.{}", id % 250, 10 + number);
        Self {
            plan: plan.clone(),
            id,
            addresses: (0..plan.nodes + plan.spares).map(address).collect(),
            network: None,
            worse: Ok(()),
            there: BTreeSet::new(),
            has_started: false,
            down: BTreeSet::new(),
            crashes: Vec::new(),
        }
    }

    fn container(&self, number: usize) -> String {
        format!("coterie-chaos-{}-node-{number}", self.id)
    }

    fn network_name(&self) -> String {
        format!("coterie-chaos-{}", self.id)
    }

    async fn create(&mut self, number: usize) -> anyhow::Result<()> {
        let address = &self.addresses[number];
        let others = self.addresses.iter().filter(|other| *other != address);
        let seeds: Vec<String> = others.map(|other| format!("{other}:7401")).collect();
        let settings = [
            ("NODE__NAME", format!("node-{number}")),
            ("CLUSTER__NAME", "chaos".to_owned()),
            ("LISTEN__CLIENT", "0.0.0.0:7400".to_owned()),
            ("LISTEN__INTERNAL", "0.0.0.0:7401".to_owned()),
            ("LISTEN__ADMIN", "0.0.0.0:7402".to_owned()),
            ("LISTEN__INSECURE", "true".to_owned()),
            ("ADVERTISE__CLIENT", format!("{address}:7400")),
            ("ADVERTISE__INTERNAL", format!("{address}:7401")),
            ("ADVERTISE__ADMIN", format!("{address}:7402")),
            ("BOOTSTRAP__EXPECT", self.plan.nodes.to_string()),
            ("BOOTSTRAP__SEEDS", seeds.join(",")),
            ("REPLICATION__REPLICAS", self.plan.replicas.to_string()),
            ("RUNTIME__THREADS", self.plan.threads_of(number).to_string()),
            ("MEMORY__NODES", self.addresses.len().to_string()),
            ("MEMBERSHIP__SETTLE", SETTLE.to_owned()),
            ("ANTI_ENTROPY__INTERVAL", ANTI_ENTROPY.to_owned()),
            ("COLLECTION__INTERVAL", COLLECTION.to_owned()),
        ];
        let (name, network) = (self.container(number), self.network_name());
        let mut words = ["docker", "create", "--name", &name, "--network", &network, "--ip"]
            .map(str::to_owned)
            .to_vec();
        words.push(address.clone());
        let budget = std::env::var(MEMORY_BUDGET).ok().map(|budget| ("MEMORY__BUDGET", budget));
        for (key, value) in settings.into_iter().chain(budget) {
            words.extend(["--env".to_owned(), format!("COTERIE__{key}={value}")]);
        }
        words.extend([self.plan.image.clone(), "serve".to_owned()]);
        run(&words).await?;
        self.there.insert(number);
        Ok(())
    }

    /// Takes a container away, with its disk.
    async fn remove(&mut self, number: usize) -> anyhow::Result<()> {
        run(&["docker", "rm", "--force", "--volumes", &self.container(number)]).await?;
        self.there.remove(&number);
        Ok(())
    }

    /// A fact about a container.
    async fn inspect(&self, number: usize, format: &str) -> anyhow::Result<String> {
        let said = run(&["docker", "inspect", "--format", format, &self.container(number)]).await?;
        Ok(said.trim().to_owned())
    }

    /// The port of a node that is running. Each start gives it a new namespace.
    async fn port(&self, number: usize) -> anyhow::Result<Option<Port>> {
        let id = self.inspect(number, "{{.State.Pid}}").await?;
        let prefix = vec!["nsenter".to_owned(), format!("--net=/proc/{id}/ns/net")];
        Ok((id != "0").then(|| Port { prefix, interface: "eth0".to_owned() }))
    }

    /// The ports of the nodes that are running.
    async fn ports(&self) -> anyhow::Result<Ports> {
        let mut ports = Ports::new();
        for &number in &self.there {
            ports.extend(self.port(number).await?.map(|port| (number, port)));
        }
        Ok(ports)
    }

    /// Removes this run's containers and network. It asks the engine what exists, because an
    /// interrupted command leaves `there` out of date.
    async fn remove_all(&self) -> anyhow::Result<()> {
        let network = self.network_name();
        let filter = format!("name={network}-node-");
        let listed = run(&["docker", "ps", "--all", "--quiet", "--filter", &filter]).await?;
        let containers: Vec<&str> = listed.split_whitespace().collect();
        if !containers.is_empty() {
            run(&[&["docker", "rm", "--force", "--volumes"], &containers[..]].concat()).await?;
        }
        let networks = run(&["docker", "network", "ls", "--format", "{{.Name}}"]).await?;
        if networks.lines().any(|name| name == network) {
            run(&["docker", "network", "rm", &network]).await?;
        }
        Ok(())
    }
}

impl Target for Docker {
    fn nodes(&self) -> Vec<(String, String)> {
        let node = |(number, address)| (format!("node-{number}"), format!("{address}:7400"));
        self.addresses.iter().enumerate().map(node).collect()
    }

    async fn set_up(&mut self) -> anyhow::Result<()> {
        // Elsewhere the engine runs in a virtual machine, and containers' addresses are unreachable.
        linux_only("the docker target").map_err(anyhow::Error::msg)?;
        if self.plan.own_network && is_root() {
            let asked = super::wires::kernel_has_netem().await;
            self.worse = asked.map_err(|error| format!("the kernel has no netem: {error:#}"));
        }
        Ok(())
    }

    fn offers(&self, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Kill
            | Fault::Pause
            | Fault::HoldPackets
            | Fault::RollingRestart
            | Fault::Wipe
            | Fault::Join
            | Fault::Leave => Ok(()),
            Fault::Upgrade
            | Fault::Remove
            | Fault::Die
            | Fault::ReturnLate
            | Fault::Backup
            | Fault::EnableSecurity
            | Fault::RotateSecrets => Err("use the local or netns target".to_owned()),
            Fault::ZoneLoss | Fault::ZoneCut => Err("use the netns target".to_owned()),
            Fault::Partition if is_root() => Ok(()),
            Fault::Network if is_root() => self.worse.clone(),
            Fault::Partition | Fault::Network => Err("nsenter requires root".to_owned()),
            Fault::PowerCut
            | Fault::FullDisk
            | Fault::FillVolumes
            | Fault::SlowDisk
            | Fault::ClockJump => {
                Err("containers share the host's disk and clock; use the local or netns target"
                    .to_owned())
            }
        }
    }

    async fn start_all(&mut self) -> anyhow::Result<()> {
        self.has_started = true;
        let subnet = format!("10.214.{}.0/24", self.id % 250);
        run(&["docker", "network", "create", "--subnet", &subnet, &self.network_name()])
            .await
            .context("cannot create a Docker network; check that Docker is running and that you have access to it")?;
        for number in 0..self.plan.nodes {
            self.create(number).await?;
            self.start(number).await?;
        }
        Ok(())
    }

    async fn start(&mut self, node: usize) -> anyhow::Result<()> {
        run(&["docker", "start", &self.container(node)]).await?;
        self.down.remove(&node);
        let Some(network) = self.network else { return Ok(()) };
        let port = self.port(node).await?;
        port.with_context(|| format!("node-{node} is not running"))?.shape(network).await
    }

    async fn start_missing(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &node in nodes {
            let state = self.inspect(node, "{{.State.Status}} {{.State.ExitCode}}").await?;
            if !["exited", "created"].iter().any(|ended| state.starts_with(ended)) {
                continue;
            }
            if !self.down.contains(&node) {
                self.crashes
                    .push(format!("node-{node} exited unexpectedly (container state: {state})"));
            }
            self.start(node).await?;
        }
        Ok(())
    }

    async fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<String> {
        let names: Vec<String> = nodes.iter().map(|&node| self.container(node)).collect();
        let words = ["docker", "kill", "--signal", "KILL"].map(str::to_owned);
        run(&[&words[..], &names[..]].concat()).await?;
        self.down.extend(nodes);
        let mut seen = Vec::new();
        for &node in nodes {
            run(&["docker", "wait", &self.container(node)]).await?;
            let state = self.inspect(node, "{{.State.Status}} {{.State.ExitCode}}").await?;
            if state != "exited 137" {
                bail!("node-{node} was killed, but its container state is `{state}`");
            }
            seen.push(format!("node-{node} was killed with SIGKILL"));
        }
        Ok(seen.join(", "))
    }

    async fn stop(&mut self, node: usize) -> anyhow::Result<String> {
        run(&["docker", "stop", "-t", "15", &self.container(node)]).await?;
        self.down.insert(node);
        let state = self.inspect(node, "{{.State.Status}} {{.State.ExitCode}}").await?;
        if state != "exited 0" {
            bail!("node-{node} did not stop cleanly: its container state is `{state}`");
        }
        Ok(format!("node-{node} stopped gracefully"))
    }

    async fn pause(&mut self, node: usize) -> anyhow::Result<String> {
        run(&["docker", "pause", &self.container(node)]).await?;
        let state = self.inspect(node, "{{.State.Status}}").await?;
        if state != "paused" {
            bail!("node-{node} was paused, but its container state is `{state}`");
        }
        Ok(format!("node-{node} was paused"))
    }

    async fn resume(&mut self, node: usize) -> anyhow::Result<()> {
        run(&["docker", "unpause", &self.container(node)]).await.map(drop)
    }

    async fn cut(&mut self, wires: &[Wire]) -> anyhow::Result<()> {
        super::wires::cut(&self.ports().await?, &self.addresses, wires).await
    }

    async fn dropped(&mut self, wires: &[Wire]) -> anyhow::Result<Vec<u64>> {
        super::wires::dropped(&self.ports().await?, &self.addresses, wires).await
    }

    async fn mend(&mut self) -> anyhow::Result<()> {
        super::wires::heal(&self.ports().await?).await
    }

    async fn shape(&mut self, network: Option<Network>) -> anyhow::Result<()> {
        if let (Some(_), Err(why)) = (network, &self.worse) {
            return not_here(&format!("degraded network: {why}"));
        }
        self.network = network;
        super::wires::shape(&self.ports().await?, network).await
    }

    async fn shaped(&mut self, network: Network) -> anyhow::Result<String> {
        super::wires::shaped(&self.ports().await?, network).await
    }

    async fn wipe(&mut self, node: usize) -> anyhow::Result<String> {
        let volume = "{{range .Mounts}}{{.Name}} {{end}}";
        let (killed, before) = (self.kill(&[node]).await?, self.inspect(node, volume).await?);
        self.remove(node).await?;
        self.create(node).await?;
        let after = self.inspect(node, volume).await?;
        if before.is_empty() || after == before {
            bail!("node-{node} still has the same volume: `{after}`");
        }
        Ok(format!("{killed}; a new container with an empty volume replaced it"))
    }

    async fn join(&mut self, node: usize) -> anyhow::Result<()> {
        if self.there.contains(&node) {
            self.remove(node).await?;
        }
        self.create(node).await?;
        self.start(node).await
    }

    async fn left(&mut self, node: usize) -> anyhow::Result<String> {
        self.down.insert(node);
        let until = Instant::now() + LEFT_WITHIN;
        let mut state = self.inspect(node, "{{.State.Status}} {{.State.ExitCode}}").await?;
        while state.starts_with("running") && Instant::now() < until {
            tokio::time::sleep(LOOK_EVERY).await;
            state = self.inspect(node, "{{.State.Status}} {{.State.ExitCode}}").await?;
        }
        if state != "exited 0" {
            bail!("node-{node} was decommissioned, but its container state is `{state}`");
        }
        self.remove(node).await?;
        Ok(format!("node-{node} left and exited with code 0"))
    }

    fn unasked_ends(&mut self) -> Vec<String> {
        std::mem::take(&mut self.crashes)
    }

    async fn clean_up(&mut self) -> Vec<String> {
        if !self.has_started {
            return Vec::new();
        }
        // A command that was cut short may still be creating or removing something.
        let _ = self.remove_all().await;
        tokio::time::sleep(CREATED_WITHIN).await;
        self.remove_all().await.err().map(|error| format!("{error:#}")).into_iter().collect()
    }
}
