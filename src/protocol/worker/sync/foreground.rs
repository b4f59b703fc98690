//! What requests take while pages are exchanged, against what they take otherwise: exchanges give way.
//!
//! ```text
//!   no page moves    the usual mean and the usual p99 are learnt, and the rate is what is set
//!   pages move       a window's mean > 2 × usual, or a debt of slow requests:            half as fast
//!                    mean > 1.5 × usual, or slow requests that are not paid for:         as it is
//!                    else:                                                               faster by an eighth
//! ```
//!
//! The rate that an operator has set is the most; it falls to a 64th of it at the least, so that what is
//! to be moved arrives. What that does not cure it has not caused: the usual time then drifts towards the
//! present one. Where nobody asks for anything, nobody is disturbed. Where somebody does, an exchange begins at a
//! 16th of the rate. Without a usual time (the node has started in the midst of it) the best mean that was seen stands in
//! for it, and the pace rises to a quarter at the most.
//!
//! While the ring changes, and just after, all nodes have work with it: what requests take then is not learnt, though this
//! node moves no page.
//!
//! Only requests that this node coordinates are timed, those that fail among them. A node that is merely a replica for
//! those of others cannot tell what it does to them, and keeps to a quarter of the rate. The mean shows that a processor or a
//! disk is shared with the exchange; the tail, that it is now and then taken as a whole: by a page that is merged, or by
//! what the store has to write again for what came.
//!
//! A request is *slow* if it takes more than one and a half times the usual p99. One in a hundred may be: each hundred requests pay
//! for one slow one, in whichever windows they come, for one window has too few to tell a p99. So this grows by half at the most in
//! the long run; what clients see is to double at the most, and the way to them is disturbed, too.
//!
//! The usual p99 is what the p99 has mostly been of late: see [`Tail`].

use super::tail::Tail;
use crate::types::{Mono, Now};

/// How long requests are gathered for a mean, in microseconds: several pages, and quick to yield.
const WINDOW: u64 = 250_000;
/// What moved so long ago disturbs nobody any more: at the least pace of many workers, pages are far between.
pub(super) const QUIET: u64 = 5_000_000;
/// So few requests have no mean: they count in the next window, too.
const COUNT_MIN: u64 = 8;
/// Nobody minds twice as much of less than this, in microseconds.
const USUAL_MIN: u64 = 500;
/// Nobody minds half as much again of a p99 below this, in microseconds.
const USUAL_P99_MIN: u64 = 1_000;
/// What a slow request costs, and a hundred requests pay.
const SLOW: i64 = 100;
/// Exchanges give way above this debt: one slow request alone says nothing.
const DEBT_BORNE: i64 = 2 * SLOW;
/// No more is owed than the requests of so many windows pay, 20 seconds: a stall of a fifth of a second is paid for in full,
/// and older trouble is no reason to go slowly.
const DEBT_WINDOWS: i64 = 80;
/// So much is saved at the most.
const SAVED_MAX: i64 = SLOW;
/// The part of the way by which the usual time drifts in a window: half of it in about a minute.
const DRIFT: u64 = 256;
/// No slowing, in sixteenths.
pub(super) const NO_SLOWING: u64 = 16;
/// The rate is never less than this part of what is set. At a 16th, where all nodes share two processors, requests still took
/// three times as long.
const SLOWING_MAX: u64 = 64 * NO_SLOWING;
/// When pages begin to move: all nodes begin together, and none has seen yet what that does. Undisturbed, the rate is
/// reached in five seconds.
const SLOWING_AT_FIRST: u64 = 16 * NO_SLOWING;
/// The least slowing while there are requests of which it cannot be told whether they are disturbed.
const SLOWING_BLIND: u64 = 4 * NO_SLOWING;

/// Reads and writes are judged each by its own: their mix may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocol::worker) enum Kind {
    Read,
    Write,
}

/// The requests of a window, and how far exchanges are slowed for them.
#[derive(Debug)]
pub(super) struct Foreground {
    meters: [Meter; 2],
    window_end: u64,
    last_page: Option<Mono>,
    /// When the ring has changed last.
    last_change: Option<Mono>,
    is_changing: bool,
    last_request: Option<Mono>,
    /// Reads and writes of other coordinators in this window.
    served: u64,
    slowing: u64,
}

#[derive(Debug)]
struct Meter {
    micros: u64,
    count: u64,
    /// What `count` was when the last window closed, if that was too few.
    count_before: u64,
    /// Of these, those that took more than one and a half times `usual_p99`.
    slow: u64,
    /// What slow requests have cost and others have not paid.
    debt: i64,
    /// A moving mean of the means of windows in which nothing moved; before the first of them, of the best windows.
    usual: Option<u64>,
    /// Whether there was a window in which nothing moved.
    has_learnt: bool,
    /// What requests took while nothing moved.
    tail: Tail,
    /// Its p99, or what that has drifted to.
    usual_p99: u64,
}

/// How a window went, of one kind of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Unladen,
    Usual,
    Bearable,
    Unknown,
    Disturbed,
}

impl Default for Foreground {
    fn default() -> Self {
        Self {
            meters: Default::default(),
            window_end: 0,
            last_page: None,
            last_change: None,
            is_changing: false,
            last_request: None,
            served: 0,
            slowing: NO_SLOWING,
        }
    }
}

impl Foreground {
    /// A request has been answered.
    pub(super) fn answered(&mut self, now: Now, kind: Kind, micros: u64) {
        self.close_window(now);
        self.last_request = Some(now.mono);
        let learns = self.learns(now);
        self.meters[kind as usize].answered(learns, micros);
    }

    /// This node has been a replica for a request that another coordinates.
    pub(super) fn served(&mut self, now: Now) {
        self.close_window(now);
        self.last_request = Some(now.mono);
        self.served += 1;
    }

    /// A page has moved.
    pub(super) fn page_moved(&mut self, now: Now) {
        self.close_window(now);
        let is_asked = self.last_request.is_some_and(|at| now.mono.micros_since(at) < QUIET);
        if !self.moves(now) && is_asked {
            self.slowing = SLOWING_AT_FIRST;
        }
        self.last_page = Some(now.mono);
    }

    /// The ring has changed.
    pub(super) fn ring_changed(&mut self, now: Now) {
        self.close_window(now);
        self.last_change = Some(now.mono);
    }

    /// Whether more than one placement version is live.
    pub(super) fn set_changing(&mut self, is_changing: bool) {
        self.is_changing = is_changing;
    }

    /// How much longer a page's turn is than by the rate, in sixteenths: 16 to 1024.
    pub(super) fn slowing(&mut self, now: Now) -> u64 {
        self.close_window(now);
        self.slowing
    }

    /// The same in percent, as of the last window.
    pub(super) fn slowing_percent(&self) -> u64 {
        self.slowing * 100 / NO_SLOWING
    }

    fn moves(&self, now: Now) -> bool {
        self.last_page.is_some_and(|at| now.mono.micros_since(at) < QUIET)
    }

    /// Whether what requests take now is usual.
    fn learns(&self, now: Now) -> bool {
        let has_changed = self.last_change.is_some_and(|at| now.mono.micros_since(at) < QUIET);
        !self.moves(now) && !self.is_changing && !has_changed
    }

    fn close_window(&mut self, now: Now) {
        if now.mono.0 < self.window_end {
            return;
        }
        self.window_end = now.mono.0 + WINDOW;
        let (learns, least) = (self.learns(now), self.slowing == SLOWING_MAX);
        let verdicts = self.meters.each_mut().map(|meter| meter.close(learns, least));
        let is_replica = std::mem::take(&mut self.served) >= COUNT_MIN;
        if !self.moves(now) {
            self.slowing = NO_SLOWING;
            self.meters.iter_mut().for_each(|meter| meter.debt = 0);
            return;
        }
        let faster = self.slowing * 7 / 8;
        self.slowing = match verdicts[0].max(verdicts[1]) {
            Verdict::Unladen if is_replica => faster.max(SLOWING_BLIND),
            Verdict::Unladen | Verdict::Usual => faster.max(NO_SLOWING),
            Verdict::Bearable => self.slowing,
            Verdict::Unknown => faster.max(SLOWING_BLIND),
            Verdict::Disturbed => (self.slowing * 2).min(SLOWING_MAX),
        };
    }
}

impl Default for Meter {
    fn default() -> Self {
        let tail = Tail::default();
        Self {
            micros: 0,
            count: 0,
            count_before: 0,
            slow: 0,
            debt: 0,
            usual: None,
            has_learnt: false,
            tail,
            usual_p99: USUAL_P99_MIN,
        }
    }
}

impl Meter {
    fn answered(&mut self, learns: bool, micros: u64) {
        self.micros += micros;
        self.count += 1;
        self.slow += u64::from(micros > self.usual_p99 + self.usual_p99 / 2);
        if learns {
            self.tail.took(micros);
        }
    }

    fn close(&mut self, learns: bool, at_the_least: bool) -> Verdict {
        let before = std::mem::replace(&mut self.count_before, self.count);
        match self.count {
            // None came in this window.
            count if count == before => return Verdict::Unladen,
            1..COUNT_MIN => return Verdict::Bearable,
            _ => self.count_before = 0,
        }
        let (micros, count, slow) = (
            std::mem::take(&mut self.micros),
            std::mem::take(&mut self.count),
            std::mem::take(&mut self.slow),
        );
        let mean = (micros / count).max(USUAL_MIN);
        let moved = |usual: u64| (7 * usual + mean) / 8;
        if learns {
            self.usual = Some(self.usual.filter(|_| self.has_learnt).map_or(mean, moved));
            self.has_learnt = true;
            self.usual_p99 = self.tail.close_window().max(USUAL_P99_MIN);
            return Verdict::Usual;
        }
        if !self.has_learnt {
            self.usual = self.usual.map(|best| best.min(moved(best)));
            return self.by_the_mean(mean, at_the_least).max(Verdict::Unknown);
        }
        self.by_the_mean(mean, at_the_least).max(self.by_the_tail(count, slow, at_the_least))
    }

    fn by_the_tail(&mut self, count: u64, slow: u64, at_the_least: bool) -> Verdict {
        let (cost, paid) = (SLOW * slow.cast_signed(), count.cast_signed());
        self.debt = (self.debt + cost - paid).clamp(-SAVED_MAX, DEBT_WINDOWS * paid);
        match self.debt {
            ..=0 => Verdict::Usual,
            1..=DEBT_BORNE => Verdict::Bearable,
            _ => {
                if at_the_least && cost > paid {
                    self.usual_p99 += self.usual_p99.div_ceil(DRIFT);
                }
                Verdict::Disturbed
            }
        }
    }

    fn by_the_mean(&mut self, mean: u64, at_the_least: bool) -> Verdict {
        match *self.usual.get_or_insert(mean) {
            usual if mean > 2 * usual => {
                if at_the_least {
                    self.usual = Some(usual + (mean - usual).div_ceil(DRIFT));
                }
                Verdict::Disturbed
            }
            usual if mean > usual + usual / 2 => Verdict::Bearable,
            _ => Verdict::Usual,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Wall;

    struct World {
        foreground: Foreground,
        at: u64,
    }

    impl World {
        fn windows(&mut self, count: u64, requests: u64, micros: u64, pages: u64) -> u64 {
            let now = |at| Now { mono: Mono(at), wall: Wall(0) };
            for _ in 0..count {
                self.at += WINDOW;
                (0..pages).for_each(|_| self.foreground.page_moved(now(self.at)));
                let answered = |_| self.foreground.answered(now(self.at), Kind::Write, micros);
                (0..requests).for_each(answered);
            }
            self.foreground.slowing(now(self.at + WINDOW))
        }
    }

    fn world() -> World {
        World { foreground: Foreground::default(), at: 0 }
    }

    #[test]
    fn exchanges_give_way_to_requests_that_take_longer_and_return_to_their_rate() {
        let mut world = world();
        assert_eq!(world.windows(20, 100, 1_000, 0), NO_SLOWING);
        assert_eq!(world.windows(24, 100, 1_400, 10), NO_SLOWING);
        assert_eq!(world.windows(1, 100, 2_500, 10), NO_SLOWING * 2);
        assert_eq!(world.windows(20, 100, 2_500, 10), SLOWING_MAX);
        assert_eq!(world.windows(5, 100, 1_800, 10), SLOWING_MAX);
        assert_eq!(world.windows(80 + 40, 100, 1_400, 10), NO_SLOWING, "once the debt is paid");
    }

    #[test]
    fn where_nobody_asks_nobody_is_disturbed_and_what_is_usual_is_learnt_in_quiet_only() {
        let mut world = world();
        assert_eq!(world.windows(5, 0, 0, 10), NO_SLOWING);
        assert_eq!(world.windows(5, 100, 9_000, 10), SLOWING_BLIND, "nothing is known");
        assert_eq!(world.windows(1, 1, 9_000, 10), SLOWING_BLIND, "too few to tell yet");
        world.windows(QUIET / WINDOW + 1, 100, 1_000, 0);
        assert!(world.windows(5, 100, 9_000, 10) > SLOWING_AT_FIRST);
        let usual = world.foreground.meters[1].usual.unwrap();
        assert!((1_000..1_100).contains(&usual), "{usual}");
        // A few slow ones in each window are told in the end.
        assert_eq!(world.windows(40, 0, 0, 10), NO_SLOWING);
        assert!(world.windows(40, 3, 9_000, 10) > NO_SLOWING);
    }

    #[test]
    fn a_few_requests_of_long_ago_do_not_hold_exchanges_up() {
        let mut world = world();
        world.windows(20, 100, 1_000, 0);
        world.windows(1, 3, 1_000, 0);
        assert!(world.windows(8, 100, 9_000, 10) > NO_SLOWING);
        world.windows(1, 3, 1_000, 10);
        assert_eq!(world.windows(40, 0, 0, 10), NO_SLOWING);
    }

    #[test]
    fn what_requests_take_when_the_ring_has_just_changed_is_not_usual() {
        let mut world = world();
        world.windows(20, 100, 1_000, 0);
        world.foreground.ring_changed(Now { mono: Mono(world.at), wall: Wall(0) });
        world.windows(4, 100, 50_000, 0);
        let Meter { usual, usual_p99, .. } = world.foreground.meters[Kind::Write as usize];
        assert_eq!((usual, usual_p99 < 1_200), (Some(1_000), true));
        assert!(world.windows(4, 100, 3_000, 10) > SLOWING_AT_FIRST);
    }

    #[test]
    fn what_the_least_pace_does_not_cure_becomes_usual_and_quiet_ends_all_slowing() {
        let mut world = world();
        world.windows(1, 100, 1_000, 0);
        assert_eq!(world.windows(8, 100, 9_000, 10), SLOWING_MAX);
        world.windows(500, 100, 9_000, 10);
        let usual = world.foreground.meters[1].usual.unwrap();
        assert!((4_400..=4_600).contains(&usual), "{usual}");
        world.windows(QUIET / WINDOW + 1, 100, 9_000, 0);
        assert_eq!(world.foreground.slowing_percent(), 100);
    }

    #[test]
    fn a_tail_that_grows_is_given_way_to_though_the_mean_stays() {
        let mut world = world();
        let mixed = |world: &mut World, windows, slow: u64, pages: u64| {
            for _ in 0..windows {
                world.at += WINDOW;
                let now = Now { mono: Mono(world.at), wall: Wall(0) };
                (0..pages).for_each(|_| world.foreground.page_moved(now));
                for n in 0..500 {
                    let micros = if n < slow { 12_000 } else { 1_000 };
                    world.foreground.answered(now, Kind::Read, micros);
                }
            }
            let now = Now { mono: Mono(world.at + WINDOW), wall: Wall(0) };
            world.foreground.slowing(now)
        };
        assert_eq!(mixed(&mut world, 20, 1, 0), NO_SLOWING);
        assert_eq!(mixed(&mut world, 24, 5, 10), NO_SLOWING, "1 %");
        assert_eq!(mixed(&mut world, 1, 7, 10), NO_SLOWING, "two more");
        assert_eq!(
            mixed(&mut world, 1, 6, 10),
            NO_SLOWING * 2,
            "and another, which nobody has paid for"
        );
        assert_eq!(mixed(&mut world, 1, 4, 10), NO_SLOWING * 2, "they begin to be");
        assert_eq!(mixed(&mut world, 20, 0, 10), NO_SLOWING);
        // Where so many are slow without an exchange, it is not what slows them.
        mixed(&mut world, QUIET / WINDOW + 400, 15, 0);
        let p99 = world.foreground.meters[Kind::Read as usize].usual_p99;
        assert!((6_000..14_000).contains(&p99), "{p99}");
        assert_eq!(mixed(&mut world, 24, 15, 10), NO_SLOWING);
    }

    #[test]
    fn a_stall_is_paid_for_before_the_pace_rises_but_for_twenty_seconds_at_the_most() {
        for (stalled, windows) in [(50, 40), (5_000, 80)] {
            let mut world = world();
            world.windows(20, 100, 1_000, 0);
            world.windows(1, stalled, 50_000, 10);
            assert_eq!(world.windows(windows - 5, 100, 1_000, 10), SLOWING_MAX);
            assert_eq!(world.windows(40, 100, 1_000, 10), NO_SLOWING);
            assert_eq!(world.foreground.meters[Kind::Write as usize].usual_p99, 1_024);
        }
    }

    #[test]
    fn a_node_that_starts_in_the_midst_of_a_change_keeps_to_a_quarter_and_gives_way_all_the_same() {
        let mut world = world();
        world.foreground.set_changing(true);
        world.windows(4 * QUIET / WINDOW, 100, 9_000, 0);
        assert_eq!(world.windows(40, 100, 9_000, 10), SLOWING_BLIND);
        assert_eq!(world.windows(40, 100, 1_000, 10), SLOWING_BLIND);
        assert_eq!(world.windows(8, 100, 3_000, 10), SLOWING_MAX);
    }

    #[test]
    fn a_replica_for_the_requests_of_others_keeps_to_a_quarter_of_the_rate() {
        let mut world = world();
        for _ in 0..40 {
            let now = Now { mono: Mono(world.at + WINDOW), wall: Wall(0) };
            (0..100).for_each(|_| world.foreground.served(now));
            world.windows(1, 0, 0, 10);
        }
        assert_eq!(world.foreground.slowing, SLOWING_BLIND);
        assert_eq!(world.windows(40, 0, 0, 10), NO_SLOWING);
    }
}
