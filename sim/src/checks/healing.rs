//! Healing acts only while one member is down, and fences it only after the copy.

use coterie_base::{Key, NodeName, Partition, SmallMap};
use coterie_protocol::control::{HealingState, HealingStep, healing_step};
use coterie_protocol::model::{Record, majority};
use coterie_protocol::step::Space;

use crate::model::clock::{SECOND, Time};
use crate::model::describe;
use crate::model::disk::Applied;
use crate::model::node::held_at;
use crate::model::place::Place;
use crate::observer::violation::Check;
use crate::world::state::World;

/// Every report of a process that has been gone for this long is outdated.
const NOTICED: Time = 13 * SECOND;

impl World {
    /// A membership coordinator must not start to replace a member while a second one is dead.
    pub(crate) fn check_guards(&mut self, at: usize) {
        let node = &self.nodes[at];
        let Some((control, process)) = node.control().zip(node.process.as_ref()) else { return };
        let activity = control.healing_status(node.clock.now(self.time)).activity;
        if !activity
            .is_some_and(|it| matches!(it.state, HealingState::Copying | HealingState::Removing))
        {
            self.healing.acting.take_if(|(node, _)| *node == at);
            return;
        }
        if self.healing.acting.replace((at, process.number)) == Some((at, process.number)) {
            return;
        }
        let is_dead = |(other, since): (&usize, &Time)| {
            let other = &self.nodes[*other];
            let is_member = control.view().is_some_and(|view| view.members().contains(&other.name));
            is_member && other.process.is_none() && self.time - since > self.paced(NOTICED)
        };
        let dead = self.healing.stopped.iter().filter(|it| is_dead(*it)).count();
        if dead > 1 {
            let what = format!("node-{at} replaces a member while {dead} members are dead");
            self.observer.violate(Check::M, self.time, what);
        }
    }

    /// Follows the membership log, as it first becomes durable anywhere.
    pub(crate) fn check_healing(&mut self, Applied { change, .. }: &Applied) {
        let Some((number, name, step)) = healing_step(change) else { return };
        let Some(&dead) = self.names.get(&name).filter(|_| number > self.healing.last_entry) else {
            return;
        };
        self.healing.last_entry = number;
        match step {
            HealingStep::Out => {
                self.healing.taken_out += 1;
                let mut records = self.shared_records(dead);
                // The copy of a member that was leaving began earlier. A write since then has gone to
                // the new replicas too, and like any write needs only a majority of them.
                if let Some(earlier) = self.healing.before_leave.get(&name) {
                    records.retain(|id, _| {
                        earlier.contains(id) || !self.is_on_new_majority(id.0, &id.1)
                    });
                }
                self.healing.to_copy.insert(name, records);
            }
            HealingStep::Removed => {
                self.healing.removed += 1;
                // A placement version that only the fenced member holds never takes effect.
                self.view_lost(dead);
                self.check_copies(&name);
                self.observer.disk_lost(dead);
            }
        }
    }

    /// Notes the existing keys for each member that the newest version has just left out.
    pub(crate) fn note_leavers(&mut self) {
        let (live, newest) = (self.observer.live().to_vec(), self.observer.placement().clone());
        self.healing.before_leave.retain(|name, _| newest.member(name).is_none());
        for name in live.iter().flat_map(|it| &it.members).map(|it| &it.name) {
            if newest.member(name).is_none()
                && !self.healing.before_leave.contains_key(name)
                && let Some(&at) = self.names.get(name)
            {
                let keys = self.surviving_records(at).into_keys().collect();
                self.healing.before_leave.insert(name.clone(), keys);
            }
        }
    }

    /// What the surviving replicas of a member's partitions hold, in both key spaces.
    fn shared_records(&self, dead: usize) -> SmallMap<(Partition, Key), Record> {
        let mut records = self.surviving_records(dead);
        records.retain(|(partition, _), _| self.is_oldest_replica(dead, *partition));
        records
    }

    /// What the replicas of all partitions hold, without one member.
    fn surviving_records(&self, dead: usize) -> SmallMap<(Partition, Key), Record> {
        let mut records = SmallMap::new();
        for at in (0..self.config.nodes).filter(|at| *at != dead) {
            for (key, stored) in self.nodes[at].disk.entries(Space::Records) {
                if let Some(place) = Place::of(Space::Records, key)
                    && self.is_oldest_replica(at, place.partition)
                    && let Some(record) = place.open(stored)
                {
                    records.insert((place.partition, place.key), record);
                }
            }
        }
        records
    }

    fn is_oldest_replica(&self, at: usize, partition: Partition) -> bool {
        let oldest = &self.observer.live()[0];
        oldest
            .member(&self.nodes[at].name)
            .is_some_and(|it| oldest.replicas(partition).contains(&it))
    }

    fn is_on_new_majority(&self, partition: Partition, key: &Key) -> bool {
        let newest = self.observer.placement();
        let place = Place { hint_for: None, partition, key: key.clone() };
        let node = |at: &u16| &self.nodes[self.names[&newest.members[usize::from(*at)].name]];
        let replicas = newest.replicas(partition);
        let holders = replicas.iter().filter(|at| held_at(node(at), &place).is_some());
        holders.count() >= majority(replicas.len())
    }

    /// Each replica that takes a removed member's place must have something of every such key.
    fn check_copies(&mut self, name: &NodeName) {
        let records = self.healing.to_copy.remove(name).unwrap_or_default();
        let (oldest, newest) = (self.observer.live()[0].clone(), self.observer.placement().clone());
        if self.observer.has_lost_data_besides(self.names[name]) {
            return;
        }
        for ((partition, key), record) in records {
            let names = |version: &coterie_protocol::ring::Placement| -> Vec<NodeName> {
                let replicas = version.replicas(partition).iter();
                replicas.map(|at| version.members[usize::from(*at)].name.clone()).collect()
            };
            let (before, place) = (names(&oldest), Place { hint_for: None, partition, key });
            let is_missing = |replica: &NodeName| {
                let is_empty = || held_at(&self.nodes[self.names[replica]], &place).is_none();
                replica == name || !before.contains(replica) && is_empty()
            };
            let may_be_collected = self.observer.collected.has(&place.key);
            if let Some(replica) =
                names(&newest).into_iter().find(is_missing).filter(|_| !may_be_collected)
            {
                let (key, record) = (describe::key(&place.key), describe::record(&record));
                let what =
                    format!("{name} was fenced before {record} of {key} was copied to {replica}");
                return self.observer.violate(Check::M, self.time, what);
            }
        }
    }
}
