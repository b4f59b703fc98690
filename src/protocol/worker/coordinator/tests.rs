//! The coordinator on its own. Each test plays the replicas and the store.

use std::assert_matches;

use bytes::Bytes;
use coterie_base::{Key, NodeId};

use super::{Coordinator, Forwarder, Origin};
use crate::allowance::Allowance;
use crate::model::{Action, Consistency, Op, Outcome, Put, Reason, Record};
use crate::step::{Reach, Ticket};
use crate::wire::{PeerMessage, PlacementTag, ReadAnswer, WriteAnswer};
use crate::worker::continuation::{OpId, Purpose, RecordId, Sender};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::Context;
use crate::worker::services::testing::node_id;

const OP: OpId = OpId(1);

struct Node {
    forwarder: Forwarder,
    coordinator: Coordinator,
    cx: Context,
}

impl Node {
    fn new() -> Self {
        let cx = Context::for_test(3);
        Self { forwarder: Forwarder::default(), coordinator: Coordinator::new(&cx.env), cx }
    }

    fn request(&mut self, consistency: Consistency, action: Action) {
        let op = Op { key: key(), consistency, strict: false, sloppy: false, action };
        let (cx, coordinator) = (&mut self.cx, &mut self.coordinator);
        let deadline = cx.env.now.mono.after_millis(5_000);
        let origin = Origin::Client(Ticket(1), Allowance::UNLIMITED);
        self.forwarder.on_request(origin, op, deadline, None, coordinator, cx);
    }

    /// Takes the effects so far: the messages sent, and the reply to the client.
    fn output(&mut self) -> (Vec<(NodeId, PeerMessage)>, Option<Outcome>) {
        let (mut sent, mut reply) = (vec![], None);
        for effect in self.cx.env.take_effects() {
            match effect {
                WorkerEffect::Send { to, message, .. } => sent.push((to, message)),
                WorkerEffect::Reply(_, outcome) => reply = Some(outcome),
                _ => {}
            }
        }
        (sent, reply)
    }

    /// Starts a put at ONE, and returns the record that it replicates.
    fn write(&mut self) -> Record {
        self.request(Consistency::One, put());
        let (incoming, _) =
            self.coordinator.apply_write(OP, &Record::default(), &mut self.cx).unwrap();
        Record::clone(&incoming.record)
    }
}

fn key() -> Key {
    Key::new("key").unwrap()
}

fn put() -> Action {
    Action::Put(Put { value: Some(Bytes::new()), ..Put::default() })
}

#[test]
fn a_put_replies_at_w_and_lives_until_every_replica_has_answered() {
    let mut node = Node::new();
    let hash = node.write().seal(key().partition(64), &key()).hash();
    let (sent, reply) = node.output();
    assert_eq!((sent.len(), reply), (2, None));
    for ask in 0..3 {
        assert_eq!(node.coordinator.in_flight(), 1);
        let (tag, stored) = (PlacementTag::default(), WriteAnswer::Stored(hash));
        node.coordinator.on_replicate_reply(OP, ask, tag, stored, &mut node.cx);
        assert_eq!(matches!(node.output().1, Some(Outcome::Written(_))), ask == 0);
    }
    assert_eq!(node.coordinator.in_flight(), 0);
}

#[test]
fn a_get_repairs_a_replica_that_lacks_the_record() {
    let id = RecordId::own(key().partition(64), &key());
    let stored = Node::new().write().seal(id.partition, &id.key).stored().clone();
    let mut node = Node::new();
    node.request(Consistency::Quorum, Action::Get);
    node.coordinator.on_local_read(OP, 0, &id, Ok(Some(stored)), &mut node.cx);
    let from = node.output().0[0].0;
    let sender = Sender { from, placement: PlacementTag::default(), confirmed: true, trace: None };
    let round = node.cx.gc.own_round(id.partition);
    node.coordinator.on_read_reply(OP, 1, sender, round, ReadAnswer::Absent, &mut node.cx);
    assert_matches!(node.output().1, Some(Outcome::Read(read)) if read.visible.len() == 1);
    let mut calls = node.cx.rpc.calls();
    assert!(
        calls.any(|call| call.to == from && matches!(call.purpose, Purpose::ReadRepair { .. }))
    );
}

/// Simulator seed 11245: the replica was a restored snapshot, and lacked the previous write.
#[test]
fn an_unconfirmed_replica_does_not_complete_the_majority_check() {
    let id = RecordId::own(key().partition(64), &key());
    for (own, peer) in [(true, true), (true, false), (false, true)] {
        let mut node = Node::new();
        node.cx.env.conditions.confirmed = own;
        node.request(Consistency::Quorum, put());
        node.coordinator.on_local_read(OP, 0, &id, Ok(None), &mut node.cx);
        let mut asked = node.output().0;
        let (from, placement) = (asked[0].0, PlacementTag::default());
        let sender = Sender { from, placement, confirmed: peer, trace: None };
        let round = node.cx.gc.own_round(id.partition);
        node.coordinator.on_read_reply(OP, 1, sender, round, ReadAnswer::Absent, &mut node.cx);
        asked.extend(node.output().0);
        assert_eq!(asked.len(), if own && peer { 1 } else { 2 }, "own {own}, peer {peer}");
    }
}

#[test]
fn a_sloppy_write_that_has_read_an_unconfirmed_replica_supersedes_its_value_and_is_unchecked() {
    let id = RecordId::own(key().partition(64), &key());
    let previous = Node::new().write();
    for confirmed in [true, false] {
        let mut node = Node::new();
        node.cx.env.sloppy = true;
        node.cx.env.now.wall.0 += 1_000_000;
        node.cx.rpc.peers.set_reach(node_id(2), Reach::Away, node.cx.env.now.mono);
        node.request(Consistency::Quorum, put());
        node.coordinator.on_local_read(OP, 0, &id, Ok(None), &mut node.cx);
        let (from, tag) = (node.output().0[0].0, PlacementTag::default());
        let sender = Sender { from, placement: tag, confirmed, trace: None };
        let answer = ReadAnswer::Record(previous.seal(id.partition, &id.key));
        let round = node.cx.gc.own_round(id.partition);
        node.coordinator.on_read_reply(OP, 1, sender, round, answer, &mut node.cx);
        let (new, _) = node.coordinator.apply_write(OP, &Record::default(), &mut node.cx).unwrap();
        assert!(new.record.seen().covers_all(previous.seen()));
        assert_ne!(new.record.siblings()[0].dot, previous.siblings()[0].dot);
        let stored = WriteAnswer::Stored(new.record.seal(id.partition, &id.key).hash());
        node.coordinator.on_local_commit(OP, 0, true, &mut node.cx);
        node.coordinator.on_replicate_reply(OP, 1, tag, stored, &mut node.cx);
        let mut effects = Vec::new();
        node.cx.env.swap_effects(&mut effects);
        let is_unchecked = effects
            .iter()
            .any(|it| matches!(it, WorkerEffect::Reply(_, outcome) if outcome.is_unchecked()));
        assert_eq!(is_unchecked, !confirmed);
    }
}

#[test]
fn a_forwarded_write_counts_toward_the_in_flight_limit() {
    let mut node = Node::new();
    node.cx.env.config.tuning.in_flight_max = 1;
    node.cx.env.conditions.clock_suspect = true;
    node.request(Consistency::One, put());
    assert_matches!(
        node.output().0[..],
        [(_, PeerMessage::OpenSession(_)), (_, PeerMessage::OpenSessions(_))]
    );
    node.request(Consistency::One, Action::Get);
    assert_matches!(node.output().1, Some(Outcome::Failed(it)) if it.reason == Reason::Overloaded
    );
}

#[test]
fn a_write_that_no_peer_has_started_is_coordinated_locally() {
    let mut node = Node::new();
    node.cx.env.conditions.clock_suspect = true;
    node.request(Consistency::One, put());
    let asked = node.output().0[0].0;
    for peer in [1, 2] {
        node.cx.rpc.peers.set_reach(node_id(peer), Reach::Away, node.cx.env.now.mono);
    }
    node.forwarder.on_peer_unreachable(asked, &mut node.coordinator, &mut node.cx);
    assert_eq!((node.forwarder.in_flight(), node.coordinator.in_flight()), (0, 1));
}
