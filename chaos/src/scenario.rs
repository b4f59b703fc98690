//! Scenarios: what is run, on what, and what goes wrong meanwhile. Short TOML files.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::ValueEnum;
use serde::Deserialize;

use crate::fault::Fault;
use crate::history::carts::Carts;
use crate::history::comparison::ValkeySettings;
use crate::history::registers::Protocol;
use crate::partition::Shape;
use crate::registers::{self, CLIENTS_MAX};
use crate::spelling::{keyword, some_keyword, span, weights};

/// The most replicas that a key has.
pub const REPLICAS: usize = 3;
/// The limit of `bootstrap.expect`.
const NODES_MAX: usize = 100;
/// A block of ports has room for these too.
const SPARES_MAX: usize = 20;
/// The limit of `runtime.threads`.
const THREADS_MAX: u16 = 256;

/// A smaller or shorter jump of a clock cannot be told from a slow answer.
const JUMP_MIN: Duration = Duration::from_secs(10);
const JUMP_HELD_MIN: Duration = Duration::from_secs(3);
/// Stalls for longer would tell no more.
const STALLS_MAX: Duration = Duration::from_secs(60);
/// A smaller volume leaves little room above the default `storage.min_free`. Volumes are held in memory.
const VOLUME_MIB: std::ops::RangeInclusive<u32> = 512..=16_384;
/// The harness waits four minutes for a removal, which must leave time for the copy.
const HEAL_AFTER_SECONDS_MAX: u32 = 120;

/// What a run does.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// One sentence for `list` and for the report.
    pub about: String,
    /// Where the nodes run.
    #[serde(deserialize_with = "keyword")]
    pub target: TargetKind,
    /// How many nodes.
    pub nodes: usize,
    /// How many more there is a place for, that may join.
    #[serde(default)]
    pub spares: usize,
    /// Puts node `n` in zone `n % zones`. `network` then applies only between zones.
    pub zones: Option<usize>,
    /// `replication.min_zones`.
    pub min_zones: Option<usize>,
    /// `storage.durability`.
    #[serde(default, deserialize_with = "some_keyword")]
    pub durability: Option<Durability>,
    /// Whether the harness sets up the cluster with TLS and authentication.
    #[serde(default)]
    pub secure: bool,
    /// How long the load lasts, in seconds.
    pub seconds: u32,
    /// Clients, each of which waits for one answer before it asks again.
    #[serde(default = "default_clients")]
    pub clients: u32,
    /// Operations a second that all clients together try at most.
    #[serde(default = "default_rate")]
    pub rate: u32,
    /// `runtime.threads` of the first node, the second and so on; the list repeats. Pods ignore it.
    #[serde(default = "default_threads")]
    pub threads: Vec<u16>,
    /// The interval of anti-entropy and tombstone GC on the local and netns targets. The default of 2 s
    /// saturates a machine that runs many nodes.
    pub background_seconds: Option<u32>,
    /// `membership.heal_after` on the local and netns targets.
    pub heal_after_seconds: Option<u32>,
    /// Which workloads, and how often each relative to the others.
    #[serde(default = "default_workloads", deserialize_with = "weights")]
    pub workloads: BTreeMap<WorkloadKind, u32>,
    /// The share of the clients of `workloads`, and of the cart edits, that send sloppy requests.
    #[serde(default = "default_sloppy_percent")]
    pub sloppy_percent: u32,
    /// Clients of sorted groups, which run beside the others: `on`, `off` or `split`. They are on by
    /// default if the workloads are the default ones.
    #[serde(default, deserialize_with = "some_keyword")]
    carts: Option<Carts>,
    /// Whether clients that delete ranges of sorted groups run beside the others.
    #[serde(default)]
    pub range_deletes: bool,
    /// Whether clients move amounts within register groups beside the others. They do by default if
    /// the workloads are the default ones, or with gRPC register clients, but not beside Valkey.
    transfers: Option<bool>,
    /// Whether backups are taken during the faults, and restored after the run.
    #[serde(default)]
    pub backups: bool,
    /// Clients of registers, which run beside the others.
    #[serde(default)]
    pub registers: Option<registers::Settings>,
    /// If set, the register clients and the faults also run against Valkey with Sentinel.
    #[serde(default)]
    pub valkey: Option<ValkeySettings>,
    /// Whether the faults come in the order given, round and round, or each time in another one.
    #[serde(default, deserialize_with = "keyword")]
    pub order: Order,
    /// The network that the nodes have all the time.
    #[serde(default)]
    pub network: Option<Network>,
    /// What must hold besides the checkers.
    #[serde(default)]
    pub limits: Limits,
    /// What goes wrong.
    #[serde(default)]
    pub nemesis: Vec<Nemesis>,
}

/// A fault, how long it lasts, and the pause before it.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Nemesis {
    /// What goes wrong.
    #[serde(deserialize_with = "keyword")]
    pub fault: Fault,
    /// How many nodes it strikes at once, where it strikes nodes.
    #[serde(default = "default_struck")]
    pub nodes: usize,
    /// For `die` and `return-late`: whether it strikes the member with the lowest number.
    #[serde(default)]
    pub oldest: bool,
    /// How long until it is healed.
    #[serde(rename = "for", default = "default_pause", deserialize_with = "span")]
    pub lasts: Duration,
    /// How long all is well before it.
    #[serde(default = "default_pause", deserialize_with = "span")]
    pub pause: Duration,
    /// For `partition`: who is cut off from whom. None: another shape each time.
    #[serde(default, deserialize_with = "some_keyword")]
    pub shape: Option<Shape>,
    /// For `network`: what happens to each packet.
    #[serde(default)]
    pub network: Network,
    /// For `clock-jump`: how far ahead or back, which chance decides.
    #[serde(default = "default_jump", deserialize_with = "span")]
    pub jump: Duration,
    /// For `power-cut`: how long the register clients are idle before it. Their syncs would also save
    /// ordinary writes that a node acknowledged too early.
    #[serde(default, deserialize_with = "span")]
    pub idle_registers: Duration,
    /// For `power-cut`: how long syncs hang before it, while the clients are idle except for one probe
    /// write. That exposes a node that acknowledges a write before its sync has ended.
    #[serde(default, deserialize_with = "span")]
    pub hung_syncs: Duration,
    /// For `fill-volumes`: the size of each node's volume.
    #[serde(default = "default_volume_mib")]
    pub volume_mib: u32,
    /// For `fill-volumes`: how soon after the deletes the cluster must accept values again.
    #[serde(default = "default_recover_within", deserialize_with = "span")]
    pub recover_within: Duration,
}

/// A network that is worse than a cable: what `tc netem` does to each packet that a node sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// How much later it arrives.
    #[serde(default, deserialize_with = "span")]
    pub delay: Duration,
    /// By how much that varies, either way.
    #[serde(default, deserialize_with = "span")]
    pub jitter: Duration,
    /// How many of a hundred packets are lost.
    #[serde(default)]
    pub loss_percent: f64,
}

/// What must hold besides the checkers.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// How many of a hundred requests may fail although a quorum lives.
    #[serde(default = "default_failed_percent")]
    pub failed_percent: f64,
    /// The longest that no request may succeed although a quorum lives.
    #[serde(default = "default_silence", deserialize_with = "span")]
    pub silence: Duration,
}

/// Where nodes run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum TargetKind {
    /// Processes on this machine, on 127.0.0.1
    Local,
    /// Processes on this machine, each in its own network namespace (Linux, requires root)
    Netns,
    /// Docker containers on a private network (Linux)
    Docker,
    /// Pods of an existing Kubernetes cluster, controlled with kubectl
    Kubernetes,
}

/// When a replica acknowledges a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// After syncing it to disk
    Fsync,
    /// Before syncing it, so a power cut loses writes
    Buffered,
}

/// What clients do.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum WorkloadKind {
    /// Writes keys that nobody has written before, and reads some of them.
    Set,
    /// Reads all siblings of one of few keys, adds a token, and writes with the context.
    Cart,
    /// Strict reads and writes of few keys that all clients share.
    Register,
    /// Strict reads and writes of a key that only this client writes.
    Session,
    /// Overwrites few keys without a context.
    Overwrite,
    /// Writes a key that nobody has written before, and deletes it.
    Delete,
    /// Sets, overwrites, expires and deletes keys of its own in sequence, without contexts.
    Sequence,
    /// Reads, sets, deletes and updates keys that the clients share, with a stock gRPC client.
    Mixed,
}

/// In which order faults come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    /// As they are written, round and round.
    #[default]
    Given,
    /// Each round in another order, which the seed decides.
    Random,
    /// As they are written, once each. The load continues until the last one has ended.
    Once,
}

impl Default for Limits {
    fn default() -> Self {
        Self { failed_percent: default_failed_percent(), silence: default_silence() }
    }
}

impl Scenario {
    /// Reads a scenario.
    ///
    /// # Errors
    /// If it cannot be read, or makes no sense.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let bytes = std::fs::read(path);
        let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
        if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
            bail!("{} is UTF-16: save it as UTF-8", path.display());
        }
        let text = String::from_utf8(bytes);
        let text = text.with_context(|| format!("{} is not UTF-8", path.display()))?;
        text.parse().with_context(|| format!("{} is not a valid scenario", path.display()))
    }

    /// Finds what makes no sense.
    ///
    /// # Errors
    /// Says what it is.
    pub fn check(&self) -> anyhow::Result<()> {
        let all = self.nodes.saturating_add(self.spares);
        if !(1..=NODES_MAX).contains(&self.nodes) || all > NODES_MAX + SPARES_MAX {
            bail!(
                "nodes = {}, spares = {}: need 1 to {NODES_MAX} nodes, and at most {} in total",
                self.nodes,
                self.spares,
                NODES_MAX + SPARES_MAX
            );
        }
        if self.clients == 0 || self.clients > CLIENTS_MAX {
            bail!("clients = {}: must be from 1 to {CLIENTS_MAX}", self.clients);
        }
        if self.seconds == 0 || self.rate == 0 || self.background_seconds == Some(0) {
            bail!("seconds, background_seconds and rate must be above 0");
        }
        if self.threads.is_empty() || self.threads.iter().any(|&threads| threads > THREADS_MAX) {
            bail!("threads must list at least one number, each from 0 to {THREADS_MAX}");
        }
        if self.sloppy_percent > 100 {
            bail!("sloppy_percent = {}: must be from 0 to 100", self.sloppy_percent);
        }
        if self.workloads.values().sum::<u32>() == 0 {
            bail!("no workload has a weight above 0");
        }
        let faults: Vec<_> = self.nemesis.iter().map(|it| (it.fault, it.lasts)).collect();
        self.registers.iter().try_for_each(|registers| registers.check(&faults))?;
        self.network.iter().try_for_each(Network::check)?;
        self.nemesis.iter().try_for_each(|nemesis| nemesis.check(self.nodes, all))?;
        if self.has(Fault::FillVolumes) && (self.nemesis.len() > 1 || all > REPLICAS) {
            bail!("fill-volumes must be the only fault, with at most {REPLICAS} nodes");
        }
        let has_sequence = self.workloads.get(&WorkloadKind::Sequence).is_some_and(|it| *it > 0);
        if self.has(Fault::HoldPackets) && !has_sequence {
            bail!("hold-packets requires the sequence workload");
        }
        let can_split = self.has(Fault::Partition) && self.sloppy_percent > 0;
        if self.carts() == Carts::Split && !can_split {
            bail!("carts = \"split\" requires a partition fault and sloppy_percent above 0");
        }
        if self.backups && (self.nemesis.is_empty() || !self.transfers()) {
            bail!("`backups` requires a fault and the transfer clients");
        }
        self.check_storage()?;
        self.check_security()?;
        self.check_redis()?;
        self.check_zones()?;
        self.check_healing()?;
        self.check_ring()
    }

    fn check_storage(&self) -> anyhow::Result<()> {
        if self.has(Fault::PowerCut) && (self.has(Fault::FullDisk) || self.has(Fault::SlowDisk)) {
            bail!("power-cut puts all nodes on one disk, so it excludes full-disk and slow-disk");
        }
        let is_local = matches!(self.target, TargetKind::Local | TargetKind::Netns);
        if self.durability.is_some() && !is_local {
            bail!("`durability` requires the local or netns target");
        }
        Ok(())
    }

    fn check_zones(&self) -> anyhow::Result<()> {
        let Some(zones) = self.zones else {
            if self.min_zones.is_some() || self.has(Fault::ZoneLoss) || self.has(Fault::ZoneCut) {
                bail!("min_zones, zone-loss and zone-cut require `zones`");
            }
            return Ok(());
        };
        if !(REPLICAS..=self.nodes).contains(&zones)
            || !matches!(self.min_zones, None | Some(1 | 2))
        {
            bail!("zones must be from {REPLICAS} to the number of nodes, and min_zones 1 or 2");
        }
        if self.has(Fault::ZoneLoss) && self.nemesis.len() > 1 {
            bail!("zone-loss must be the only fault");
        }
        let is_local = matches!(self.target, TargetKind::Local | TargetKind::Netns);
        if !is_local || self.has(Fault::Network) {
            bail!("zones require the local or netns target, and do not allow the network fault");
        }
        Ok(())
    }

    fn check_healing(&self) -> anyhow::Result<()> {
        let Some(seconds) = self.heal_after_seconds else {
            if [Fault::Die, Fault::ReturnLate, Fault::ZoneCut].into_iter().any(|it| self.has(it)) {
                bail!("die, return-late and zone-cut require `heal_after_seconds`");
            }
            return Ok(());
        };
        let is_local = matches!(self.target, TargetKind::Local | TargetKind::Netns);
        if !is_local || !(1..=HEAL_AFTER_SECONDS_MAX).contains(&seconds) {
            bail!(
                "heal_after_seconds must be from 1 to {HEAL_AFTER_SECONDS_MAX}, and requires the local or netns target"
            );
        }
        let least = Duration::from_secs(2 * u64::from(seconds));
        if self.nemesis.iter().any(|it| it.fault == Fault::ZoneCut && it.lasts < least) {
            bail!("zone-cut: `for` must be at least twice heal_after_seconds");
        }
        Ok(())
    }

    fn check_redis(&self) -> anyhow::Result<()> {
        let is_local = matches!(self.target, TargetKind::Local | TargetKind::Netns);
        let is_secured = self.secure || self.has(Fault::EnableSecurity);
        if self.protocol() != Protocol::Grpc && (!is_local || is_secured) {
            bail!("Redis clients require the local or netns target, without security");
        }
        if self.valkey.is_none() {
            return Ok(());
        }
        if (self.protocol(), self.target, self.order)
            != (Protocol::Sentinel, TargetKind::Netns, Order::Once)
        {
            bail!("valkey requires the sentinel protocol, the netns target and order = \"once\"");
        }
        let hits_master = |it: &Nemesis| {
            it.nodes == 1
                && (matches!(it.fault, Fault::Kill | Fault::Pause)
                    || it.shape == Some(Shape::Isolate))
        };
        if !self.nemesis.iter().all(hits_master) || self.spares > 0 || self.network.is_some() {
            bail!(
                "valkey allows only killing, pausing or isolating one node, and no spares or network"
            );
        }
        Ok(())
    }

    /// Whether the run has cart clients.
    pub fn carts(&self) -> Carts {
        let is_default = self.workloads == default_workloads();
        self.carts.unwrap_or(if is_default { Carts::On } else { Carts::Off })
    }

    /// Whether the run has clients of register groups.
    pub fn transfers(&self) -> bool {
        let has_grpc_registers = self.registers.is_some() && self.protocol() == Protocol::Grpc;
        let is_usual = self.workloads == default_workloads() || has_grpc_registers;
        self.transfers.unwrap_or(is_usual && self.valkey.is_none())
    }

    /// How the register clients reach the store.
    pub fn protocol(&self) -> Protocol {
        self.registers.as_ref().map_or(Protocol::Grpc, |registers| registers.protocol)
    }

    fn check_security(&self) -> anyhow::Result<()> {
        let enables = self.has(Fault::EnableSecurity);
        if self.secure && !matches!(self.target, TargetKind::Local | TargetKind::Netns) {
            bail!(
                "`secure` requires the local or netns target; for secured pods, pass --ca-file and --token-file"
            );
        }
        if self.secure && enables {
            bail!(
                "enable-security starts from a plaintext cluster, so it cannot be combined with `secure`"
            );
        }
        if self.has(Fault::HoldPackets) && (self.secure || enables) {
            bail!("hold-packets requires a plaintext cluster");
        }
        if self.has(Fault::RotateSecrets) && !self.secure && !enables {
            bail!("rotate-secrets requires `secure = true` or an enable-security fault");
        }
        Ok(())
    }

    /// Somebody must be able to come, and to go, at some time.
    fn check_ring(&self) -> anyhow::Result<()> {
        let departures = [Fault::Leave, Fault::Remove, Fault::Die, Fault::ReturnLate];
        let (joins, leaves) =
            (self.has(Fault::Join), departures.into_iter().any(|it| self.has(it)));
        let many = self.nodes > self.replicas();
        if joins && self.spares == 0 && !(leaves && many) {
            bail!("join: no node can join; set `spares`");
        }
        if leaves && !many && !(joins && self.spares > 0) {
            bail!(
                "no node can leave or be removed: {} nodes are the minimum for the replication factor",
                self.nodes
            );
        }
        Ok(())
    }

    /// Whether the scenario includes this fault.
    pub fn has(&self, fault: Fault) -> bool {
        self.nemesis.iter().any(|nemesis| nemesis.fault == fault)
    }

    /// The size of each node's volume, if the scenario fills the volumes.
    pub fn volume_mib(&self) -> Option<u32> {
        let fills = self.nemesis.iter().find(|nemesis| nemesis.fault == Fault::FillVolumes);
        fills.map(|nemesis| nemesis.volume_mib)
    }

    /// How many copies of each key there are.
    pub fn replicas(&self) -> usize {
        // A cluster that starts smaller than that grows into it.
        REPLICAS.min(if self.has(Fault::Join) {
            self.nodes.saturating_add(self.spares)
        } else {
            self.nodes
        })
    }
}

impl Nemesis {
    /// For a cluster of `nodes` at first, and of `all` at most.
    fn check(&self, nodes: usize, all: usize) -> anyhow::Result<()> {
        let Self { fault, nodes: struck, shape, network, lasts, jump, .. } = self;
        if *struck == 0 || *struck > all {
            bail!("{fault}: nodes = {struck}, but must be from 1 to {all}");
        }
        if *struck > 1 && *fault == Fault::PowerCut {
            bail!("{fault} always affects all nodes; remove `nodes`");
        }
        if *struck > 1 && !matches!(fault, Fault::Kill | Fault::Pause) {
            bail!("{fault} affects one node at a time; only kill and pause accept several");
        }
        if !self.idle_registers.max(self.hung_syncs).is_zero() && *fault != Fault::PowerCut {
            bail!("{fault}: `idle_registers` and `hung_syncs` apply only to a power cut");
        }
        if self.oldest && !matches!(fault, Fault::Die | Fault::ReturnLate) {
            bail!("{fault}: `oldest` applies only to die and return-late");
        }
        if shape.is_some() && *fault != Fault::Partition {
            bail!("{fault}: `shape` applies only to a partition");
        }
        if *fault == Fault::Upgrade && (nodes < 2 || all > nodes) {
            bail!("an upgrade requires at least two nodes and no spares");
        }
        if matches!(fault, Fault::Partition | Fault::Backup) && nodes < 3 {
            bail!("a {fault} requires at least three nodes");
        }
        if (*network == Network::default()) == (*fault == Fault::Network) {
            bail!(
                "{fault}: `network` (delay, jitter, loss_percent) is required for the network fault, and not allowed for others"
            );
        }
        if *fault == Fault::ClockJump && (*jump < JUMP_MIN || *lasts < JUMP_HELD_MIN) {
            bail!(
                "{fault}: `jump` must be at least {JUMP_MIN:?} and `for` at least {JUMP_HELD_MIN:?}"
            );
        }
        if *fault == Fault::SlowDisk && *lasts > STALLS_MAX {
            bail!("{fault}: stalls may last at most {STALLS_MAX:?}");
        }
        if !VOLUME_MIB.contains(&self.volume_mib) {
            bail!(
                "{fault}: volume_mib must be from {} to {}",
                VOLUME_MIB.start(),
                VOLUME_MIB.end()
            );
        }
        network.check()
    }
}

impl Network {
    fn check(&self) -> anyhow::Result<()> {
        if !(0.0..=50.0).contains(&self.loss_percent) || self.jitter > self.delay {
            bail!("network: loss_percent must be from 0 to 50, and jitter must not exceed delay");
        }
        Ok(())
    }
}

impl FromStr for Scenario {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let scenario: Self = toml::from_str(text)?;
        scenario.check()?;
        Ok(scenario)
    }
}

impl fmt::Display for TargetKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::Netns => "netns",
            Self::Docker => "docker",
            Self::Kubernetes => "kubernetes",
        })
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fsync => "fsync",
            Self::Buffered => "buffered",
        })
    }
}

impl WorkloadKind {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::Set,
        Self::Cart,
        Self::Register,
        Self::Session,
        Self::Overwrite,
        Self::Delete,
        Self::Sequence,
        Self::Mixed,
    ];

    /// As scenarios spell it; also how its keys begin.
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Cart => "cart",
            Self::Register => "register",
            Self::Session => "session",
            Self::Overwrite => "overwrite",
            Self::Delete => "delete",
            Self::Sequence => "sequence",
            Self::Mixed => "mixed",
        }
    }

    /// The workload that a key belongs to.
    pub fn of_key(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| key.split('/').next() == Some(kind.name()))
    }

    /// Whether its requests are strict, and so never sloppy.
    pub fn is_strict(self) -> bool {
        matches!(self, Self::Register | Self::Session)
    }
}

fn default_clients() -> u32 {
    50
}

fn default_rate() -> u32 {
    600
}

/// A node uses a different runtime for one thread than for several. Every run tests both.
fn default_threads() -> Vec<u16> {
    vec![1, 4]
}

fn default_workloads() -> BTreeMap<WorkloadKind, u32> {
    WorkloadKind::ALL.into_iter().zip([4, 2, 2, 1, 1, 1, 5, 4]).collect()
}

fn default_sloppy_percent() -> u32 {
    25
}

fn default_pause() -> Duration {
    Duration::from_secs(5)
}

fn default_struck() -> usize {
    1
}

fn default_jump() -> Duration {
    Duration::from_secs(30)
}

fn default_volume_mib() -> u32 {
    900
}

fn default_recover_within() -> Duration {
    Duration::from_secs(60)
}

fn default_failed_percent() -> f64 {
    0.1
}

fn default_silence() -> Duration {
    Duration::from_secs(10)
}

#[cfg(test)]
mod tests;
