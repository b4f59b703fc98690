//! The leader's state machine for one exchange. Each input returns the next [`Step`].
//!
//! ```text
//!   Roots ──differ──▶ Leaves(partition) ──differ──▶ Reading ─▶ Asking ─▶ Storing ─┐
//!     │                  ▲    next partition          ▲        next page          │
//!     └─equal─▶ end      └────────────────────────────┴───────────────────────────┘
//! ```
//!
//! A page is done when the fetched records are durable here, and the pushed ones are durable on
//! the peer. A rebuild may leave the push to a later comparison. After a timeout or a refused
//! commit the page starts over, which is safe because every step is idempotent.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::Batch;
use super::overlap::Overlap;
use super::page::{LocalPage, open_records};
use super::rate_limit::{Overhead, RateLimit, Reservation, weight};
use super::schedule::Schedule;
use super::trees::MerkleTrees;
use super::walk::{Walk, bytes_of};
use crate::protocol::defect::SeededDefect;
use crate::protocol::message::{SyncAnswer, SyncAsk, SyncDifference};
use crate::protocol::step::{Page, ReadFailed};
use crate::protocol::tree::{LeafSet, fold};
use crate::protocol::worker::continuation::Goal;
use crate::protocol::worker::services::Context;
use crate::types::{Mono, NodeId, Partition};

/// Consecutive attempts at one page.
const ATTEMPTS_MAX: u32 = 4;
/// The delay between two attempts.
const ATTEMPT_DELAY_MS: u64 = 500;

/// An exchange that this node leads.
#[derive(Debug)]
pub struct Session {
    /// When its current step began, unless that is a pause.
    pub step_began: Option<Mono>,
    goal: Goal,
    peer: NodeId,
    stage: Stage,
    /// The remaining partitions, the next one last. While roots are compared, all shared ones.
    todo: Vec<Partition>,
    /// The partitions that a catch-up must repair, and whether each is done.
    claims: BTreeMap<Partition, bool>,
    walk: Option<Box<Walk>>,
    /// The current page's share of the rate limit.
    reservation: Reservation,
    /// What the current page waits for in [`Stage::Storing`].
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
    Read(Partition, Bytes),
    Ask(Partition, SyncAsk),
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
enum Stage {
    /// Waiting for the rate limit, or to retry.
    Paused,
    Roots,
    Leaves(Partition),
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
            Goal::Rebuild(partition) if !cx.losses.is_refilled(partition) => {
                (Some(Box::new(Walk::new(partition, LeafSet::ALL))), vec![])
            }
            Goal::Rebuild(partition) | Goal::Transfer(partition) => (None, vec![partition]),
        };
        let (stage, reservation, storing) =
            (Stage::Paused, Reservation::default(), Storing::default());
        Some(Self {
            step_began: None,
            goal,
            peer,
            stage,
            todo,
            claims: BTreeMap::new(),
            walk,
            reservation,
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
        self.claims = select(&self.todo).into_iter().map(|it| (it, false)).collect();
    }

    pub fn claims(&self) -> &BTreeMap<Partition, bool> {
        &self.claims
    }

    /// The number of records fetched or pushed so far.
    pub fn exchanged(&self) -> u64 {
        self.exchanged
    }

    /// Returns the reservation of an unsent page when the session ends.
    pub fn release(&self, limit: &mut RateLimit) {
        limit.release(self.goal, self.reservation);
    }

    pub fn start(&mut self, trees: &MerkleTrees, limit: &mut RateLimit, cx: &Context) -> Step {
        let (Goal::Compare(lane) | Goal::CatchUp(lane)) = self.goal else {
            return self.advance(limit, cx);
        };
        let Some(roots) = trees.roots(&self.todo) else { return Step::End(End::NotReady) };
        self.stage = Stage::Roots;
        Step::Ask(Partition(lane), SyncAsk::Fold(fold(roots)))
    }

    pub fn on_timer(&mut self, cx: &Context) -> Step {
        if self.stage == Stage::Paused { self.proceed(cx) } else { Step::Wait }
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
            (Stage::Roots, SyncAnswer::Equal) => {
                trees.note_agreed(self.peer, &self.todo, cx.env.now.wall);
                self.claims.values_mut().for_each(|is_done| *is_done = true);
                Step::End(End::Equal)
            }
            (Stage::Roots, SyncAnswer::Roots(theirs)) => {
                let Some(ours) = trees.roots(&self.todo) else { return Step::End(End::NotReady) };
                let (equal, differing) = compare_roots(ours, &theirs);
                trees.note_agreed(self.peer, &equal, cx.env.now.wall);
                for partition in equal {
                    self.note_synced(partition);
                }
                self.plan(differing, schedule, cx);
                self.advance(limit, cx)
            }
            (Stage::Leaves(partition), SyncAnswer::Leaves(theirs)) => {
                let ours = trees.known(partition);
                let mut leaves = ours.map_or(LeafSet::ALL, |ours| ours.differing(&theirs));
                if cx.env.has(SeededDefect::SkipLeaf) {
                    leaves = leaves.without_first();
                }
                if leaves.is_empty() {
                    self.note_synced(partition);
                } else {
                    limit.charge(self.goal, Overhead::Walk, &cx.env);
                }
                self.walk = (!leaves.is_empty()).then(|| Box::new(Walk::new(partition, leaves)));
                self.advance(limit, cx)
            }
            // A rebuild does not wait for the peer to know its tree.
            (Stage::Leaves(partition), SyncAnswer::NotNow) if self.is_rebuild() => {
                self.walk = Some(Box::new(Walk::new(partition, LeafSet::ALL)));
                self.advance(limit, cx)
            }
            (Stage::Asking, SyncAnswer::Page(page)) => {
                self.exchange(page, limit, cx).unwrap_or_else(|why| Step::End(End::Rejected(why)))
            }
            (Stage::Storing, SyncAnswer::Stored) => self.on_stored(true, limit, cx),
            (Stage::Storing, SyncAnswer::NotNow) if self.storing.is_push_optional => {
                schedule.owe_comparison(self.peer, cx);
                self.on_stored(true, limit, cx)
            }
            (Stage::Storing, _) => self.on_stored(false, limit, cx),
            (_, SyncAnswer::NotNow) => {
                self.retry(self.declined("it was busy, or could not read its disk"), cx)
            }
            (_, SyncAnswer::NotMine) => {
                Step::End(self.declined("it is not a replica of the partition"))
            }
            _ => Step::End(End::Rejected("an answer to another question")),
        }
    }

    pub fn on_call_failed(&mut self, limit: &mut RateLimit, cx: &Context) -> Step {
        if self.stage == Stage::Storing {
            return self.on_stored(false, limit, cx);
        }
        self.retry(End::Stopped("it did not answer"), cx)
    }

    pub fn on_local_page(&mut self, result: Result<Page, ReadFailed>, cx: &mut Context) -> Step {
        let Some(walk) = &mut self.walk else { return Step::Wait };
        let Ok(page) = result else {
            return self.retry(End::Stopped("this node could not read its own disk"), cx);
        };
        let partition = walk.partition();
        let page = LocalPage::verify(partition, page, cx);
        self.stage = Stage::Asking;
        Step::Ask(partition, SyncAsk::Page(walk.describe(page, cx.gc.own_round(partition))))
    }

    /// The local merge or the push has ended.
    pub fn on_stored(&mut self, durable: bool, limit: &mut RateLimit, cx: &Context) -> Step {
        let Some(walk) = &mut self.walk else { return Step::Wait };
        self.storing.pending = self.storing.pending.saturating_sub(1);
        self.storing.failed |= !durable;
        if self.storing.pending > 0 {
            return Step::Wait;
        }
        if self.storing.failed {
            return self.retry(End::Stopped("what was exchanged is not known to be durable"), cx);
        }
        self.failures = 0;
        if !walk.next_page() {
            let partition = walk.partition();
            self.note_synced(partition);
            self.walk = None;
            if self.is_rebuild() {
                return Step::End(End::Repaired);
            }
        }
        self.advance(limit, cx)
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
    fn advance(&mut self, limit: &mut RateLimit, cx: &Context) -> Step {
        let (now, tuning) = (cx.env.now.mono, &cx.env.config.tuning);
        let mut start = now;
        if self.walk.is_some() {
            (start, self.reservation) = limit.reserve_page(now, tuning, self.goal);
        } else if matches!(self.goal, Goal::Transfer(_)) && !self.todo.is_empty() {
            // Thousands of partitions in a row may be equal, because another replica sent them.
            start = limit.reserve_leaves(now, tuning, self.goal);
            limit.charge(self.goal, Overhead::Leaves, &cx.env);
        }
        if start > now {
            self.stage = Stage::Paused;
            return Step::Pause(start);
        }
        self.proceed(cx)
    }

    fn proceed(&mut self, cx: &Context) -> Step {
        if let Some(walk) = &mut self.walk {
            let partition = walk.partition();
            self.stage = Stage::Reading;
            Step::Read(partition, walk.start_page(cx.gc.own_round(partition)))
        } else if let Some(partition) = self.todo.pop() {
            self.stage = Stage::Leaves(partition);
            Step::Ask(partition, SyncAsk::Leaves)
        } else {
            Step::End(End::Repaired)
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
        walk.check(&page)?;
        let received = open_records(partition, &page.records, cx)?;
        let (push_round, push) = walk.records_to_push(&page, &received);
        // A transfer only sends. The other replica is responsible for what it holds.
        let records = if matches!(self.goal, Goal::Transfer(_)) { vec![] } else { received };
        self.stage = Stage::Storing;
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
        let weight = weight(bytes, page.records.len() + push.len());
        let reservation = std::mem::take(&mut self.reservation);
        limit.settle(cx.env.now.mono, &cx.env.config.tuning, self.goal, reservation, weight);
        walk.end_page(page.end);
        // Notify before the push, so that the peer can refuse a push from an older round. Also
        // notify before requesting a round, because its coordinator may be the one that is behind.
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
        self.stage = Stage::Paused;
        if self.walk.is_none()
            || self.failures >= ATTEMPTS_MAX
            || !cx.rpc.peers.should_repair(self.peer, &cx.env)
        {
            return Step::End(end);
        }
        Step::Pause(cx.env.now.mono.after_millis(ATTEMPT_DELAY_MS))
    }

    /// How the session ends if the peer declines to continue.
    fn declined(&self, why: &'static str) -> End {
        if self.walk.is_some() { End::Stopped(why) } else { End::NotReady }
    }

    fn is_rebuild(&self) -> bool {
        matches!(self.goal, Goal::Rebuild(_))
    }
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
    use super::*;
    use crate::protocol::worker::services::testing::node_id;

    #[test]
    fn a_failing_page_is_retried_a_bounded_number_of_times() {
        let (cx, limit) = (&Context::for_test(3), &mut RateLimit::default());
        let mut session = Session::new(Goal::Rebuild(Partition(1)), node_id(1), cx).unwrap();
        assert!(matches!(session.start(&MerkleTrees::default(), limit, cx), Step::Read(..)));
        for _ in 1..ATTEMPTS_MAX {
            assert!(matches!(session.on_call_failed(limit, cx), Step::Pause(_)));
            assert!(matches!(session.on_timer(cx), Step::Read(..)));
        }
        assert!(matches!(session.on_call_failed(limit, cx), Step::End(End::Stopped(_))));
    }
}
