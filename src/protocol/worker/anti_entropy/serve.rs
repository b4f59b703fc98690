//! The responding side of anti-entropy: answers a peer's requests for Merkle roots, leaves, pages and single keys,
//! and merges the records that it pushes. No state is kept between requests.

use bytes::Bytes;
use coterie_base::{Key, LANES, NodeId, Partition, RoundNumber};

use super::batch::{Batch, Batches, Owner};
use super::overlap::Overlap;
use super::page::{LocalPage, NeedsValues, PAGE_BYTES, open_records, reject};
use super::room::{Intake, intake};
use super::trees::MerkleTrees;
use crate::defect::SeededDefect;
use crate::model::Sealed;
use crate::model::tree::{LeafSet, fold};
use crate::step::{Page, ReadFailed, Space};
use crate::wire::{
    CallId, Cursor, KeyList, PeerMessage, SearchAnswer, SearchAsk, SyncAnswer, SyncAsk, SyncRange,
};
use crate::worker::continuation::{Reading, RecordId, Sender, ServedKey, ServedPage, Task, Waiter};
use crate::worker::services::Context;

/// Page reads and pushes that are served at a time. Beyond that, peers must ask again.
pub const SERVED_MAX: usize = 32;

/// The responding side of all exchanges.
#[derive(Debug, Default)]
pub struct Responder {
    pages_in_flight: usize,
}

/// Where a request came from.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub sender: Sender,
    pub partition: Partition,
    pub call: CallId,
}

impl Responder {
    /// The number of pages that are being read for peers.
    pub fn pages_in_flight(&self) -> usize {
        self.pages_in_flight
    }

    pub fn on_request(
        &mut self,
        request: Request,
        ask: SyncAsk,
        trees: &mut MerkleTrees,
        batches: &mut Batches,
        cx: &mut Context,
    ) {
        let Request { sender, partition, call } = request;
        // A `Fold` names a lane by its first partition, which this node need not replicate.
        let is_mine = request.has_same_view(cx)
            && (matches!(ask, SyncAsk::Fold(_)) || cx.env.is_replica(partition));
        let is_busy = self.is_busy(batches);
        let answer = match ask {
            _ if !is_mine => SyncAnswer::NotMine,
            SyncAsk::Fold(theirs) => compare_lane(sender.from, partition.0, theirs, trees, cx),
            SyncAsk::Leaves => {
                // If the leaves are equal, no page follows to tell a rolled-back copy which GC
                // rounds it has missed.
                cx.notify_if_behind(sender.from, partition, RoundNumber::default());
                trees.known(partition).cloned().map_or(SyncAnswer::NotNow, SyncAnswer::Leaves)
            }
            SyncAsk::Page(_) | SyncAsk::Push(..) if is_busy => SyncAnswer::NotNow,
            SyncAsk::Page(range) => {
                // If the peer holds nothing, every record will be sent, so outlines would only cost a second read.
                let lacks_all = range.held.is_empty() && range.leaves == LeafSet::ALL;
                let asked = begin_page(request, range, None, cx);
                return self.read_page(asked, lacks_all, cx);
            }
            SyncAsk::Push(..)
                if !ask.is_loss_notice() && intake(partition, cx) == Intake::Defer =>
            {
                return cx
                    .defer_partition(partition, Waiter::Deferred(partition, sender.from, call));
            }
            // A loss notice is an empty push. The dispatcher has acted on it, and its empty batch acknowledges it.
            SyncAsk::Push(round, records) => match open_records(partition, &records, cx) {
                Ok(records) => {
                    cx.notify_if_behind(sender.from, partition, round);
                    cx.ask_sender_for_gc_state(sender.from, partition);
                    let owner = Owner::Peer { to: sender.from, call, partition };
                    batches.merge(Batch { partition, round, records }, owner, cx);
                    return;
                }
                Err(why) => {
                    reject(sender.from, why, cx);
                    SyncAnswer::NotMine
                }
            },
            SyncAsk::Key(key) if !cx.env.key_belongs_to(partition, &key) => SyncAnswer::NotMine,
            SyncAsk::Key(key) => {
                let (id, round) = (RecordId::own(partition, &key), cx.gc.own_round(partition));
                let asked = ServedKey { sender, call, id: id.clone(), round };
                // The peer may have voted for a state that is still queued here, and then lost it.
                let ignores_queue = cx.env.has(SeededDefect::RebuildIgnoresQueue);
                if partition.holds_registers() && !ignores_queue {
                    return cx.store.submit(id, Task::Serve(Box::new(asked)));
                }
                return cx.store.read_record(&id, Reading::SyncKey(asked), &mut cx.env);
            }
        };
        request.reply(answer, cx);
    }

    pub fn on_search(
        &mut self,
        request: Request,
        ask: SearchAsk,
        trees: &MerkleTrees,
        batches: &Batches,
        cx: &mut Context,
    ) {
        let Request { sender, partition, .. } = request;
        if !request.has_same_view(cx) || !cx.env.is_replica(partition) {
            return request.reply(SyncAnswer::NotMine, cx);
        }
        let answer = match ask {
            SearchAsk::Snapshot => {
                cx.notify_if_behind(sender.from, partition, RoundNumber::default());
                trees.snapshot(partition).map(|(tree, at)| SearchAnswer::Snapshot(tree.clone(), at))
            }
            SearchAsk::Keys { leaves, before, count } => {
                let (keys, next) = trees.recent().keys(partition, leaves, before, count);
                Some(SearchAnswer::Keys(keys, next))
            }
            SearchAsk::Records(_) if self.is_busy(batches) => None,
            SearchAsk::Records(list) => {
                let KeyList { round, snapshot, held } = *list;
                let keys: Vec<_> = held.iter().map(|(key, _)| key.clone()).collect();
                let held = held.into_iter().filter_map(|(key, hash)| Some((key, hash?))).collect();
                let (leaves, after) = (LeafSet::ALL, Bytes::new());
                let range = SyncRange { round, leaves, after, end: None, held };
                let asked = begin_page(request, range, Some((keys, snapshot)), cx);
                // Outlines are read first. `on_page_read` reads the values only if a large record has to be sent.
                return self.read_page(asked, false, cx);
            }
        };
        match answer {
            Some(answer) => request.reply_to_search(answer, cx),
            None => request.reply(SyncAnswer::NotNow, cx),
        }
    }

    /// Tells the peer how a local page differs from its own.
    pub fn on_page_read(
        &mut self,
        asked: Box<ServedPage>,
        result: Result<Page, ReadFailed>,
        trees: &MerkleTrees,
        cx: &mut Context,
    ) {
        self.pages_in_flight -= 1;
        let ServedPage { sender, call, partition, ref range, ref listed, round } = *asked;
        let request = Request { sender, partition, call };
        let Ok(page) = result else { return request.reply(SyncAnswer::NotNow, cx) };
        // The page may predate a GC round that opened during the read, and hold its ghosts. The lower number applies.
        let round = cx.gc.own_round(partition).min(round);
        let (page, held) = match listed {
            Some(_) => LocalPage::verify_listed(partition, page, cx),
            None => (LocalPage::verify(partition, page, cx), Vec::new()),
        };
        match (page.difference(round, range), listed) {
            (Err(NeedsValues), _) => self.read_page(asked, true, cx),
            (Ok(difference), None) => request.reply(SyncAnswer::Page(difference), cx),
            (Ok(difference), Some((_, snapshot))) => {
                let counted = trees.counted((partition, *snapshot), held, cx);
                request.reply_to_search(SearchAnswer::Records(counted, Box::new(difference)), cx);
            }
        }
    }

    fn read_page(&mut self, asked: Box<ServedPage>, needs_values: bool, cx: &mut Context) {
        self.pages_in_flight += 1;
        let source = (Space::of_records(needs_values), asked.partition);
        let (after, listed) = (asked.range.after.clone(), asked.listed.clone());
        let (reading, env) = (Reading::SyncPage(asked), &mut cx.env);
        match listed {
            Some((keys, _)) => cx.store.read_keys(source, &keys, PAGE_BYTES, reading, env),
            None => cx.store.scan_records(source, &after, PAGE_BYTES, reading, env),
        }
    }

    fn is_busy(&self, batches: &Batches) -> bool {
        self.pages_in_flight + batches.len() >= SERVED_MAX
    }
}

impl Request {
    fn has_same_view(self, cx: &Context) -> bool {
        cx.env.view().is_some_and(|view| view.newest().tag() == self.sender.placement)
    }

    fn reply_to_search(self, answer: SearchAnswer, cx: &mut Context) {
        let message = PeerMessage::SearchReply { call: self.call, answer };
        cx.env.send(self.sender.from, self.partition, self.sender.trace, message);
    }

    pub(super) fn reply(self, answer: SyncAnswer, cx: &mut Context) {
        let message = PeerMessage::SyncReply { call: self.call, answer };
        cx.env.send(self.sender.from, self.partition, self.sender.trace, message);
    }
}

fn begin_page(
    Request { sender, partition, call }: Request,
    range: SyncRange,
    listed: Option<(Vec<Key>, Cursor)>,
    cx: &mut Context,
) -> Box<ServedPage> {
    cx.notify_if_behind(sender.from, partition, range.round);
    let round = cx.gc.own_round(partition);
    Box::new(ServedPage { sender, call, partition, range, listed, round })
}

/// Sends the local copy of a key to a peer that has lost its own.
pub fn on_key_read(asked: ServedKey, result: Result<Option<Bytes>, ReadFailed>, cx: &mut Context) {
    let ServedKey { sender, call, id, round } = asked;
    let round = cx.gc.own_round(id.partition).min(round);
    let answer = match result {
        Err(ReadFailed) => SyncAnswer::NotNow,
        Ok(Some(stored)) if id.open(stored.clone()).is_err() => {
            cx.record_lost(&id);
            SyncAnswer::Key(round, None)
        }
        Ok(stored) => SyncAnswer::Key(round, stored.and_then(|it| Sealed::from_stored(it).ok())),
    };
    Request { sender, partition: id.partition, call }.reply(answer, cx);
}

/// Compares a peer's hash over the shared roots of a lane with the local one.
fn compare_lane(
    peer: NodeId,
    lane: u16,
    theirs: u128,
    trees: &mut MerkleTrees,
    cx: &Context,
) -> SyncAnswer {
    let first = Partition(lane);
    let Some(view) = cx.env.view().filter(|view| {
        first.ordinary().0 < LANES && (!first.holds_registers() || view.has_partition(first))
    }) else {
        return SyncAnswer::NotMine;
    };
    let overlap = Overlap::new(view, peer);
    // A lost partition that has yet to be fetched is left out. Otherwise every other replica would send it too.
    let shared: Vec<_> = overlap.in_lane(lane).filter(|it| !cx.losses.awaits_refill(*it)).collect();
    let Some(roots) = trees.roots(&shared) else { return SyncAnswer::NotNow };
    if fold(roots.iter().copied()) != theirs {
        return SyncAnswer::Roots(roots);
    }
    trees.note_agreed(peer, &shared, cx.env.now.wall);
    SyncAnswer::Equal
}
