//! What tells a node's workers of the cluster: the real control core, or an oracle.
//!
//! The oracle is for scripts and for part of the seeds: it knows the placement from the beginning
//! and sees the truth about who can be reached, late. A kill is noticed at once by a broken
//! connection; a cut link, a stopped process or a power loss only after some seconds.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Boot, Generation, NodeId, SmallMap, Stamp};
use coterie_protocol::control::{
    Control, ControlConfig, ControlEffect, ControlInput, Identity, Traces,
};
use coterie_protocol::ring::View;
use coterie_protocol::step::{Conditions, Reach, Space};
use coterie_protocol::wire::FeatureLevel;
use coterie_protocol::worker::WorkerInput;
use rand::RngExt;

use super::state::World;
use crate::model::brain::{Brain, Mind, Oracle};
use crate::model::clock::Time;
use crate::model::disk::Source;
use crate::model::event::{Event, News};
use crate::model::network::Fate;
use crate::model::node::SimNode;
use crate::observer::violation::Check;

/// The name of every simulated cluster.
const CLUSTER: &str = "sim";
/// How often a process looks around.
const LOOK: Time = 500_000;
/// A peer that has been out of reach for so many looks counts as unreachable.
const LOOKS_MAX: u32 = 6;

impl World {
    /// A process has started: it learns of the cluster.
    pub(crate) fn brain_started(&mut self, at: usize, seed: u64) {
        let Some(boot) = self.nodes[at].process.as_ref().map(|process| process.number) else {
            return;
        };
        if self.config.control {
            return self.start_control(at, boot, seed);
        }
        let ready = self.rng.random_range(1_000..300_000) / self.config.pace;
        self.schedule(ready, Event::News { node: at, boot, news: News::View });
        self.schedule(ready + 1, Event::News { node: at, boot, news: News::Look });
    }

    fn start_control(&mut self, at: usize, number: u64, seed: u64) {
        let now = self.nodes[at].clock.now(self.time);
        let members = &self.nodes[..self.config.nodes];
        let founders = members[..self.config.founders].iter();
        let founders: Vec<_> = founders.map(|node| node.name.clone()).collect();
        let host = self.lifecycle.as_ref().and_then(|it| it.hosts.get(&at)).cloned();
        let all = || members.iter().map(|node| node.address).collect();
        let seeds: Vec<SocketAddr> = host.as_ref().map_or_else(all, |it| it.seeds.clone());
        let placement = self.observer.bootstrapped();
        let spare = host.as_ref().map(|it| it.member.clone()).or_else(|| self.spare_member(at));
        let member =
            placement.members.iter().find(|m| m.name == self.nodes[at].name).or(spare.as_ref());
        let (zone, weight) = member.map_or((String::new(), 1), |m| (m.zone.clone(), m.weight));
        let node = &self.nodes[at];
        let config = ControlConfig {
            cluster_name: CLUSTER.into(),
            zone,
            weight,
            internal: node.address,
            client: format!("{}:0", node.address.ip()),
            admin: format!("{}:0", node.address.ip()),
            founders,
            automatic_bootstrap: false,
            replicas: placement.wanted,
            partitions: placement.partitions,
            skew_ms_max: self.config.tuning.skew_ms_max,
            auto_join: self.config.auto_join,
            settle_ms: 2_000,
            supported_level: FeatureLevel::NEWEST,
        };
        let boot = node.process.as_ref().map_or(Boot(0), |process| process.boot);
        let identity = Identity {
            id: node.id,
            name: node.name.clone(),
            generation: Generation(node.generation),
            boot,
            recovered: node.disk.number(),
        };
        let durable =
            node.disk.entries(Space::Meta).filter(|(key, _)| key.starts_with(b"control/"));
        let durable = durable.map(|(key, value)| (key.clone(), value.clone())).collect();
        let made = Control::new(config, identity, durable, seed, now);
        let made = made.map(|mut control| {
            self.config.defect.into_iter().for_each(|defect| control.seed_defect(defect));
            control
        });
        let mut control = match made {
            Ok(control) => control,
            Err(error) => {
                let what = format!("node-{at} cannot start: {error}");
                return self.observer.violate(Check::M, self.time, what);
            }
        };
        if let Some(limit) = self.level_limit(at) {
            control.limit_feature_level(limit);
        }
        control.configure_recovery(self.admin_commands.consent.clone());
        if host.is_some_and(|it| it.has_past) {
            control.note_past(Traces { was_resized: true, ..Traces::default() });
        }
        if let Some(lifecycle) = &self.lifecycle {
            control.configure_healing(lifecycle.heal_after_ms);
            lifecycle.gc_pause_ms.into_iter().for_each(|pause| control.set_gc_pause(pause));
        }
        let mind = Mind {
            control,
            connect: BTreeSet::new(),
            dialled: SmallMap::new(),
            streams: SmallMap::new(),
            synced: SmallMap::new(),
        };
        if let Some(process) = &mut self.nodes[at].process {
            process.brain = Brain::Mind(Box::new(mind));
        }
        self.control(at, ControlInput::Seeds(seeds));
        self.init(at);
        let soon = self.rng.random_range(1_000..20_000) / self.config.pace;
        self.schedule(soon, Event::Dial { node: at, boot: number });
        self.settle(at);
    }

    /// Gives a replacement node the reports of the peers that it can reach, if it asks for them.
    pub(crate) fn report_rebuilds(&mut self, at: usize) {
        let mind = self.nodes[at].process.as_ref().and_then(|process| process.brain.mind());
        if !mind.is_some_and(|mind| mind.control.needs_rebuild_reports()) {
            return;
        }
        let (name, mut in_sync) = (self.nodes[at].name.clone(), BTreeSet::new());
        for (other, node) in self.nodes.iter_mut().enumerate() {
            let answers = node.is_live() && self.network.is_open(at, other);
            let Some(process) = node.process.as_mut().filter(|_| answers) else { continue };
            let mut workers = process.workers.iter_mut();
            if workers.all(|it| it.serves() && !it.repair_report().waits_for.contains_key(&name)) {
                in_sync.insert(node.id);
            }
        }
        if let Some(mind) = self.nodes[at].process.as_mut().and_then(|it| it.brain.mind_mut()) {
            mind.control.on_rebuild_reports(in_sync);
        }
    }

    /// Carries out one effect of a control core.
    pub(crate) fn carry_control(&mut self, at: usize, effect: ControlEffect) {
        self.trace.control_effect(self.time, at, &effect);
        match effect {
            ControlEffect::SendDatagram(to, bytes) => self.send_datagram(at, to, &bytes),
            ControlEffect::Send(to, bytes) => self.say_control(at, to, bytes),
            ControlEffect::Connect(addresses) => {
                let process = self.nodes[at].process.as_mut();
                if let Some(mind) = process.and_then(|process| process.brain.mind_mut()) {
                    mind.connect = addresses;
                }
            }
            ControlEffect::Accept(conn, peer) => self.accept_stream(at, conn, peer),
            ControlEffect::Reject(conn, reason) => self.reject_stream(conn, reason),
            ControlEffect::Persist(number, changes) => {
                self.commit(at, Source::Control(number), changes, Stamp::default());
            }
            ControlEffect::Note(changes) => {
                self.commit(at, Source::Note, changes, Stamp::default());
            }
            ControlEffect::View(view) => {
                let number = view.newest().tag().number;
                self.trace.say(self.time, Some(at), || format!("holds placement {number}"));
                if !self.is_twin(at) {
                    self.view_seen(at, &view);
                }
                if let Some(process) = &mut self.nodes[at].process {
                    process.view = Some(view.clone());
                }
                self.feed_all(at, &WorkerInput::View(view));
            }
            ControlEffect::Reachability(peer, reach) => {
                let other = self.ids.get(&peer).copied();
                self.trace.say(self.time, Some(at), || format!("sees that {other:?} {reach}"));
                self.feed_all(at, &WorkerInput::Reachability(peer, reach));
            }
            ControlEffect::Conditions(conditions) => {
                self.trace.say(self.time, Some(at), || format!("{conditions:?}"));
                if conditions.confirmed {
                    self.note_confirmed(at);
                }
                self.feed_all(at, &WorkerInput::Conditions(conditions));
            }
            ControlEffect::Log(_, line) => self.trace.say(self.time, Some(at), || line),
            ControlEffect::ComeBack(_) | ControlEffect::Stop(_) if self.is_twin(at) => {
                self.twin_stops();
            }
            ControlEffect::ComeBack(why) => self.come_back(at, &why),
            ControlEffect::Decommissioned(why) => self.decommissioned(at, why),
            ControlEffect::Answer(command, answer) => {
                self.trace
                    .say(self.time, Some(at), || format!("replies to {command:?}: {answer:?}"));
                self.command_answered(command, answer.as_ref().err());
            }
            ControlEffect::Stop(why) => {
                // A lost disk goes on as another, and a copied directory is gone: nothing justifies it.
                let what = format!("node-{at} stops itself: {why}");
                self.observer.violate(Check::M, self.time, what);
                self.kill(at);
            }
        }
    }

    fn send_datagram(&mut self, from: usize, to: SocketAddr, bytes: &Bytes) {
        let Some(to) = self.nodes.iter().position(|node| node.address == to) else { return };
        let source = self.nodes[from].address;
        self.sent.count(bytes);
        for fate in self.network.fates(self.time, from, to, &mut self.rng) {
            let (after, bytes) = match fate {
                Fate::Arrives(after) => (after, bytes.clone()),
                // Nothing but the core's own checks stands between the network and gossip.
                Fate::Damaged(after) => (after, self.damage_bytes(bytes)),
            };
            self.schedule(after, Event::Datagram { to, source, bytes });
        }
    }

    /// A datagram arrives.
    pub(crate) fn datagram(&mut self, to: usize, source: SocketAddr, bytes: Bytes) {
        self.trace.event(self.time, to, b'd', &bytes);
        let line = || format!("← {source} datagram of {} bytes", bytes.len());
        self.trace.say(self.time, Some(to), line);
        self.control(to, ControlInput::Datagram(source, bytes));
        self.settle(to);
    }

    /// A process hears of the cluster.
    pub(crate) fn news(&mut self, at: usize, boot: u64, news: News) {
        let Some(process) = &mut self.nodes[at].process else { return };
        if process.number != boot {
            return;
        }
        match news {
            News::View => {
                let view = self.view_of(at);
                if let Some(process) = &mut self.nodes[at].process {
                    process.view = Some(view.clone());
                }
                self.feed_all(at, &WorkerInput::View(view));
            }
            News::Conditions(conditions) => {
                if let Some(oracle) = process.brain.oracle_mut() {
                    oracle.conditions = conditions;
                }
                self.trace.say(self.time, Some(at), || format!("{conditions:?}"));
                self.feed_all(at, &WorkerInput::Conditions(conditions));
            }
            News::Reachability(peer, reach) => self.tell_reachability(at, peer, reach),
            News::Look => self.look(at, boot),
        }
        self.settle(at);
    }

    fn view_of(&self, at: usize) -> Arc<View> {
        self.oracle_view(at, self.observer.bootstrapped().cluster_id(CLUSTER))
    }

    fn tell_reachability(&mut self, at: usize, peer: NodeId, reach: Reach) {
        let Some(&other) = self.ids.get(&peer) else { return };
        let Some(process) = &mut self.nodes[at].process else { return };
        let Some(oracle) = process.brain.oracle_mut() else { return };
        oracle.reach[other] = reach;
        oracle.missed[other] = 0;
        self.trace.say(self.time, Some(at), || format!("hears that node-{other} {reach}"));
        self.feed_all(at, &WorkerInput::Reachability(peer, reach));
    }

    /// A worker has found a peer silent, or answering again.
    pub(crate) fn found_reachable(&mut self, at: usize, peer: NodeId, up: bool) {
        if self.config.control {
            self.control(at, ControlInput::Answering(peer, up));
        } else {
            let reach = if up { Reach::Answers } else { Reach::Silent };
            self.tell_reachability(at, peer, reach);
        }
    }

    /// Compares what is believed with what is so.
    fn look(&mut self, at: usize, boot: u64) {
        for other in 0..self.nodes.len() {
            if other == at {
                continue;
            }
            let so = self.nodes[other].is_live() && self.network.is_open(at, other);
            let Some(process) = &mut self.nodes[at].process else { return };
            let Some(oracle) = process.brain.oracle_mut() else { return };
            let reach = if so { Reach::Answers } else { Reach::Away };
            if oracle.reach[other] == reach {
                oracle.missed[other] = 0;
                continue;
            }
            oracle.missed[other] += 1;
            if so || oracle.missed[other] >= LOOKS_MAX {
                let peer = self.nodes[other].id;
                self.tell_reachability(at, peer, reach);
            }
        }
        let Some(Brain::Oracle(oracle)) = self.nodes[at].process.as_ref().map(|p| &p.brain) else {
            return;
        };
        let conditions = self.conditions_of(at, oracle);
        if oracle.conditions != conditions {
            self.schedule(0, Event::News { node: at, boot, news: News::Conditions(conditions) });
        }
        self.schedule(self.paced(LOOK), Event::News { node: at, boot, news: News::Look });
    }

    /// What the control core would conclude from what a majority says.
    fn conditions_of(&self, at: usize, oracle: &Oracle) -> Conditions {
        let majority = self.nodes.len() / 2 + 1;
        let met = 1 + oracle.reach.iter().filter(|reach| reach.answers()).count();
        let own = self.nodes[at].clock.wall_offset_ms();
        let limit = self.config.tuning.skew_ms_max;
        let far = |other: &&SimNode| other.clock.wall_offset_ms().abs_diff(own) > limit;
        Conditions {
            confirmed: oracle.conditions.confirmed || met >= majority,
            clock_suspect: self.nodes.iter().filter(far).count() >= majority,
            draining: false,
        }
    }

    /// A process is gone and its kernel has closed its connections: whoever can be told, hears it.
    pub(crate) fn peer_broke(&mut self, at: usize, process: u64) {
        if self.config.control {
            return self.break_streams(at, process);
        }
        let peer = self.nodes[at].id;
        for other in 0..self.nodes.len() {
            let Some(boot) = self.nodes[other].process.as_ref().map(|process| process.number)
            else {
                continue;
            };
            if !self.network.is_cut(at, other) {
                let after = self.network.latency(at, other, &mut self.rng);
                let news = News::Reachability(peer, Reach::Away);
                self.schedule(after, Event::News { node: other, boot, news });
            }
        }
    }
}
