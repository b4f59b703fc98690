//! Prefix probes: find the partitions in which R replicas hold no record with a prefix.
//!
//! A page of such a partition would be empty, so a scan skips it. One message covers all probed
//! partitions of a lane, and the answer has no keys or values.
//!
//! A probe never fails. A partition that it cannot prove empty is read page by page, and that read
//! reports missing replicas and corrupt records.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_base::{Mono, NodeId, Partition, SmallMap};

use crate::defect::SeededDefect;
use crate::model::{Consistency, ProbeQuery};
use crate::ring::View;
use crate::step::{Page, ReadFailed, Ticket};
use crate::timers::TimerKey;
use crate::wire::{PeerMessage, PlacementTag, ProbeAnswer, ProbeRequest};
use crate::worker::continuation::{OpId, Purpose, Reading, Timer};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::{Context, Env, Prefer, probe_answer};

/// The probes in progress: at most one for each scan that the node serves. An event for a probe
/// that has ended is ignored.
#[derive(Debug, Default)]
pub struct Probes {
    running: BTreeMap<OpId, Probe>,
    last_op: u64,
}

#[derive(Debug)]
struct Probe {
    op: OpId,
    ticket: Ticket,
    timer: TimerKey,
    prefix: Bytes,
    me: NodeId,
    /// The placement version whose replicas are asked.
    placement: PlacementTag,
    undecided: BTreeMap<Partition, Tally>,
    empty: Vec<Partition>,
    asks: Vec<Ask>,
}

/// One message to a peer, or one read of the local store.
#[derive(Debug)]
struct Ask {
    /// Sorted. Empty once the ask has ended.
    partitions: Vec<Partition>,
    is_late: bool,
}

/// The replicas of one partition.
#[derive(Debug)]
struct Tally {
    /// How many more must find it empty.
    needed: usize,
    /// Those that have not been asked, in order of preference.
    candidates: Vec<NodeId>,
    pending: usize,
    /// Those that have timed out. Others are asked as well, and their answers still count.
    late: usize,
}

impl Probes {
    /// Probes this worker's share of the query's partitions.
    pub fn start(&mut self, ticket: Ticket, query: ProbeQuery, deadline: Mono, cx: &mut Context) {
        let Some(view) = cx.env.view().cloned() else {
            return cx.env.emit(WorkerEffect::ProbeReply(ticket, vec![]));
        };
        let ProbeQuery { partitions, prefix, consistency } = query;
        let partitions = partitions.map(Partition).take_while(|&it| view.has_partition(it));
        let partitions: Vec<Partition> = partitions.filter(|&it| cx.env.owns(it)).collect();
        let tallies = partitions.iter().map(|&it| (it, Tally::new(&view, it, consistency, cx)));
        let undecided = tallies.collect();
        self.last_op += 1;
        let op = OpId(self.last_op);
        let probe = Probe {
            op,
            ticket,
            timer: cx.env.timers.set(deadline, Timer::PrefixProbe(op)),
            prefix,
            me: view.me,
            placement: view.reads().tag(),
            undecided,
            empty: vec![],
            asks: vec![],
        };
        self.running.insert(op, probe);
        self.update(op, cx, |_, _| partitions);
    }

    /// A peer has answered. A call that failed counts as an answer that lists no partition.
    pub fn on_answer(&mut self, op: OpId, ask: usize, answer: &ProbeAnswer, cx: &mut Context) {
        self.update(op, cx, |probe, _| probe.end_ask(ask, answer));
    }

    pub fn on_local_read(
        &mut self,
        op: OpId,
        ask: usize,
        result: Result<Page, ReadFailed>,
        cx: &mut Context,
    ) {
        self.update(op, cx, |probe, cx| {
            let asked = probe.asks[ask].partitions.iter().copied();
            // A copy that became incomplete during the read cannot prove that its partition is empty.
            let answer = probe_answer(asked.filter(|&it| !cx.is_any_rebuilding(it)), result);
            probe.end_ask(ask, &answer)
        });
    }

    pub fn on_late(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update(op, cx, |probe, _| probe.mark_late(ask));
    }

    /// Replies with the partitions that are known to be empty by now.
    pub fn finish(&mut self, op: OpId, env: &mut Env) {
        if let Some(probe) = self.running.remove(&op) {
            env.timers.cancel(probe.timer);
            env.emit(WorkerEffect::ProbeReply(probe.ticket, probe.empty));
        }
    }

    /// The placement version of each probe, which must not retire before the probe ends.
    pub fn placements(&self) -> impl Iterator<Item = PlacementTag> {
        self.running.values().map(|probe| probe.placement)
    }

    /// Applies an event, which returns the partitions whose tallies it changed.
    fn update(
        &mut self,
        op: OpId,
        cx: &mut Context,
        event: impl FnOnce(&mut Probe, &Context) -> Vec<Partition>,
    ) {
        let Some(probe) = self.running.get_mut(&op) else { return };
        let changed = event(probe, cx);
        probe.advance(&changed, cx);
        if probe.undecided.is_empty() {
            self.finish(op, &mut cx.env);
        }
    }
}

impl Probe {
    /// Decides the partitions that can be decided, and asks more replicas about the others.
    fn advance(&mut self, partitions: &[Partition], cx: &mut Context) {
        let mut asks: SmallMap<(u16, NodeId), Vec<Partition>> = SmallMap::new();
        for &partition in partitions {
            let Some(tally) = self.undecided.get_mut(&partition) else { continue };
            if tally.needed == 0 {
                self.empty.push(partition);
                self.undecided.remove(&partition);
            } else if tally.pending + tally.late + tally.candidates.len() < tally.needed {
                self.undecided.remove(&partition);
            } else {
                while tally.pending < tally.needed && !tally.candidates.is_empty() {
                    tally.pending += 1;
                    let node = tally.candidates.remove(0);
                    asks.entry((partition.lane(), node)).or_default().push(partition);
                }
            }
        }
        for ((_, node), partitions) in asks {
            self.ask(node, partitions, cx);
        }
    }

    fn ask(&mut self, node: NodeId, partitions: Vec<Partition>, cx: &mut Context) {
        let (op, ask) = (self.op, self.asks.len());
        if node == self.me {
            let due = cx.env.now.mono.after_micros(cx.env.config.tuning.replica_timeout);
            cx.env.arm(due, Timer::LocalProbe(op, ask));
            cx.store.seek(&partitions, &self.prefix, Reading::LocalProbe { op, ask }, &mut cx.env);
        } else {
            let request =
                ProbeRequest { prefix: self.prefix.clone(), partitions: partitions.clone() };
            let message = |call| PeerMessage::Probe { call, request };
            let purpose = Purpose::PrefixProbe { op, ask };
            cx.rpc.call(node, purpose, partitions[0], None, message, &mut cx.env);
        }
        self.asks.push(Ask { partitions, is_late: false });
    }

    fn end_ask(&mut self, ask: usize, answer: &ProbeAnswer) -> Vec<Partition> {
        let ask = &mut self.asks[ask];
        let partitions = std::mem::take(&mut ask.partitions);
        for partition in &partitions {
            let Some(tally) = self.undecided.get_mut(partition) else { continue };
            if ask.is_late {
                tally.late -= 1;
            } else {
                tally.pending -= 1;
            }
            // One replica with a record outweighs any number without, because they may have missed the write.
            if answer.occupied.binary_search(partition).is_ok() {
                self.undecided.remove(partition);
            } else if answer.empty.binary_search(partition).is_ok() {
                tally.needed -= 1;
            }
        }
        partitions
    }

    fn mark_late(&mut self, ask: usize) -> Vec<Partition> {
        let ask = &mut self.asks[ask];
        ask.is_late = true;
        for partition in &ask.partitions {
            if let Some(tally) = self.undecided.get_mut(partition) {
                tally.pending -= 1;
                tally.late += 1;
            }
        }
        ask.partitions.clone()
    }
}

impl Tally {
    /// The local copy is asked if it counts toward R. Unreachable replicas are not asked.
    fn new(view: &View, partition: Partition, consistency: Consistency, cx: &Context) -> Self {
        let reads = view.reads();
        let counts = reads.is_replica(partition)
            && cx.env.conditions.confirmed
            && !cx.is_any_rebuilding(partition);
        let replicas = reads.replicas(partition);
        let nodes = replicas.iter().filter_map(|&member| reads.id(member));
        let local = counts.then(|| (view.me, cx.store.is_stalled_for_scans(&cx.env)));
        let candidates = cx.rpc.peers.order(nodes, local, Prefer::Any).into_vec();
        let size = if cx.env.has(SeededDefect::ScanFirstReplica) { 1 } else { replicas.len() };
        Self { needed: consistency.of(size), candidates, pending: 0, late: 0 }
    }
}
