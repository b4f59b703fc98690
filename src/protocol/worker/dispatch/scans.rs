//! Routes the messages of scans. Listings also need the trees, which know where the name index is complete.

use coterie_base::{Mono, Partition};

use super::Worker;
use crate::model::{NameQuery, RangeScan};
use crate::step::{Page, ReadFailed, Ticket};
use crate::wire::{PeerMessage, ProbeAnswer};
use crate::worker::continuation::{NameAsker, NameRead, Purpose, Sender};
use crate::worker::replica::{names, reply, scan};

impl Worker {
    pub(super) fn route_scan(
        &mut self,
        sender: Sender,
        partition: Partition,
        message: PeerMessage,
    ) {
        let Self { cx, coordinator, .. } = self;
        match message {
            PeerMessage::Scan(request) => scan::on_scan(sender, partition, request, cx),
            PeerMessage::Range(request) => scan::on_range(sender, partition, &request, cx),
            PeerMessage::Probe { call, request } => {
                scan::on_probe(sender, partition, call, request, cx);
            }
            PeerMessage::List { call, scan } => {
                self.read_names((sender, NameAsker::Peer(call)), partition, &scan);
            }
            PeerMessage::ProbeReply { call, answer } => {
                if let Some(Purpose::PrefixProbe { op, ask }) =
                    cx.rpc.on_answer(sender.from, call, &mut cx.env)
                {
                    // An unconfirmed replica may be an old copy, which lacks newer keys.
                    let answer = if sender.confirmed { answer } else { ProbeAnswer::default() };
                    coordinator.probes.on_answer(op, ask, &answer, cx);
                }
            }
            PeerMessage::ListReply { call, answer } => {
                if let Some(Purpose::List { op, lane }) =
                    cx.rpc.on_answer(sender.from, call, &mut cx.env)
                {
                    coordinator.listings.on_answer((op, lane), Some((sender, &answer)), cx);
                }
            }
            other => unreachable!("not a message of a scan: {other:?}"),
        }
    }

    pub(super) fn list(&mut self, ticket: Ticket, query: &NameQuery, deadline: Mono) {
        let started = self.coordinator.listings.start(ticket, query, deadline, &mut self.cx);
        let env = &self.cx.env;
        let (Some((op, lane)), Some(view)) = (started, env.view()) else { return };
        let (from, placement, confirmed) = (view.me, view.newest().tag(), env.conditions.confirmed);
        let sender = Sender { from, placement, confirmed, trace: None };
        self.read_names((sender, NameAsker::Local(op)), lane, &query.scan);
    }

    fn read_names(&mut self, by: (Sender, NameAsker), lane: Partition, scan: &RangeScan) {
        names::on_list(by, lane, scan, self.trees.with_names(lane), &mut self.cx);
    }

    pub(super) fn on_names_read(&mut self, read: &NameRead, result: Result<Page, ReadFailed>) {
        let (cx, &NameRead { sender, asker, lane, .. }) = (&mut self.cx, read);
        let answer = names::answer(read, result, self.trees.with_names(lane), cx);
        match asker {
            NameAsker::Local(op) => {
                self.coordinator.listings.on_answer((op, lane), Some((sender, &answer)), cx);
            }
            NameAsker::Peer(call) => {
                reply(sender, lane, PeerMessage::ListReply { call, answer: Box::new(answer) }, cx);
            }
        }
    }
}
