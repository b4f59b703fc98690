//! The world: one clock, one queue of events, one seed.
//!
//! ```text
//!              ┌────────────────────── queue: (time, sequence) ─────────────────────┐
//!              ▼                                                                    │
//!   messages · timers · disk steps · answers of reads · clients' requests and answers
//!              │                                                                    │
//!              ▼                                                                    │
//!   node i: inputs ──▶ core.step ──▶ effects ── network, disk, clients ────────────▶┘
//! ```
//!
//! Nothing here is random but by the world's one generator, and nothing is iterated whose order
//! is not fixed: the same seed gives the same events, which the [`Trace`] hashes. The world is
//! mechanism only; what is asked of it and what is done to it comes from above (`run` for seeds,
//! `scenarios` for scripts), which [`World::next`] tells what happened.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{NodeId, NodeName, SmallMap, SmallSet};
use coterie_protocol::control::{Consent, ControlEffect, Refusal};
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::ring::zones::{MinZones, ZoneShortage};
use coterie_protocol::ring::{Member as Named, Placement};
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::{Body, FeatureLevel, Packet, PeerMessage, PlacementTag};
use coterie_protocol::worker::WorkerEffect;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::model::agenda::Agenda;
use crate::model::clock::Time;
use crate::model::event::{Event, Frame};
use crate::model::history::History;
use crate::model::lifecycle::{HealingChecks, Lifecycle};
use crate::model::network::{Fate, Network, Weather};
use crate::model::node::{Member, SimNode};
use crate::model::ring::{Move, Ring};
use crate::model::tally::{FaultCounts, FaultKind};
use crate::model::trace::{Trace, TraceMode};
use crate::observer::Observer;

/// What those above are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// Nothing that concerns them.
    None,
    /// An op has ended.
    Ended(usize),
    /// A call for a register has ended.
    RegisterEnded(usize),
    /// What they planned is due.
    Planned(usize),
}

/// What a script wants done with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tap {
    /// Deliver it.
    Pass,
    /// Lose it.
    Drop,
    /// Keep it until it is released.
    Park,
    /// Deliver it, and a copy after so many microseconds.
    Again(u64),
}

/// Decides about messages: from, to, what.
pub(crate) type Tapper = Box<dyn FnMut(usize, usize, &PeerMessage) -> Tap>;

/// What a world is made of.
#[derive(Clone, Debug)]
pub(crate) struct WorldConfig {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// The first so many of them are the founders; the others may join.
    pub(crate) founders: usize,
    /// Whether nodes that appear become members by themselves.
    pub(crate) auto_join: bool,
    pub(crate) replicas: u8,
    /// The founders are dealt into this many zones, with equal weights. `None` draws a layout.
    pub(crate) zones: Option<usize>,
    pub(crate) partitions: u16,
    pub(crate) workers: usize,
    /// How much faster than the world the nodes live: their time constants are divided by it.
    pub(crate) pace: u64,
    /// Whether nodes run the real control core, or an oracle tells them of the cluster.
    pub(crate) control: bool,
    /// The feature level at which each node is held until its upgrade.
    pub(crate) level_limit: Option<FeatureLevel>,
    /// `replication.sloppy`.
    pub(crate) sloppy: bool,
    pub(crate) tuning: Tuning,
    pub(crate) trace: TraceMode,
    /// The mistake that the cores are to make.
    pub(crate) defect: Option<SeededDefect>,
}

impl WorldConfig {
    /// Founders with control cores and default settings, N = 3 and one worker each.
    pub(crate) fn new(seed: u64, nodes: usize, trace: TraceMode) -> Self {
        Self {
            seed,
            nodes,
            founders: nodes,
            auto_join: false,
            replicas: 3,
            zones: None,
            partitions: 16,
            workers: 1,
            pace: 1,
            control: true,
            level_limit: None,
            sloppy: false,
            tuning: Tuning::default(),
            trace,
            defect: None,
        }
    }
}

/// Counts of what happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events handled.
    pub events: u64,
    /// Messages sent between nodes.
    pub messages: u64,
    /// Copies of messages that arrived.
    pub deliveries: u64,
    /// Commits made durable.
    pub commits: u64,
    /// Processes started.
    pub starts: u64,
    /// Rounds of collection that are over.
    pub rounds: u64,
    /// Dead records that have left a disk.
    pub collected: u64,
}

/// What all nodes have sent to each other: data messages, control messages and datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Sent {
    pub(super) fn count(&mut self, message: &[u8]) {
        self.messages += 1;
        self.bytes += message.len() as u64;
    }
}

/// Everything that there is.
pub(crate) struct World {
    pub(crate) time: Time,
    pub(super) agenda: Agenda<Event>,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) config: WorldConfig,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) ids: SmallMap<NodeId, usize>,
    pub(crate) names: SmallMap<NodeName, usize>,
    pub(crate) network: Network,
    pub(crate) trace: Trace,
    pub(crate) observer: Observer,
    pub(crate) history: History,
    pub(crate) counts: Counts,
    pub(crate) sent: Sent,
    took_effect: FaultCounts,
    /// The offer counts of the workers that have ended.
    pub(super) past_offers: Vec<[u64; 3]>,
    pub(crate) tap: Option<Tapper>,
    /// `replication.min_zones` by node, for processes that start from now on. It is "auto" for those left out.
    pub(crate) min_zones: Vec<MinZones>,
    /// The nodes to which `config.level_limit` no longer applies.
    pub(crate) upgraded: SmallSet<usize>,
    /// Why writes have failed because of that setting.
    pub(crate) zone_failures: Vec<ZoneShortage>,
    /// Whether disks show outlines in place of some records.
    pub(crate) has_outlines: bool,
    /// From a process of a node, to a node.
    pub(crate) parked: Vec<(usize, u64, usize, Bytes)>,
    pub(crate) streams: Streams,
    pub(crate) ring: Ring,
    pub(crate) admin_commands: AdminCommands,
    pub(crate) views: Views,
    /// `None` in a run without sized disks or healing, whose drivers collect no reports.
    pub(crate) lifecycle: Option<Lifecycle>,
    pub(crate) healing: HealingChecks,
    /// What cores want done is written here: empty between two steps, and not made anew for each.
    pub(crate) scratch: (Vec<WorkerEffect>, Vec<ControlEffect>),
}

/// One end of a stream.
#[derive(Clone, Debug)]
pub(super) struct End {
    pub(super) node: usize,
    pub(super) process: u64,
    pub(super) accepted: Option<NodeId>,
    /// Frames for this end that wait for the link.
    pub(super) waiting: VecDeque<Frame>,
    /// When the last frame for this end arrives: none overtakes it.
    pub(super) last: Time,
}

#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) ends: [End; 2],
    pub(super) stalled: Option<Time>,
    pub(super) patience: Time,
}

/// All streams of the world.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    pub(super) open: SmallMap<u64, Stream>,
    pub(super) count: u64,
    /// The pairs of nodes, the lower first, that have sent each other something since the last look.
    pub(super) used: BTreeSet<(usize, usize)>,
}

#[cfg(test)]
impl Streams {
    /// Sets how long the open streams may stall before they break.
    pub(crate) fn set_timeout(&mut self, timeout: Time) {
        self.open.values_mut().for_each(|stream| stream.patience = timeout);
    }
}

/// What has been requested, and who was struck by it.
#[derive(Debug, Default)]
pub(crate) struct AdminCommands {
    /// The `[recovery]` settings of the processes that start from now on.
    pub(crate) consent: Consent,
    /// The initial members that have shown a cluster.
    pub(super) initialized: SmallSet<usize>,
    /// `None` for a change that no fault has asked for.
    pub(super) given: Vec<Option<Move>>,
    /// Whether the last command still awaits its answer.
    pub(crate) is_pending: bool,
    /// Why the last answered order was refused, if it was.
    pub(crate) refusal: Option<Refusal>,
    /// Who was not removed by the last command, for it lives.
    pub(super) lives: Option<usize>,
    /// Who was stopped to be removed.
    pub(super) stopped: Option<usize>,
}

/// What nodes have shown of the ring.
#[derive(Debug, Default)]
pub(crate) struct Views {
    /// The node IDs with which the cluster was bootstrapped.
    pub(super) initial_ids: Option<Vec<NodeId>>,
    pub(super) furthest: Option<Furthest>,
    /// Which versions each node has ever taken for live.
    pub(super) taken: SmallSet<(usize, PlacementTag)>,
    /// By number, the version that somebody reads, or has read.
    pub(super) read: SmallMap<u32, PlacementTag>,
}

/// What who has come furthest has ever seen.
#[derive(Debug)]
pub(super) struct Furthest {
    pub(super) far: Far,
    pub(super) live: Vec<Arc<Placement>>,
    /// Whose disks know it.
    pub(super) nodes: SmallSet<usize>,
}

/// How far a view is: what is the oldest live version, what is read, and the newest.
pub(super) type Far = (PlacementTag, PlacementTag, PlacementTag);

impl World {
    /// A world of nodes that have never been started.
    pub(crate) fn new(config: WorldConfig) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(config.seed);
        let members = Member::make(config.nodes, &mut rng);
        let placement = placement(&config, &members[..config.founders], &mut rng);
        let nodes: Vec<SimNode> =
            members.iter().map(|m| SimNode::new(m.clone(), config.pace)).collect();
        Self {
            time: 0,
            agenda: Agenda::default(),
            ids: members.iter().enumerate().map(|(at, m)| (m.id, at)).collect(),
            names: members.iter().enumerate().map(|(at, m)| (m.name.clone(), at)).collect(),
            // One more place, for a process on a copied directory.
            network: Network::new(config.nodes + 1, Weather::calm()),
            trace: Trace::new(config.trace, config.nodes),
            ring: Ring::new(placement.clone(), config.nodes),
            admin_commands: AdminCommands::default(),
            views: Views::default(),
            lifecycle: None,
            healing: HealingChecks::default(),
            observer: Observer::new(placement, config.nodes, config.sloppy),
            history: History::default(),
            counts: Counts::default(),
            sent: Sent::default(),
            took_effect: FaultCounts::default(),
            past_offers: Vec::new(),
            tap: None,
            min_zones: Vec::new(),
            upgraded: SmallSet::new(),
            zone_failures: Vec::new(),
            has_outlines: false,
            parked: Vec::new(),
            streams: Streams::default(),
            scratch: Default::default(),
            rng,
            nodes,
            config,
        }
    }

    /// So much time of the nodes, in time of the world.
    pub(crate) fn paced(&self, time: Time) -> Time {
        time / self.config.pace
    }

    /// A fault took effect.
    pub(crate) fn count(&mut self, kind: FaultKind) {
        self.took_effect.count(kind);
    }

    /// The faults that took effect.
    pub(crate) fn took_effect(&self) -> FaultCounts {
        let mut sum = self.took_effect;
        sum.add(&self.network.took_effect);
        self.nodes.iter().for_each(|node| sum.add(&node.disk.took_effect));
        sum
    }

    /// Something happens after so long.
    pub(crate) fn schedule(&mut self, after: Time, event: Event) {
        self.agenda.add(self.time + after, event);
    }

    /// Sends what a node says to another through the network.
    pub(crate) fn send(&mut self, from: usize, to: NodeId, packet: &Packet) {
        let Some(&to) = self.ids.get(&to) else { return };
        let process = self.nodes[from].starts;
        self.counts.messages += 1;
        let mut bytes = Vec::with_capacity(128);
        packet.encode(&mut bytes);
        self.sent.count(&bytes);
        self.use_streams(from, to);
        self.trace.event(self.time, from, b'S', &bytes);
        let bytes = Bytes::from(bytes);
        let tap = match (&mut self.tap, &packet.body) {
            (Some(tap), Body::Data(_, message)) => tap(from, to, message),
            _ => Tap::Pass,
        };
        match tap {
            Tap::Drop => return,
            Tap::Park => return self.parked.push((from, process, to, bytes)),
            Tap::Again(after) => {
                self.schedule(after, Event::Envelope { to, from, process, bytes: bytes.clone() });
            }
            Tap::Pass => {}
        }
        self.transmit(from, process, to, &bytes);
    }

    /// Hands bytes to the network.
    fn transmit(&mut self, from: usize, process: u64, to: usize, bytes: &Bytes) {
        let (length, pace) = (bytes.len() as u64, self.config.pace);
        let Some(passage) = self.network.enqueue(self.time, (from, to), length, pace) else {
            return self.trace.say(self.time, Some(from), || format!("✗ node-{to} (queue full)"));
        };
        for after in passage.reports {
            self.schedule(after, Event::LinkBusy { to, from, process });
        }
        let fates = self.network.fates(self.time + passage.sent, from, to, &mut self.rng);
        if fates.is_empty() {
            self.trace.say(self.time, Some(from), || format!("✗ node-{to} (lost)"));
        }
        for fate in fates {
            match fate {
                Fate::Arrives(after) => {
                    let bytes = bytes.clone();
                    self.schedule(
                        passage.sent + after,
                        Event::Envelope { to, from, process, bytes },
                    );
                }
                Fate::Damaged(_) => self.decode_damaged(bytes),
            }
        }
    }

    /// The frame's checksum keeps damage from the decoder; the decoder must survive it anyway.
    fn decode_damaged(&mut self, bytes: &Bytes) {
        let _ = Packet::decode(self.damage_bytes(bytes));
    }

    /// Some bytes with some bits flipped, perhaps cut short.
    pub(crate) fn damage_bytes(&mut self, bytes: &Bytes) -> Bytes {
        let mut damaged = bytes.to_vec();
        for _ in 0..self.rng.random_range(1..4) {
            let at = self.rng.random_range(0..damaged.len());
            damaged[at] ^= 1 << self.rng.random_range(0..8);
        }
        damaged.truncate(self.rng.random_range(1..=damaged.len()));
        damaged.into()
    }

    /// Forgets what was held for a node.
    pub(crate) fn take_held(&mut self, node: usize) -> VecDeque<Event> {
        std::mem::take(&mut self.nodes[node].held)
    }
}

/// A placement for the world, as its founders would make it; some worlds have zones or weights.
fn placement(config: &WorldConfig, members: &[Member], rng: &mut ChaCha8Rng) -> Arc<Placement> {
    let (zones, weights) = (rng.random_ratio(1, 3), rng.random_ratio(1, 4));
    let (zones, weights) = (config.zones.or(zones.then_some(3)), weights && config.zones.is_none());
    let named = members.iter().enumerate().map(|(at, member)| Named {
        name: member.name.clone(),
        zone: zones.map_or_else(String::new, |zones| format!("zone-{}", at % zones)),
        weight: if weights { rng.random_range(1..=3) } else { 1 },
    });
    Arc::new(Placement::bootstrap(named.collect(), config.replicas, config.partitions))
}
