//! The faults, and what each does to the simulated cluster.

use bytes::Bytes;
use coterie_protocol::step::Space;
use rand::RngExt;

use super::sickness::Sickness;
use crate::model::clock::{SECOND, Time};
use crate::model::describe;
use crate::model::disk::DiskWeather;
use crate::model::event::Event;
use crate::model::network::Weather;
use crate::model::place::Place;
use crate::model::ring::Move;
use crate::model::tally::FaultKind;
use crate::world::state::World;

/// After the healing an operator looks so often after the ring, so far apart in the nodes' time.
const OPERATOR_LOOKS: Time = 10;
const OPERATOR_REST: Time = 10 * SECOND;

/// One thing that is done.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    Kill(usize),
    PowerLoss(usize),
    PowerLossOfAll,
    Start(usize),
    Pause(usize),
    /// A pause that also stops both of the node's clocks.
    PauseMachine(usize),
    Resume(usize),
    Cut(Shape, Vec<(usize, usize)>),
    Mend,
    Network(Weather),
    Disk(usize, DiskWeather),
    Full(usize, bool),
    Sick(usize, Sickness),
    Cure(usize),
    WallClock(usize, i64, FaultKind),
    /// Both clocks of a node run faster by so many parts per million, until its next slew.
    Slew(usize, i64),
    Flip(usize),
    Misdirect(usize),
    /// A disk is replaced by one with nothing on it.
    Wipe(usize),
    Snapshot(usize),
    /// The last snapshot of a disk is put back.
    Restore(usize),
    /// A process is started on a copy of a live node's directory.
    Twin(usize),
    /// So many requests reach a node at once.
    Overload(usize, usize),
    /// The ring is to change.
    Ring(Move),
    /// A node no longer holds the feature level down.
    Upgrade(usize),
    /// A node is killed, and stays down until it returns.
    Die(usize),
    Return(usize),
}

/// The shape of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Two sides that do not hear each other.
    Symmetric,
    /// One side hears the other, and not the other way round.
    OneWay,
    /// One node alone.
    Single,
    /// Two sides that only one node connects.
    Bridge,
    /// Any links.
    Ragged,
}

impl Shape {
    /// What a message that such a partition drops counts as.
    fn kind(self) -> FaultKind {
        match self {
            Self::Symmetric => FaultKind::CutSymmetric,
            Self::OneWay => FaultKind::CutOneWay,
            Self::Single => FaultKind::CutSingle,
            Self::Bridge => FaultKind::CutBridge,
            Self::Ragged => FaultKind::CutRagged,
        }
    }
}

impl World {
    /// Something is done to the world.
    pub(crate) fn inflict(&mut self, fault: &Fault) {
        self.trace.event(self.time, 0, b'!', format!("{fault:?}").as_bytes());
        match fault {
            Fault::Kill(node) => self.kill(*node),
            Fault::PowerLoss(node) => self.lose_power(*node),
            Fault::PowerLossOfAll => {
                self.trace.say(self.time, None, || "the power fails everywhere".into());
                (0..self.config.nodes).for_each(|node| self.lose_power(node));
            }
            Fault::Start(node) => self.start(*node),
            Fault::Pause(node) => self.pause(*node),
            Fault::PauseMachine(node) => self.pause_machine(*node),
            Fault::Resume(node) => self.resume(*node),
            Fault::Cut(shape, links) => {
                self.trace.say(self.time, None, || format!("{shape:?} partition: cut {links:?}"));
                self.network.mend();
                self.network.shape = Some(shape.kind());
                links.iter().for_each(|&(from, to)| self.network.set_cut(from, to, true));
            }
            Fault::Mend => {
                self.trace.say(self.time, None, || "all links are restored".into());
                self.network.mend();
            }
            Fault::Network(weather) => {
                self.trace.say(self.time, None, || format!("{weather:?}"));
                self.network.weather = weather.clone();
            }
            Fault::Disk(node, weather) => {
                self.trace.say(self.time, Some(*node), || format!("{weather:?}"));
                self.nodes[*node].disk.weather = weather.clone();
            }
            Fault::Full(node, full) => {
                self.trace.say(self.time, Some(*node), || format!("disk full: {full}"));
                self.nodes[*node].disk.full = *full;
                self.report_disk(*node);
            }
            Fault::WallClock(node, offset, kind) => {
                self.trace.say(self.time, Some(*node), || format!("wall clock off by {offset} ms"));
                self.nodes[*node].clock.set_wall_offset(*offset, Some(*kind));
            }
            Fault::Slew(node, ppm) => self.slew(*node, *ppm),
            Fault::Sick(node, sickness) => self.sicken(*node, *sickness),
            Fault::Cure(node) => {
                self.trace.say(self.time, Some(*node), || "is cured".into());
                self.cure(*node);
            }
            Fault::Flip(node) => self.flip(*node),
            Fault::Misdirect(node) => self.misdirect(*node),
            Fault::Twin(node) => self.start_twin(*node),
            // The clients' part of it is the workload's.
            Fault::Overload(node, count) => {
                self.trace.say(self.time, Some(*node), || format!("{count} requests at once"));
            }
            Fault::Wipe(node) => self.wipe(*node),
            Fault::Snapshot(node) => self.snapshot(*node),
            Fault::Restore(node) => _ = self.restore(*node),
            Fault::Ring(what) => self.move_ring(*what),
            Fault::Upgrade(node) => self.upgrade(*node),
            Fault::Die(node) => {
                self.lifecycle.iter_mut().for_each(|it| _ = it.held.insert(*node));
                self.kill(*node);
            }
            Fault::Return(node) => {
                self.lifecycle.iter_mut().for_each(|it| _ = it.held.remove(node));
                self.start(*node);
            }
        }
    }

    pub(crate) fn slew(&mut self, node: usize, ppm: i64) {
        self.trace.say(self.time, Some(node), || format!("clocks slew by {ppm} ppm"));
        self.nodes[node].clock.slew(self.time, ppm);
        self.arm(node);
    }

    fn pause_machine(&mut self, node: usize) {
        self.pause(node);
        if self.nodes[node].paused {
            self.trace.say(self.time, Some(node), || "its clocks stop".into());
            self.nodes[node].clock.freeze(self.time);
        }
    }

    /// Flips a bit of some record or hint of a node: often of what it has just written.
    fn flip(&mut self, node: usize) {
        let nth = self.rng.random_range(0..1 << 16);
        let (hint, latest) = (self.rng.random_ratio(1, 4), self.rng.random_ratio(1, 2));
        let space = if hint { Space::Hints } else { Space::Records };
        let disk = &mut self.nodes[node].disk;
        let newest = disk.latest().filter(|_| latest && !hint);
        let Some(key) = newest.or_else(|| disk.nth(space, nth)) else { return };
        disk.flip_bit(space, &key, &mut self.rng);
        self.say_damaged(node, space, &key, "a bit flips");
        if !hint {
            self.observer.damage(node, key);
        }
    }

    /// A record of a node is written to the place of another.
    fn misdirect(&mut self, node: usize) {
        if let Some(key) = self.nodes[node].disk.misdirect(&mut self.rng) {
            self.say_damaged(node, Space::Records, &key, "another record is written");
            self.observer.damage(node, key);
        }
    }

    fn say_damaged(&mut self, node: usize, space: Space, key: &Bytes, how: &str) {
        let name = Place::of(space, key).map(|place| describe::key(&place.key));
        let line = || format!("{how} in the place of {} on disk", name.unwrap_or_default());
        self.trace.say(self.time, Some(node), line);
    }

    /// Lets a stalled fsync return.
    pub(crate) fn unstall_disk(&mut self, node: usize) {
        if self.nodes[node].disk.unstall() {
            let life = self.nodes[node].disk_life;
            self.schedule(0, Event::Disk { node, life });
        }
    }

    /// Everything is well again: all nodes run, all links are open, disks and clocks are good.
    pub(crate) fn heal(&mut self) {
        self.trace.say(self.time, None, || "all faults are healed".into());
        self.network.mend();
        self.network.weather = Weather::calm();
        self.end_twin();
        for node in 0..self.config.nodes {
            self.nodes[node].disk.full = false;
            self.report_disk(node);
            self.nodes[node].clock.thaw(self.time);
            self.nodes[node].clock.set_wall_offset(0, None);
            self.nodes[node].clock.undo_slews(self.time);
            self.arm(node);
            self.unstall_disk(node);
            self.cure(node);
            self.resume(node);
            self.start(node);
        }
        if self.lifecycle.is_none() {
            self.schedule_operator();
        }
    }

    /// Some things wait for an operator, and say so.
    pub(crate) fn schedule_operator(&mut self) {
        let looks = if self.config.control { OPERATOR_LOOKS } else { 0 };
        for look in 1..=looks {
            self.schedule(look * self.paced(OPERATOR_REST), Event::Operator);
        }
    }
}
