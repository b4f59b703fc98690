//! Processes on this machine, each in a network namespace of its own: a host of its own, as far as
//! the network goes. The namespaces hang on a bridge, on which the clients' side has the address .1.
//!
//! ```text
//!   clients ── bridge 10.213.x.1 ──┬── veth ── eth0 10.213.x.10   node-0
//!                                  ├── veth ── eth0 10.213.x.11   node-1
//!                                  └── veth ── eth0 10.213.x.12   node-2
//! ```
//!
//! A network that delays and loses is made by the kernel's netem or, where it has none, by
//! [`super::ether`], which then stands in the place of bridge and veths. With zones, it carries only
//! the links between them.

use std::path::Path;

use anyhow::bail;

use super::command::{is_root, run};
use super::ether::{self, Ether, Place};
use super::interface::{Plan, linux_only, not_here};
use super::processes;
use super::wires::{Port, Ports, netem_is_there};
use crate::partition::Wire;
use crate::scenario::Network;

/// What the names of our namespaces begin with; the process id and the node's number follow.
const NAMES: &str = "coterie-chaos-";
/// The interface that carries diverted links.
const DETOUR: &str = "detour";
/// Jumbo frames, as cloud networks have between zones. Each packet costs the harness CPU time.
const ZONE_MTU: &str = "9000";

/// See the module.
#[derive(Debug)]
pub struct Netns {
    id: u32,
    ports: Ports,
    addresses: Vec<String>,
    plan: Plan,
    /// Why the network cannot become worse, if it cannot.
    pub worse: Result<(), String>,
    ether: Option<Ether>,
}

impl Netns {
    /// Nothing is set up yet.
    ///
    /// # Errors
    /// If this is not root.
    pub fn new(plan: &Plan) -> anyhow::Result<Self> {
        linux_only("the netns target").map_err(anyhow::Error::msg)?;
        if !is_root() {
            bail!("network namespaces require root: run with sudo, or use the local target");
        }
        let id = std::process::id();
        let prefix = |number| {
            let name = format!("{NAMES}{id}-{number}");
            ["ip", "netns", "exec", &name].map(str::to_owned).to_vec()
        };
        let address = |number: usize| format!("10.213.{}.{}", id % 250, 10 + number);
        let count = plan.nodes + plan.spares;
        let addresses: Vec<String> = (0..count).map(address).collect();
        let port = |number| (number, Port { prefix: prefix(number), interface: "eth0".to_owned() });
        Ok(Self {
            id,
            ports: (0..count).map(port).collect(),
            addresses,
            plan: plan.clone(),
            worse: Ok(()),
            ether: None,
        })
    }

    /// Where the nodes run.
    pub fn places(&self) -> Vec<processes::Place> {
        let place = |(port, ip): (&Port, &String)| processes::Place {
            ip: ip.clone(),
            port: 7400,
            prefix: port.prefix.clone(),
        };
        self.ports.values().zip(&self.addresses).map(place).collect()
    }

    fn bridge(&self) -> String {
        format!("ctb{}", self.id)
    }

    async fn add_bridge(&self) -> anyhow::Result<()> {
        let bridge = self.bridge();
        run(&["ip", "link", "add", &bridge, "type", "bridge"]).await?;
        let own = format!("{}/24", self.clients());
        run(&["ip", "address", "add", &own, "dev", &bridge]).await?;
        run(&["ip", "link", "set", &bridge, "up"]).await?;
        for (&number, port) in &self.ports {
            let (name, outside) = (&*port.prefix[3], &*format!("ctv{}-{number}", self.id));
            let veth = ["type", "veth", "peer", "name", "eth0", "netns", name];
            run(&[&["ip", "link", "add", outside][..], &veth].concat()).await?;
            run(&["ip", "link", "set", outside, "master", &bridge, "up"]).await?;
            let own = format!("{}/24", self.addresses[number]);
            run(&["ip", "-n", name, "address", "add", &own, "dev", "eth0"]).await?;
            run(&["ip", "-n", name, "link", "set", "eth0", "up"]).await?;
        }
        Ok(())
    }

    fn ether_places(&self, interface: &str) -> Vec<Place> {
        let inside = |(port, address): (&Port, &String)| Place {
            prefix: port.prefix.clone(),
            interface: interface.to_owned(),
            address: address.clone(),
            shaped: true,
        };
        self.ports.values().zip(&self.addresses).map(inside).collect()
    }

    async fn add_ether(&mut self) -> anyhow::Result<()> {
        let mut places = self.ether_places("eth0");
        let (interface, address) = (self.bridge(), self.clients());
        places.push(Place { prefix: Vec::new(), interface, address, shaped: false });
        self.ether = Some(Ether::make(&self.plan.dir, &places).await?);
        Ok(())
    }

    /// Routes the packets between one node and its peers through [`Ether`], in both directions. All
    /// other packets stay on the bridge, so their latency does not change.
    pub async fn divert_links(&mut self, node: usize) -> anyhow::Result<()> {
        self.divert(|from, to| (from == node) != (to == node)).await
    }

    async fn divert(&mut self, is_diverted: impl Fn(usize, usize) -> bool) -> anyhow::Result<()> {
        ether::can_be_had().map_err(anyhow::Error::msg)?;
        // The new interfaces repeat the addresses of eth0, whose older subnet route takes precedence.
        self.ether = Some(Ether::make(&self.plan.dir, &self.ether_places(DETOUR)).await?);
        for (&from, port) in &self.ports {
            for to in (0..self.ports.len()).filter(|&to| is_diverted(from, to)) {
                let (name, address) = (&port.prefix[3], &self.addresses[to]);
                run(&["ip", "-n", name, "route", "add", address, "dev", DETOUR]).await?;
            }
        }
        Ok(())
    }

    /// The address of the clients' side.
    fn clients(&self) -> String {
        format!("10.213.{}.1", self.id % 250)
    }

    pub async fn set_up(&mut self) -> anyhow::Result<()> {
        sweep().await?;
        for port in self.ports.values() {
            let name = &port.prefix[3];
            run(&["ip", "netns", "add", name]).await?;
            run(&["ip", "-n", name, "link", "set", "lo", "up"]).await?;
        }
        if let Some(zones) = self.plan.zones.filter(|_| self.plan.own_network) {
            self.add_bridge().await?;
            self.divert(|from, to| from % zones != to % zones).await?;
            for port in self.ports.values() {
                run(&["ip", "-n", &port.prefix[3], "link", "set", DETOUR, "mtu", ZONE_MTU]).await?;
            }
            return Ok(());
        }
        if self.plan.own_network
            && let Err(error) = netem_is_there(&self.ports[&0].prefix).await
        {
            let worse = ether::can_be_had();
            self.worse =
                worse.map_err(|why| format!("netem is unavailable ({error:#}), and {why}"));
            if self.worse.is_ok() {
                return self.add_ether().await;
            }
        }
        self.add_bridge().await
    }

    pub async fn cut(&self, wires: &[Wire]) -> anyhow::Result<()> {
        super::wires::cut(&self.ports, &self.addresses, wires).await
    }

    pub async fn dropped(&self, wires: &[Wire]) -> anyhow::Result<Vec<u64>> {
        super::wires::dropped(&self.ports, &self.addresses, wires).await
    }

    pub async fn mend(&self) -> anyhow::Result<()> {
        super::wires::heal(&self.ports).await
    }

    pub async fn shape(&self, network: Option<Network>) -> anyhow::Result<()> {
        if let (Some(_), Err(why)) = (network, &self.worse) {
            return not_here(&format!("degraded network: {why}"));
        }
        match &self.ether {
            Some(ether) => ether.shape(network),
            None if self.plan.own_network => super::wires::shape(&self.ports, network).await?,
            None => {}
        }
        Ok(())
    }

    /// Checks the `running` nodes only, because a spare or a node that has left sends nothing.
    pub async fn shaped(&self, network: Network, running: &[usize]) -> anyhow::Result<String> {
        let mut ports = self.ports.clone();
        ports.retain(|node, _| running.contains(node));
        match &self.ether {
            Some(ether) => ether.shaped(network),
            None => super::wires::shaped(&ports, network).await,
        }
    }

    pub async fn clean_up(&mut self) -> Vec<String> {
        let mut troubles = Vec::new();
        if let Some(ether) = self.ether.take() {
            troubles.extend(ether.take_away().await);
        }
        for number in 0..self.ports.len() {
            // It would go with its namespace, but too late for a second set-up by this process.
            let _ = run(&["ip", "link", "delete", &format!("ctv{}-{number}", self.id)]).await;
            let name = format!("{NAMES}{}-{number}", self.id);
            if Path::new("/run/netns").join(&name).exists()
                && let Err(error) = run(&["ip", "netns", "delete", &name]).await
            {
                troubles.push(format!("{error:#}"));
            }
        }
        let bridge = self.bridge();
        // Under `unshare --net`, sysfs still lists the interfaces of the outer namespace.
        if run(&["ip", "link", "show", &bridge]).await.is_ok()
            && let Err(error) = run(&["ip", "link", "delete", &bridge]).await
        {
            troubles.push(format!("{error:#}"));
        }
        troubles
    }
}

/// Takes away what runs have left that did not come to their end: those whose process is gone.
async fn sweep() -> anyhow::Result<()> {
    let listed = run(&["ip", "netns", "list"]).await?;
    for name in listed.lines().filter_map(|line| line.split_whitespace().next()) {
        let id = name.strip_prefix(NAMES).and_then(|rest| rest.split('-').next());
        let Some(id) = id.filter(|id| !Path::new("/proc").join(id).exists()) else { continue };
        // With its namespace a veth goes, too.
        run(&["ip", "netns", "delete", name]).await?;
        // The bridge is deleted with the first of its namespaces.
        let _ = run(&["ip", "link", "delete", &format!("ctb{id}")]).await;
    }
    Ok(())
}
