//! Decides whether a late replica's record may be deleted although no successor of it is known.
//!
//! Such a record is a ghost or a last copy, and looks the same either way. It is a ghost if the other
//! replicas hold every write that was acknowledged with it:
//!
//! - Every one of them answers, is confirmed, has reached the missed round and is rebuilding nothing.
//! - Every one of them is a *witness*: its copy does not derive from this replica's quarantined one. A
//!   replica that was rebuilt or filled since then lacks whatever only this one had.

use std::collections::BTreeSet;

use coterie_base::{NodeId, Partition, RoundNumber};

use super::job::Outcome;
use crate::model::ScanFilter;
use crate::wire::{PeerMessage, ScanAnswer, ScanRequest};
use crate::worker::continuation::{Purpose, QuarantineJob};
use crate::worker::services::{Context, RecordId};

/// The replicas that had a newer copy when this process quarantined a partition. They are not stored,
/// so after a restart there are witnesses only if the cluster has never lost another disk.
#[derive(Debug, Default)]
pub struct Witnesses(BTreeSet<(Partition, RoundNumber, NodeId)>);

/// A minimal scan on every other replica. A replica answers a scan only if it is rebuilding nothing in the partition.
#[derive(Debug)]
pub struct Probe {
    missed: RoundNumber,
    view_epoch: u64,
    unanswered: usize,
    has_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    Pending,
    Found,
    Lacking,
}

impl Witnesses {
    pub fn add(&mut self, partition: Partition, missed: RoundNumber, replicas: &[NodeId]) {
        self.0.extend(replicas.iter().map(|&replica| (partition, missed, replica)));
    }
}

impl Probe {
    /// Asks about the partition of `id`. Returns `None` if there cannot be evidence now.
    pub fn start(
        job: QuarantineJob,
        id: &RecordId,
        missed: RoundNumber,
        witnesses: &Witnesses,
        cx: &mut Context,
    ) -> Option<Self> {
        let partition = id.partition;
        let route = cx.env.route(partition)?;
        // Each lost disk leaves a fenced node ID. If the only one is this node's former ID, no other replica has
        // replaced its disk, so all are witnesses.
        let own_predecessors = usize::from(route.view.is_replacement || route.view.has_past);
        let is_only_loss = route.view.fenced.len() <= own_predecessors;
        let is_witness = |node| is_only_loss || witnesses.0.contains(&(partition, missed, node));
        // During a ring change, a replica that is still being filled answers too.
        let may_find = route.view.is_member()
            && !route.view.is_changing()
            && cx.env.conditions.confirmed
            && cx.rpc.peers.should_ask_all(route.others())
            && route.others().next().is_some()
            && route.others().flatten().all(is_witness);
        if !may_find {
            return None;
        }
        for node in route.others().flatten() {
            let (after, filter) = (id.key.bytes().clone(), ScanFilter::default());
            let scan = |call| PeerMessage::Scan(ScanRequest { call, after, bytes_max: 1, filter });
            cx.rpc.call(node, Purpose::Quarantine(job), partition, None, scan, &mut cx.env);
        }
        let unanswered = route.others().count();
        Some(Self { missed, view_epoch: cx.env.view_epoch(), unanswered, has_failed: false })
    }

    /// One of the calls has ended.
    pub fn on_call_ended(&mut self, outcome: &Outcome, cx: &Context) -> Evidence {
        self.unanswered -= 1;
        // One replica that is silent, unconfirmed or late is enough: this record could be the last copy of a write.
        self.has_failed |= !matches!(
            outcome,
            Outcome::Probed(sender, ScanAnswer::Page { round, .. })
                if sender.confirmed && *round >= self.missed
        );
        if self.unanswered > 0 {
            Evidence::Pending
        } else if self.has_failed || self.view_epoch != cx.env.view_epoch() {
            Evidence::Lacking
        } else {
            Evidence::Found
        }
    }
}
