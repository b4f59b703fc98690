//! What every target implements, and the settings that all of them share.

use std::path::PathBuf;
use std::time::Duration;

use super::backup_tool::BackupTool;
use super::security_tool::SecurityTool;
use super::volume::Volume;
use crate::fault::Fault;
use crate::partition::Wire;
use crate::scenario::{Durability, Network};
use crate::spelling::parse_span;

/// How often replicas compare what they hold: often, so that a run need not wait for it.
pub const ANTI_ENTROPY: &str = "2s";
/// How often dead records are looked for: often, so that what was deleted is also collected in a run.
pub const COLLECTION: &str = "2s";
/// How long no node may have come or gone before one becomes a member: the least that there is.
pub const SETTLE: &str = "2s";
/// How long a node that leaves may take to hand over what it holds, and to end.
pub const LEFT_WITHIN: Duration = Duration::from_secs(180);

/// The only setting that nodes inherit from the environment.
pub(super) const MEMORY_BUDGET: &str = "COTERIE__MEMORY__BUDGET";

/// What a target is made from.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent needs of a scenario")]
pub struct Plan {
    /// The `coterie` binary.
    pub program: PathBuf,
    /// The binary that nodes start with, if the scenario upgrades them.
    pub old_program: Option<PathBuf>,
    /// A directory for configuration, data and logs.
    pub dir: PathBuf,
    /// How many nodes found the cluster.
    pub nodes: usize,
    /// How many more there is a place for.
    pub spares: usize,
    /// N.
    pub replicas: usize,
    /// Node `n` is in zone `n % zones`.
    pub zones: Option<usize>,
    /// `replication.min_zones`.
    pub min_zones: Option<usize>,
    /// `runtime.threads` of the first nodes; the list repeats and is never empty.
    pub threads: Vec<u16>,
    /// Replaces [`ANTI_ENTROPY`] and [`COLLECTION`] for processes.
    pub background_seconds: Option<u32>,
    /// `membership.heal_after` for processes, in seconds.
    pub heal_after_seconds: Option<u32>,
    /// Whether disks must be able to fill up and to stall.
    pub own_disks: bool,
    /// The size of each node's volume, if clients are to fill it.
    pub volume_mib: Option<u32>,
    /// Whether all nodes must share a disk that can lose power.
    pub power_cuts: bool,
    /// `storage.durability` for processes.
    pub durability: Option<Durability>,
    /// Whether clocks must be able to jump.
    pub own_clocks: bool,
    /// Whether the network must be able to become worse.
    pub own_network: bool,
    /// If set, only this node gets a disk or a clock of its own.
    pub sick_node: Option<usize>,
    /// Whether processes keep the default intervals, threads and free-space limit.
    pub default_settings: bool,
    /// Whether the nodes open their Redis port.
    pub redis: bool,
    /// The image, for containers.
    pub image: String,
    /// The namespace and the label selector of the pods.
    pub pods: (String, String),
}

/// Which binary a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Build {
    /// [`Plan::old_program`].
    Old,
    /// [`Plan::program`], with this `upgrade.max_feature_level`.
    Held(u32),
    /// [`Plan::program`].
    New,
}

impl Plan {
    /// Whether a node's disk or clock may get a fault.
    pub fn may_be_sick(&self, node: usize) -> bool {
        self.sick_node.is_none_or(|sick| sick == node)
    }

    pub fn threads_of(&self, node: usize) -> u16 {
        self.threads[node % self.threads.len()]
    }
}

/// A cluster that can be broken. All methods take a node by its number. A target has those methods
/// that the faults which it offers need.
#[allow(async_fn_in_trait, reason = "a run is one task, which never moves to another thread")]
pub trait Target {
    /// Each node's name and where clients reach it: the founders, and then the spares.
    fn nodes(&self) -> Vec<(String, String)>;

    /// The Redis port of each node, if the target can open it.
    fn redis_addresses(&self) -> Vec<String> {
        Vec::new()
    }

    /// Makes what nodes need before they can start.
    async fn set_up(&mut self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Whether a fault can be brought about here; if not, why.
    fn offers(&self, fault: Fault) -> Result<(), String>;

    /// Whether only the node behind the last member can join, and only the last can leave.
    fn come_and_go_in_order(&self) -> bool {
        false
    }

    /// How often replicas compare what they hold.
    async fn compares_every(&self) -> anyhow::Result<Duration> {
        parse_span(ANTI_ENTROPY).map_err(anyhow::Error::msg)
    }

    /// Starts the founders.
    async fn start_all(&mut self) -> anyhow::Result<()>;

    /// Starts a node that was stopped or killed.
    async fn start(&mut self, node: usize) -> anyhow::Result<()>;

    /// Starts those of these nodes that do not run, for whatever reason.
    async fn start_missing(&mut self, nodes: &[usize]) -> anyhow::Result<()>;

    /// Whether [`Target::kill`] sends these nodes SIGKILL. If not, it only stops them gracefully.
    async fn can_kill(&self, _: &[usize]) -> bool {
        true
    }

    /// Ends nodes at once, all at the same time. Answers with what was seen of their ends.
    async fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<String>;

    /// Discards what no node has synced, and kills all nodes. Their syncs first hang for some time.
    /// Answers with what was seen of that.
    async fn cut_power(&mut self, _hung_syncs: Duration) -> anyhow::Result<String> {
        not_here("power cut")
    }

    /// Asks a node to end, and waits for that. Answers with what was seen of its end.
    async fn stop(&mut self, node: usize) -> anyhow::Result<String>;

    /// Chooses the binary for a node's next start.
    fn install(&mut self, _: usize, _: Build) -> anyhow::Result<()> {
        not_here("upgrade")
    }

    /// Where a node serves its metrics.
    fn admin_address(&self, _: usize) -> anyhow::Result<String> {
        not_here("upgrade")
    }

    /// Runs `coterie backup` and `coterie restore` against these nodes.
    fn backup_tool(&self) -> anyhow::Result<BackupTool> {
        not_here("backup")
    }

    /// Runs `coterie security` on the files that these nodes read.
    fn security_tool(&self) -> anyhow::Result<SecurityTool> {
        not_here("security")
    }

    /// Sets `security.mode` for the next start of every node.
    fn set_security_mode(&mut self, _: &'static str) -> anyhow::Result<()> {
        not_here("security")
    }

    /// Freezes a node. Answers with what was seen of that.
    async fn pause(&mut self, _: usize) -> anyhow::Result<String> {
        not_here("pause")
    }

    /// Lets a frozen node go on.
    async fn resume(&mut self, _: usize) -> anyhow::Result<()> {
        not_here("pause")
    }

    /// Drops every packet that goes over these wires.
    async fn cut(&mut self, _: &[Wire]) -> anyhow::Result<()> {
        not_here("partition")
    }

    /// How many packets were dropped on each of these wires since they were cut.
    async fn dropped(&mut self, _: &[Wire]) -> anyhow::Result<Vec<u64>> {
        not_here("partition")
    }

    /// Drops no packets any more.
    async fn mend(&mut self) -> anyhow::Result<()> {
        not_here("partition")
    }

    /// Makes the network of every node worse, or as it was.
    async fn shape(&mut self, _: Option<Network>) -> anyhow::Result<()> {
        not_here("degraded network")
    }

    /// What the network has done to packets since it was made worse.
    async fn shaped(&mut self, _: Network) -> anyhow::Result<String> {
        not_here("degraded network")
    }

    /// Leaves a node's disk no room. Answers with what was seen of that.
    async fn fill(&mut self, _: usize) -> anyhow::Result<String> {
        not_here("full disk")
    }

    /// Gives the room back.
    async fn unfill(&mut self, _: usize) -> anyhow::Result<()> {
        not_here("full disk")
    }

    /// A node's small volume.
    fn volume(&self, _: usize) -> anyhow::Result<&Volume> {
        not_here("full volumes")
    }

    /// Stalls a node's disk for a while. Answers with what was seen of that.
    async fn stall(&mut self, _: usize, _: Duration) -> anyhow::Result<String> {
        not_here("slow disk")
    }

    /// Sets a node's clock so many seconds ahead, or back if they are negative; by nothing: right.
    async fn set_clock(&mut self, _: usize, _: i64) -> anyhow::Result<()> {
        not_here("clock jump")
    }

    /// Kills a node and empties its disk. Answers with what was seen of that.
    async fn wipe(&mut self, _: usize) -> anyhow::Result<String> {
        not_here("wiped disk")
    }

    /// Starts a node that is no member, on an empty disk.
    async fn join(&mut self, _: usize) -> anyhow::Result<()> {
        not_here("join")
    }

    /// Waits until a node that was told to leave has ended by itself. Answers with what was seen of
    /// its end.
    async fn left(&mut self, _: usize) -> anyhow::Result<String> {
        not_here("leave")
    }

    /// Looks for nodes that ended unasked and were started again by somebody else, where there is one who does: for
    /// [`Target::unasked_ends`].
    async fn look_for_ends(&mut self) -> anyhow::Result<()> {
        Ok(())
    }

    /// The nodes that ended without having been asked to since this was asked last, each with its
    /// last words.
    fn unasked_ends(&mut self) -> Vec<String>;

    /// Ends every node and takes away whatever was set up, also after a failure.
    async fn clean_up(&mut self) -> Vec<String>;
}

/// Refuses a feature that depends on Linux tools or kernel interfaces.
pub fn linux_only(feature: &str) -> Result<(), String> {
    if cfg!(target_os = "linux") { Ok(()) } else { Err(format!("{feature} requires Linux")) }
}

/// For what a target cannot do; [`Target::offers`] has said so before.
pub fn not_here<T>(what: &str) -> anyhow::Result<T> {
    anyhow::bail!("this target does not support the fault: {what}")
}
