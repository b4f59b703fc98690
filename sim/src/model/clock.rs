//! The clocks of one node: a monotonic one that drifts, and a wall clock that anyone may set.
//!
//! The world's time is microseconds since its beginning; nothing in the core ever sees it. A
//! process sees a monotonic clock with a start of its own (another at every start, as the
//! contract allows) that runs a little too fast or too slow and goes on while the process is
//! stopped; and a wall clock that is off by any amount and is set forth and back. A *slew* changes
//! the rate of both, as time synchronization does.
//!
//! Both clocks run at a *pace*: at 20, a second of the world is twenty seconds for the cores, so
//! that every time-out and interval in them is a twentieth of what it is in production, with not
//! one constant changed.

use coterie_base::clock_rate::SLEW_PPM_MAX;
use coterie_base::{Mono, Now, Wall};

use super::tally::FaultKind;

/// The wall clock at the beginning of the world, in milliseconds since 1970.
pub(crate) const WALL_AT_START: u64 = 1_760_000_000_000;
const MILLION: u64 = 1_000_000;
pub(crate) const SECOND: Time = 1_000_000;
/// Most nodes live at this pace; one seed in a hundred has the production constants.
pub(crate) const PACE: u64 = 20;

/// Microseconds since the world began.
pub(crate) type Time = u64;

/// The clocks of one node.
#[derive(Clone, Debug)]
pub(crate) struct NodeClock {
    /// When the present process started, or the rate last changed.
    started: Time,
    /// What its monotonic clock read then.
    mono_at_start: u64,
    /// How much faster than the world its processes live.
    pace: u64,
    /// How far the monotonic rate is off without a slew, in parts per million.
    drift_ppm: i64,
    /// From when each slew applies, and its parts per million.
    slews: Vec<(Time, i64)>,
    /// What slews have added to the wall clock, and a step has taken back, in milliseconds.
    undone_ms: i64,
    /// How far the wall clock is off, in milliseconds.
    wall_offset_ms: i64,
    /// The furthest that it has ever been ahead.
    wall_ahead_ms_max: i64,
    /// How the wall clock was last set, until a process reads it.
    turned: Option<FaultKind>,
    /// Since when both clocks have stood still, as in a paused virtual machine.
    frozen: Option<Time>,
}

impl NodeClock {
    /// A clock whose monotonic rate is off by `drift_ppm` parts in a million.
    pub(crate) fn new(drift_ppm: i64, pace: u64) -> Self {
        Self {
            started: 0,
            mono_at_start: 0,
            pace,
            drift_ppm,
            slews: Vec::new(),
            undone_ms: 0,
            wall_offset_ms: 0,
            wall_ahead_ms_max: 0,
            turned: None,
            frozen: None,
        }
    }

    /// A new process starts: its monotonic clock begins at `mono`.
    pub(crate) fn start(&mut self, time: Time, mono: u64) {
        self.started = time;
        self.frozen = None;
        self.mono_at_start = mono;
    }

    /// Sets the wall clock off by so much.
    pub(crate) fn set_wall_offset(&mut self, millis: i64, kind: Option<FaultKind>) {
        if self.wall_offset_ms != millis {
            self.turned = kind;
        }
        self.wall_offset_ms = millis;
        self.wall_ahead_ms_max = self.wall_ahead_ms_max.max(millis);
    }

    /// From now on, both clocks run faster by `ppm` parts in a million.
    pub(crate) fn slew(&mut self, time: Time, ppm: i64) {
        self.mono_at_start = self.now(time).mono.0;
        self.started = self.frozen.unwrap_or(time);
        self.slews.push((time, ppm));
    }

    /// Ends a slew, and steps the wall clock back by all that slews have added to it.
    pub(crate) fn undo_slews(&mut self, time: Time) {
        if !self.slews.is_empty() {
            self.slew(time, 0);
            self.undone_ms += self.slewed_ms(time);
        }
    }

    /// How much the slews in one direction (1 or -1) have moved the clocks by `time`, in the world's time.
    pub(crate) fn slewed(&self, time: Time, direction: i64) -> Time {
        let ends = self.slews.iter().skip(1).map(|(since, _)| time.min(*since)).chain([time]);
        let moved = |(&(since, ppm), end): (&(Time, i64), Time)| {
            end.saturating_sub(since) * (ppm * direction).max(0).unsigned_abs()
        };
        self.slews.iter().zip(ends).map(moved).sum::<u64>() / MILLION
    }

    pub(crate) fn freeze(&mut self, time: Time) {
        self.frozen.get_or_insert(time);
    }

    /// Frozen clocks go on from where they stopped.
    pub(crate) fn thaw(&mut self, time: Time) {
        let duration = self.frozen.take().map_or(0, |since| time - since);
        self.started += duration;
        self.wall_offset_ms -= self.millis(duration);
    }

    /// A process reads the clocks: how the wall clock was set since the last time.
    pub(crate) fn take_turned(&mut self) -> Option<FaultKind> {
        self.turned.take()
    }

    /// How far the wall clock is off, in milliseconds.
    pub(crate) fn wall_offset_ms(&self) -> i64 {
        self.wall_offset_ms
    }

    /// What both clocks read at `time`.
    pub(crate) fn now(&self, time: Time) -> Now {
        let time = self.frozen.unwrap_or(time);
        // Saturates after ten days; a run lasts minutes.
        let elapsed = time.saturating_sub(self.started).saturating_mul(self.rate()) / MILLION;
        Now { mono: Mono(self.mono_at_start + elapsed), wall: self.wall(time) }
    }

    /// What the wall clock reads at `time`.
    pub(crate) fn wall(&self, time: Time) -> Wall {
        self.wall_ahead_by(self.wall_offset_ms + self.slewed_ms(time), time)
    }

    /// What it would read if it had never been rolled back.
    pub(crate) fn wall_max(&self, time: Time) -> Wall {
        self.wall_ahead_by(self.wall_ahead_ms_max + self.millis(self.slewed(time, 1)), time)
    }

    /// The first time of the world at which the monotonic clock reads at least `mono`.
    pub(crate) fn time_of(&self, mono: Mono) -> Time {
        let ahead = mono.0.saturating_sub(self.mono_at_start).saturating_mul(MILLION);
        self.started.saturating_add(ahead.div_ceil(self.rate()))
    }

    /// The microseconds that the monotonic clock counts in a second of the world.
    fn rate(&self) -> u64 {
        let slew_ppm = self.slews.last().map_or(0, |(_, ppm)| *ppm);
        let ppm = (self.drift_ppm + slew_ppm).clamp(-SLEW_PPM_MAX, SLEW_PPM_MAX);
        MILLION.saturating_add_signed(ppm) * self.pace
    }

    /// How far slews have put the wall clock ahead.
    fn slewed_ms(&self, time: Time) -> i64 {
        self.millis(self.slewed(time, 1)) - self.millis(self.slewed(time, -1)) - self.undone_ms
    }

    fn wall_ahead_by(&self, millis: i64, time: Time) -> Wall {
        Wall(WALL_AT_START.saturating_add_signed(self.millis(time) + millis))
    }

    /// A time of the world, in milliseconds of the nodes.
    fn millis(&self, time: Time) -> i64 {
        (time * self.pace / 1000).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_due_when_its_time_has_come_whatever_the_drift() {
        for (drift, pace) in [(-10_000, 1), (-1, 20), (0, 1), (3, 20), (10_000, 1)] {
            let mut clock = NodeClock::new(drift, pace);
            clock.start(5_000_001, 77);
            for mono in [0, 77, 78, 1_000, 123_456_789] {
                let due = clock.time_of(Mono(mono));
                assert!(clock.now(due).mono >= Mono(mono));
                assert!(due == 5_000_001 || clock.now(due - 1).mono < Mono(mono));
            }
        }
    }

    #[test]
    fn a_slew_changes_the_rate_of_both_clocks_without_a_step() {
        let mut clock = NodeClock::new(0, 1);
        let read = |clock: &NodeClock, seconds| {
            let Now { mono, wall } = clock.now(seconds * SECOND);
            (mono.0 / 1000, wall.0 - WALL_AT_START)
        };
        clock.slew(10 * SECOND, SLEW_PPM_MAX);
        assert_eq!(read(&clock, 20), (21_000, 21_000));
        clock.slew(20 * SECOND, -SLEW_PPM_MAX);
        assert_eq!(read(&clock, 50), (48_000, 48_000));
        assert_eq!(clock.time_of(Mono(48 * SECOND)), 50 * SECOND);
        clock.undo_slews(50 * SECOND);
        assert_eq!(read(&clock, 60), (58_000, 60_000));
    }

    #[test]
    fn the_monotonic_clock_ignores_what_is_done_to_the_wall_clock() {
        let mut clock = NodeClock::new(0, 1);
        let before = clock.now(1_000_000);
        clock.set_wall_offset(-288_000, None);
        let after = clock.now(1_000_000);
        assert_eq!(before.mono, after.mono);
        assert_eq!(before.wall.0 - after.wall.0, 288_000);
    }
}
