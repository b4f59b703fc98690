//! Valkey with Sentinel, for comparison. Each network namespace holds one server and one sentinel.
//!
//! A kill or a pause hits only the server. A sentinel that was frozen would refuse to act for the
//! next 30 s, which would prolong the next outage. A partition cuts off both.

use std::fs::OpenOptions;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::command::run;
use super::interface::Plan;
use super::netns::Netns;
use super::processes::{Place, signal};
use crate::fault::Fault;
use crate::history::comparison::ValkeySettings;
use crate::partition::Wire;
use crate::registers::resp::ask;
use crate::registers::sentinel::{MASTER_NAME, named_by};

const PROGRAM: &str = "valkey-server";
const SERVER_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;
const READY_WITHIN: Duration = Duration::from_secs(60);
const ASK_WITHIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct Valkey {
    netns: Netns,
    places: Vec<Place>,
    dir: PathBuf,
    /// The servers by node number, and then the sentinels.
    children: Vec<Child>,
}

impl Valkey {
    /// `None` if Valkey is not installed.
    pub async fn version() -> Option<String> {
        let text = run(&[PROGRAM, "--version"]).await.ok()?;
        let version = text.split_whitespace().find_map(|word| word.strip_prefix("v="));
        Some(version.unwrap_or(text.trim()).to_owned())
    }

    /// Nothing is set up yet.
    ///
    /// # Errors
    /// If this is not root.
    pub fn new(plan: &Plan) -> anyhow::Result<Self> {
        let netns = Netns::new(plan)?;
        Ok(Self { places: netns.places(), netns, dir: plan.dir.clone(), children: Vec::new() })
    }

    pub fn servers(&self) -> Vec<String> {
        self.places.iter().map(|place| format!("{}:{SERVER_PORT}", place.ip)).collect()
    }

    pub fn sentinels(&self) -> Vec<String> {
        self.places.iter().map(|place| format!("{}:{SENTINEL_PORT}", place.ip)).collect()
    }

    /// Starts every process, with node 0 as the master.
    pub async fn start_all(&mut self, settings: &ValkeySettings) -> anyhow::Result<()> {
        self.netns.set_up().await?;
        let master = format!("{} {SERVER_PORT}", self.places[0].ip);
        let quorum = self.places.len() / 2 + 1;
        for (role, port, lines) in [
            ("server", SERVER_PORT, &settings.server),
            ("sentinel", SENTINEL_PORT, &settings.sentinel),
        ] {
            for node in 0..self.places.len() {
                let follows = match (role, node) {
                    ("sentinel", _) => format!("sentinel monitor {MASTER_NAME} {master} {quorum}"),
                    (_, 0) => String::new(),
                    _ => format!("replicaof {master}"),
                };
                let (ip, lines) = (&self.places[node].ip, lines.join("\n"));
                let text =
                    format!("bind {ip}\nport {port}\nprotected-mode no\n{follows}\n{lines}\n");
                std::fs::create_dir(self.dir(role, node))?;
                std::fs::write(self.dir(role, node).join("valkey.conf"), text)?;
                self.children.push(self.spawn(role, node)?);
            }
        }
        self.ready().await.map(drop)
    }

    fn dir(&self, role: &str, node: usize) -> PathBuf {
        self.dir.join(format!("valkey-{role}-{node}"))
    }

    fn spawn(&self, role: &str, node: usize) -> anyhow::Result<Child> {
        let (dir, prefix) = (self.dir(role, node), &self.places[node].prefix);
        let log = OpenOptions::new().create(true).append(true).open(dir.with_extension("log"))?;
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).arg(PROGRAM).arg(dir.join("valkey.conf")).current_dir(&dir);
        command.args((role == "sentinel").then_some("--sentinel"));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.kill_on_drop(true).process_group(0).spawn().context("cannot start Valkey")
    }

    /// Holds a fault on a node. Returns what was seen of it.
    pub async fn hold(
        &mut self,
        fault: Fault,
        node: usize,
        lasts: Duration,
    ) -> anyhow::Result<String> {
        if fault == Fault::Partition {
            let others = (0..self.places.len()).filter(|&other| other != node);
            let both = |other| [Wire { from: node, to: other }, Wire { from: other, to: node }];
            let wires: Vec<Wire> = others.flat_map(both).collect();
            self.netns.cut(&wires).await?;
            sleep(lasts).await;
            let counts = self.netns.dropped(&wires).await?;
            if counts.contains(&0) {
                bail!("a link dropped no packets");
            }
            return Ok(format!("{} packets were dropped", counts.iter().sum::<u64>()));
        }
        let (name, until) =
            (if fault == Fault::Kill { "KILL" } else { "STOP" }, Instant::now() + lasts);
        signal(&self.children[node], name).await?;
        if ask(&self.servers()[node], &["PING"], lasts).await.is_some() {
            bail!("the server responded after SIG{name}");
        }
        tokio::time::sleep_until(until).await;
        Ok(format!("the server did not respond after SIG{name}"))
    }

    /// Ends a fault, and waits until Valkey could survive the next one.
    pub async fn heal(&mut self, fault: Fault, node: usize) -> anyhow::Result<String> {
        match fault {
            Fault::Kill => self.children[node] = self.spawn("server", node)?,
            Fault::Pause => signal(&self.children[node], "CONT").await?,
            _ => self.netns.mend().await?,
        }
        let took = self.ready().await?.as_secs_f64();
        Ok(format!("all nodes were ready {took:.1} s after the fault ended"))
    }

    async fn ready(&mut self) -> anyhow::Result<Duration> {
        let began = Instant::now();
        while self.is_ready().await != Some(true) {
            if self.children.iter_mut().any(|child| !matches!(child.try_wait(), Ok(None))) {
                bail!("a Valkey process exited; pass --keep to see its log");
            }
            if began.elapsed() > READY_WITHIN {
                bail!("Valkey was not ready within {READY_WITHIN:?}");
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(began.elapsed())
    }

    /// Whether all sentinels can act, name one master and see every peer, and all replicas follow it.
    async fn is_ready(&self) -> Option<bool> {
        let (servers, sentinels) = (self.servers(), self.sentinels());
        let (master, others) = (named_by(&sentinels[0], &servers).await?, servers.len() - 1);
        let role = ask(&servers[master], &["ROLE"], ASK_WITHIN).await?;
        let mut is_ready = role.items().get(2)?.items().len() == others;
        for sentinel in &sentinels {
            is_ready &= named_by(sentinel, &servers).await? == master;
            let info = ask(sentinel, &["INFO", "sentinel"], ASK_WITHIN).await?;
            is_ready &= info.text()?.contains("sentinel_tilt:0");
            for list in ["REPLICAS", "SENTINELS"] {
                let peers = ask(sentinel, &["SENTINEL", list, MASTER_NAME], ASK_WITHIN).await?;
                let flags = peers.items().iter().filter_map(|peer| peer.field("flags"));
                let is_up =
                    |flags: &&str| !flags.contains("s_down") && !flags.contains("disconnected");
                is_ready &= flags.filter(is_up).count() == others;
            }
        }
        Some(is_ready)
    }

    /// Ends every process and removes the namespaces. Returns what could not be removed.
    pub async fn clean_up(&mut self) -> Vec<String> {
        let mut troubles = Vec::new();
        for mut child in self.children.drain(..) {
            if let Err(error) = child.kill().await {
                troubles.push(format!("a Valkey process may still be running: {error}"));
            }
        }
        troubles.extend(self.netns.clean_up().await);
        troubles
    }
}
