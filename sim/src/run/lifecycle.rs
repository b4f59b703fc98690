//! The end of a run with dead nodes or small disks, after the other faults have stopped.
//!
//! A dead member must be replaced, unless a guard says why not. Then it returns. Nodes with large disks
//! join, and every ring change must end. No disk grows before that, except where the manual says that
//! nothing else helps.

use coterie_base::{Key, NodeName, SmallMap};
use coterie_protocol::control::{Activity, HealingState};
use coterie_protocol::model::{Consistency, Op, majority};
use coterie_protocol::ring::capacity::{DiskUse, low_receivers, sends_to_all};
use coterie_protocol::ring::{Change, LIVE_MAX, Member};
use rand::RngExt;

use super::runner::Runner;
use crate::faults::inject::Fault;
use crate::model::clock::{SECOND, Time};
use crate::model::history::End;
use crate::observer::violation::Check;
use crate::run::script::JUDGE;
use crate::world::state::World;

/// The operator looks at the cluster this often.
const LOOK: Time = 3 * SECOND;
/// Each wait ends within this many looks.
const LOOKS_MAX: usize = 70;
/// After this many looks, the operator acts on a change that waits for a full node.
const STALLED_LOOKS: usize = 10;
/// A guard that has blocked healing for this many looks in a row will keep doing so.
const BLOCKED_LOOKS: usize = 5;
/// Tombstone GC has this long to collect what was deleted while a member was dead.
const COLLECTION: Time = 12 * SECOND;

impl Runner {
    pub(super) fn outlive(&mut self) {
        let Some(lifecycle) = &self.world.lifecycle else { return };
        let (spares, nodes) = (lifecycle.spares, self.world.config.nodes);
        let dead: Vec<usize> =
            lifecycle.held.iter().copied().filter(|at| *at < nodes - spares).collect();
        if !dead.is_empty() {
            self.await_healing(&dead);
            dead.into_iter().for_each(|at| self.world.inflict(&Fault::Return(at)));
        }
        if spares > 0 {
            (nodes - spares..nodes).for_each(|at| self.world.inflict(&Fault::Return(at)));
            self.relieve();
            self.world.enlarge_disks();
        }
        self.world.schedule_operator();
    }

    fn look(&mut self) {
        self.until(self.world.time + self.world.paced(LOOK), |_| false);
        self.world.operate();
    }

    fn await_healing(&mut self, dead: &[usize]) {
        let mut blocked = 0;
        for _ in 0..LOOKS_MAX {
            self.look();
            if dead.iter().all(|at| !self.world.observer.is_member(&self.world.nodes[*at].name)) {
                self.until(self.world.time + self.world.paced(COLLECTION), |_| false);
                return;
            }
            let is_blocked = match self.world.healing_activity() {
                _ if self.world.lacks_majority() => true,
                // With one dead member and no other fault, these guards must not last.
                Some(it) if ["members_down", "heard"].contains(&&*it.guard) => {
                    dead.len() > 1 || self.world.is_removing() || self.world.has_unadmitted_id()
                }
                Some(it) => matches!(it.state, HealingState::Blocked | HealingState::Off),
                None => dead.len() > 1,
            };
            blocked = if is_blocked { blocked + 1 } else { 0 };
            if blocked == BLOCKED_LOOKS {
                return;
            }
        }
        let what = format!("healing of {dead:?} does not end: {:?}", self.world.healing_activity());
        self.world.observer.violate(Check::M, self.world.time, what);
    }

    fn relieve(&mut self) {
        if !self.await_change(World::spares_join) {
            return;
        }
        // In the other runs, the small disks catch up once they have grown.
        let replaces =
            self.world.rng.random_ratio(1, 2) && self.world.small_members_leave().is_some();
        if replaces && self.await_change(World::small_members_leave) {
            self.probe_writes();
        }
    }

    /// Requests a change until `wanted` has nothing more to ask, and waits for the ring to be stable.
    fn await_change(&mut self, wanted: fn(&World) -> Option<Change>) -> bool {
        for looks in 1..=LOOKS_MAX {
            self.look();
            let world = &mut self.world;
            let change = wanted(world);
            if change.is_none() && world.observer.live().len() == 1 {
                return true;
            }
            let is_stalled = looks % STALLED_LOOKS == 0 && world.has_low_receiver();
            let is_hopeless = is_stalled && looks > 2 * STALLED_LOOKS;
            let has_no_version_left = world.observer.live().len() == LIVE_MAX;
            match (change, world.small_members_leave()) {
                _ if is_hopeless && has_no_version_left => world.enlarge_disks(),
                (Some(change), _)
                    if !world.config.auto_join
                        || change.joins.is_empty()
                        || looks > STALLED_LOOKS =>
                {
                    world.command_change(change);
                }
                (None, Some(leave)) if is_hopeless => world.command_change(leave),
                (None, None) if is_hopeless && world.has_too_few_large_disks() => {
                    world.enlarge_disks();
                }
                _ => {}
            }
        }
        let what = format!(
            "a ring change does not end, although nodes with room were added: {:?}",
            self.world.ring_waits()
        );
        self.world.observer.violate(Check::M, self.world.time, what);
        false
    }

    fn probe_writes(&mut self) {
        let nodes: Vec<usize> = (0..self.world.config.nodes).rev().collect();
        for _ in 0..STALLED_LOOKS {
            let Ok(key) = Key::new("relieved") else { return };
            let (write, at) =
                (Op::set(key, "v".into(), Consistency::Quorum), self.world.history.ops.len());
            self.world.submit(JUDGE, write, nodes.clone(), self.world.paced(2 * SECOND));
            self.look();
            if matches!(self.world.history.ops[at].end, Some(End::Written(_))) {
                return;
            }
        }
        let what = "writes fail although every member has room".to_owned();
        self.world.observer.violate(Check::C6, self.world.time, what);
    }
}

impl World {
    /// What a membership coordinator reports.
    fn healing_activity(&self) -> Option<Activity> {
        let mut statuses = self
            .nodes
            .iter()
            .filter_map(|it| Some(it.control()?.healing_status(it.clock.now(self.time))));
        statuses.find_map(|status| status.activity)
    }

    /// Whether too many members are dead, or have lost their disks, for any membership change.
    fn lacks_majority(&self) -> bool {
        let nodes = self.nodes[..self.config.nodes].iter();
        let members: Vec<_> = nodes.filter(|it| self.observer.is_member(&it.name)).collect();
        let controls = members.iter().filter_map(|it| it.control());
        controls.filter(|it| it.conditions().confirmed).count() < majority(members.len())
    }

    /// Whether a member runs with a new node ID that the cluster has not admitted. Its old ID is down.
    fn has_unadmitted_id(&self) -> bool {
        let views: Vec<_> = self.nodes.iter().filter_map(|node| node.control()?.view()).collect();
        self.nodes.iter().filter(|node| node.control().is_some()).any(|node| {
            views.iter().all(|view| view.ids.get(&node.name).is_some_and(|id| *id != node.id))
        })
    }

    /// Whether a member that an operator has removed is still in the ring.
    fn is_removing(&self) -> bool {
        let mut views = self.nodes.iter().filter_map(|node| node.control()?.view());
        views.any(|view| view.members().into_iter().any(|name| view.is_removed(name)))
    }

    fn spares_join(&self) -> Option<Change> {
        let spares = (0..self.config.nodes).filter_map(|at| self.spare_member(at));
        let joins: Vec<Member> =
            spares.filter(|it| self.observer.placement().member(&it.name).is_none()).collect();
        (!joins.is_empty()).then(|| Change { joins, ..Change::default() })
    }

    /// The decommission of all members with small disks, if enough others would remain.
    fn small_members_leave(&self) -> Option<Change> {
        let leaves = self.small_members();
        (!leaves.is_empty() && !self.has_too_few_large_disks())
            .then(|| Change { leaves, ..Change::default() })
    }

    fn has_too_few_large_disks(&self) -> bool {
        let newest = self.observer.placement();
        newest.members.len() - self.small_members().len() < newest.wanted.into()
    }

    fn small_members(&self) -> Vec<NodeName> {
        let names = self.observer.placement().members.iter().map(|member| member.name.clone());
        names.filter(|name| self.nodes[self.names[name]].disk.capacity.is_some()).collect()
    }

    /// Whether some node must send data to a low disk. Each sends from the version that it reads.
    fn has_low_receiver(&self) -> bool {
        let nodes = self.nodes[..self.config.nodes].iter();
        let disks: SmallMap<NodeName, DiskUse> =
            nodes.map(|it| (it.name.clone(), it.disk.usage())).collect();
        let views = self.nodes.iter().filter_map(|node| node.control()?.view());
        let read: Vec<_> = views.map(|view| view.reads().tag()).collect();
        let live = self.observer.live();
        let mut bases = (0..live.len()).filter(|&at| at == 0 || read.contains(&live[at].tag));
        bases.any(|base| {
            (base + 1..live.len()).any(|at| {
                let sends_to_all = sends_to_all(live[base..=at].iter().map(AsRef::as_ref));
                low_receivers(&live[base], &live[at], sends_to_all, &disks).next().is_some()
            })
        })
    }

    fn enlarge_disks(&mut self) {
        self.trace.say(self.time, None, || "all disks are enlarged".into());
        for at in 0..self.config.nodes {
            self.nodes[at].disk.capacity = None;
            self.report_disk(at);
        }
    }
}
