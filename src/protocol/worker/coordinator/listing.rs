//! A listing: the first keys of a range, from the name indexes of all members. A scan in key order uses it.
//!
//! Each worker lists its own partitions, and asks every member once. If the answer shows that the member has more
//! workers than this node, its other workers are asked too. A partition is *covered* once R of its replicas have
//! answered for it, and the listing ends as soon as all are.
//!
//! It never fails. The scan reads a partition that is not covered, and that read reports missing replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use coterie_base::{LANES, Mono, NodeId, Partition, SmallMap};

use crate::defect::SeededDefect;
use crate::model::{Listing, NamePage, NameQuery, PartitionSet, RangeScan};
use crate::ring::View;
use crate::step::Ticket;
use crate::timers::TimerKey;
use crate::wire::{ListAnswer, PeerMessage, PlacementTag};
use crate::worker::continuation::{OpId, Purpose, Sender, Timer};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::{Context, Env};

/// The most bytes of names that all members together may send. A scan is charged for them.
const ANSWER_BYTES: u32 = 768 << 10;

/// The listings in progress: at most one for each scan that the node serves. An event for one that has ended is
/// ignored.
#[derive(Debug, Default)]
pub struct Listings {
    running: BTreeMap<OpId, Running>,
    last_op: u64,
}

#[derive(Debug)]
struct Running {
    op: OpId,
    ticket: Ticket,
    timer: TimerKey,
    deadline: Mono,
    scan: RangeScan,
    /// The view whose replicas count.
    view: Arc<View>,
    /// The partitions that are not covered yet, each with how many more replicas it needs.
    open: Vec<(Partition, usize)>,
    /// The partitions that each member has been counted for. After a restart, another of its workers may answer for the
    /// same partition, and must not count again.
    counted: SmallMap<NodeId, PartitionSet>,
    /// The answers that are awaited, including the local one.
    pending: usize,
    listing: Listing,
}

impl Listings {
    /// Asks the other members. If it returns the listing and its lane, the caller must read the local index.
    pub fn start(
        &mut self,
        ticket: Ticket,
        query: &NameQuery,
        deadline: Mono,
        cx: &mut Context,
    ) -> Option<(OpId, Partition)> {
        let view = cx.env.view().cloned();
        let own = view.iter().flat_map(|view| 0..view.partitions()).map(Partition);
        let own: Vec<Partition> = own.filter(|&it| cx.env.owns(it)).collect();
        let (Some(view), Some(&first)) = (view, own.first()) else {
            cx.env.emit(WorkerEffect::ListReply(ticket, Box::default()));
            return None;
        };
        let lane = if query.registers { first.registers() } else { first };
        let is_defective = cx.env.has(SeededDefect::ScanFirstReplica);
        let replicas = |it| if is_defective { 1 } else { view.reads().replicas(it).len() };
        let open = own.into_iter().map(|it| (it, query.consistency.of(replicas(it)))).collect();
        let share = ANSWER_BYTES / u32::try_from(view.ids.len().max(1)).unwrap_or(u32::MAX);
        self.last_op += 1;
        let op = OpId(self.last_op);
        let mut running = Running {
            op,
            ticket,
            timer: cx.env.timers.set(deadline, Timer::List(op)),
            deadline,
            scan: RangeScan { bytes_max: query.scan.bytes_max.min(share), ..query.scan.clone() },
            view: view.clone(),
            open,
            counted: SmallMap::new(),
            pending: 1,
            listing: Listing::default(),
        };
        let members = view.reads().placement.members.iter();
        let members = members.filter_map(|member| view.ids.get(&member.name).copied());
        for node in cx.rpc.peers.to_ask(members).collect::<Vec<_>>() {
            running.ask(node, lane, cx);
        }
        self.running.insert(op, running);
        Some((op, lane))
    }

    /// A node has answered, or its call has failed.
    pub fn on_answer(
        &mut self,
        (op, lane): (OpId, Partition),
        answer: Option<(Sender, &ListAnswer)>,
        cx: &mut Context,
    ) {
        let Some(running) = self.running.get_mut(&op) else { return };
        running.pending -= 1;
        // An unconfirmed replica may be an old copy, which lacks newer keys.
        if let Some((sender, answer)) = answer.filter(|(sender, _)| sender.confirmed) {
            running.count(sender.from, &answer.listing);
            running.ask_other_workers(sender.from, lane, answer.workers, cx);
        }
        if running.open.is_empty() || running.pending == 0 {
            self.finish(op, &mut cx.env);
        }
    }

    /// Replies with the partitions that are covered by now.
    pub fn finish(&mut self, op: OpId, env: &mut Env) {
        if let Some(running) = self.running.remove(&op) {
            env.timers.cancel(running.timer);
            env.emit(WorkerEffect::ListReply(running.ticket, Box::new(running.listing)));
        }
    }

    /// The placement version of each listing, which must not retire before the listing ends.
    pub fn placements(&self) -> impl Iterator<Item = PlacementTag> {
        self.running.values().map(|running| running.view.reads().tag())
    }
}

impl Running {
    fn ask(&mut self, node: NodeId, lane: Partition, cx: &mut Context) {
        self.pending += 1;
        let (micros, purpose) =
            (self.deadline.micros_since(cx.env.now.mono), Purpose::List { op: self.op, lane });
        let message = |call| PeerMessage::List { call, scan: Box::new(self.scan.clone()) };
        cx.rpc.call_within(node, micros, purpose, lane, None, message, &mut cx.env);
    }

    /// After the first answer of a node, asks its workers that have the rest of this worker's lanes.
    fn ask_other_workers(&mut self, node: NodeId, lane: Partition, workers: u8, cx: &mut Context) {
        let own_workers = cx.env.config.workers;
        // The first question names this worker's lowest lane, which is below the number of workers. A higher lane marks
        // the answer to one of the questions below, which must not cause more.
        if usize::from(lane.lane()) >= own_workers {
            return;
        }
        let lanes = u16::from(workers).min(LANES).min(self.view.partitions());
        for other in (lane.lane()..lanes).step_by(own_workers).skip(1) {
            // Only the lane is replaced, so the address stays in the same key space.
            self.ask(node, Partition(lane.0 - lane.lane() + other), cx);
        }
    }

    fn count(&mut self, node: NodeId, answer: &Listing) {
        let (reads, counted) = (self.view.reads(), self.counted.entry(node).or_default());
        let (covered, mut is_used) = (&mut self.listing.covered, false);
        self.open.retain_mut(|(partition, needed)| {
            let partition = *partition;
            if answer.covered.contains(partition)
                && !counted.contains(partition)
                && reads.replicas(partition).iter().any(|&member| reads.id(member) == Some(node))
            {
                counted.insert(partition);
                (*needed, is_used) = (*needed - 1, true);
            }
            if *needed == 0 {
                covered.insert(partition);
            }
            *needed > 0
        });
        if is_used {
            let pages = [&self.listing.page, &answer.page];
            self.listing.page = NamePage::merge(pages.into_iter(), &self.scan);
        }
    }
}
