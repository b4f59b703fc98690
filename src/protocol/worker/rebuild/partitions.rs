//! Rebuilds whole partitions through anti-entropy sessions.
//!
//! The sources are the replicas of all live placement versions, under their current node IDs. A
//! fenced node is not a source, and its replacement must be asked again.
//!
//! The first replica is asked for everything. With the others, Merkle trees are compared if both
//! are known. A tree covers every reported commit, and therefore every write that its replica has
//! acknowledged. The local tree was read from the store after the loss.
//!
//! A rebuild sends the loss notice, merges every other replica, and then removes the partition's lost marker.
//! While the notice cannot be delivered, the reachable replicas are merged all the same. The
//! rebuild starts over once it is delivered, and whenever the live placement versions change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use coterie_base::{NodeId, Partition, RoundNumber, SmallMap};

use super::notice::LossNotice;
use crate::step::{Change, Page};
use crate::stored::lost::{LossMarker, unmark};
use crate::worker::anti_entropy::{AntiEntropy, MerkleTrees};
use crate::worker::continuation::{Goal, Purpose, RebuildId, Timer, Waiter};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{BACKGROUND_TIMEOUT, Context};

/// Loss notices in flight at a time. A new node needs thousands, and a busy node that sent them all
/// at once would not get to their answers before they timed out.
const NOTICES_MAX: usize = 64;

/// Drives the rebuild of every lost partition.
#[derive(Debug, Default)]
pub struct PartitionRebuild {
    /// Rebuilt partitions whose markers are being removed.
    unmarking: BTreeSet<Partition>,
    is_timer_armed: bool,
    /// The loss notice of each partition.
    notices: BTreeMap<Partition, Notice>,
    /// The partitions whose notices wait to be sent, in order.
    queue: VecDeque<Partition>,
    /// The notices that wait for answers.
    in_flight: SmallMap<RebuildId, LossNotice>,
    last_notice: u64,
}

#[derive(Debug)]
enum Notice {
    Queued(LossNotice),
    InFlight(RebuildId),
    /// Some members have yet to answer. The next rebuild pass calls them.
    Incomplete(LossNotice),
    Delivered,
}

impl PartitionRebuild {
    /// Loads a page of lost-partition markers at startup.
    pub fn load(prefix: &[u8], page: &Page, cx: &mut Context) {
        for (partition, mark) in cx.env.entries(prefix, page) {
            // A marker of an ordinary partition covers its register partition too. `Moving` is a loss whose quarantine
            // was interrupted. `Elsewhere` says that no data is missing, and only the GC state must be learned again.
            let mark = LossMarker::read(&mark);
            for partition in [partition, partition.registers()] {
                match mark {
                    LossMarker::Elsewhere => cx.losses.note_forgotten_rounds(partition),
                    LossMarker::Lost | LossMarker::Moving(_) => cx.losses.note_lost(partition),
                }
            }
            if let LossMarker::Moving(number) = mark {
                cx.gc.mark_late(partition, number);
            }
        }
    }

    /// Advances every lost partition, and tries again later while any is left.
    pub fn start_all(&mut self, sync: &mut AntiEntropy, trees: &mut MerkleTrees, cx: &mut Context) {
        if cx.env.view().is_none() {
            return;
        }
        for partition in cx.losses.partitions() {
            self.start(partition, sync, trees, cx);
        }
        if cx.losses.count() > 0 {
            self.retry_later(cx);
        }
    }

    pub fn on_timer(&mut self, sync: &mut AntiEntropy, trees: &mut MerkleTrees, cx: &mut Context) {
        self.is_timer_armed = false;
        self.start_all(sync, trees, cx);
    }

    /// The live placement versions have changed. A record may have moved from a replica that has not
    /// been merged, and is no longer a source, to one that has.
    pub fn restart_all(
        &mut self,
        sync: &mut AntiEntropy,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        sync.cancel_rebuilds();
        self.notices.clear();
        self.queue.clear();
        for partition in cx.losses.partitions() {
            cx.losses.forget_merged(partition);
        }
        self.start_all(sync, trees, cx);
    }

    /// A partition has been lost, perhaps in the middle of its rebuild.
    pub fn on_lost(&mut self, partition: Partition, sync: &mut AntiEntropy) {
        sync.cancel_rebuild(partition);
        self.notices.remove(&partition);
    }

    /// The disk is full, so the rebuild starts over only at the next pass.
    pub fn on_deferred(&mut self, partition: Partition, sync: &mut AntiEntropy, cx: &mut Context) {
        self.on_lost(partition, sync);
        self.retry_later(cx);
    }

    /// Sends the loss notice, or else requests the sessions that remain. Nothing is fetched before
    /// the partition's GC state is known, or while its copy is being quarantined.
    pub fn start(
        &mut self,
        partition: Partition,
        sync: &mut AntiEntropy,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        if cx.gc.is_late(partition) {
            return;
        }
        // `None` means that this node has nothing to rebuild, usually because it is no longer a replica.
        if unmerged(partition, cx).is_none() {
            self.skip(partition, sync, cx);
        } else if self.is_rebuilt(partition, cx) {
            self.complete(partition, sync, trees, cx);
        } else if !cx.lacks_gc_state(partition) {
            let new = || Notice::Incomplete(LossNotice::default());
            let state = self.notices.entry(partition).or_insert_with(new);
            match state {
                Notice::Incomplete(notice) => {
                    *state = Notice::Queued(mem::take(notice));
                    self.queue.push_back(partition);
                    self.send_notices(sync, cx);
                }
                Notice::Queued(_) | Notice::InFlight(_) => {}
                Notice::Delivered => request_sessions(partition, sync, cx),
            }
        }
    }

    /// A member has answered a loss notice, or has failed to.
    pub fn on_notice_ended(
        &mut self,
        partition: Partition,
        id: RebuildId,
        answered_by: Option<NodeId>,
        sync: &mut AntiEntropy,
        cx: &mut Context,
    ) {
        if self.in_flight.get_mut(&id).is_some_and(|notice| notice.on_call_ended(answered_by))
            && let Some(notice) = self.in_flight.remove(&id)
        {
            // If the partition was lost again meanwhile, the answers are about the earlier loss and do not count.
            if matches!(self.notices.get(&partition), Some(Notice::InFlight(it)) if *it == id) {
                self.fetch_after(notice, partition, sync, cx);
            }
            self.send_notices(sync, cx);
        }
    }

    /// Everything that `node` held of a partition has been merged, and is durable.
    pub fn on_replica_merged(
        &mut self,
        partition: Partition,
        node: NodeId,
        sync: &mut AntiEntropy,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        // A quarantine in progress also removes what was just merged.
        if !cx.gc.is_late(partition)
            && cx.losses.note_merged(partition, node)
            && self.is_rebuilt(partition, cx)
        {
            self.complete(partition, sync, trees, cx);
        }
    }

    /// The commit that removes a partition's marker has ended. If the store refused it, the
    /// partition is rebuilt again, and the disk may have room by then.
    pub fn on_unmarked(&mut self, partition: Partition, durable: bool, cx: &mut Context) {
        self.unmarking.remove(&partition);
        if durable {
            // A rolled-back copy reports no GC state until now, so a replica that was rebuilt from it
            // sooner has not learned which rounds it has missed.
            let restored = cx.env.view().filter(|view| view.has_past);
            for node in restored.map_or_default(|view| view.other_replicas(partition)) {
                cx.notify_if_behind(node, partition, RoundNumber::default());
            }
            // Operators see one partition for both key spaces.
            let arc = partition.ordinary();
            if ![arc, arc.registers()]
                .into_iter()
                .any(|it| cx.losses.is_lost(it) || self.is_unmarking(it))
            {
                cx.env.stats.partitions_rebuilt += 1;
                let remaining = self.remaining(cx);
                cx.env.event(WorkerEvent::PartitionRebuilt(arc, remaining));
            }
        } else {
            cx.losses.note_lost(partition);
            self.retry_later(cx);
        }
    }

    /// Whether the removal of a partition's marker is not durable yet.
    pub fn is_unmarking(&self, partition: Partition) -> bool {
        self.unmarking.contains(&partition)
    }

    pub fn unmarking(&self) -> impl Iterator<Item = Partition> {
        self.unmarking.iter().copied()
    }

    /// The number of partitions that are lost or still marked as lost, in either key space.
    pub fn remaining(&self, cx: &Context) -> usize {
        let is_lost =
            |arc: &Partition| cx.losses.is_lost(*arc) || cx.losses.is_lost(arc.registers());
        let unmarking = self.unmarking.iter().map(|it| it.ordinary());
        let unmarking: BTreeSet<_> = unmarking.filter(|arc| !is_lost(arc)).collect();
        cx.losses.count() + unmarking.len()
    }

    /// Sends queued notices while there is room.
    fn send_notices(&mut self, sync: &mut AntiEntropy, cx: &mut Context) {
        while self.in_flight.len() < NOTICES_MAX
            && let Some(partition) = self.queue.pop_front()
        {
            let Some(Notice::Queued(notice)) = self.notices.get_mut(&partition) else { continue };
            let mut notice = mem::take(notice);
            self.last_notice += 1;
            let id = RebuildId(self.last_notice);
            let purpose = || Purpose::LossNotice(partition, id);
            let route = cx.env.route(partition);
            if route.is_some_and(|route| notice.send(&route, BACKGROUND_TIMEOUT, purpose, cx)) {
                self.in_flight.insert(id, notice);
                self.notices.insert(partition, Notice::InFlight(id));
            } else {
                self.fetch_after(notice, partition, sync, cx);
            }
        }
    }

    /// Fetches from the reachable replicas, and starts over if the notice is now delivered.
    fn fetch_after(
        &mut self,
        notice: LossNotice,
        partition: Partition,
        sync: &mut AntiEntropy,
        cx: &mut Context,
    ) {
        if cx.env.route(partition).is_some_and(|route| notice.is_delivered(&route, cx)) {
            self.notices.insert(partition, Notice::Delivered);
            // An earlier fetch may have missed a write that was acknowledged with the lost copy, so it does not count.
            sync.cancel_running_rebuild(partition);
            cx.losses.forget_merged(partition);
        } else {
            self.notices.insert(partition, Notice::Incomplete(notice));
        }
        request_sessions(partition, sync, cx);
    }

    /// Whether every other replica, if there is any, has been merged since the loss notice.
    fn is_rebuilt(&self, partition: Partition, cx: &mut Context) -> bool {
        let is_alone = cx.env.route(partition).is_some_and(|route| route.others().count() == 0);
        (is_alone || matches!(self.notices.get(&partition), Some(Notice::Delivered)))
            && unmerged(partition, cx).is_some_and(|nodes| nodes.is_empty())
    }

    fn complete(
        &mut self,
        partition: Partition,
        sync: &mut AntiEntropy,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        if self.stop(partition, sync, cx) {
            cx.losses.clear_forgotten_rounds(partition);
            // The tree that was saved before the loss must never be loaded.
            let changes = vec![unmark(partition), trees.mark_dirty(partition, &mut cx.env)];
            Self::commit_marker(partition, changes, cx);
        }
    }

    /// Ends the rebuild of a partition that this node does not replicate. A non-member keeps its
    /// markers, because it may yet replace a member whose partitions it does not know.
    fn skip(&mut self, partition: Partition, sync: &mut AntiEntropy, cx: &mut Context) {
        let Some(view) = cx.env.view().filter(|view| view.is_member()) else { return };
        let has_past = view.has_past;
        if cx.env.route(partition).is_some() && self.stop(partition, sync, cx) {
            // A rolled-back disk may have forgotten GC rounds. The marker makes it ask for them, even after a restart.
            let change = if has_past {
                cx.losses.note_forgotten_rounds(partition);
                LossMarker::Elsewhere.set(partition)
            } else {
                unmark(partition)
            };
            Self::commit_marker(partition, vec![change], cx);
        }
    }

    /// Commits the removal of a marker. An ordinary partition's marker also covers its register partition, which
    /// gets its own in the same commit if it still needs one. Otherwise a restart would count it as complete.
    fn commit_marker(partition: Partition, mut changes: Vec<Change>, cx: &mut Context) {
        let registers = partition.registers();
        // A quarantine has stored a marker of its own.
        if partition != registers && !cx.gc.is_quarantined(registers) {
            if cx.losses.is_lost(registers) {
                changes.push(LossMarker::Lost.set(registers));
            } else if cx.losses.has_forgotten_rounds(registers) {
                changes.push(LossMarker::Elsewhere.set(registers));
            }
        }
        cx.store.commit(changes, Waiter::PartitionRebuilt(partition), &mut cx.env);
    }

    /// Stops fetching a partition. Returns whether it was lost, and so has a marker to remove.
    fn stop(&mut self, partition: Partition, sync: &mut AntiEntropy, cx: &mut Context) -> bool {
        let was_lost = cx.losses.clear_partition(partition);
        if was_lost {
            sync.cancel_rebuild(partition);
            self.notices.remove(&partition);
            self.unmarking.insert(partition);
        }
        was_lost
    }

    fn retry_later(&mut self, cx: &mut Context) {
        if !self.is_timer_armed {
            self.is_timer_armed = true;
            cx.env.retry(Timer::RebuildPartitions);
        }
    }
}

/// The number of partitions that wait for a rebuild. A non-member rebuilds nothing.
pub fn partitions_rebuilding(rebuild: &PartitionRebuild, cx: &Context) -> u64 {
    let rebuilds = cx.env.view().is_none_or(|view| view.is_member());
    if rebuilds { rebuild.remaining(cx) as u64 } else { 0 }
}

/// The ordinary partitions that wait for a rebuild, or whose register partitions do.
pub fn lost_arcs(cx: &Context) -> BTreeSet<Partition> {
    cx.losses.partitions().into_iter().map(Partition::ordinary).collect()
}

fn request_sessions(partition: Partition, sync: &mut AntiEntropy, cx: &mut Context) {
    if cx.gc.is_late(partition) {
        return;
    }
    for node in unmerged(partition, cx).into_iter().flatten().flatten() {
        sync.request(Goal::Rebuild(partition), node, cx);
    }
}

/// The replicas that have not been merged into a lost partition, each with its node ID if that is
/// known. Returns `None` if this node is not a replica.
fn unmerged(partition: Partition, cx: &mut Context) -> Option<Vec<Option<NodeId>>> {
    let route = cx.env.route(partition)?;
    let merged = cx.losses.merged(partition).filter(|_| route.own_target.is_some())?;
    Some(route.others().filter(|node| node.is_none_or(|node| !merged.contains(&node))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::services::testing::node_id;

    #[test]
    fn a_partition_is_lost_until_every_replica_is_merged_and_its_marker_is_removed() {
        let (cx, partition) = (&mut Context::for_test(3), Partition(5));
        let (sync, trees) = (&mut AntiEntropy::default(), &mut MerkleTrees::new(&cx.env));
        let mut rebuild = PartitionRebuild::default();
        rebuild.notices.insert(partition, Notice::Delivered);
        cx.partition_lost(partition);
        rebuild.on_replica_merged(partition, node_id(1), sync, trees, cx);
        cx.partition_lost(partition);
        rebuild.on_replica_merged(partition, node_id(2), sync, trees, cx);
        assert!(cx.losses.is_lost(partition), "the second loss voids the first merge");
        rebuild.on_replica_merged(partition, node_id(1), sync, trees, cx);
        assert!(!cx.losses.is_lost(partition));
        rebuild.on_unmarked(partition, false, cx);
        assert!(cx.losses.is_lost(partition), "the marker is still on disk");
    }

    #[test]
    fn only_what_is_merged_after_the_loss_notice_counts() {
        let (cx, partition) = (&mut Context::for_test(3), Partition(5));
        let (sync, trees) = (&mut AntiEntropy::default(), &mut MerkleTrees::new(&cx.env));
        let mut rebuild = PartitionRebuild::default();
        cx.partition_lost(partition);
        for (id, answers) in [(1, vec![Some(1), None]), (2, vec![Some(2)])] {
            rebuild.start(partition, sync, trees, cx);
            for answer in answers {
                rebuild.on_notice_ended(partition, RebuildId(id), answer.map(node_id), sync, cx);
            }
            for node in [1, 2] {
                assert!(cx.losses.is_lost(partition));
                rebuild.on_replica_merged(partition, node_id(node), sync, trees, cx);
            }
        }
        assert!(!cx.losses.is_lost(partition));
    }
}
