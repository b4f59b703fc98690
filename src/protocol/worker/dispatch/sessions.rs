//! Issues and receives forwarding sessions, of one lane or of many at once, in either key space.
//!
//! A peer forwards writes within a session, which lets the receiver detect duplicates. `first` is the partition to
//! which a message about many lanes is addressed, and it also tells the key space.

use coterie_base::{NodeId, Partition};

use super::Worker;
use crate::wire::{OpenSession, OpenSessions, PeerMessage, Session, Sessions};
use crate::worker::services::lane_in;

impl Worker {
    pub(super) fn on_open_session(&mut self, from: NodeId, lane: Partition, open: OpenSession) {
        if lane.holds_registers() {
            self.registers.on_open_session(from, lane, open, &mut self.cx);
        } else {
            self.forwarder.on_open_session(from, lane, open, &mut self.cx);
        }
    }

    pub(super) fn on_session(&mut self, from: NodeId, lane: Partition, session: Session) {
        let Self { cx, coordinator, forwarder, registers, .. } = self;
        if lane.holds_registers() {
            registers.on_session(from, lane, session, cx);
        } else {
            forwarder.on_session(from, lane, session, coordinator, cx);
        }
    }

    pub(super) fn on_open_sessions(&mut self, from: NodeId, first: Partition, open: OpenSessions) {
        let Self { cx, forwarder, registers, .. } = self;
        let (own, rest): (Vec<u16>, Vec<u16>) =
            open.lanes.iter().partition(|&lane| cx.env.owns(Partition(lane)));
        let issue = |lane| {
            let open = OpenSession { boot: open.boot };
            let session = if first.holds_registers() {
                registers.issue_session((from, lane), open, cx)?
            } else {
                forwarder.issue_session((from, lane), open, &mut cx.env)?
            };
            Some((lane, session))
        };
        let issued = own.into_iter().filter_map(issue).collect();
        let time = cx.env.expiry_clock().range(cx.env.now);
        let answer = Sessions { echo: open.sent, issued, rest: rest.into_iter().collect(), time };
        cx.env.send(from, first, None, PeerMessage::Sessions(Box::new(answer)));
    }

    pub(super) fn on_sessions(&mut self, from: NodeId, first: Partition, answer: Sessions) {
        self.registers.shutdown.on_answer(from, &answer);
        let Self { cx, registers, .. } = self;
        // Another process of this node may have sent the request, on another clock.
        if answer.issued.first().is_some_and(|(_, session)| session.boot == cx.env.config.boot) {
            cx.rpc.peers.on_round_trip(from, answer.echo, cx.env.now.mono);
        }
        let is_for_registers = first.holds_registers();
        if is_for_registers {
            registers.on_peer_time(answer.time, cx);
        }
        for (lane, session) in answer.issued {
            self.on_session(from, lane_in(lane, is_for_registers), session);
        }
        let Self { cx, forwarder, registers, .. } = self;
        let outbound = if is_for_registers { registers.outbound() } else { forwarder.outbound() };
        // The remaining lanes belong to other workers of the peer, so they are requested again from the next one.
        outbound.renew_lanes(from, answer.rest, &mut cx.env);
    }
}
