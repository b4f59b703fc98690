//! Checks that the largest values cross the slowest link, and cross it about once.
//!
//! One node is behind links of 1, 5 or 25 Mbit/s, and the nodes have production timers. A seed draws one kind
//! of work, which must end within a time that follows from its size.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{Key, RequestId};
use coterie_protocol::model::register::{Operation, RegisterKey, Request, Write};
use coterie_protocol::model::{Action, Consistency, Op};
use coterie_protocol::step::{Space, Tuning};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::faults::inject::Fault;
use super::model::clock::{SECOND, Time};
use super::model::history::End;
use super::model::place::Place;
use super::model::ring::Move;
use super::report::totals::Totals;
use super::run::draw::RunConfig;
use super::run::script::Script;
use super::world::state::{World, WorldConfig};

/// In bytes a second.
const BANDWIDTHS: [u64; 3] = [125_000, 625_000, 3_125_000];
/// The default `limits.value_bytes`, and almost the default `limits.record_bytes`.
const SIZES: [usize; 2] = [1 << 20, (8 << 20) - (64 << 10)];
const BOOTSTRAP: Time = 8 * SECOND;
/// What the work may take besides the time of its bytes.
const SLACK: Time = 40 * SECOND;
/// The deadline of a request.
const TIMEOUT: Time = 600 * SECOND;
/// The links may carry this many tenths of the copies that the work needs.
const OVERHEAD_TENTHS: u64 = 13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Hints,
    Rebuild,
    CorruptRecords,
    Join,
    Replication,
    Forwarding,
    Registers,
}

pub(super) struct SlowLink {
    world: World,
    work: Work,
    /// The node behind the slow links.
    far: usize,
    bandwidth: u64,
    value: Bytes,
    keys: BTreeSet<Key>,
}

impl Work {
    const ALL: [(Self, &str); 7] = [
        (Self::Hints, "hints"),
        (Self::Rebuild, "rebuilds"),
        (Self::CorruptRecords, "corrupt records"),
        (Self::Join, "joins"),
        (Self::Replication, "replication"),
        (Self::Forwarding, "forwarding"),
        (Self::Registers, "registers"),
    ];

    fn of(seed: u64) -> (Self, &'static str) {
        Self::ALL[usize::try_from(seed % 7).expect("it is below seven")]
    }

    /// How many copies of each value must cross the slow links.
    fn copies(self) -> u64 {
        match self {
            Self::Hints | Self::Rebuild | Self::Replication => 1,
            // Every other replica is asked, because any may have the newest write. A forward that
            // finds the link idle arrives too late to start, and is sent once more.
            Self::CorruptRecords | Self::Forwarding => 2,
            // Each old replica sends what the new one lacks. A proposer gets the value, perhaps
            // twice, and sends it to the two others.
            Self::Join | Self::Registers => 3,
        }
    }
}

impl SlowLink {
    pub(super) fn draw(seed: u64, options: &RunConfig) -> Self {
        let (mut rng, work) = (ChaCha8Rng::seed_from_u64(seed ^ 0xba4d), Work::of(seed).0);
        let nodes = if matches!(work, Work::Join | Work::Forwarding) { 4 } else { 3 };
        let mut world = World::new(WorldConfig {
            founders: if work == Work::Join { 3 } else { nodes },
            workers: 1 << rng.random_range(0..3),
            level_limit: options.level_limit(seed),
            defect: options.defect,
            // A cached copy would hide a corrupt one.
            tuning: Tuning { recent_bytes_max: 0, ..Tuning::default() },
            ..WorldConfig::new(seed, nodes, options.trace)
        });
        (0..nodes).for_each(|node| world.start(node));
        world.begin_streams();
        let far = if work == Work::Join { 3 } else { rng.random_range(0..nodes) };
        let bandwidth = BANDWIDTHS[rng.random_range(0..BANDWIDTHS.len())];
        let is_largest = rng.random_ratio(1, 4) && work != Work::Registers;
        let count = if is_largest { 2 } else { rng.random_range(2..=6) };
        let is_wanted = |key: &Key| {
            let replicas = world.observer.replicas(key.partition(world.config.partitions));
            work != Work::Forwarding || !replicas.contains(&world.nodes[far].name)
        };
        let keys = (0..1_000).filter_map(|number| Key::new(format!("k{seed}/{number}")).ok());
        let keys = keys.filter(is_wanted).take(count).collect();
        let value = vec![b'v'; SIZES[usize::from(is_largest)]].into();
        Self { world, work, far, bandwidth, value, keys }
    }

    /// A node with fast links.
    fn near(&self) -> usize {
        (self.far + 1) % self.world.config.nodes
    }

    fn pass(&mut self, time: Time) {
        let until = self.world.time + time;
        while self.world.next(until).is_some() {}
    }

    fn bytes(&self) -> u64 {
        (self.keys.len() * self.value.len()) as u64 * self.work.copies()
    }

    fn wait(&mut self, what: &str, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let limit = SLACK + 2 * self.bytes() * SECOND / self.bandwidth;
        let until = self.world.time + limit;
        while !done(self) {
            if self.world.time >= until {
                return Err(format!(
                    "no progress on a slow link: {what} after {} s",
                    limit / SECOND
                ));
            }
            self.pass(SECOND / 2);
        }
        Ok(())
    }

    /// Writes all keys at once.
    fn write(&mut self, via: usize, consistency: Consistency) -> Result<(), String> {
        for (number, key) in (1..=u8::MAX).zip(self.keys.clone()) {
            let mut op = Op::set(key, self.value.clone(), consistency);
            // Only a write with a request ID may be forwarded twice.
            if let Action::Put(put) = &mut op.action {
                put.request = Some(RequestId([number; 16]));
            }
            self.world.submit(0, op, vec![via], TIMEOUT);
        }
        self.wait("a write is not acknowledged", |it| {
            it.world.history.ops.iter().all(|op| matches!(op.end, Some(End::Written(_))))
        })
    }

    /// Writes one register after the other, while the far node is needed for every quorum.
    fn write_registers(&mut self) -> Result<(), String> {
        for key in self.keys.clone() {
            let key = RegisterKey::new(key.bytes()).expect("the name is short");
            let set =
                Write::Set { kind: 0, value: self.value.clone(), ttl_ms: None, keep_ttl: false };
            let request = Request::new(key, Operation::Write(set, None));
            let call = self.world.call_register(self.near(), request, TIMEOUT);
            self.wait("a register is not written", |it| {
                matches!(it.world.history.registers[call].end, Some((_, Some(Ok(_)))))
            })?;
        }
        Ok(())
    }

    /// Corrupts the far node's copies, and has it find them.
    fn corrupt(&mut self) {
        for key in self.keys.clone() {
            let partition = key.partition(self.world.config.partitions);
            let stored = Place { hint_for: None, partition, key: key.clone() }.stored_key();
            self.world.nodes[self.far].disk.flip_bit(Space::Records, &stored, &mut self.world.rng);
            self.world.observer.damage(self.far, stored);
            self.world.submit(0, Op::get(key, Consistency::All), vec![self.near()], TIMEOUT);
        }
    }

    /// What happens while the links are still fast.
    fn prepare(&mut self) -> Result<(), String> {
        self.pass(BOOTSTRAP);
        match self.work {
            Work::Hints => {
                self.world.kill(self.far);
                self.pass(SECOND);
                self.write(self.near(), Consistency::Quorum)?;
            }
            Work::Rebuild | Work::CorruptRecords | Work::Join => {
                self.write(self.near(), Consistency::All)?;
            }
            Work::Registers => self.world.kill((self.far + 2) % 3),
            Work::Replication | Work::Forwarding => {}
        }
        self.pass(2 * SECOND);
        Ok(())
    }

    fn is_settled(&self) -> bool {
        let world = &self.world;
        let has_keys = |key| world.copies(key).homes.iter().all(|(_, copy)| copy.has_value());
        world.hints_left() == 0 && world.reports_in_sync() && self.keys.iter().all(has_keys)
    }
}

impl Script for SlowLink {
    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn faults(&self) -> (usize, String) {
        let Self { work, far, bandwidth, value, keys, .. } = self;
        let (count, bytes) = (keys.len(), value.len());
        (
            0,
            format!(
                "{work:?} of {count} × {bytes} bytes, node-{far} at {bandwidth} bytes a second"
            ),
        )
    }

    fn play(&mut self, _: &RunConfig, totals: &mut Totals) -> Result<(), String> {
        totals.cover(Work::of(self.world.config.seed).1);
        self.prepare()?;
        self.world.network.bad_links[self.far].bandwidth = Some(self.bandwidth);
        match self.work {
            Work::Hints => self.world.start(self.far),
            Work::Rebuild => {
                self.world.inflict(&Fault::Wipe(self.far));
                self.world.start(self.far);
            }
            Work::CorruptRecords => self.corrupt(),
            Work::Join => self.world.inflict(&Fault::Ring(Move::Join(self.far))),
            Work::Replication => self.write(self.near(), Consistency::All)?,
            Work::Forwarding => self.write(self.far, Consistency::Quorum)?,
            Work::Registers => self.write_registers()?,
        }
        if self.work != Work::Registers {
            self.pass(5 * SECOND);
            self.wait("the replicas are not in sync", Self::is_settled)?;
        }
        // A comparison by a third replica cannot know that a client's write is on its way.
        let compared = if self.work == Work::Replication { self.world.exchanged() } else { 0 };
        let needed = self.bytes() + compared * self.value.len() as u64;
        let carried = self.world.network.carried_slowly;
        if carried * 10 > needed * OVERHEAD_TENTHS {
            return Err(format!("a transfer was repeated: {carried} bytes were sent for {needed}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use coterie_protocol::defect::SeededDefect;

    use crate::batch::assert_hold;
    use crate::presets::run;
    use crate::{Preset, RunConfig};

    #[test]
    fn every_kind_of_work_gets_through_a_slow_link() {
        assert_eq!(assert_hold(0..14, Preset::Bandwidth).covered.len(), 7);
    }

    #[test]
    fn a_comparison_leaves_a_lost_partition_to_its_rebuild() {
        for seed in [15, 43] {
            assert_hold(seed..seed + 1, Preset::Bandwidth);
        }
    }

    #[test]
    fn a_comparison_with_a_third_replica_waits_for_the_records_that_are_on_their_way() {
        for seed in [22_000_006, 22_000_073] {
            assert_hold(seed..seed + 1, Preset::Bandwidth);
        }
    }

    #[test]
    fn timeouts_that_ignore_a_busy_link_are_caught() {
        let options = RunConfig::of(Preset::Bandwidth, Some(SeededDefect::BusyLinkIgnored));
        for text in ["a transfer was repeated", "no progress on a slow link"] {
            let catches =
                |seed| run(seed, &options).0.violations.iter().any(|it| it.what.contains(text));
            assert!((0..100).any(catches), "no seed reports: {text}");
        }
    }
}
