//! Homes that do not take a record yet, and how long each is waited for.
//!
//! ```text
//!   asked ───────────────▶ late ──────────────────────▶ overdue        a replica timeout, three of them
//!         nobody else asked      a hint is kept as well,        the hint counts
//!                                and does not count
//! ```
//!
//! A home is late if it has not answered; if it refused because this node has not heard of a version that
//! the home has acknowledged; or if the home has not heard of a version by which it is one. The last two end
//! by themselves, so the record is sent again: when this node has heard of the version, or now and then in the
//! time that a replica has.
//!
//! A home by an older version only says that it is none once that version has retired there. This node hears of it, too, and
//! does not need the home then: nobody reads a version that has retired.
//!
//! A home that falls silent is late. One that goes away is not waited for, nor one that refuses for another reason:
//! what is kept for it counts at once. So does the hint for a replica that was silent or away before the write began.
//!
//! A silent replica may only be slow, so it is always sent the record, and its answer counts until the deadline. A
//! replica whose disk or stream is backlogged drops records, so one that is still needed is sent the record again.

use super::{Asked, Reached, Spread, State};
use crate::protocol::message::{CallId, PlacementTag};
use crate::protocol::placement::Versions;
use crate::protocol::step::Effect;
use crate::protocol::worker::calls::SILENCE_MAX;
use crate::protocol::worker::route::Route;
use crate::protocol::worker::timers::Timer;
use crate::protocol::worker::{Op, OpKey, Worker};
use crate::types::{NodeId, Now};

/// A home that has not heard of a version hears of it from others, within a sync of its disk or two. It is asked again
/// after this part of the time that a replica has, then after two of these parts, and so on up to so many.
const UNAWARE_PART: u64 = 128;
const UNAWARE_PARTS_MAX: u32 = 16;

impl Worker {
    /// A home has not answered in time: someone else is asked as well.
    pub(in super::super) fn spread_late(
        &mut self,
        now: Now,
        op: OpKey,
        ask: usize,
        out: &mut Vec<Effect>,
    ) {
        self.with_spread(op, out, |worker, spread, out| {
            worker.spread_past(now, op, spread, ask, out);
        });
        self.spread_moved(now, op, out);
    }

    /// Whoever was sent a record fell silent: it is late now, if it was not before.
    pub(in super::super) fn spread_silent(
        &mut self,
        now: Now,
        call: CallId,
        op: OpKey,
        ask: usize,
        out: &mut Vec<Effect>,
    ) {
        if self.calls.get(&call).is_some_and(|asked| !asked.late) {
            self.wait_late(now, call, op);
            self.spread_late(now, op, ask, out);
        }
    }

    /// Sends the record to a replica that is already silent, and stores a hint without waiting for it.
    pub(super) fn spread_to_silent(
        &mut self,
        now: Now,
        op: OpKey,
        spread: &mut Spread,
        target: usize,
        node: NodeId,
        out: &mut Vec<Effect>,
    ) {
        let ask = spread.ask(target, node, false, spread.route.targets[target].versions);
        self.spread_post(now, op, spread, ask, out);
        spread.asked[ask].overdue = true;
        let resend = now.mono.after_micros(SILENCE_MAX * self.config.tuning.replica_timeout);
        self.arm(resend, Timer::Overdue(op, ask));
        self.spread_next(now, op, spread, ask, State::Late, out);
    }

    fn spread_past(
        &mut self,
        now: Now,
        op: OpKey,
        spread: &mut Spread,
        ask: usize,
        out: &mut Vec<Effect>,
    ) {
        let deadline = self.deadline_of(op).unwrap_or(now.mono);
        if spread.asked[ask].state == State::Outstanding {
            let overdue = self.silence_ends(now, SILENCE_MAX - 1, deadline);
            self.arm(overdue, Timer::Overdue(op, ask));
        }
        self.spread_next(now, op, spread, ask, State::Late, out);
    }

    /// A home has been late for long: what is kept for it counts, and it is waited for no more if it was to be
    /// asked again.
    pub(in super::super) fn spread_overdue(
        &mut self,
        now: Now,
        op: OpKey,
        ask: usize,
        out: &mut Vec<Effect>,
    ) {
        if self.behind.remove(&(op, ask)) {
            return self.spread_failed(now, op, ask, out);
        }
        let in_time = self.deadline_of(op).is_some_and(|deadline| now.mono < deadline);
        self.with_spread(op, out, |worker, spread, out| {
            spread.asked[ask].overdue = true;
            spread.count_hints(spread.asked[ask].target);
            let Asked { state, stale, .. } = spread.asked[ask];
            if in_time && state.is_open() && !stale && worker.reach(spread) == Reached::Waiting {
                worker.spread_post(now, op, spread, ask, out);
                let pause = SILENCE_MAX * worker.config.tuning.replica_timeout;
                worker.arm(now.mono.after_micros(pause), Timer::Overdue(op, ask));
            }
        });
        self.spread_moved(now, op, out);
    }

    /// The home knows a newer version than this node did when it sent the record. If this node has heard of it meanwhile, there
    /// may be no other news for long: everybody waits for what runs here to end.
    pub(super) fn spread_old(
        &mut self,
        now: Now,
        op: OpKey,
        spread: &mut Spread,
        ask: usize,
        theirs: PlacementTag,
        out: &mut Vec<Effect>,
    ) {
        let ours = self.newest_heard();
        if !ours.lacks(theirs) && ours != spread.asked[ask].sent_under {
            self.spread_stale(now, op, spread, ask);
            self.spread_post(now, op, spread, ask, out);
        } else {
            self.spread_behind(now, op, spread, ask, out);
        }
    }

    /// The home knows more of the ring than this node: it takes the record, or is not needed, once this node has caught up.
    fn spread_behind(
        &mut self,
        now: Now,
        op: OpKey,
        spread: &mut Spread,
        ask: usize,
        out: &mut Vec<Effect>,
    ) {
        if spread.asked[ask].overdue {
            return self.spread_next(now, op, spread, ask, State::Failed, out);
        }
        self.behind.insert((op, ask));
        self.spread_stale(now, op, spread, ask);
    }

    /// A node says that the slot is not its own. A home that has not heard of the version by which it is one is
    /// asked again: the first nodes to hear of a version would find no home otherwise. One that is a home by older versions
    /// only is ahead of this node: they have retired.
    pub(super) fn spread_not_theirs(
        &mut self,
        now: Now,
        op: OpKey,
        spread: &mut Spread,
        ask: usize,
        theirs: PlacementTag,
        out: &mut Vec<Effect>,
    ) {
        let (asked, view) = (&spread.asked[ask], &spread.route.view);
        let wanted = spread.wanted(asked.target);
        let is_home = !asked.hint && !asked.overdue && !wanted.is_empty();
        if is_home && theirs.lacks(view.newest().tag()) {
            let first = self.config.tuning.replica_timeout / UNAWARE_PART;
            let pause = first * u64::from((asked.unaware + 1).min(UNAWARE_PARTS_MAX));
            spread.asked[ask].unaware += 1;
            self.arm(now.mono.after_micros(pause), Timer::Unaware(op, ask));
            self.spread_stale(now, op, spread, ask);
        } else if is_home && !wanted.contains(view.live().len() - 1) {
            self.spread_behind(now, op, spread, ask, out);
        } else {
            self.spread_next(now, op, spread, ask, State::Failed, out);
        }
    }

    /// Whoever is sent the record again has a replica timeout for all of it.
    fn spread_stale(&mut self, now: Now, op: OpKey, spread: &mut Spread, ask: usize) {
        if !std::mem::replace(&mut spread.asked[ask].stale, true) {
            let due = now.mono.after_micros(self.config.tuning.replica_timeout);
            self.arm(due, Timer::Stale(op, ask));
        }
    }

    /// The versions of a route that have retired since it was taken: those before the oldest that is live now. If that was
    /// not live then, none have: whoever is read now may hold nothing.
    pub(super) fn retired_of(&self, route: &Route) -> Versions {
        let oldest = self.view.as_ref().map(|view| view.oldest().tag());
        oldest.map_or(Versions::NONE, |oldest| route.before(oldest))
    }

    /// The newest version that this node has heard of.
    pub(super) fn newest_heard(&self) -> PlacementTag {
        self.view.as_ref().map(|view| view.newest().tag()).unwrap_or_default()
    }

    /// A view was taken: notes of all that is under way what is not needed any more, and what does not count any more since
    /// these disks have lost their names, before anything follows from either.
    pub(in super::super) fn spread_noted(&mut self, void: &[NodeId]) {
        let mut ops = std::mem::take(&mut self.ops);
        for spread in ops.values_mut().filter_map(Op::spread_slot).flatten() {
            spread.retired = self.retired_of(&spread.route);
            spread.forget(void);
        }
        self.ops = ops;
    }

    /// A view was heeded: what needs less now may have enough, and whoever refused a record because this node was behind is
    /// asked again.
    pub(in super::super) fn spread_caught_up(&mut self, now: Now, out: &mut Vec<Effect>) {
        let needs_less =
            |op: &OpKey| self.spread_of(*op).is_some_and(|spread| !spread.retired.is_empty());
        let mut ops: Vec<OpKey> = self.ops.keys().copied().filter(needs_less).collect();
        ops.sort_unstable();
        ops.into_iter().for_each(|op| self.spread_moved(now, op, out));
        for (op, ask) in std::mem::take(&mut self.behind) {
            self.spread_again(now, op, ask, out);
        }
    }

    /// The record is sent once more to a node that has refused it for a while.
    pub(in super::super) fn spread_again(
        &mut self,
        now: Now,
        op: OpKey,
        ask: usize,
        out: &mut Vec<Effect>,
    ) {
        self.with_spread(op, out, |worker, spread, out| {
            let Asked { target, node, .. } = spread.asked[ask];
            if spread.wanted(target).is_empty() || worker.peers.is_away(node) {
                worker.spread_next(now, op, spread, ask, State::Failed, out);
            } else if spread.asked[ask].state.is_open() {
                worker.spread_post(now, op, spread, ask, out);
            }
        });
        self.spread_moved(now, op, out);
    }

    /// A node went away: nothing that waits for this node to catch up will be sent to it.
    pub(in super::super) fn spread_lost(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        let of_it = |&&(op, ask): &&(OpKey, usize)| {
            self.spread_of(op).is_none_or(|spread| spread.asked[ask].node == node)
        };
        let lost: Vec<(OpKey, usize)> = self.behind.iter().filter(of_it).copied().collect();
        for (op, ask) in lost {
            self.behind.remove(&(op, ask));
            self.spread_failed(now, op, ask, out);
        }
    }
}
