//! The relay: carries the steps of many rounds to the members that do not replicate their partitions.
//!
//! Every member must confirm every round. If each driver asked each member, GC would cost the square
//! of the cluster's size. So all drivers hand their requests to one member, the *relay*. It sends
//! each member one batch of them, and returns the confirmations in the same way. Its pause between
//! batches grows with the number of members, so its rate of messages does not.
//!
//! The relay decides nothing and stores nothing. To a round it is a network, which may lose, delay
//! or repeat a message. Any member can be the relay, and drivers need not agree on one.
//!
//! A request makes four *hops*: `Ask` from the driver to the relay, `Request` on to each member, `Confirm` back to the
//! relay, and `Confirmed` to the driver. A refusal (`Behind`) goes straight to the driver.

use std::collections::BTreeMap;

use coterie_base::{NodeId, Partition, SmallMap};

use super::members::round_members;
use crate::wire::{GcBatch, GcEntry, GcRequest, GcStep, Hop, PeerMessage, RoundMessage};
use crate::worker::continuation::{Outbox, Timer};
use crate::worker::services::{Context, Env};

/// How long the relay collects entries, for each member. It sends about 100 messages a second.
const RELAY_PAUSE_MS: u64 = 10;
/// How long a node collects its own requests and confirmations, for each member.
const OWN_PAUSE_MS: u64 = 2;
/// How long one member is the relay. Taking turns spreads the load.
const TURN_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub struct Relay {
    /// This node's requests and confirmations, for a relay.
    own: Queue,
    /// What this node forwards as a relay.
    relayed: Queue,
    /// The last unanswered request for each partition, and the relay that brought it.
    unanswered: BTreeMap<Partition, (NodeId, GcRequest)>,
    /// The worker count of each peer whose count differs from this node's.
    workers: SmallMap<NodeId, usize>,
}

/// Entries by destination, partition, driver and hop. A timer is armed unless it is empty.
type Queue = BTreeMap<(NodeId, Partition, NodeId, Hop), GcEntry>;

/// How long a driver waits for confirmations before it asks again, in microseconds. It is twice what
/// the four hops take, without the member's commit.
pub fn patience(cx: &Context) -> u64 {
    let pauses = pause(Outbox::Own, &cx.env) + pause(Outbox::Relayed, &cx.env);
    4 * (pauses + cx.rpc.peers.farthest(&cx.env))
}

impl Relay {
    /// Queues a request of this node's driver.
    pub fn ask(&mut self, entry: GcEntry, cx: &mut Context) {
        if let Some(relay) = choose(cx) {
            self.queue(Outbox::Own, relay, entry, &mut cx.env);
        }
    }

    /// Forwards the entries of a batch that this node relays, and returns those that end here.
    pub fn on_batch(&mut self, from: NodeId, batch: GcBatch, env: &mut Env) -> Vec<GcEntry> {
        let Some(view) = env.view().cloned() else { return Vec::new() };
        if batch.workers == env.config.workers {
            self.workers.remove(&from);
        } else {
            self.workers.insert(from, batch.workers);
        }
        let is_known = |node: &NodeId| view.name_of(*node).is_some();
        let mut arrived = Vec::new();
        for entry in batch.entries {
            let request = entry.request;
            let GcRequest { driver, partition, .. } = request;
            if !view.has_partition(partition) || !env.owns(partition) || !is_known(&driver) {
                continue;
            }
            match entry.hop {
                Hop::Ask => {
                    for to in entry.members.into_iter().filter(is_known) {
                        let entry = GcEntry { hop: Hop::Request, request, members: Vec::new() };
                        self.queue(Outbox::Relayed, to, entry, env);
                    }
                }
                Hop::Confirm => {
                    let entry = GcEntry { hop: Hop::Confirmed, request, members: vec![from] };
                    self.queue(Outbox::Relayed, driver, entry, env);
                }
                Hop::Request | Hop::Confirmed => arrived.push(entry),
            }
        }
        arrived
    }

    /// Notes a request that this node is about to send to itself, in the driver's place.
    pub fn expect_reply(&mut self, relay: NodeId, request: GcRequest) {
        self.unanswered.insert(request.partition, (relay, request));
    }

    /// Forwards a message that this node sent to itself, if it answers such a request. Returns
    /// whether it did.
    pub fn on_reply(
        &mut self,
        partition: Partition,
        reply: &RoundMessage,
        cx: &mut Context,
    ) -> bool {
        let Some(&(relay, request)) = self.unanswered.get(&partition) else { return false };
        let GcRequest { driver, number, id, step, .. } = request;
        let confirmation = match step {
            GcStep::Open(_) => RoundMessage::Opened { number, id },
            GcStep::Drain => RoundMessage::Drained { number, id },
            GcStep::Close => RoundMessage::Closed(number),
        };
        if *reply == confirmation {
            let entry = GcEntry { hop: Hop::Confirm, request, members: Vec::new() };
            self.queue(Outbox::Own, relay, entry, &mut cx.env);
        } else if matches!(reply, RoundMessage::Behind(_)) {
            cx.send_gc(driver, partition, reply.clone());
        } else {
            return false;
        }
        self.unanswered.remove(&partition);
        true
    }

    /// Sends one batch to each worker that has entries. Returns the batch for this one.
    pub fn flush(&mut self, outbox: Outbox, env: &mut Env) -> GcBatch {
        let workers = env.config.workers;
        let mut batches: SmallMap<(NodeId, usize), Vec<GcEntry>> = SmallMap::new();
        for ((to, partition, ..), entry) in std::mem::take(self.queue_of(outbox)) {
            let worker = partition.worker(self.workers.get(&to).copied().unwrap_or(workers));
            batches.entry((to, worker)).or_default().push(entry);
        }
        let me = env.view().map(|view| (view.me, env.config.index));
        let own = me.and_then(|me| batches.remove(&me)).unwrap_or_default();
        for ((to, _), entries) in batches {
            let partition = entries[0].request.partition;
            env.send(to, partition, None, PeerMessage::GcBatch(GcBatch { workers, entries }));
        }
        GcBatch { workers, entries: own }
    }

    fn queue(&mut self, outbox: Outbox, to: NodeId, entry: GcEntry, env: &mut Env) {
        let queue = self.queue_of(outbox);
        if queue.is_empty() {
            env.arm(env.now.mono.after_micros(pause(outbox, env)), Timer::GcBatch(outbox));
        }
        let key = (to, entry.request.partition, entry.request.driver, entry.hop);
        // Entries of one request are combined. A different request of the same driver replaces the queued one. That is
        // like a lost message, which the driver repeats if it still needs it.
        match queue.get_mut(&key) {
            Some(queued) if queued.request == entry.request => queued.members.extend(entry.members),
            _ => drop(queue.insert(key, entry)),
        }
    }

    fn queue_of(&mut self, outbox: Outbox) -> &mut Queue {
        match outbox {
            Outbox::Own => &mut self.own,
            Outbox::Relayed => &mut self.relayed,
        }
    }
}

/// Sends a peer this node's worker count, if its batch has entries for another worker. Those entries are
/// dropped, and their drivers ask again.
pub fn correct_sender(from: NodeId, partition: Partition, batch: &GcBatch, env: &mut Env) {
    if !batch.entries.iter().all(|entry| env.owns(entry.request.partition)) {
        let empty = GcBatch { workers: env.config.workers, entries: Vec::new() };
        env.send(from, partition, None, PeerMessage::GcBatch(empty));
    }
}

/// Picks the relay: the first reachable member, from a start that rotates with the time and the worker's index.
fn choose(cx: &Context) -> Option<NodeId> {
    let view = cx.env.view()?;
    let members: Vec<_> = round_members(view).filter_map(|name| view.ids.get(name)).collect();
    let turn = cx.env.now.wall.0 / TURN_MS + cx.env.config.index as u64;
    let first = usize::try_from(turn.checked_rem(members.len() as u64)?).ok()?;
    let mut in_turn = members[first..].iter().chain(&members[..first]).map(|id| **id);
    in_turn.find(|&id| cx.rpc.peers.should_ask(id))
}

/// How long an outbox collects entries before it sends a batch, in microseconds.
pub fn pause(outbox: Outbox, env: &Env) -> u64 {
    let members = env.view().map_or(0, |view| view.newest().placement.members.len());
    let each_ms = match outbox {
        Outbox::Own => OWN_PAUSE_MS,
        Outbox::Relayed => RELAY_PAUSE_MS,
    };
    members as u64 * each_ms * 1_000
}

#[cfg(test)]
mod tests {
    use coterie_base::RoundNumber;

    use super::*;
    use crate::model::rounds::CutId;
    use crate::wire::PlacementTag;
    use crate::worker::WorkerEffect;
    use crate::worker::services::testing::node_id;

    /// Node 2 asks node 1 to drain partitions 0 to 7. Returns what the relay sends.
    fn relay_requests(relay: &mut Relay, env: &mut Env) -> Vec<(Partition, GcBatch)> {
        let ask = |partition| GcEntry {
            hop: Hop::Ask,
            request: GcRequest {
                driver: node_id(2),
                placement: PlacementTag::default(),
                is_trusted: true,
                partition: Partition(partition),
                number: RoundNumber(1),
                id: CutId(1),
                step: GcStep::Drain,
            },
            members: vec![node_id(1)],
        };
        relay.on_batch(node_id(2), GcBatch { workers: 1, entries: (0..8).map(ask).collect() }, env);
        relay.flush(Outbox::Relayed, env);
        sent(env)
    }

    fn sent(env: &mut Env) -> Vec<(Partition, GcBatch)> {
        let batch = |effect| match effect {
            WorkerEffect::Send { partition, message: PeerMessage::GcBatch(batch), .. } => {
                (partition, batch)
            }
            other => panic!("{other:?}"),
        };
        env.take_effects().into_iter().map(batch).collect()
    }

    #[test]
    fn a_member_with_more_workers_gets_a_batch_for_each() {
        let (mut relay, env) = (Relay::default(), &mut Context::for_test(5).env);
        let member = &mut Context::for_test(5).env;
        member.config.workers = 4;
        let [(partition, batch)] = relay_requests(&mut relay, env).try_into().unwrap();
        correct_sender(node_id(0), partition, &batch, member);
        assert_eq!(Relay::default().on_batch(node_id(0), batch, member).len(), 2);

        let [(_, correction)] = sent(member).try_into().unwrap();
        relay.on_batch(node_id(1), correction, env);
        let batches = relay_requests(&mut relay, env);
        assert_eq!(batches.len(), 4);
        for (partition, batch) in batches {
            member.config.index = partition.worker(4);
            correct_sender(node_id(0), partition, &batch, member);
            assert_eq!(Relay::default().on_batch(node_id(0), batch, member).len(), 2);
        }
        assert!(sent(member).is_empty());
    }
}
