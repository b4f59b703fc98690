//! One anti-entropy exchange with a peer, on the node that leads it. Each input returns the next [`Step`].
//!
//! ```text
//!   Roots ──differ──▶ Leaves(partition) ──differ──▶ Reading ─▶ Asking ─▶ Storing ─┐
//!     │                  ▲    next partition          ▲        next page          │
//!     └─equal─▶ end      └────────────────────────────┴───────────────────────────┘
//! ```
//!
//! In a search, the stage `Listing` comes before `Reading` whenever the candidates are used up.
//!
//! Large records are compared by their outlines. If one must be pushed, the page starts over with its values.
//!
//! A page is done when the fetched records are durable here, and the pushed ones are durable on
//! the peer. A rebuild may leave the push to a later comparison. After a timeout or a refused
//! commit the page starts over, which is safe because every step is idempotent.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_base::{InsertAll as _, Key, Mono, NodeId, Partition};

use super::batch::Batch;
use super::congestion::Congestion;
use super::overlap::Overlap;
use super::page::{LocalPage, open_records};
use super::rate_limit::{RateLimit, Work};
use super::schedule::Schedule;
use super::search::Search;
use super::trees::MerkleTrees;
use super::walk::{Walk, bytes_of};
use crate::defect::SeededDefect;
use crate::model::tree::{LeafSet, Tree, fold};
use crate::step::{Page, ReadFailed, Space};
use crate::wire::{Cursor, SearchAnswer, SearchAsk, SyncAnswer, SyncAsk, SyncDifference};
use crate::worker::continuation::Goal;
use crate::worker::services::Context;

/// Consecutive attempts at one page.
const ATTEMPTS_MAX: u32 = 4;
/// The delay between two attempts.
const ATTEMPT_DELAY_MS: u64 = 500;
/// A timer cannot make a shorter pause. The rate limit adds it to the next one.
const PAUSE_MS_MIN: u64 = 1;

/// An exchange that this node leads.
#[derive(Debug)]
pub struct Session {
    /// When its current step began, unless that is a pause.
    pub step_began: Option<Mono>,
    goal: Goal,
    peer: NodeId,
    stage: SessionStage,
    /// The remaining partitions, the next one last. While roots are compared, all shared ones.
    todo: Vec<Partition>,
    /// The partitions that a catch-up must repair, and whether each is done.
    claims: BTreeMap<Partition, bool>,
    walk: Option<Box<Walk>>,
    /// When the current page or comparison began, and when the rate limit allows the next one.
    began: Mono,
    paid_at: Mono,
    /// What the current page waits for in [`SessionStage::Storing`].
    storing: Storing,
    failures: u32,
    exchanged: u64,
}

/// What a session needs next.
#[derive(Debug)]
pub enum Step {
    /// Nothing, until an outstanding operation ends.
    Wait,
    Pause(Mono),
    /// Read a local page, starting after this key.
    Read((Space, Partition), Bytes),
    /// Read the local records of these keys.
    ReadKeys((Space, Partition), Vec<Key>),
    Ask(Partition, SyncAsk),
    Search(Partition, SearchAsk),
    /// Send the peer what it lacks, and merge what it sent.
    Exchange {
        push: Option<SyncAsk>,
        fetched: Batch,
    },
    End(End),
}

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Equal,
    Repaired,
    /// Nothing was compared, because a tree is not known yet or the peer is busy.
    NotReady,
    /// It stopped partway, for this reason.
    Stopped(&'static str),
    /// The peer violated the protocol in this way.
    Rejected(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionStage {
    /// Waiting for the rate limit, or to retry.
    Paused,
    Roots,
    Leaves(Partition),
    Listing,
    Reading,
    Asking,
    Storing,
}

#[derive(Debug, Default)]
struct Storing {
    /// How many of the local merge and the push have not ended.
    pending: u32,
    failed: bool,
    /// Whether the page is done even if the peer cannot store the push now.
    is_push_optional: bool,
}

impl Session {
    /// Returns `None` before the first view.
    pub fn new(goal: Goal, peer: NodeId, cx: &Context) -> Option<Self> {
        let view = cx.env.view()?;
        let (walk, todo) = match goal {
            Goal::Compare(lane) | Goal::CatchUp(lane) => {
                (None, Overlap::new(view, peer).in_lane(lane).collect())
            }
            // The first replica of a rebuild is asked for everything, so no trees are compared.
            Goal::Rebuild(partition) if !cx.losses.is_refilled(partition) => {
                (Some(Box::new(Walk::new(partition, LeafSet::ALL))), vec![])
            }
            Goal::Rebuild(partition) | Goal::Transfer(partition) => (None, vec![partition]),
        };
        let (stage, storing) = (SessionStage::Paused, Storing::default());
        Some(Self {
            step_began: None,
            goal,
            peer,
            stage,
            todo,
            claims: BTreeMap::new(),
            walk,
            began: cx.env.now.mono,
            paid_at: cx.env.now.mono,
            storing,
            failures: 0,
            exchanged: 0,
        })
    }

    pub fn goal(&self) -> Goal {
        self.goal
    }

    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Limits a catch-up, before it starts, to the shared partitions that `select` returns.
    pub fn claim(&mut self, select: impl FnOnce(&[Partition]) -> Vec<Partition>) {
        self.claims = select(&self.todo).into_iter().map(|it| (it, false)).insert_all();
    }

    pub fn claims(&self) -> &BTreeMap<Partition, bool> {
        &self.claims
    }

    /// The number of records fetched or pushed so far.
    pub fn exchanged(&self) -> u64 {
        self.exchanged
    }

    /// The failed attempts at the current page.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    pub fn has_page(&self) -> bool {
        matches!(self.stage, SessionStage::Reading | SessionStage::Asking | SessionStage::Storing)
    }

    /// A call has ended. If it was about a page, its duration tells whether the link is congested.
    pub fn time_call(&self, congestion: &mut Congestion, is_served: bool, cx: &Context) {
        if let Some(began) = self.step_began.filter(|_| self.has_page()) {
            congestion.on_call_ended(self.peer, cx.env.now.mono.micros_since(began), is_served);
        }
    }

    /// Starts the current step again after a delay.
    pub fn back_off(&mut self, cx: &Context) -> Step {
        self.stage = SessionStage::Paused;
        Step::Pause(cx.env.now.mono.after_millis(ATTEMPT_DELAY_MS))
    }

    pub fn start(&mut self, trees: &MerkleTrees, cx: &Context) -> Step {
        let (Goal::Compare(lane) | Goal::CatchUp(lane)) = self.goal else {
            return self.advance(cx);
        };
        let Some(roots) = trees.roots(&self.todo) else { return Step::End(End::NotReady) };
        self.stage = SessionStage::Roots;
        Step::Ask(Partition(lane), SyncAsk::Fold(fold(roots)))
    }

    pub fn on_timer(&mut self, cx: &Context) -> Step {
        if self.stage == SessionStage::Paused { self.proceed(cx) } else { Step::Wait }
    }

    pub fn on_reply(
        &mut self,
        answer: SyncAnswer,
        trees: &mut MerkleTrees,
        schedule: &mut Schedule,
        limit: &mut RateLimit,
        cx: &mut Context,
    ) -> Step {
        match (self.stage, answer) {
            (SessionStage::Roots, SyncAnswer::Equal) => {
                trees.note_agreed(self.peer, &self.todo, cx.env.now.wall);
                self.claims.values_mut().for_each(|is_done| *is_done = true);
                Step::End(End::Equal)
            }
            (SessionStage::Roots, SyncAnswer::Roots(theirs)) => {
                let Some(ours) = trees.roots(&self.todo) else { return Step::End(End::NotReady) };
                let (equal, differing) = compare_roots(ours, &theirs);
                trees.note_agreed(self.peer, &equal, cx.env.now.wall);
                for partition in equal {
                    self.note_synced(partition);
                }
                self.plan(differing, schedule, cx);
                self.advance(cx)
            }
            (SessionStage::Leaves(partition), SyncAnswer::Leaves(theirs)) => {
                self.on_leaves(partition, (theirs, None), trees, limit, cx)
            }
            // A rebuild does not wait for the peer to know its tree.
            (SessionStage::Leaves(partition), SyncAnswer::NotNow) if self.is_rebuild() => {
                self.walk = Some(Box::new(Walk::new(partition, LeafSet::ALL)));
                self.advance(cx)
            }
            (SessionStage::Asking, SyncAnswer::Page(page)) if !self.is_searching() => {
                let checked = self.walk.as_mut().map_or(Ok(()), |walk| walk.check(&page));
                checked.and_then(|()| self.exchange(page, limit, cx)).unwrap_or_else(rejected)
            }
            (SessionStage::Storing, SyncAnswer::Stored) => self.on_stored(true, cx),
            (SessionStage::Storing, SyncAnswer::NotNow) if self.storing.is_push_optional => {
                schedule.owe_comparison(self.peer, cx);
                self.on_stored(true, cx)
            }
            (SessionStage::Storing, _) => self.on_stored(false, cx),
            (_, SyncAnswer::NotNow) => {
                self.retry(self.declined("it was busy, or could not read its disk"), cx)
            }
            (_, SyncAnswer::NotMine) => {
                Step::End(self.declined("it is not a replica of the partition"))
            }
            _ => Step::End(End::Rejected("an answer to another question")),
        }
    }

    pub fn on_search_reply(
        &mut self,
        answer: SearchAnswer,
        trees: &MerkleTrees,
        limit: &mut RateLimit,
        cx: &mut Context,
    ) -> Step {
        let scope = self.walk.as_ref().map(|walk| (walk.partition(), walk.leaves()));
        let search = self.walk.as_mut().and_then(|walk| walk.search.as_mut()).zip(scope);
        let step = match (self.stage, answer, search) {
            (SessionStage::Leaves(partition), SearchAnswer::Snapshot(theirs, cursor), _) => {
                Ok(self.on_leaves(partition, (theirs, Some(cursor)), trees, limit, cx))
            }
            (SessionStage::Listing, SearchAnswer::Keys(keys, next), Some((search, scope))) => {
                search.on_keys((keys, next), scope, trees.recent()).map(|()| self.advance(cx))
            }
            (SessionStage::Asking, SearchAnswer::Records(counted, page), Some((search, _))) => {
                search
                    .on_records(counted, page.end.as_ref())
                    .and_then(|()| self.exchange(*page, limit, cx))
            }
            _ => Err("an answer to another question"),
        };
        step.unwrap_or_else(rejected)
    }

    pub fn on_call_failed(&mut self, cx: &Context) -> Step {
        if self.stage == SessionStage::Storing {
            return self.on_stored(false, cx);
        }
        self.retry(End::Stopped("it did not answer"), cx)
    }

    pub fn on_local_page(
        &mut self,
        result: Result<Page, ReadFailed>,
        trees: &MerkleTrees,
        cx: &mut Context,
    ) -> Step {
        let Some(walk) = &mut self.walk else { return Step::Wait };
        let Ok(page) = result else {
            return self.retry(End::Stopped("this node could not read its own disk"), cx);
        };
        let (partition, round) = (walk.partition(), cx.gc.own_round(walk.partition()));
        self.stage = SessionStage::Asking;
        let Some(mut search) = walk.search.take() else {
            let range = walk.describe(LocalPage::verify(partition, page, cx), round);
            return Step::Ask(partition, SyncAsk::Page(range));
        };
        let (page, held) = LocalPage::verify_listed(partition, page, cx);
        let counted = trees.counted((partition, search.snapshot()), held.clone(), cx);
        let ask = search.ask_records(held, counted, walk.describe(page, round).round);
        walk.search = Some(search);
        Step::Search(partition, ask)
    }

    /// The local merge or the push has ended.
    pub fn on_stored(&mut self, durable: bool, cx: &Context) -> Step {
        let Some(walk) = &mut self.walk else { return Step::Wait };
        self.storing.pending = self.storing.pending.saturating_sub(1);
        self.storing.failed |= !durable;
        if self.storing.pending > 0 {
            return Step::Wait;
        }
        // The cursor moves only once both sides are durable. Otherwise a rebuild or transfer could miss a record.
        if self.storing.failed {
            return self.retry(End::Stopped("what was exchanged is not known to be durable"), cx);
        }
        self.failures = 0;
        if !walk.next_page() {
            let partition = walk.partition();
            self.note_synced(partition);
            self.walk = None;
        }
        self.advance(cx)
    }

    /// Starts on the leaves that differ. A search needs the cursor of the peer's snapshot.
    fn on_leaves(
        &mut self,
        partition: Partition,
        (theirs, cursor): (Tree, Option<Cursor>),
        trees: &MerkleTrees,
        limit: &mut RateLimit,
        cx: &Context,
    ) -> Step {
        let ours = trees.snapshot(partition);
        let mut leaves = ours.map_or(LeafSet::ALL, |(ours, _)| ours.differing(&theirs));
        if cx.env.has(SeededDefect::SkipLeaf) {
            leaves = leaves.without_first();
        }
        let work = Work::Leaves { differ: !leaves.is_empty() };
        self.paid_at = limit.charge(self.goal, work, self.began, &cx.env);
        if leaves.is_empty() {
            self.note_synced(partition);
        } else {
            let walk = self.walk.insert(Box::new(Walk::new(partition, leaves)));
            // A transfer expects to push what it reads, so starting with outlines would only cost a second read.
            walk.needs_values = matches!(self.goal, Goal::Transfer(_));
            walk.search = ours.zip(cursor).and_then(|(ours, at)| Search::new(ours, (theirs, at)));
        }
        self.advance(cx)
    }

    fn note_synced(&mut self, partition: Partition) {
        self.claims.entry(partition).and_modify(|is_done| *is_done = true);
    }

    /// Takes on the differing partitions, except those that transfers are filling. Otherwise every
    /// old replica would send the new one the same records, in sessions that the transfers need.
    fn plan(&mut self, mut differing: Vec<Partition>, schedule: &mut Schedule, cx: &Context) {
        if let Goal::CatchUp(_) = self.goal {
            // Under load, the others differ by the writes in flight.
            differing.retain(|partition| self.claims.contains_key(partition));
        }
        // The rebuild fetches a lost partition from one replica first. Comparing it now would make this peer send it
        // too.
        differing.retain(|partition| !cx.losses.awaits_refill(*partition));
        let count = differing.len();
        if let Some(view) = cx.env.view() {
            let overlap = Overlap::new(view, self.peer);
            differing.retain(|partition| !overlap.is_being_filled(*partition));
        }
        if differing.len() < count {
            schedule.defer(self.goal, self.peer);
        }
        self.todo = differing;
    }

    /// Moves on to the next page or partition, as soon as the rate limit allows.
    fn advance(&mut self, cx: &Context) -> Step {
        if self.paid_at > cx.env.now.mono.after_millis(PAUSE_MS_MIN) {
            self.stage = SessionStage::Paused;
            return Step::Pause(self.paid_at);
        }
        self.proceed(cx)
    }

    fn proceed(&mut self, cx: &Context) -> Step {
        self.began = cx.env.now.mono;
        let Some(walk) = &mut self.walk else {
            let Some(partition) = self.todo.pop() else { return Step::End(End::Repaired) };
            self.stage = SessionStage::Leaves(partition);
            if cx.env.config.recent_keys_bytes_max > 0 {
                return Step::Search(partition, SearchAsk::Snapshot);
            }
            return Step::Ask(partition, SyncAsk::Leaves);
        };
        let partition = walk.partition();
        let after = walk.start_page(cx.gc.own_round(partition));
        // If the search cannot explain the rest of the difference, the walk reads all keys of the remaining leaves.
        walk.search.take_if(|search| search.is_exhausted());
        let source = (Space::of_records(walk.needs_values), partition);
        self.stage = SessionStage::Reading;
        match &walk.search {
            None => Step::Read(source, after),
            Some(search) if search.candidates().is_empty() => {
                self.stage = SessionStage::Listing;
                Step::Search(partition, search.ask_keys(walk.leaves()))
            }
            Some(search) => Step::ReadKeys(source, search.candidates().to_vec()),
        }
    }

    /// Turns the peer's differences in a page into records to merge and records to push.
    fn exchange(
        &mut self,
        page: SyncDifference,
        limit: &mut RateLimit,
        cx: &mut Context,
    ) -> Result<Step, &'static str> {
        let is_rebuild = self.is_rebuild();
        let Some(walk) = &mut self.walk else { return Ok(Step::Wait) };
        let (partition, round) = (walk.partition(), page.round);
        let received = open_records(partition, &page.records, cx)?;
        let Ok((push_round, push)) = walk.records_to_push(&page, &received) else {
            walk.needs_values = true;
            return Ok(self.proceed(cx));
        };
        walk.needs_values = !push.is_empty();
        // A transfer only sends. The other replica is responsible for what it holds.
        let records = if matches!(self.goal, Goal::Transfer(_)) { vec![] } else { received };
        self.stage = SessionStage::Storing;
        self.storing = Storing {
            pending: 1 + u32::from(!push.is_empty()),
            failed: false,
            // A rebuild does not wait for room on the peer's disk. But a refusal from a later GC
            // round may mean that the local copy missed a round, and must not count as rebuilt.
            is_push_optional: is_rebuild && round <= walk.round(),
        };
        let count = (records.len() + push.len()) as u64;
        let bytes = bytes_of(page.records.iter().chain(&push));
        self.exchanged += count;
        cx.env.stats.sync_records += count;
        cx.env.stats.sync_bytes += bytes as u64;
        // The peer has read no more than the local page and what it has sent.
        let looked_up = walk.search.as_ref().map_or(0, Search::answered);
        let records_handled = looked_up.max(page.records.len() + push.len());
        let work = Work::Page { bytes: bytes.max(walk.local_bytes()), records: records_handled };
        self.paid_at = limit.charge(self.goal, work, self.began, &cx.env);
        walk.end_page(page.end);
        // Notify before the push, so that the peer can refuse a push from an older round. Also
        // notify before requesting a round, because its driver may be the one that is behind.
        cx.notify_if_behind(self.peer, partition, round);
        if is_rebuild && !records.is_empty() && round < cx.gc.rebuild_floor(partition) {
            // The merge will be refused: an older copy could resurrect what the lost data had
            // superseded.
            cx.request_round(partition);
        }
        let push = (!push.is_empty()).then_some(SyncAsk::Push(push_round, push));
        Ok(Step::Exchange { push, fetched: Batch { partition, round, records } })
    }

    /// Starts the page over after a delay, or gives up with `end`.
    fn retry(&mut self, end: End, cx: &Context) -> Step {
        self.failures += 1;
        // Only a page is retried here. Without a walk there is no position to keep, so the session ends.
        if self.walk.is_none()
            || self.failures >= ATTEMPTS_MAX
            || !cx.rpc.peers.should_repair(self.peer, &cx.env)
        {
            return Step::End(end);
        }
        self.back_off(cx)
    }

    /// How the session ends if the peer declines to continue.
    fn declined(&self, why: &'static str) -> End {
        if self.walk.is_some() { End::Stopped(why) } else { End::NotReady }
    }

    fn is_searching(&self) -> bool {
        self.walk.as_ref().is_some_and(|walk| walk.search.is_some())
    }

    fn is_rebuild(&self) -> bool {
        matches!(self.goal, Goal::Rebuild(_))
    }
}

fn rejected(why: &'static str) -> Step {
    Step::End(End::Rejected(why))
}

/// The partitions whose roots are equal, and those whose roots differ. A partition that the peer
/// left out is in neither.
fn compare_roots(
    ours: Vec<(Partition, u128)>,
    theirs: &[(Partition, u128)],
) -> (Vec<Partition>, Vec<Partition>) {
    let (mut equal, mut differing) = (vec![], vec![]);
    for (partition, root) in ours {
        match theirs.binary_search_by_key(&partition, |(partition, _)| *partition) {
            Ok(at) if theirs[at].1 == root => equal.push(partition),
            Ok(_) => differing.push(partition),
            Err(_) => {}
        }
    }
    (equal, differing)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::worker::services::testing::node_id;

    #[test]
    fn a_failing_page_is_retried_a_bounded_number_of_times() {
        let cx = &Context::for_test(3);
        let mut session = Session::new(Goal::Rebuild(Partition(1)), node_id(1), cx).unwrap();
        assert_matches!(session.start(&MerkleTrees::new(&cx.env), cx), Step::Read(..));
        for _ in 1..ATTEMPTS_MAX {
            assert_matches!(session.on_call_failed(cx), Step::Pause(_));
            assert_matches!(session.on_timer(cx), Step::Read(..));
        }
        assert_matches!(session.on_call_failed(cx), Step::End(End::Stopped(_)));
    }
}
