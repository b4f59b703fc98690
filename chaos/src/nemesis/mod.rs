//! The nemesis: brings faults about, one after the other, sees that each takes effect, and heals it.
//!
//! ```text
//!   pause ─▶ well? ─▶ begin ─▶ held for a while ─▶ heal ─▶ every node well again ─▶ end
//!                       └── seen? if not, the run is invalid
//! ```

mod backup;
mod clock;
mod healing;
mod hold;
mod security;
mod upgrade;
mod volumes;
mod watch;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context as _;
use rand::rngs::ChaCha8Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch::{Receiver, Sender};
use tokio::time::Instant;

pub use self::clock::reported_skew;
pub use self::watch::{Health, Watch};
use crate::caller::Nodes;
use crate::fault::Fault;
use crate::history::{Event, FaultEvent, Phase, Recorder, say};
use crate::partition::{Shape, Wire};
use crate::proxy::Proxy;
use crate::registers::Redis;
use crate::scenario::{Nemesis, Network, Order, Scenario};
use crate::target::Target;

impl Fault {
    /// How well the cluster must be before it: one disk after the other may be taken, and no sooner.
    fn wants(self) -> Option<Health> {
        matches!(self, Self::Wipe | Self::Leave | Self::Remove | Self::Die).then_some(Health::Quiet)
    }

    /// Whether another process runs afterwards on every node that it strikes.
    fn restarts(self) -> bool {
        matches!(
            self,
            Self::Kill
                | Self::PowerCut
                | Self::Wipe
                | Self::ZoneLoss
                | Self::ReturnLate
                | Self::RollingRestart
                | Self::Upgrade
                | Self::FillVolumes
                | Self::Backup
                | Self::EnableSecurity
        )
    }

    /// How well the cluster must be again after it.
    fn leads_to(self) -> Health {
        match self {
            Self::Wipe
            | Self::ZoneLoss
            | Self::Join
            | Self::Leave
            | Self::Remove
            | Self::Die
            | Self::ReturnLate => Health::Whole,
            Self::Kill
            | Self::PowerCut
            | Self::Pause
            | Self::Partition
            | Self::ZoneCut
            | Self::Network
            | Self::HoldPackets
            | Self::FullDisk
            | Self::FillVolumes
            | Self::SlowDisk
            | Self::ClockJump
            | Self::RollingRestart
            | Self::Upgrade
            | Self::Backup
            | Self::EnableSecurity
            | Self::RotateSecrets => Health::Ready,
        }
    }
}

/// Brings faults about until its time is up.
pub struct Director<'a, T> {
    target: &'a mut T,
    nodes: Arc<Nodes>,
    watch: Watch,
    recorder: Arc<Recorder>,
    random: ChaCha8Rng,
    /// How many copies of each key there are: no fewer nodes may be members.
    replicas: usize,
    /// Node `n` is in zone `n % zones`.
    zones: usize,
    next_fault: u32,
    /// When the next fault begins.
    upcoming: Sender<Instant>,
    /// When the upgrade, the filling of the volumes or the loss of a zone ended, whether or not it
    /// succeeded. A scenario has at most one of them.
    pub long_fault_ended: Option<Instant>,
    /// Whether the backup was attempted.
    has_backed_up: bool,
    /// Whether enabling security was attempted.
    has_enabled_security: bool,
    /// The Redis clients, if there are any. Faults aim at their master.
    pub redis: Option<Arc<Redis>>,
    /// Each makes one group of register clients idle.
    pub idle_switches: Vec<Arc<AtomicBool>>,
    /// Makes the clients of ordinary keys idle.
    pub load_switch: Option<Arc<AtomicBool>>,
    /// The proxy in front of each node, if the scenario holds packets back.
    pub proxies: &'a [Proxy],
    /// When the nodes of the current kill, pause or partition were seen to be down or cut off.
    down_since_us: Option<u64>,
    /// The network that the nodes have when nothing is wrong with it.
    network: Option<Network>,
    /// Nodes that ended without having been asked to, and other misbehaviour that fails the run.
    pub crashes: Vec<String>,
}

/// A fault that was chosen: where it strikes.
struct Strike<'a> {
    nemesis: &'a Nemesis,
    /// Its name in the history: `stop` for a kill that the target cannot carry out.
    kind: String,
    nodes: Vec<usize>,
    wires: Vec<Wire>,
    impaired: Vec<usize>,
    /// How far a clock goes ahead, in seconds.
    jump_s: i64,
}

impl Strike<'_> {
    /// Swaps this node with the first one that was chosen.
    fn aim_at(&mut self, node: usize) {
        let chosen = self.nodes[0];
        let ends = self.wires.iter_mut().flat_map(|wire| [&mut wire.from, &mut wire.to]);
        for one in ends.chain(&mut self.nodes).chain(&mut self.impaired) {
            if *one == chosen {
                *one = node;
            } else if *one == node {
                *one = chosen;
            }
        }
    }
}

impl<'a, T: Target> Director<'a, T> {
    /// Nothing is wrong yet. The seed decides whom faults strike.
    pub fn new(
        target: &'a mut T,
        nodes: &Arc<Nodes>,
        watch: &Watch,
        recorder: &Arc<Recorder>,
        (replicas, seed): (usize, u64),
    ) -> Self {
        let (nodes, watch, recorder) = (nodes.clone(), watch.clone(), recorder.clone());
        let random = ChaCha8Rng::seed_from_u64(seed);
        let (next_fault, network, crashes) = (0, None, Vec::new());
        Self {
            target,
            nodes,
            watch,
            recorder,
            random,
            replicas,
            zones: 1,
            next_fault,
            upcoming: Sender::new(Instant::now()),
            long_fault_ended: None,
            has_backed_up: false,
            has_enabled_security: false,
            redis: None,
            idle_switches: Vec::new(),
            load_switch: None,
            proxies: &[],
            down_since_us: None,
            network,
            crashes,
        }
    }

    /// Announces the start of each fault, at the beginning of the pause before it.
    pub fn upcoming_faults(&self) -> Receiver<Instant> {
        self.upcoming.subscribe()
    }

    /// Brings faults about until `until`; one that has begun is healed first.
    pub async fn run(&mut self, scenario: &Scenario, mut until: Instant) {
        self.network = scenario.network;
        self.zones = scenario.zones.unwrap_or(1);
        let mut round: Vec<&Nemesis> = Vec::new();
        loop {
            if !round.iter().any(|nemesis| self.is_possible(nemesis.fault)) {
                if scenario.order == Order::Once && self.next_fault > 0 {
                    return self.wait(until).await;
                }
                round = scenario.nemesis.iter().collect();
                if scenario.order == Order::Random {
                    round.shuffle(&mut self.random);
                }
            }
            let Some(next) = round.iter().position(|nemesis| self.is_possible(nemesis.fault))
            else {
                return self.wait(until).await;
            };
            let nemesis = round.remove(next);
            let begin = Instant::now() + nemesis.pause;
            // A fault that would only just begin tells nothing.
            if begin + nemesis.lasts > until && scenario.order != Order::Once {
                return self.wait(until).await;
            }
            self.upcoming.send_replace(begin);
            self.wait(begin).await;
            self.strike(nemesis).await;
            // The restarts must not use up the time for the faults on the secured cluster.
            if nemesis.fault == Fault::EnableSecurity {
                until += begin.elapsed();
            }
        }
    }

    /// Whether there is anybody whom a fault can strike now.
    fn is_possible(&self, fault: Fault) -> bool {
        let members = self.nodes.members().len();
        match fault {
            Fault::Join => members < self.nodes.len(),
            Fault::Upgrade | Fault::FillVolumes | Fault::ZoneLoss => {
                self.long_fault_ended.is_none()
            }
            Fault::Backup => !self.has_backed_up,
            Fault::EnableSecurity => !self.has_enabled_security,
            Fault::RotateSecrets => self.nodes.credentials().is_some(),
            Fault::Leave | Fault::Remove | Fault::Die | Fault::ReturnLate => {
                members > self.replicas
            }
            Fault::Kill
            | Fault::PowerCut
            | Fault::Pause
            | Fault::Partition
            | Fault::ZoneCut
            | Fault::Network
            | Fault::HoldPackets
            | Fault::FullDisk
            | Fault::SlowDisk
            | Fault::ClockJump
            | Fault::Wipe
            | Fault::RollingRestart => true,
        }
    }

    async fn wait(&mut self, until: Instant) {
        while Instant::now() < until {
            self.crashes.extend(self.target.unasked_ends());
            let next = Instant::now() + Duration::from_millis(100);
            tokio::time::sleep_until(next.min(until)).await;
        }
        self.crashes.extend(self.target.unasked_ends());
    }

    async fn strike(&mut self, nemesis: &Nemesis) {
        let mut strike = self.choose(nemesis);
        if let Some(master) = self.redis.as_ref().and_then(|redis| redis.master())
            && matches!(nemesis.fault, Fault::Kill | Fault::Pause | Fault::Partition)
        {
            strike.aim_at(master);
        }
        if nemesis.fault == Fault::Kill && !self.target.can_kill(&strike.nodes).await {
            "stop".clone_into(&mut strike.kind);
        }
        let well = self.well_before(nemesis.fault).await;
        let (number, began) = (self.next_fault, Instant::now());
        self.next_fault += 1;
        self.tell(number, &strike, Phase::Begin, Ok(None));
        let held = match well {
            Ok(()) => self.hold(number, &strike).await,
            Err(error) => Err(error),
        };
        let took_effect = held.is_ok();
        self.tell(number, &strike, Phase::Held, held.map(Some));
        let mut healed = self.heal(&strike, took_effect).await;
        if took_effect && healed.is_ok() && nemesis.fault.restarts() {
            let restarted = self.watch.restarted_since(&strike.nodes, began).await;
            healed = restarted.and(healed);
        }
        self.tell(number, &strike, Phase::End, healed);
        if matches!(nemesis.fault, Fault::Upgrade | Fault::FillVolumes | Fault::ZoneLoss) {
            self.long_fault_ended = Some(Instant::now());
        }
        self.crashes.extend(self.target.unasked_ends());
    }

    async fn well_before(&mut self, fault: Fault) -> anyhow::Result<()> {
        let Some(health) = fault.wants() else { return Ok(()) };
        let well = self.watch.well(&self.nodes.members(), health).await;
        well.map(drop).context("the fault was not injected")
    }

    /// Whom it strikes.
    fn choose<'n>(&mut self, nemesis: &'n Nemesis) -> Strike<'n> {
        let members = self.nodes.members();
        let absent: Vec<usize> = (0..self.nodes.len()).filter(|at| !members.contains(at)).collect();
        let mut nodes: Vec<usize> =
            members.sample(&mut self.random, nemesis.nodes).copied().collect();
        nodes.sort_unstable();
        let in_order = self.target.come_and_go_in_order();
        let (mut wires, mut jump_s) = (Vec::new(), 0);
        let impaired = match nemesis.fault {
            Fault::Kill
            | Fault::Pause
            | Fault::FullDisk
            | Fault::SlowDisk
            | Fault::Wipe
            | Fault::Remove
            | Fault::Backup => nodes.clone(),
            Fault::Die | Fault::ReturnLate => {
                // Healing never removes the last member of a zone.
                let mut shuffled = members.clone();
                shuffled.shuffle(&mut self.random);
                let victim = shuffled.into_iter().max_by_key(|&it| self.zone_size(&members, it));
                let victim = if nemesis.oldest { members.first().copied() } else { victim };
                nodes = victim.into_iter().collect();
                nodes.clone()
            }
            Fault::Partition => {
                let shape = nemesis
                    .shape
                    .unwrap_or_else(|| Shape::ALL[self.random.random_range(0..Shape::ALL.len())]);
                let cut = shape.cut(&members, &mut self.random);
                wires = cut.wires;
                nodes.clone_from(&cut.apart);
                cut.apart
            }
            Fault::ZoneLoss | Fault::ZoneCut => {
                let (zone, rest): (Vec<usize>, Vec<usize>) =
                    members.iter().partition(|&&node| node % self.zones == nodes[0] % self.zones);
                wires = Shape::Isolate.between(&zone, &rest).wires;
                nodes.clone_from(&zone);
                zone
            }
            Fault::Network | Fault::RotateSecrets => {
                nodes = members;
                Vec::new()
            }
            Fault::HoldPackets => Vec::new(),
            Fault::PowerCut | Fault::FillVolumes => {
                nodes.clone_from(&members);
                members
            }
            Fault::ClockJump => {
                let ahead = i64::try_from(nemesis.jump.as_secs()).unwrap_or(i64::MAX);
                jump_s = if self.random.random_bool(0.5) { ahead } else { -ahead };
                Vec::new()
            }
            Fault::RollingRestart | Fault::Upgrade | Fault::EnableSecurity => {
                nodes = members;
                // One at a time.
                vec![nodes[0]]
            }
            Fault::Join => {
                nodes = if in_order {
                    absent.first().copied().into_iter().collect()
                } else if self.zones > 1 {
                    // The smallest zone grows, by a spare if it has one.
                    let newcomer =
                        absent.iter().rev().min_by_key(|&&it| self.zone_size(&members, it));
                    newcomer.copied().into_iter().collect()
                } else {
                    absent.sample(&mut self.random, 1).copied().collect()
                };
                Vec::new()
            }
            // It serves until it has left, and sends its clients elsewhere.
            Fault::Leave => {
                if in_order {
                    nodes = members.last().copied().into_iter().collect();
                }
                Vec::new()
            }
        };
        Strike { nemesis, kind: nemesis.fault.to_string(), nodes, wires, impaired, jump_s }
    }

    /// How many of these members are in a node's zone.
    fn zone_size(&self, members: &[usize], node: usize) -> usize {
        members.iter().filter(|&&member| member % self.zones == node % self.zones).count()
    }

    /// Takes it back, and waits until every node is well again.
    async fn heal(&mut self, strike: &Strike<'_>, began: bool) -> anyhow::Result<Option<String>> {
        let Strike { nemesis, nodes, .. } = strike;
        let healed = self.take_back(nemesis.fault, nodes).await;
        if began {
            healed?;
        }
        let (members, health) = (self.nodes.members(), nemesis.fault.leads_to());
        // Also one that crashed, or could not be stopped.
        self.target.start_missing(&members).await?;
        let took = self.watch.well(&members, health).await?;
        let (how, took) =
            (if health == Health::Whole { "in sync" } else { "ready" }, took.as_secs_f64());
        Ok(Some(format!("all nodes were {how} {took:.1} s after the fault ended")))
    }

    async fn take_back(&mut self, fault: Fault, nodes: &[usize]) -> anyhow::Result<()> {
        match fault {
            Fault::Pause => {
                for &node in nodes {
                    self.target.resume(node).await?;
                }
                Ok(())
            }
            Fault::Partition | Fault::ZoneLoss | Fault::ZoneCut => self.target.mend().await,
            Fault::Network => self.target.shape(self.network).await,
            Fault::FullDisk => self.target.unfill(nodes[0]).await,
            Fault::ClockJump => self.target.set_clock(nodes[0], 0).await,
            Fault::Kill
            | Fault::PowerCut
            | Fault::Wipe
            | Fault::FillVolumes
            | Fault::HoldPackets
            | Fault::SlowDisk
            | Fault::RollingRestart
            | Fault::Upgrade
            | Fault::Backup
            | Fault::EnableSecurity
            | Fault::RotateSecrets
            | Fault::Join
            | Fault::Leave
            | Fault::Remove
            | Fault::Die
            | Fault::ReturnLate => Ok(()),
        }
    }

    /// Writes it down and says it.
    fn tell(
        &mut self,
        fault: u32,
        strike: &Strike<'_>,
        phase: Phase,
        seen: anyhow::Result<Option<String>>,
    ) {
        let named =
            |nodes: &[usize]| nodes.iter().map(|&at| self.nodes.name(at).to_owned()).collect();
        let (seen, unseen) = match seen {
            Ok(seen) => (seen, None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        let t_us = self.recorder.now_us();
        let kind = strike.kind.clone();
        let (nodes, impaired): (Vec<String>, Vec<String>) =
            (named(&strike.nodes), named(&strike.impaired));
        let words = match phase {
            Phase::Begin => format!("{kind}: {}", nodes.join(", ")),
            Phase::Held | Phase::End => seen
                .clone()
                .or(unseen.clone().map(|why| format!("NOT CONFIRMED: {why}")))
                .unwrap_or_default(),
        };
        say(t_us, &words);
        let down_since_us = self.down_since_us.take();
        let event =
            FaultEvent { t_us, fault, kind, phase, nodes, impaired, seen, unseen, down_since_us };
        self.recorder.record(&Event::Fault(event));
    }
}
