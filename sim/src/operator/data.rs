//! The data that a cluster must keep, and the requests that show whether it works.

use bytes::Bytes;
use coterie_base::{Key, Partition};
use coterie_protocol::model::register::{Operation, RegisterKey, Request, Write};
use coterie_protocol::model::{Consistency, Op};
use coterie_protocol::step::Space;

use super::cluster::Cluster;
use crate::model::clock::{SECOND, Time};
use crate::model::history::End;
use crate::model::node::held_at;
use crate::model::place::Place;

/// The default request timeout.
const TIMEOUT: Time = 5 * SECOND;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);
/// The keys and registers that are written once, and those that probes overwrite.
const DATA: &str = "data";
const PROBE: &str = "probe";

impl Cluster {
    pub(super) fn write_data(&mut self) -> Result<(), String> {
        self.write(DATA, Consistency::All)?;
        self.probe()?;
        self.run(SECOND)
    }

    /// Writes a key and a register in every partition.
    pub(super) fn probe(&mut self) -> Result<(), String> {
        self.write(PROBE, Consistency::Quorum)
    }

    fn write(&mut self, prefix: &str, consistency: Consistency) -> Result<(), String> {
        let through = self.any_ready_member().ok_or("no member is ready")?;
        let first = self.world.history.ops.len();
        for place in self.places(prefix) {
            let write = Op { strict: true, ..Op::set(place.key, VALUE, consistency) };
            self.world.submit(0, write, vec![through], self.world.paced(TIMEOUT));
        }
        let write = Write::Set { kind: 0, value: VALUE, ttl_ms: None, keep_ttl: false };
        let registers = self.call_registers(through, prefix, &Operation::Write(write, None));
        while self.world.history.ops[first..].iter().any(|op| op.end.is_none())
            && self.world.next(Time::MAX).is_some()
        {}
        match self.world.history.ops[first..]
            .iter()
            .find(|op| !matches!(op.end, Some(End::Written(_))))
        {
            Some(op) => Err(format!("a write through node-{through} fails: {:?}", op.end)),
            None => registers.map(drop),
        }
    }

    /// Calls one register of every partition, and returns the values in the answers.
    fn call_registers(
        &mut self,
        through: usize,
        prefix: &str,
        operation: &Operation,
    ) -> Result<Vec<Bytes>, String> {
        let (first, world) = (self.world.history.registers.len(), &mut self.world);
        let partitions = world.config.partitions;
        for partition in 0..partitions {
            let mut keys = names(prefix).filter_map(|name| RegisterKey::new(name.as_bytes()));
            if let Some(key) = keys.find(|key| key.partition(partitions).ordinary().0 == partition)
            {
                world.call_register(through, Request::new(key, operation.clone()), TIMEOUT);
            }
        }
        while world.history.registers[first..].iter().any(|call| call.end.is_none())
            && world.next(Time::MAX).is_some()
        {}
        let answers = world.history.registers[first..].iter().map(|call| match &call.end {
            Some((_, Some(Ok(answer)))) => Ok(answer.value.clone()),
            end => Err(format!("a register call through node-{through} fails: {end:?}")),
        });
        answers.collect()
    }

    /// One key of every partition.
    fn places(&self, prefix: &str) -> Vec<Place> {
        let partitions = self.world.config.partitions;
        let place = |partition| {
            let mut keys = names(prefix).filter_map(|name| Key::new(name).ok());
            Some(Place {
                hint_for: None,
                partition,
                key: keys.find(|key| key.partition(partitions) == partition)?,
            })
        };
        (0..partitions).map(Partition).filter_map(place).collect()
    }

    /// Every key is on all its replicas. After an accepted loss, it may be on none.
    pub(super) fn check_copies(&self) -> Result<(), String> {
        let ring = self.world.observer.placement();
        if ring.replicas < ring.wanted {
            return Err(format!(
                "status says OK, but N is {} and not {}",
                ring.replicas, ring.wanted
            ));
        }
        for place in self.places(DATA) {
            let copies = self.copies(&place);
            if copies < usize::from(ring.replicas)
                && (copies > 0 || !self.world.observer.has_accepted_loss)
            {
                return Err(format!("status says OK, but {:?} has {copies} copies", place.key));
            }
        }
        Ok(())
    }

    fn copies(&self, place: &Place) -> usize {
        let replicas = self.world.observer.replicas(place.partition);
        replicas
            .iter()
            .filter(|name| held_at(&self.world.nodes[self.world.names[*name]], place).is_some())
            .count()
    }

    pub(super) fn check_registers(&mut self) -> Result<(), String> {
        let through = self.any_ready_member().ok_or("no member is ready")?;
        let values = self.call_registers(through, DATA, &Operation::Get)?;
        if !self.world.observer.has_accepted_loss && values.iter().any(|value| *value != VALUE) {
            return Err("a register was lost".to_owned());
        }
        Ok(())
    }

    /// In a healthy cluster, a returned node deletes its old engine unless its control core objects.
    pub(super) fn check_deleted_engines(&self) -> Result<(), String> {
        for (at, returning) in self.world.lifecycle.iter().flat_map(|it| &it.returning) {
            let Some(control) = self.world.nodes[*at].control() else { continue };
            for (_, disk) in returning.kept.iter().filter(|(id, _)| !control.may_need_data_of(*id))
            {
                let mut held = disk
                    .entries(Space::Records)
                    .filter_map(|(key, _)| Place::of(Space::Records, key));
                let is_data = |it: &Place| {
                    it.key.bytes().windows(DATA.len()).any(|part| part == DATA.as_bytes())
                };
                if let Some(place) = held.find(|it| is_data(it) && self.copies(it) == 0) {
                    return Err(format!("node-{at} deletes the last copy of {:?}", place.key));
                }
            }
        }
        Ok(())
    }
}

fn names(prefix: &str) -> impl Iterator<Item = String> {
    (0..u32::MAX).map(move |number| format!("{prefix}/{number}"))
}
