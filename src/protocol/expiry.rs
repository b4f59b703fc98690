//! What time it is for expiry. Reads, scans, new TTLs and tombstone GC all ask [`ExpiryClock`].
//!
//! The control core compares the members' clocks (`control/clocks.rs`) and publishes the result in
//! the view. The result is a range of times, which is a single time unless clocks disagree. A value
//! has expired once the earliest time has passed it, and a new TTL counts from the latest. Doubt
//! can therefore extend a value's life, but never shorten it.
//!
//! The range advances with the monotonic clock, so a step of the local wall clock cannot hide data
//! in the moment before the control core notices it.

use super::record::Record;
use crate::types::{Now, Wall};

/// Covers the change in a clock comparison that is too small to be published.
const MARGIN_MS_MIN: u64 = 100;

/// A wall clock, as its reading in milliseconds when the local monotonic clock was zero. It stays
/// constant until that wall clock is stepped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClockBase(i64);

/// The source of time for expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ExpiryClock {
    /// The local wall clock, in a view that no control core has published.
    #[default]
    Local,
    /// No other member has been heard since startup, so the local clock could be off by any amount.
    Unverified,
    /// The local clock has been compared with those of other members.
    Compared {
        /// The local clock at the comparison.
        local: ClockBase,
        /// The slowest clock that may be right.
        earliest: ClockBase,
        /// The fastest clock that may be right.
        latest: ClockBase,
        /// `clock.max_skew`: clocks within this distance of the local one count as equal to it.
        skew_ms_max: u64,
        /// How far the slowest member's clock may be behind the local one, up to `skew_ms_max`.
        lag_ms: u64,
    },
}

impl ClockBase {
    /// The local wall clock.
    pub(crate) fn of(now: Now) -> Self {
        Self(signed(now.wall.0).saturating_sub(signed(now.mono.0 / 1000)))
    }

    /// A clock that is `ms` ahead of this one.
    pub(crate) fn ahead_by(self, ms: i64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Whether the two clocks differ by at most `ms`.
    pub(crate) fn is_within(self, ms: u64, other: Self) -> bool {
        self.0.abs_diff(other.0) <= ms
    }

    fn read(self, now: Now) -> Wall {
        Wall((now.mono.0 / 1000).saturating_add_signed(self.0))
    }
}

impl ExpiryClock {
    /// The earliest that it can be now. Only values that expire by then have expired.
    pub(crate) fn earliest(self, now: Now) -> Wall {
        self.range(now).map_or(Wall(0), |(earliest, _)| earliest)
    }

    /// When a value that is written now expires. Without a comparison, the local clock is used.
    pub(crate) fn expiry(self, now: Now, ttl_ms: u64) -> Wall {
        let latest = self.range(now).map_or(now.wall, |(_, latest)| latest);
        Wall(latest.0.saturating_add(ttl_ms))
    }

    /// How much later than its expiry time a value must expire here, so that it lives for its whole
    /// TTL whichever member's clock set that time.
    pub(crate) fn margin_ms(self) -> u64 {
        match self {
            Self::Local | Self::Unverified => MARGIN_MS_MIN,
            Self::Compared { skew_ms_max, lag_ms, .. } => (MARGIN_MS_MIN + lag_ms).min(skew_ms_max),
        }
    }

    /// Whether only an unverified clock says that a value of the record has expired.
    pub(crate) fn cannot_judge(self, now: Now, record: &Record) -> bool {
        self == Self::Unverified && record.visible(Wall(0)).iter().any(|it| !it.is_live(now.wall))
    }

    /// Whether the local wall clock was stepped after the comparison.
    pub(crate) fn has_stepped(self, now: Now) -> bool {
        match self {
            Self::Local | Self::Unverified => false,
            Self::Compared { local, skew_ms_max, .. } => {
                !local.is_within(skew_ms_max, ClockBase::of(now))
            }
        }
    }

    /// Whether both give the same times, to within `ms`.
    pub(crate) fn is_within(self, ms: u64, other: Self) -> bool {
        match (self, other) {
            (
                Self::Compared { local, earliest, latest, lag_ms, .. },
                Self::Compared { local: a, earliest: b, latest: c, lag_ms: d, .. },
            ) => {
                local.is_within(ms, a)
                    && earliest.is_within(ms, b)
                    && latest.is_within(ms, c)
                    && lag_ms.abs_diff(d) <= ms
            }
            _ => self == other,
        }
    }

    fn range(self, now: Now) -> Option<(Wall, Wall)> {
        match self {
            Self::Local => Some((now.wall, now.wall)),
            Self::Unverified => None,
            Self::Compared { earliest, latest, skew_ms_max, .. } => {
                let local = ClockBase::of(now);
                let read = |clock: ClockBase| {
                    if clock.is_within(skew_ms_max, local) { now.wall } else { clock.read(now) }
                };
                let (earliest, latest) = (read(earliest), read(latest));
                if self.has_stepped(now) {
                    // The step may have been right, as it is when a suspended host resumes.
                    return Some((earliest.min(now.wall), latest.max(now.wall)));
                }
                Some((earliest, latest))
            }
        }
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Mono;

    const HOUR: u64 = 3_600_000;
    const START: Now = Now { mono: Mono(0), wall: Wall(10 * HOUR) };

    fn compared(earliest_ms: i64, latest_ms: i64) -> ExpiryClock {
        let local = ClockBase::of(START);
        let (earliest, latest) = (local.ahead_by(earliest_ms), local.ahead_by(latest_ms));
        ExpiryClock::Compared { local, earliest, latest, skew_ms_max: 60_000, lag_ms: 0 }
    }

    /// The range one second after the comparison, if the local clock then reads `wall`.
    fn range(clock: ExpiryClock, wall: u64) -> (u64, u64) {
        let now = Now { mono: START.mono.after_millis(1_000), wall: Wall(wall) };
        (clock.earliest(now).0, clock.expiry(now, 0).0)
    }

    #[test]
    fn the_local_clock_is_used_within_the_allowed_skew() {
        let wall = 10 * HOUR + 30_000;
        assert_eq!(range(compared(-5_000, 5_000), wall), (wall, wall));
    }

    #[test]
    fn a_correction_advances_with_the_monotonic_clock_until_the_local_clock_is_fixed() {
        let (clock, right) = (compared(-7_200_000, -7_200_000), 8 * HOUR + 1_000);
        assert_eq!(range(clock, 10 * HOUR + 1_000), (right, right));
        assert_eq!(range(clock, right + 7), (right + 7, right + 7));
    }

    #[test]
    fn a_step_widens_the_range_before_the_control_core_notices() {
        let right = 10 * HOUR + 1_000;
        assert_eq!(range(compared(0, 0), 12 * HOUR), (right, 12 * HOUR));
        assert_eq!(range(compared(0, 0), 8 * HOUR), (8 * HOUR, right));
    }

    #[test]
    fn an_unverified_clock_expires_nothing() {
        let clock = ExpiryClock::Unverified;
        assert_eq!((clock.earliest(START), clock.expiry(START, 1)), (Wall(0), Wall(10 * HOUR + 1)));
    }
}
