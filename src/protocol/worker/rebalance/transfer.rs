//! Pushes this worker's records and hints to the replicas of a new placement version.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use coterie_base::{Mono, NodeId, Partition};

use super::recipients::{Pushed, awaited};
use crate::defect::SeededDefect;
use crate::ring::{Version, View};
use crate::wire::PlacementTag;
use crate::worker::anti_entropy::{AntiEntropy, MerkleTrees};
use crate::worker::continuation::Goal;
use crate::worker::hinted_handoff::HintedHandoff;
use crate::worker::services::{Context, Target};

/// The most sessions to keep queued: more than can run until the next poll. The limit bounds the
/// partitions that one poll visits.
const QUEUED_MAX: usize = 256;
/// A replica that has deferred its copy, but is needed, is asked again after this long.
const DEFERRED_MS: u64 = 5_000;

/// The components that move data for a transfer.
pub struct Movers<'a> {
    pub anti_entropy: &'a mut AntiEntropy,
    pub trees: &'a MerkleTrees,
    pub hints: &'a mut HintedHandoff,
}

/// A transfer to one placement version.
#[derive(Debug)]
pub struct Transfer {
    to: PlacementTag,
    /// Partitions that are not known to be on all their replicas.
    remaining: BTreeSet<Partition>,
    /// The remaining partitions that a replica of version `to` may lack. The others wait only for older versions.
    uncopied: BTreeSet<Partition>,
    /// Completed sessions, with the node ID that the replica had at the time.
    done: BTreeMap<(Partition, NodeId), Done>,
    /// The next poll continues after this partition.
    cursor: Option<Partition>,
    /// The unreachable replicas that an early copy has left out. `None` if the transfer waits for them.
    skipped: Option<BTreeSet<NodeId>>,
}

#[derive(Clone, Copy, Debug)]
struct Done {
    pushed: Pushed,
    at: Mono,
}

impl Transfer {
    /// Replaces any earlier transfer with one to the live version at index `to`.
    pub fn begin(view: &View, to: usize, movers: &mut Movers<'_>, cx: &mut Context) -> Self {
        // A session from before the last ack may have passed a key that was then written to the old replicas alone.
        movers.anti_entropy.cancel_transfers();
        movers.hints.begin_transfer(cx);
        Self::new(view, to, movers, cx)
    }

    /// A transfer of records to the newest version, which does not wait for unreachable replicas.
    pub fn early(view: &View, movers: &Movers<'_>, cx: &Context) -> Self {
        let newest = view.live().len() - 1;
        Self { skipped: Some(BTreeSet::new()), ..Self::new(view, newest, movers, cx) }
    }

    fn new(view: &View, to: usize, movers: &Movers<'_>, cx: &Context) -> Self {
        let remaining = moving_partitions(view, to, movers.trees, cx);
        let (to, cursor) = (view.live()[to].tag(), first_cursor(view));
        let uncopied = remaining.clone();
        Self { to, remaining, uncopied, done: BTreeMap::new(), cursor, skipped: None }
    }

    pub fn version(&self) -> PlacementTag {
        self.to
    }

    /// The number of partitions that remain.
    pub fn remaining(&self) -> u64 {
        Partition::count_ordinary(&self.remaining) as u64
    }

    /// Whether no partition remains, and no replica was left out.
    pub fn is_complete(&self) -> bool {
        self.remaining.is_empty() && self.skipped.as_ref().is_none_or(BTreeSet::is_empty)
    }

    /// Whether the replicas of its version need nothing more.
    pub fn has_copied(&self) -> bool {
        self.uncopied.is_empty()
    }

    /// Changes whenever a session or a partition is completed.
    pub fn state(&self) -> (usize, usize) {
        (self.done.len(), self.remaining.len())
    }

    /// Visits all partitions again if a replica that was left out has become reachable. Completed
    /// sessions are not repeated.
    pub fn resume_skipped(&mut self, movers: &Movers<'_>, cx: &Context) {
        let is_back = |node: &NodeId| cx.rpc.peers.should_repair(*node, &cx.env);
        if let Some(skipped) = self.skipped.as_mut().filter(|it| it.iter().any(is_back))
            && let Some(view) = cx.env.view()
            && let Some(to) = live_index(view, self.to)
        {
            skipped.clear();
            self.remaining = moving_partitions(view, to, movers.trees, cx);
        }
    }

    /// Requests sessions for as many partitions as the queue has room for. Returns the number of
    /// partitions that remain. `synced` is the version up to which this worker has transferred.
    pub fn poll(&mut self, synced: PlacementTag, movers: &mut Movers<'_>, cx: &mut Context) -> u64 {
        let room = QUEUED_MAX.saturating_sub(movers.anti_entropy.transfers_waiting());
        let after = self.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let batch = self.remaining.range((after, Bound::Unbounded)).take(room);
        let batch: Vec<Partition> = batch.copied().collect();
        if room > 0 {
            self.cursor = batch.last().copied().filter(|_| batch.len() == room);
        }
        for partition in batch {
            self.push(partition, synced, movers, cx);
        }
        self.remaining()
    }

    pub fn mark_done(&mut self, partition: Partition, node: NodeId, pushed: Pushed, cx: &Context) {
        self.done.insert((partition, node), Done { pushed, at: cx.env.now.mono });
    }

    pub fn forget_done(&mut self, partition: Partition) {
        self.done.retain(|(done, _), _| *done != partition);
    }

    /// Requests the sessions that a partition still needs, or marks it as transferred.
    pub fn push(
        &mut self,
        partition: Partition,
        synced: PlacementTag,
        movers: &mut Movers<'_>,
        cx: &mut Context,
    ) {
        if !self.remaining.contains(&partition) {
            return;
        }
        // Acknowledged writes may depend on the lost data, so it is pushed after the rebuild. A full
        // disk cannot rebuild it before the change has ended, and the other replicas push it too.
        let awaits_rebuild = cx.is_any_rebuilding(partition) && !cx.store.is_full;
        // A late copy may hold deleted values, so it must catch up first. Without its Merkle tree, a partition would be
        // read in full here and on every replica, even if most of it was transferred before a restart.
        if awaits_rebuild || cx.gc.is_late(partition) || movers.trees.is_pending(partition) {
            return;
        }
        if movers.trees.is_empty(partition) {
            self.remaining.remove(&partition);
            self.uncopied.remove(&partition);
            return;
        }
        let Some(route) = cx.env.route(partition) else { return };
        let Some(last) = live_index(&route.view, self.to) else { return };
        // Having synced a version implies having synced all older ones.
        let first = live_index(&route.view, synced).map_or(0, |synced| synced + 1);
        let done = |replica: &Target| self.done.get(&(partition, replica.node?)).copied();
        let pushed = |replica: &Target| done(replica).map(|it| it.pushed);
        let awaited = awaited(&route, first..=last, pushed, &cx.env);
        if !awaited.iter().any(|replica| replica.versions.contains(last)) {
            self.uncopied.remove(&partition);
        }
        // An early copy completes the partition without its unreachable replicas, and `resume_skipped` returns to them.
        // An awaited replica that has already answered has deferred its copy, so it is asked again only after a pause.
        let mut is_complete = true;
        for replica in awaited {
            let is_due =
                done(replica).is_none_or(|it| cx.env.now.mono >= it.at.after_millis(DEFERRED_MS));
            match (replica.node, &mut self.skipped) {
                (Some(node), Some(skipped)) if !cx.rpc.peers.should_repair(node, &cx.env) => {
                    skipped.insert(node);
                }
                (Some(node), _) if is_due => {
                    is_complete = false;
                    movers.anti_entropy.request(Goal::Transfer(partition), node, cx);
                }
                _ => is_complete = false,
            }
        }
        if is_complete {
            self.remaining.remove(&partition);
        }
    }
}

/// The index of a version among the live ones, oldest first.
pub fn live_index(view: &View, tag: PlacementTag) -> Option<usize> {
    view.live().iter().map(Version::tag).position(|live| live == tag)
}

/// The partitions that move, and that this node replicates in a version before the one at index `to`.
fn moving_partitions(
    view: &View,
    to: usize,
    trees: &MerkleTrees,
    cx: &Context,
) -> BTreeSet<Partition> {
    let moves = |&partition: &Partition| {
        view.live()[..to].iter().any(|version| version.is_replica(partition))
            && !cx.env.has(SeededDefect::SyncEarly)
            && !view.is_unmoved(partition)
    };
    trees.partitions().iter().copied().filter(moves).collect()
}

/// Several nodes hold the same data. Each starts at a different partition, so that it finds the
/// partitions that the others have already pushed in sync.
fn first_cursor(view: &View) -> Option<Partition> {
    let members = view.oldest().placement.members.len();
    let start = usize::from(view.oldest().my_member()?) * usize::from(view.partitions()) / members;
    u16::try_from(start).ok().map(Partition)
}
