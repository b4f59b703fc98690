//! The services that every component borrows: time, randomness, timers, persistence and effects.
//!
//! There is one random generator, one timer queue and one list of effects, so a seed and a sequence
//! of inputs determine the output.

use coterie_base::{ClusterId, Mono, NodeName, Now};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::interface::{ControlConfig, ControlEffect, Identity, Level};
use super::persistence::{Pending, Persistence};
use super::rejection::Strangers;
use super::wire::gossip_id::{GossipId, SwimTimer};
use super::wire::messages::{Descriptor, PeerRecord};
use crate::defect::Defects;
use crate::step::{Change, Conditions};
use crate::timers::Timers;

/// If the first timer is later than this, the process or its machine was paused.
const LAG_MAX_MICROS: u64 = 1_000_000;

pub(crate) enum Timer {
    Swim(SwimTimer),
    /// Announce this node over gossip. Periodic.
    Announce,
    /// Exchange digests with a random peer. Periodic.
    Exchange,
    /// Write a batch of notes.
    Notes,
    /// Rejoin gossip after being declared dead.
    Rejoin,
    /// A suspect with this incarnation has had its time to refute.
    SuspicionEnds(GossipId, u16),
    /// Start a Paxos round.
    Propose,
    /// Count the wait of a directory from below the oldest feature level.
    LevelFloor,
    /// Let every component act, although there is no input.
    Reconcile,
}

/// Counters of control traffic since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Gossip datagrams received.
    pub datagrams_in: u64,
    /// Their bytes.
    pub datagram_bytes_in: u64,
    /// Gossip datagrams sent.
    pub datagrams_out: u64,
    /// Their bytes.
    pub datagram_bytes_out: u64,
    /// Datagrams that were corrupt or from another cluster.
    pub datagrams_refused: u64,
    /// Datagrams of processes whose hello has not come yet.
    pub datagrams_unmet: u64,
    /// Control messages received.
    pub messages_in: u64,
    /// Control messages sent.
    pub messages_out: u64,
    /// Control messages that were corrupt or from an earlier process.
    pub messages_refused: u64,
    /// How often this node has rejoined gossip after being declared dead.
    pub rejoins: u64,
    /// The total time for which this process was paused.
    pub stood_still_ms: u64,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Env {
    pub(crate) config: ControlConfig,
    /// Whether the platform supplies the zones of nodes, instead of an operator.
    pub(crate) zones_are_detected: bool,
    /// Whether an earlier node ID of this data directory was removed from its cluster.
    pub(crate) was_removed: bool,
    pub(crate) identity: Identity,
    /// Known once the cluster is bootstrapped. Every message carries it.
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) now: Now,
    /// Since when peers can connect to this process.
    pub(crate) started_at: Mono,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) traffic: Traffic,
    pub(crate) persistence: Persistence,
    pub(crate) strangers: Strangers,
    pub(crate) defects: Defects,
    timers: Timers<Timer>,
    effects: Vec<ControlEffect>,
    conditions: Conditions,
    started: bool,
    stopped: bool,
}

impl Env {
    pub(crate) fn new(config: ControlConfig, identity: Identity, seed: u64, now: Now) -> Self {
        Self {
            config,
            identity,
            zones_are_detected: false,
            was_removed: false,
            cluster_id: None,
            now,
            started_at: now.mono,
            rng: ChaCha8Rng::seed_from_u64(seed),
            traffic: Traffic::default(),
            persistence: Persistence::default(),
            strangers: Strangers::default(),
            defects: Defects::default(),
            timers: Timers::default(),
            effects: Vec::new(),
            conditions: Conditions::default(),
            started: false,
            stopped: false,
        }
    }

    /// Sets the time of a step. Returns whether it is the first step.
    pub(crate) fn begin_step(&mut self, now: Now) -> bool {
        self.now = now;
        !std::mem::replace(&mut self.started, true)
    }

    pub(crate) fn end_step(&mut self, out: &mut Vec<ControlEffect>) {
        out.append(&mut self.effects);
    }

    /// How this node describes itself to its peers.
    pub(crate) fn own_record(&self) -> PeerRecord {
        PeerRecord {
            descriptor: Descriptor {
                name: self.identity.name.clone(),
                id: self.identity.id,
                zone: self.config.zone.clone(),
                weight: self.config.weight,
            },
            generation: self.identity.generation,
            boot: self.identity.boot,
            internal: self.config.internal,
            client: self.config.client.clone(),
            admin: self.config.admin.clone(),
        }
    }

    /// Whether `at` is less than `micros` ago.
    pub(crate) fn is_within(&self, at: Mono, micros: u64) -> bool {
        self.now.mono.micros_since(at) < micros
    }

    pub(crate) fn is_initial_member(&self, name: &NodeName) -> bool {
        self.config.founders.binary_search(name).is_ok()
    }

    pub(crate) fn arm(&mut self, micros: u64, timer: Timer) {
        self.timers.set(self.now.mono.after_micros(micros), timer);
    }

    /// Arms a timer for `millis` plus a random part of `spread_ms`. Returns when it is due.
    pub(crate) fn arm_jittered(&mut self, millis: u64, spread_ms: u64, timer: Timer) -> Mono {
        let micros = millis * 1000 + self.rng.random_range(0..=spread_ms * 1000);
        self.arm(micros, timer);
        self.now.mono.after_micros(micros)
    }

    pub(crate) fn timers(&self) -> &Timers<Timer> {
        &self.timers
    }

    pub(crate) fn pop_timer(&mut self) -> Option<Timer> {
        self.timers.pop(self.now.mono)
    }

    /// Postpones all timers after a pause, because the peers' replies are still waiting to be read.
    pub(crate) fn skip_pause(&mut self) {
        let late = self.timers.next().map_or(0, |first| self.now.mono.micros_since(first));
        if late > LAG_MAX_MICROS {
            self.timers.delay(late);
            self.traffic.stood_still_ms += late / 1000;
        }
    }

    pub(crate) fn emit(&mut self, effect: ControlEffect) {
        self.effects.push(effect);
    }

    pub(crate) fn persist(&mut self, changes: Vec<Change>, then: Pending) {
        let number = self.persistence.begin(then);
        self.emit(ControlEffect::Persist(number, changes));
    }

    pub(crate) fn log(&mut self, level: Level, line: String) {
        self.emit(ControlEffect::Log(level, line));
    }

    /// Counts a refused peer or message. The warning is rate-limited.
    pub(crate) fn refuse(&mut self, source: &str, why: &str) {
        if self.strangers.refused(source, why, self.now.mono) {
            self.log(Level::Warn, format!("refused {source}: {why}"));
        }
    }

    /// The conditions that were last sent to the workers.
    pub(crate) fn conditions(&self) -> Conditions {
        self.conditions
    }

    pub(crate) fn publish_conditions(&mut self, conditions: Conditions) {
        self.conditions = conditions;
        self.emit(ControlEffect::Conditions(conditions));
    }

    pub(crate) fn drain(&mut self) {
        self.publish_conditions(Conditions { draining: true, ..self.conditions });
    }

    /// Emits an effect that ends the process. The core ignores all later inputs.
    pub(crate) fn stop(&mut self, last: ControlEffect) {
        self.stopped = true;
        self.emit(last);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }
}
