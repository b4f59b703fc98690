//! The cluster time. Reads, scans, new TTLs, timestamps and tombstone GC all ask [`ExpiryClock`].
//!
//! The control core compares the members' clocks (`control/clocks.rs`) and publishes the result in
//! the view. The result is a range of times, which is a single time unless nothing shows which clock
//! is right. A value has expired once the earliest time has passed it, and a new TTL counts from the
//! latest. A value that expires within the range may be gone on another node, so a read of it fails.
//!
//! The range advances with the monotonic clock, so a step of the local wall clock does not move it.

use super::record::Record;
use crate::types::{Now, Wall};

/// Clocks this close to each other count as equal. Time synchronization does much better.
pub(crate) const TOLERANCE_MS: u64 = 100;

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
        local: LocalClock,
        /// The slowest clock that may be right.
        earliest: ClockBase,
        /// The fastest clock that may be right.
        latest: ClockBase,
        /// How far the slowest member that keeps no cluster time is behind, up to `clock.max_skew`.
        lag_ms: u64,
    },
}

/// What a comparison says about the local wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalClock {
    /// It shows the cluster time, and is read until it is stepped.
    Trusted,
    /// It has just been stepped or contradicted, and the other members are being asked.
    Checking,
    /// The members' clocks differ, and nothing shows which is right.
    Disputed,
    Ignored,
}

impl ClockBase {
    /// The local wall clock.
    pub(crate) fn of(now: Now) -> Self {
        Self(signed(now.wall.0).saturating_sub(signed(now.mono.0 / 1000)))
    }

    pub(crate) fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add_unsigned(ms))
    }

    pub(crate) fn minus(self, ms: u64) -> Self {
        Self(self.0.saturating_sub_unsigned(ms))
    }

    pub(crate) fn distance_ms(self, other: Self) -> u64 {
        self.0.abs_diff(other.0)
    }

    pub(crate) fn read(self, now: Now) -> Wall {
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

    /// Replaces the wall clock's reading with the nearest time that may be right.
    pub(crate) fn correct(self, now: Now) -> Now {
        let wall = self.range(now).map_or(now.wall, |(low, high)| now.wall.clamp(low, high));
        Now { wall, ..now }
    }

    /// How much later than its expiry time a value must expire here, so that it lives for its whole
    /// TTL whichever member set that time.
    pub(crate) fn margin_ms(self) -> u64 {
        match self {
            Self::Local | Self::Unverified => TOLERANCE_MS,
            Self::Compared { lag_ms, .. } => TOLERANCE_MS.max(lag_ms),
        }
    }

    /// How far apart the compared clocks that may be right are.
    pub(crate) fn doubt_ms(self) -> u64 {
        match self {
            Self::Local | Self::Unverified => 0,
            Self::Compared { earliest, latest, .. } => earliest.distance_ms(latest),
        }
    }

    /// Whether other members may go by a time that this node does not know.
    pub(crate) fn is_unknown(self) -> bool {
        match self {
            Self::Local => false,
            Self::Unverified => true,
            Self::Compared { local, earliest, latest, .. } => {
                matches!(local, LocalClock::Checking | LocalClock::Disputed) && earliest < latest
            }
        }
    }

    /// Whether a value of the record may or may not have expired, depending on which clock is right.
    pub(crate) fn cannot_judge(self, now: Now, record: &Record) -> bool {
        if !self.is_unknown() {
            return false;
        }
        let (earliest, latest) = self.range(now).unwrap_or((Wall(0), Wall(u64::MAX)));
        record.visible(earliest).iter().any(|it| !it.is_live(latest))
    }

    /// Whether the control core has yet to find out if the local clock is right. A step may be: the
    /// host may have been suspended, or all clocks may have been corrected.
    pub(crate) fn awaits_check(self, now: Now) -> bool {
        match self {
            Self::Compared { local: LocalClock::Trusted, earliest, .. } => {
                earliest.distance_ms(ClockBase::of(now)) > TOLERANCE_MS
            }
            Self::Compared { local, .. } => local == LocalClock::Checking,
            Self::Local | Self::Unverified => false,
        }
    }

    /// Whether both give the same times, to within `ms`.
    pub(crate) fn is_within(self, ms: u64, other: Self) -> bool {
        match (self, other) {
            (
                Self::Compared { local, earliest, latest, lag_ms },
                Self::Compared { local: a, earliest: b, latest: c, lag_ms: d },
            ) => {
                let moved = earliest.distance_ms(b).max(latest.distance_ms(c));
                local == a && moved <= ms && lag_ms.abs_diff(d) <= TOLERANCE_MS
            }
            _ => self == other,
        }
    }

    fn range(self, now: Now) -> Option<(Wall, Wall)> {
        match self {
            Self::Local => Some((now.wall, now.wall)),
            Self::Unverified => None,
            Self::Compared { local: LocalClock::Trusted, .. } if !self.awaits_check(now) => {
                Some((now.wall, now.wall))
            }
            Self::Compared { earliest, latest, .. } => {
                // The local clock may be one end of a range, and may have drifted since.
                let local = ClockBase::of(now);
                let is_local = |end| earliest < latest && local.distance_ms(end) <= TOLERANCE_MS;
                let read = |end: ClockBase| if is_local(end) { now.wall } else { end.read(now) };
                Some((read(earliest), read(latest)))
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
    const RIGHT: u64 = 10 * HOUR + 1_000;

    /// The range a second after the comparison, and whether to wait, if the local clock reads `wall`.
    fn read(local: LocalClock, wall: u64) -> (u64, u64, bool) {
        let time = ClockBase::of(START);
        let clock = ExpiryClock::Compared { local, earliest: time, latest: time, lag_ms: 0 };
        let now = Now { mono: START.mono.after_millis(1_000), wall: Wall(wall) };
        (clock.earliest(now).0, clock.expiry(now, 0).0, clock.awaits_check(now))
    }

    #[test]
    fn the_local_clock_is_used_within_the_tolerance() {
        assert_eq!(read(LocalClock::Trusted, RIGHT + 7), (RIGHT + 7, RIGHT + 7, false));
    }

    #[test]
    fn a_correction_advances_with_the_monotonic_clock() {
        assert_eq!(read(LocalClock::Ignored, 12 * HOUR), (RIGHT, RIGHT, false));
    }

    #[test]
    fn a_step_does_not_move_the_time_before_the_control_core_notices() {
        for wall in [0, RIGHT - 2_000, RIGHT + 2_000, u64::MAX] {
            assert_eq!(read(LocalClock::Trusted, wall), (RIGHT, RIGHT, true));
        }
    }

    #[test]
    fn an_unverified_clock_expires_nothing() {
        let clock = ExpiryClock::Unverified;
        assert_eq!((clock.earliest(START), clock.expiry(START, 1)), (Wall(0), Wall(10 * HOUR + 1)));
    }
}
