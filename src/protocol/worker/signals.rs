//! Work that one part of the worker leaves for another. The dispatcher runs it within the same step.

use super::Worker;
use super::anti_entropy::Goal;
use crate::protocol::message::RoundMessage;
use crate::protocol::step::Effect;
use crate::types::{Key, NodeId, Now, Partition, RoundNumber};

/// Something that another part must react to.
#[derive(Debug)]
pub(super) enum Signal {
    HintDropped(NodeId),
    RecordLost(Partition, Key),
    PartitionLost(Partition),
    Orphaned(Partition),
    SessionWanted,
    Synced(Goal, NodeId),
    GcMessage(Partition, RoundMessage),
    GcStateKnown(Partition),
    GcRoundMissed(Partition, RoundNumber),
    Quarantined(Partition),
}

impl Worker {
    /// Runs signals and cell tasks until none is left.
    pub(super) fn settle(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.run_signals(now, out);
        while let Some((id, task)) = self.queued.pop_front() {
            self.open_cell(now, id, task, out);
            self.run_signals(now, out);
        }
    }

    pub(super) fn run_signals(&mut self, now: Now, out: &mut Vec<Effect>) {
        while let Some(signal) = self.signals.pop_front() {
            match signal {
                Signal::HintDropped(node) => self.compare_for_a_hint(now, node),
                Signal::RecordLost(partition, key) => {
                    self.bring_anew(partition);
                    self.start_rebuild(now, partition, &key, out);
                }
                Signal::PartitionLost(partition) => {
                    self.abandon_rebuilds(partition);
                    self.bring_anew(partition);
                    self.doubt_tree(now, partition);
                    self.rebuild_lost(now, out);
                }
                Signal::Orphaned(partition) => self.leave_partition(now, partition),
                Signal::SessionWanted => self.sync_more(now, out),
                Signal::Synced(Goal::Rebuild(partition), node) => {
                    self.lost_merged(partition, node, out);
                }
                Signal::Synced(Goal::Transfer(partition), node) => self.brought(partition, node),
                Signal::Synced(Goal::Compare(_), _) => {}
                Signal::GcMessage(partition, message) => {
                    if let Some(me) = self.view.as_ref().map(|view| view.me) {
                        self.round_heard(now, me, partition, message, out);
                    }
                }
                Signal::GcStateKnown(partition) => {
                    if self.is_lost(partition) {
                        self.rebuild_partition(partition, out);
                    }
                }
                Signal::GcRoundMissed(partition, round) => self.date_back(partition, round),
                Signal::Quarantined(partition) => self.forget_tree(partition),
            }
        }
    }
}
