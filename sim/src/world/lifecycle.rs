//! What the driver of a real node does for disk space and healing: it collects reports, and offers the
//! writes of a quarantined disk.

use bytes::Bytes;
use coterie_protocol::control::{Control, Departure, NodeReport, goes_on_as};
use coterie_protocol::ring::Member;
use coterie_protocol::step::{Space, Ticket};
use coterie_protocol::worker::{LateOutcome, Selection, WorkerInput};

use super::state::World;
use crate::model::clock::SECOND;
use crate::model::node::SimNode;

impl World {
    /// Keeps a removed node's disk for late delivery.
    pub(super) fn quarantine_disk(&mut self, at: usize, meta: &[(Bytes, Bytes)]) {
        let node = &self.nodes[at];
        // An ID that was never admitted has taken no writes.
        let mut controls = self.nodes.iter().filter_map(SimNode::control);
        let was_member =
            controls.any(|it| it.departure_of(node.id).is_some()) || goes_on_as(meta).is_none();
        let Some(lifecycle) = &mut self.lifecycle else { return };
        lifecycle.hosts.get_mut(&at).into_iter().for_each(|host| host.has_past = true);
        if was_member {
            lifecycle.returning.entry(at).or_default().disks.push((node.id, node.disk.copy()));
        }
    }

    pub(crate) fn is_delivering(&self, at: usize) -> bool {
        let returning = self.lifecycle.as_ref().and_then(|it| it.returning.get(&at));
        returning.is_some_and(|it| !it.disks.is_empty() || !it.writes.is_empty())
    }

    /// What a spare is configured to become: a heavy member, in the next zone if the ring has zones.
    pub(crate) fn spare_member(&self, at: usize) -> Option<Member> {
        let spares = self.config.nodes - self.lifecycle.as_ref()?.spares..self.config.nodes;
        let zone = self.observer.bootstrapped().members[at % 3].zone.clone();
        spares.contains(&at).then(|| Member { name: self.nodes[at].name.clone(), zone, weight: 8 })
    }

    pub(crate) fn is_held(&self, at: usize) -> bool {
        self.lifecycle.as_ref().is_some_and(|it| it.held.contains(&at))
    }

    /// Runs a driver's periodic work, about once a second.
    pub(super) fn drive_lifecycle(&mut self, at: usize) {
        let (now, second) = (self.time, self.paced(SECOND));
        let Some(lifecycle) = &mut self.lifecycle else { return };
        if lifecycle.last_turn.get(&at).is_some_and(|last| now < last + second) {
            return;
        }
        lifecycle.last_turn.insert(at, now);
        if self.nodes[at].control().is_some_and(Control::needs_node_reports) {
            self.collect_reports(at);
        }
        self.select_late_writes(at);
        self.offer_late_writes(at);
    }

    /// Gives a node the reports of all nodes that it can reach.
    pub(super) fn collect_reports(&mut self, at: usize) {
        let answers = |other: &usize| {
            *other == at || self.nodes[*other].is_live() && self.network.is_open(at, *other)
        };
        let reports = (0..self.config.nodes).filter(answers).filter_map(|other| {
            let node = &self.nodes[other];
            Some((node.id, self.report_of(node, self.is_delivering(other))?))
        });
        let (reports, began) = (reports.collect(), self.nodes[at].clock.now(self.time).mono);
        if let Some(control) = self.nodes[at].control_mut() {
            control.on_node_reports(began, reports);
        }
    }

    pub(crate) fn report_of(&self, node: &SimNode, holds_join: bool) -> Option<NodeReport> {
        let (control, workers) = (node.control()?, &node.process.as_ref()?.workers);
        let copied = workers[0].copied_version();
        Some(NodeReport {
            disk: Some(node.disk.usage()),
            is_in_sync: control.conditions().confirmed
                && workers.iter().all(|it| it.serves() && it.incomplete_partitions().is_empty()),
            silent: control.silent_members(node.clock.now(self.time)),
            copied: copied.filter(|_| workers.iter().all(|it| it.copied_version() == copied)),
            holds_join,
            // A decommissioned node that starts again stands for one whose directory was emptied.
            joins_by_itself: true,
        })
    }

    fn select_late_writes(&mut self, at: usize) {
        let node = &self.nodes[at];
        let returning = self.lifecycle.as_mut().and_then(|it| it.returning.get_mut(&at));
        let Some((control, returning)) = node.control().zip(returning) else { return };
        let Some(departure) = returning.disks.last().and_then(|(id, _)| control.departure_of(*id))
        else {
            return;
        };
        let Some((id, disk)) = returning.disks.pop() else { return };
        if departure == Departure::HandedOff {
            return;
        }
        let meta = disk.entries(Space::Meta).map(|(key, value)| (key.clone(), value.clone()));
        let is_read = |key: &Bytes| Selection::META_PREFIXES.iter().any(|it| key.starts_with(it));
        let meta: Vec<_> = meta.filter(|(key, _)| is_read(key)).collect();
        let mut selection = Selection::new(&meta, disk.clock(), departure);
        let hints = disk.entries(Space::Hints);
        let mut writes: Vec<_> =
            hints.filter_map(|(key, it)| selection.hint(key, it.clone())).collect();
        let records = disk.entries(Space::Records);
        writes.extend(records.filter_map(|(key, it)| selection.record(key, it.clone())));
        for write in writes {
            returning.last_ticket += 1;
            returning.writes.insert(Ticket(returning.last_ticket), (write, None));
        }
        if matches!(departure, Departure::Healed { .. }) {
            returning.kept.push((id, disk));
        }
    }

    fn offer_late_writes(&mut self, at: usize) {
        let process = self.nodes[at].process.as_ref().map(|process| process.number);
        let Some(returning) = self.lifecycle.as_mut().and_then(|it| it.returning.get_mut(&at))
        else {
            return;
        };
        let mut offers = Vec::new();
        for (ticket, (write, offered_by)) in &mut returning.writes {
            if std::mem::replace(offered_by, process) != process {
                offers.push((*ticket, Box::new(write.clone())));
            }
        }
        for (ticket, write) in offers {
            self.feed(
                at,
                write.partition.worker(self.config.workers),
                WorkerInput::Late(ticket, write),
            );
        }
    }

    pub(super) fn on_late_reply(&mut self, at: usize, ticket: Ticket, outcome: LateOutcome) {
        let Some(lifecycle) = &mut self.lifecycle else { return };
        let writes = &mut lifecycle.returning.entry(at).or_default().writes;
        let Some((write, _)) = writes.remove(&ticket) else { return };
        self.trace
            .say(self.time, Some(at), || format!("late write of {:?}: {outcome:?}", write.key));
        let record = write.record.open(write.partition, &write.key).unwrap_or_default();
        match outcome {
            LateOutcome::Delivered => {
                lifecycle.delivered += 1;
                // Replicas without the key need not store a record that has expired.
                if record.visible(self.nodes[at].clock.wall(self.time)).is_empty() {
                    self.observer.keep_for_operator(&write.key, &record);
                }
            }
            LateOutcome::Retry => _ = writes.insert(ticket, (write, None)),
            LateOutcome::Refused => {
                lifecycle.refused += 1;
                self.observer.keep_for_operator(&write.key, &record);
            }
        }
    }
}
