//! Supervises the processes of a local cluster: start, readiness, unexpected exits and shutdown.

use std::time::{Duration, Instant};

use anyhow::bail;
use coterie_base::text::some_of;
use coterie_client::{Client, Options};
use coterie_proto::{MemberStatus, StatusResponse};

use super::place::Place;
use super::plan::Plan;
use super::process::{Process, Signal};

/// How often a condition is polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A new cluster reaches its feature level within this, unless a setting holds it back.
const LEVEL_WITHIN: Duration = Duration::from_secs(20);
/// Polling many nodes must leave them the CPUs, so each adds this to the pause.
const PAUSE_PER_NODE: Duration = Duration::from_millis(10);
/// How long nodes may take to stop before they are killed, and what each adds to that.
const STOP_WITHIN: Duration = Duration::from_secs(15);
const STOP_PER_NODE: Duration = Duration::from_millis(500);
/// The timeout of a status request.
const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// How many log lines are shown for a node that exits unexpectedly.
const LOG_TAIL_LINES: usize = 12;

/// The nodes of a local cluster. Dropping it kills those that are running.
///
/// Methods that need a running or a stopped node panic if it is in the other state.
pub struct Cluster {
    plan: Plan,
    nodes: Vec<(Place, Option<Process>)>,
    client: Client,
    /// No node has shown a cluster yet.
    is_new: bool,
}

impl Cluster {
    /// A cluster in which no node is running yet.
    ///
    /// # Errors
    /// If an address is invalid, or the files of a secured cluster cannot be created.
    pub fn new(plan: Plan) -> anyhow::Result<Self> {
        let places = plan.places();
        let options = Options { timeout: STATUS_WITHIN, pinned: true, ..Options::default() };
        if plan.secure {
            let names: Vec<&str> = places.iter().map(|place| place.name.as_str()).collect();
            plan.security_files().create(&names, plan.first.ip().to_string())?;
        }
        let addresses = places.iter().map(|place| place.client.to_string());
        let client = plan.client_builder().options(options).connect(addresses)?;
        let nodes = places.into_iter().map(|place| (place, None)).collect();
        Ok(Self { plan, nodes, client, is_new: true })
    }

    /// Checks the directories and ports, then starts every node.
    ///
    /// # Errors
    /// If a port is in use, a file cannot be written, or a process cannot be started.
    pub fn start(plan: Plan) -> anyhow::Result<Self> {
        plan.check_directories()?;
        plan.check_ports()?;
        plan.write_configs()?;
        let mut cluster = Self::new(plan)?;
        (0..cluster.size()).try_for_each(|node| cluster.spawn(node))?;
        Ok(cluster)
    }

    /// Starts a stopped node.
    ///
    /// # Errors
    /// As [`Place::spawn`].
    pub fn spawn(&mut self, node: usize) -> anyhow::Result<()> {
        self.nodes[node].1 = Some(self.place_mut(node).spawn()?);
        Ok(())
    }

    /// The process of a running node.
    pub fn process(&mut self, node: usize) -> &mut Process {
        self.nodes[node].1.as_mut().unwrap_or_else(|| panic!("node-{node} is not running"))
    }

    /// Takes the process of a running node. The node then counts as stopped.
    pub fn take(&mut self, node: usize) -> Process {
        self.nodes[node].1.take().unwrap_or_else(|| panic!("node-{node} is not running"))
    }

    /// Kills a running node with SIGKILL, and blocks until it has exited.
    pub fn kill(&mut self, node: usize) {
        drop(self.take(node));
    }

    /// Stops every node gracefully. Returns the names of those that were too slow and were killed.
    pub async fn stop(&mut self) -> Vec<String> {
        for process in self.nodes.iter_mut().filter_map(|(_, process)| process.as_mut()) {
            // A paused node cannot shut down. This fails only for a node that has exited.
            let _ = process.signal(Signal::CONT);
            process.close_stdin();
        }
        let (started, mut killed) = (Instant::now(), Vec::new());
        let limit = STOP_WITHIN + STOP_PER_NODE * self.plan.nodes.into();
        for (place, process) in &mut self.nodes {
            let Some(mut process) = process.take() else { continue };
            if process.end_within(limit.saturating_sub(started.elapsed())).await.is_none() {
                killed.push(place.name.clone());
            }
        }
        killed
    }

    /// Describes a node that has exited by itself. The node then counts as stopped.
    pub fn unexpected_exit(&mut self) -> Option<String> {
        self.nodes.iter_mut().find_map(|(place, process)| {
            let status = process.as_mut()?.ended()?;
            *process = None;
            let log = place.log_tail(LOG_TAIL_LINES);
            Some(format!("{} exited ({status}). Its log ends with:\n{log}", place.name))
        })
    }

    /// Waits until every running node is ready and can reach the others. Returns the time taken.
    /// On the first start, it does what `coterie init` does.
    ///
    /// # Errors
    /// If a node exits, or `limit` passes.
    pub async fn wait_ready(&mut self, limit: Duration) -> anyhow::Result<Duration> {
        self.wait("the cluster was not ready", limit, Self::not_ready).await
    }

    /// Waits until no running node stores a hint. Returns the time taken.
    ///
    /// # Errors
    /// If a node exits, or `limit` passes.
    pub async fn wait_without_hints(&mut self, limit: Duration) -> anyhow::Result<Duration> {
        let pending = |_: &Self, status: &StatusResponse| {
            let held = status.counters.as_ref().map(|counters| counters.hints_held);
            (held != Some(0)).then(|| format!("stores {} hints", held.unwrap_or_default()))
        };
        self.wait("hinted handoff did not finish", limit, pending).await
    }

    /// Waits until every node uses the newest feature level that it supports, or warns that one does not.
    pub async fn wait_for_newest_level(&self) {
        let began = Instant::now();
        for address in &self.addresses() {
            while let Ok(level) = self.client.feature_level(address).await
                && level.feature_level < level.supported_level
            {
                if began.elapsed() > LEVEL_WITHIN {
                    let level = level.feature_level;
                    crate::support::term::note(format_args!(
                        "warning: {address} stays at feature level {level}"
                    ));
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Makes one attempt to create the cluster, if every running node responds and has none.
    async fn init_if_new(&mut self) {
        let Some(first) = self.running().next().filter(|_| self.is_new) else { return };
        for node in self.running().collect::<Vec<_>>() {
            let Some(status) = self.status(node).await else { return };
            if !status.cluster_id.is_empty() {
                self.is_new = false;
                return;
            }
        }
        // A failure shows in the nodes' status.
        _ = self.client.init(&self.address(first)).await;
    }

    /// Polls until `pending` returns no reason to wait.
    async fn wait(
        &mut self,
        failure: &str,
        limit: Duration,
        pending: impl Fn(&Self, &StatusResponse) -> Option<String>,
    ) -> anyhow::Result<Duration> {
        let started = Instant::now();
        loop {
            self.init_if_new().await;
            let (mut reasons, is_late) = (Vec::new(), started.elapsed() > limit);
            for node in self.running() {
                let reason = match self.client.status(&self.address(node)).await {
                    Ok(status) => pending(self, &status),
                    Err(error) => Some(format!("is not responding ({error})")),
                };
                reasons.extend(reason.map(|reason| format!("{} {reason}", self.place(node).name)));
                // One reason is enough to keep waiting. Only the last round asks every node, for the error message.
                if !reasons.is_empty() && !is_late {
                    break;
                }
            }
            if reasons.is_empty() {
                self.is_new = false;
                return Ok(started.elapsed());
            }
            if let Some(exit) = self.unexpected_exit() {
                bail!(exit);
            }
            if is_late {
                let (seconds, dir) = (limit.as_secs(), self.plan.dir.display());
                bail!(
                    "{failure} within {seconds} s: {}. The logs are in {dir}",
                    some_of(&reasons, "; ")
                );
            }
            tokio::time::sleep(POLL_INTERVAL.max(PAUSE_PER_NODE * self.plan.nodes.into())).await;
        }
    }

    fn not_ready(&self, status: &StatusResponse) -> Option<String> {
        if !status.ready {
            return Some(format!("is not ready: {}", status.not_ready_because));
        }
        let is_seen = |node: &usize| {
            let name = &self.place(*node).name;
            let is_up = |m: &MemberStatus| m.name == *name && m.state == "alive" && m.reachable;
            *name == status.name || status.members.iter().any(is_up)
        };
        let (seen, running) = (self.running().filter(is_seen).count(), self.running().count());
        (seen < running).then(|| format!("sees {seen} of {running} nodes"))
    }

    /// A node's status, or `None` if it does not respond.
    pub async fn status(&self, node: usize) -> Option<StatusResponse> {
        self.client.status(&self.address(node)).await.ok()
    }

    /// A client for status requests, with short timeouts.
    pub fn status_client(&self) -> Client {
        self.client.clone()
    }

    /// The client address of a node.
    pub fn address(&self, node: usize) -> String {
        self.place(node).client.to_string()
    }

    /// The client addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        (0..self.size()).map(|node| self.address(node)).collect()
    }

    /// How a node is started.
    pub fn place(&self, node: usize) -> &Place {
        &self.nodes[node].0
    }

    /// How a stopped node will be started.
    pub fn place_mut(&mut self, node: usize) -> &mut Place {
        let (place, process) = &mut self.nodes[node];
        assert!(process.is_none(), "{} is running", place.name);
        place
    }

    /// All nodes, with the process IDs of those that are running.
    pub fn places(&self) -> impl Iterator<Item = (&Place, Option<u32>)> {
        self.nodes.iter().map(|(place, process)| (place, process.as_ref().map(Process::id)))
    }

    /// The indexes of the running nodes.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.size()).filter(|node| self.nodes[*node].1.is_some())
    }

    /// The number of nodes, running or not.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// The layout that the cluster was created from.
    pub fn layout(&self) -> &Plan {
        &self.plan
    }

    /// The URL of a node's console.
    pub(crate) fn console_url(&self, node: usize) -> String {
        let scheme = if self.plan.secure { "https" } else { "http" };
        format!("{scheme}://{}/ui", self.place(node).admin)
    }
}
