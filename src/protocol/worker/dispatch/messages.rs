//! Routes messages from peers, and the failures of calls to them.
//!
//! A call is *late* once it has timed out and still accepts its answer. `Purpose::Late` and `self.late` are unrelated:
//! they deliver the writes that a node still held when it was removed. A peer is *silent* if it is connected but does
//! not answer, and *away* if it is disconnected.

use coterie_base::{NodeId, Partition};

use super::Worker;
use crate::allowance::Allowance;
use crate::step::Reach;
use crate::wire::{CallId, PeerMessage, ProbeAnswer, RegisterMessage, SyncAnswer, WriteAnswer};
use crate::worker::anti_entropy::Request;
use crate::worker::continuation::{Purpose, Sender};
use crate::worker::replica::Replica;
use crate::worker::services::Heard;
use crate::worker::tombstone_gc::QuarantineOutcome;

impl Worker {
    pub(super) fn on_message(
        &mut self,
        sender: Sender,
        partition: Partition,
        message: PeerMessage,
    ) {
        // Requests from peers are foreground load too: a replica may have no clients of its own.
        let is_foreground = match &message {
            PeerMessage::Read(_)
            | PeerMessage::Write(_)
            | PeerMessage::Offer(_)
            | PeerMessage::Register(RegisterMessage::Forward(..)) => true,
            PeerMessage::Forward(write) => write.allowance != Allowance::UNLIMITED,
            _ => false,
        };
        if is_foreground {
            self.anti_entropy.on_foreground(&self.cx);
        }
        // Two kinds of message are dropped: those of a node ID that is unknown or was replaced, and GC state from a
        // sender that may have been rolled back. The latter still counts as a sign of life.
        if self.hears(sender.from, Heard::Message)
            && self.cx.trusts_gc_state(sender, partition, &message)
        {
            self.route_message(sender, partition, message);
        }
    }

    /// A peer whose bytes are arriving, or that is reading ours, is not silent.
    pub(super) fn on_link_busy(&mut self, node: NodeId, micros: u64) {
        if !self.cx.env.is_unknown_peer(node) {
            self.cx.rpc.peers.on_link_busy(node, micros, &self.cx.env);
            self.hears(node, Heard::BusyLink);
        }
    }

    /// Notes a sign of life from a peer. Returns false if the peer must be ignored.
    fn hears(&mut self, from: NodeId, heard: Heard) -> bool {
        let cx = &mut self.cx;
        if cx.env.is_unknown_peer(from) {
            cx.env.stats.messages_refused += 1;
            return false;
        }
        if cx.rpc.peers.on_heard(from, heard, &mut cx.env) {
            self.hints.on_replica_up(from, cx);
        }
        true
    }

    fn route_message(&mut self, sender: Sender, partition: Partition, message: PeerMessage) {
        let Self { cx, coordinator, forwarder, anti_entropy, trees, .. } = self;
        let from = sender.from;
        match message {
            PeerMessage::Read(read) => Replica::on_read(sender, partition, read, cx),
            PeerMessage::Write(write) => {
                self.replica.on_write(sender, partition, write, self.rebalance.acked(), cx);
            }
            PeerMessage::Offer(offer) => {
                self.replica.on_offer(sender, partition, *offer, self.rebalance.acked(), cx);
            }
            PeerMessage::Scan(_)
            | PeerMessage::Range(_)
            | PeerMessage::Probe { .. }
            | PeerMessage::ProbeReply { .. }
            | PeerMessage::List { .. }
            | PeerMessage::ListReply { .. } => self.route_scan(sender, partition, message),
            PeerMessage::OpenSession(open) => self.on_open_session(from, partition, open),
            PeerMessage::Session { session, time } => {
                if let Some(time) = time {
                    self.registers.on_peer_time(time, cx);
                }
                self.on_session(from, partition, session);
            }
            // The sessions for ordinary writes are closed with the same message. Its partition tells the two apart.
            PeerMessage::Register(RegisterMessage::SessionClosed)
                if !partition.holds_registers() =>
            {
                forwarder.on_session_failed(from, partition.lane(), coordinator, cx);
            }
            PeerMessage::OpenSessions(open) => self.on_open_sessions(from, partition, open),
            PeerMessage::Sessions(answer) => self.on_sessions(from, partition, *answer),
            PeerMessage::Forward(write) => {
                forwarder.on_forwarded_write(sender, partition, *write, coordinator, cx);
            }
            PeerMessage::Sync { call, ask } => {
                // The peer starts to rebuild once it has the answer. Running writes must first stop counting its lost
                // copy, or one could be acknowledged with fewer than W.
                if ask.is_loss_notice() {
                    coordinator.on_replica_loss(from, partition, cx);
                    self.registers.on_replica_loss(partition, cx);
                    anti_entropy.catch_up.on_loss_notice(from, partition, &mut cx.env);
                }
                anti_entropy.on_request(Request { sender, partition, call }, ask, trees, cx);
            }
            PeerMessage::Search { call, ask } => {
                anti_entropy.on_search(Request { sender, partition, call }, ask, trees, cx);
            }
            PeerMessage::Register(message) => {
                if partition.holds_registers() {
                    self.registers.on_message(sender, partition, message, cx);
                }
            }
            PeerMessage::Heartbeat(it) => self.slow_nodes.monitor.on_message(from, it, cx),
            PeerMessage::Round(message) => {
                self.with_gc(|gc, data, cx| {
                    gc.on_peer_message(sender, partition, message, data, cx);
                });
            }
            PeerMessage::GcBatch(it) => {
                self.with_gc(|gc, data, cx| gc.on_peer_batch(from, partition, it, data, cx));
            }
            PeerMessage::Oversized { .. }
            | PeerMessage::ReadReply { .. }
            | PeerMessage::WriteReply { .. }
            | PeerMessage::OfferReply { .. }
            | PeerMessage::ForwardReply { .. }
            | PeerMessage::ScanReply { .. }
            | PeerMessage::SearchReply { .. }
            | PeerMessage::SyncReply { .. } => self.route_reply(sender, message),
        }
    }

    fn route_reply(&mut self, sender: Sender, reply: PeerMessage) {
        let Self { cx, coordinator, forwarder, .. } = self;
        let from = sender.from;
        let mut answered = |call| cx.rpc.on_answer(from, call, &mut cx.env);
        match reply {
            PeerMessage::Oversized { call, size } => match answered(call) {
                Some(Purpose::Read { op, ask }) => coordinator.on_read_oversized(op, ask, size, cx),
                Some(Purpose::Forward { op }) => forwarder.on_oversized(op, size, &mut cx.env),
                Some(Purpose::Scan { op }) => coordinator.on_scan_oversized(op, size, cx),
                Some(Purpose::Quarantine(job)) => {
                    self.gc.resume_quarantine(job, QuarantineOutcome::CallFailed, cx);
                }
                _ => {}
            },
            PeerMessage::ReadReply { call, round, answer, time } => {
                let purpose = answered(call);
                // Before the write resumes, so that its TTL counts from the corrected time.
                cx.env.on_peer_time(time);
                if let Some(Purpose::Read { op, ask }) = purpose {
                    coordinator.on_read_reply(op, ask, sender, round, answer, cx);
                } else if let Some(Purpose::TimeCheck { op }) = purpose {
                    coordinator.on_time_checked(op, cx);
                } else if let Some(Purpose::Late(ticket)) = purpose {
                    self.late.on_read_reply(ticket, from, answer, cx);
                }
            }
            PeerMessage::WriteReply { call, answer } => {
                if let Some(purpose) = answered(call) {
                    self.on_write_reply(sender, purpose, answer);
                }
            }
            PeerMessage::OfferReply { call, answer } => {
                let purpose = cx.rpc.on_first_answer(from, call, &cx.env);
                if let Some(&Purpose::Replicate { op, ask }) = purpose {
                    // After a match, the call stays open for the acknowledgement that follows the commit.
                    if !answer.is_match() {
                        cx.rpc.cancel(call, &mut cx.env);
                    }
                    coordinator.on_offer_reply(op, ask, &answer, cx);
                }
            }
            PeerMessage::ForwardReply { call, answer } => {
                if let Some(Purpose::Forward { op }) = answered(call) {
                    forwarder.on_reply(op, answer, coordinator, cx);
                }
            }
            PeerMessage::ScanReply { call, answer } => match answered(call) {
                Some(Purpose::Scan { op }) => coordinator.on_scan_reply(op, sender, answer, cx),
                Some(Purpose::Quarantine(job)) => {
                    self.gc.resume_quarantine(job, QuarantineOutcome::Probed(sender, answer), cx);
                }
                _ => {}
            },
            PeerMessage::SyncReply { call, answer } => {
                if let Some(purpose) = answered(call) {
                    self.on_sync_reply(from, purpose, answer);
                }
            }
            PeerMessage::SearchReply { call, answer } => {
                if let Some(Purpose::Sync { session }) = answered(call) {
                    self.anti_entropy.on_search_reply(session, answer, &self.trees, cx);
                }
            }
            request => unreachable!("not a reply: {request:?}"),
        }
    }

    fn on_write_reply(&mut self, sender: Sender, purpose: Purpose, answer: WriteAnswer) {
        let Self { cx, coordinator, hints, .. } = self;
        match purpose {
            Purpose::Replicate { op, ask } => {
                coordinator.on_replicate_reply(op, ask, sender.placement, answer, cx);
            }
            Purpose::ReadRepair { key } => coordinator.on_read_repair_done(sender.from, &key),
            Purpose::Replay { delivery } => {
                hints.on_replay_reply(delivery, sender.from, answer, cx);
            }
            Purpose::Late(ticket) => self.late.on_write_reply(ticket, sender.from, answer, cx),
            _ => {}
        }
    }

    fn on_sync_reply(&mut self, from: NodeId, purpose: Purpose, answer: SyncAnswer) {
        let Self { cx, coordinator, anti_entropy, trees, rebuild, .. } = self;
        match purpose {
            Purpose::Sync { session } => anti_entropy.on_reply(session, answer, trees, cx),
            Purpose::Rebuild(id) => rebuild.records.on_reply(id, from, answer, cx),
            Purpose::LossNotice(partition, id) => {
                rebuild.partitions.on_notice_ended(partition, id, Some(from), anti_entropy, cx);
            }
            Purpose::RecordLossNotice(partition) => {
                rebuild.records.on_notice_ended(partition, Some(from), cx);
            }
            Purpose::Quarantine(job) => {
                self.gc.resume_quarantine(job, QuarantineOutcome::Compared(answer), cx);
            }
            Purpose::Referral(partition) => {
                anti_entropy.catch_up.referrals.on_call_ended(from, partition, true);
            }
            Purpose::DiskProbe { op } => coordinator.on_disk_probe_reply(op, &answer, cx),
            _ => {}
        }
    }

    pub(super) fn on_reachability(&mut self, node: NodeId, reach: Reach) {
        let Self { cx, anti_entropy, trees, .. } = self;
        let before = cx.rpc.peers.set_reach(node, reach, cx.env.now.mono);
        anti_entropy.catch_up.on_reachability(node, (before, reach), trees, cx);
        // A peer that was only silent gets what it missed from hints. Overload silences many peers at once, and
        // comparing with all of them would add to it.
        if before == Reach::Away && reach != Reach::Away {
            anti_entropy.compare_soon(node, cx);
        }
        match reach {
            Reach::Answers => {
                self.gc.on_peer_reachable(node, cx);
                self.hints.on_replica_up(node, cx);
                self.rebuild.partitions.start_all(anti_entropy, trees, cx);
            }
            Reach::Silent => {
                cx.rpc.peers.schedule_probe(node, &mut cx.env);
                // A peer that was disconnected is on its way back.
                if before != Reach::Away {
                    self.on_unreachable(node, reach);
                }
            }
            Reach::Away => self.on_unreachable(node, reach),
        }
    }

    /// Fails the calls to a peer. If it is only silent, calls for client requests stay open: a
    /// forwarded write may still run, a hint must not count too early, and no other replica may
    /// be able to answer a read. So do background calls, which would only be repeated.
    pub(super) fn on_unreachable(&mut self, node: NodeId, reach: Reach) {
        let is_silent = reach == Reach::Silent;
        for id in self.cx.rpc.calls_to(node) {
            let Some(call) = self.cx.rpc.get(id) else { continue };
            match call.purpose {
                _ if is_silent && call.purpose.is_background() => {}
                Purpose::Forward { .. } if is_silent => {}
                Purpose::Read { .. }
                | Purpose::Replicate { .. }
                | Purpose::Scan { .. }
                | Purpose::PrefixProbe { .. }
                    if is_silent =>
                {
                    self.mark_late(id);
                }
                _ => self.fail_call(id),
            }
        }
        if reach == Reach::Away {
            self.coordinator.on_peer_away(node, &mut self.cx);
            self.registers.shutdown.on_disconnected(node);
        }
        self.forwarder.on_peer_unreachable(node, &mut self.coordinator, &mut self.cx);
        self.registers.on_unreachable(node, reach, &mut self.cx);
    }

    pub(super) fn on_call_timeout(&mut self, id: CallId) {
        if self.cx.rpc.postpone(id, &mut self.cx.env) {
            return;
        }
        let Some(call) = self.cx.rpc.get(id) else { return };
        let to = call.to;
        match call.purpose {
            Purpose::Forward { op } => {
                self.forwarder.on_call_timeout(op, id, to, &mut self.coordinator, &mut self.cx);
            }
            Purpose::Read { .. } | Purpose::Replicate { .. } if !call.late => {
                self.mark_late(id);
                self.count_timeout(to);
            }
            // A page can take longer than a single record, so this does not count against the peer.
            Purpose::Scan { .. } | Purpose::PrefixProbe { .. } if !call.late => self.mark_late(id),
            _ => self.fail_call(id),
        }
    }

    pub(super) fn on_session_timeout(&mut self, node: NodeId, lane: u16) {
        if self.forwarder.is_session_overdue(node, lane, &self.cx.env) {
            self.count_timeout(node);
            self.forwarder.on_session_failed(node, lane, &mut self.coordinator, &mut self.cx);
        }
    }

    pub(super) fn count_timeout(&mut self, node: NodeId) {
        if self.cx.rpc.peers.on_timeout(node, &mut self.cx.env) {
            self.on_unreachable(node, Reach::Silent);
        }
    }

    /// Keeps a coordinator's call open, and lets the coordinator turn to another node.
    fn mark_late(&mut self, id: CallId) {
        let Self { cx, coordinator, .. } = self;
        let Some(call) = cx.rpc.get(id).filter(|call| !call.late) else { return };
        let to = call.to;
        match call.purpose {
            Purpose::Read { op, ask } => {
                cx.rpc.accept_late(id, coordinator.deadline(op), &mut cx.env);
                coordinator.on_read_late(op, ask, cx);
            }
            Purpose::Replicate { op, ask } => {
                cx.rpc.accept_late(id, coordinator.deadline(op), &mut cx.env);
                coordinator.on_replicate_late(op, ask, cx);
            }
            Purpose::Scan { op } => {
                cx.rpc.accept_late(id, coordinator.deadline(op), &mut cx.env);
                coordinator.on_scan_late(op, to, cx);
            }
            Purpose::PrefixProbe { op, ask } => {
                cx.rpc.accept_late(id, None, &mut cx.env);
                coordinator.probes.on_late(op, ask, cx);
            }
            _ => {}
        }
    }

    fn fail_call(&mut self, id: CallId) {
        let Self { cx, coordinator, .. } = self;
        let Some(call) = cx.rpc.cancel(id, &mut cx.env) else { return };
        match call.purpose {
            Purpose::Read { op, ask } => coordinator.on_read_failed(op, ask, cx),
            Purpose::Replicate { op, ask } => coordinator.on_replicate_failed(op, ask, cx),
            Purpose::Forward { op } => self.forwarder.on_no_reply(op, coordinator, cx),
            Purpose::Scan { op } => coordinator.on_scan_failed(op, call.to, cx),
            Purpose::PrefixProbe { op, ask } => {
                coordinator.probes.on_answer(op, ask, &ProbeAnswer::default(), cx);
            }
            Purpose::List { op, lane } => coordinator.listings.on_answer((op, lane), None, cx),
            Purpose::Rebuild(id) => self.rebuild.records.on_call_failed(id, cx),
            Purpose::LossNotice(partition, id) => {
                let sync = &mut self.anti_entropy;
                self.rebuild.partitions.on_notice_ended(partition, id, None, sync, cx);
            }
            Purpose::RecordLossNotice(partition) => {
                self.rebuild.records.on_notice_ended(partition, None, cx);
            }
            Purpose::Referral(partition) => {
                self.anti_entropy.catch_up.referrals.on_call_ended(call.to, partition, false);
            }
            Purpose::DiskProbe { .. } | Purpose::TimeCheck { .. } => {}
            Purpose::ReadRepair { key } => coordinator.on_read_repair_done(call.to, &key),
            Purpose::Replay { delivery } => self.hints.on_replay_failed(delivery, call.to, cx),
            Purpose::Late(ticket) => self.late.on_call_failed(ticket, call.to, cx),
            Purpose::Sync { session } => self.anti_entropy.on_call_failed(session, cx),
            Purpose::Quarantine(job) => {
                self.gc.resume_quarantine(job, QuarantineOutcome::CallFailed, cx);
            }
        }
    }
}
