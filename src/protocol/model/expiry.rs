//! The cluster time, as workers see it. docs/internals/clocks.md has the rules.
//!
//! The control core (`control/clocks.rs`) publishes a range of times in the view. A majority of the
//! members has confirmed its earliest end, so only that end expires, frees or collects a value. A new
//! TTL counts from its latest end. The two are equal while the clocks agree.

use coterie_base::{Mono, Now, Wall};

use super::record::Record;

/// Clocks this close to each other count as equal. Time synchronization does much better.
pub const TOLERANCE_MS: u64 = 100;
/// How long a replica's time is used. Each checked write renews it.
const PEER_TIME_LIFE_MS: u64 = 3_000;

/// A wall clock, as its reading in milliseconds when the local monotonic clock was zero. It stays
/// constant until that wall clock is stepped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClockBase(i64);

/// The source of time for expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpiryClock {
    /// The local wall clock, in a view that no control core has published.
    #[default]
    Local,
    /// No other member has been heard since startup, so the local clock could be off by any amount.
    Unverified,
    Compared(Comparison),
}

/// The result of comparing the members' clocks. Invariant: `earliest ≤ latest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// [`ClockBase::NEVER`] until a majority has confirmed a time.
    pub earliest: ClockBase,
    pub latest: ClockBase,
    /// The local wall clock, if it is one end of the range. That end reads it until it is stepped.
    pub local: Option<ClockBase>,
    pub fault: Option<ClockFault>,
    /// Whether answers are under way that requests should wait for.
    pub(crate) is_checking: bool,
}

/// Why a node refuses new TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockFault {
    /// No majority has answered since startup, or none promptly enough.
    Unconfirmed,
    /// The clock of the only member has just stepped forward.
    Stepped,
    /// The clocks are far apart, and no majority decides between them.
    Disputed,
}

/// A node's cluster time, as it sends it with an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeRange {
    pub earliest: Wall,
    /// Without a confirmed time, this is the fastest clock that the node knows.
    pub latest: Wall,
}

/// The latest time in a replica's recent answer, if it was ahead of this node's. Only a peer can show
/// that both local clocks have stood still, as in a paused virtual machine.
#[derive(Debug, Default)]
pub(crate) struct PeerTime(Option<(ClockBase, Mono)>);

impl ClockBase {
    /// A clock that never reaches any expiry time.
    pub(crate) const NEVER: Self = Self(i64::MIN);

    /// The local wall clock.
    pub(crate) fn of(now: Now) -> Self {
        Self(signed(now.wall.0).saturating_sub(signed(now.mono.0 / 1000)))
    }

    pub(crate) fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add_unsigned(ms))
    }

    #[cfg(test)]
    pub(crate) fn minus(self, ms: u64) -> Self {
        Self(self.0.saturating_sub_unsigned(ms))
    }

    pub(crate) fn distance_ms(self, other: Self) -> u64 {
        self.0.abs_diff(other.0)
    }

    pub fn read(self, now: Now) -> Wall {
        Wall((now.mono.0 / 1000).saturating_add_signed(self.0))
    }
}

impl ExpiryClock {
    /// The time that a majority has confirmed, or zero. Only values that expire by then have expired.
    pub fn earliest(&self, now: Now) -> Wall {
        match self {
            Self::Local => now.wall,
            Self::Unverified => Wall(0),
            Self::Compared(it) => it.read(it.earliest, now),
        }
    }

    /// The latest that it can be. Without a comparison, the local clock is all there is.
    pub fn latest(&self, now: Now) -> Wall {
        self.comparison().map_or(now.wall, |it| it.read(it.latest, now))
    }

    /// The range to send to a peer. While a check of a confirmed time is pending, both ends are the earliest time, so
    /// that a brief doubt lengthens no TTL there. An unconfirmed node sends its latest time, which alone can show the
    /// peer that it is behind.
    pub fn range(&self, now: Now) -> TimeRange {
        let earliest = self.earliest(now);
        let is_in_doubt = self.is_confirmed() && self.awaits_check(now);
        TimeRange { earliest, latest: if is_in_doubt { earliest } else { self.latest(now) } }
    }

    /// Whether a majority has confirmed a time since the process started.
    pub(crate) fn is_confirmed(&self) -> bool {
        match self {
            Self::Local => true,
            Self::Unverified => false,
            Self::Compared(it) => it.earliest != ClockBase::NEVER,
        }
    }

    /// Replaces the wall clock's reading with the nearest time that may be right.
    pub fn correct(&self, now: Now) -> Now {
        match self {
            Self::Compared(range) if range.local.is_none() || range.is_stepped(now) => {
                let wall = now.wall.clamp(range.earliest.read(now), range.latest.read(now));
                Now { wall, ..now }
            }
            Self::Compared(_) | Self::Local | Self::Unverified => now,
        }
    }

    pub fn fault(&self) -> Option<ClockFault> {
        match self {
            Self::Local => None,
            Self::Unverified => Some(ClockFault::Unconfirmed),
            Self::Compared(it) => it.fault,
        }
    }

    /// Whether other members may go by a very different time.
    pub fn is_unknown(&self) -> bool {
        matches!(self.fault(), Some(ClockFault::Unconfirmed | ClockFault::Disputed))
    }

    /// Whether a value of the record may or may not have expired, depending on which clock is right.
    pub(crate) fn cannot_judge(&self, now: Now, record: &Record) -> bool {
        if !self.is_unknown() {
            return false;
        }
        // With no other clock to compare, any value that has a TTL may have expired.
        let latest = if *self == Self::Unverified { Wall(u64::MAX) } else { self.latest(now) };
        record.visible(self.earliest(now)).iter().any(|it| !it.is_live(latest))
    }

    /// Whether the control core has yet to check the local clock. A step can be right: the host may have been
    /// suspended, or all clocks may have been corrected.
    pub(crate) fn awaits_check(&self, now: Now) -> bool {
        self.comparison().is_some_and(|it| it.is_checking || it.is_stepped(now))
    }

    pub fn comparison(&self) -> Option<&Comparison> {
        if let Self::Compared(it) = self { Some(it) } else { None }
    }
}

impl Comparison {
    /// Whether the local clock was in use, and has been stepped since.
    pub(crate) fn is_stepped(&self, now: Now) -> bool {
        self.local.is_some_and(|local| local.distance_ms(ClockBase::of(now)) > TOLERANCE_MS)
    }

    /// Whether both give the same times, to within `ms`.
    pub fn is_within(&self, ms: u64, other: &Self) -> bool {
        let state = |it: &Self| (it.local.is_some(), it.fault, it.is_checking);
        state(self) == state(other)
            && self.earliest.distance_ms(other.earliest) <= ms
            && self.latest.distance_ms(other.latest) <= ms
            && self.local.zip(other.local).is_none_or(|(a, b)| a.distance_ms(b) <= ms)
    }

    fn read(&self, end: ClockBase, now: Now) -> Wall {
        if self.local == Some(end) && !self.is_stepped(now) { now.wall } else { end.read(now) }
    }
}

impl PeerTime {
    /// An answer's delay only makes its time older, so it cannot make this node look behind.
    pub(crate) fn on_answer(&mut self, theirs: Wall, now: Now) {
        if theirs.0 > now.wall.0.saturating_add(TOLERANCE_MS) && theirs >= self.read(now) {
            let clock = ClockBase::of(Now { wall: theirs, ..now });
            self.0 = Some((clock, now.mono.after_millis(PEER_TIME_LIFE_MS)));
        }
    }

    /// Zero if no recent answer was ahead.
    pub(crate) fn read(&self, now: Now) -> Wall {
        self.0.filter(|(_, until)| now.mono < *until).map_or(Wall(0), |(clock, _)| clock.read(now))
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const START: Now = Now { mono: Mono(0), wall: Wall(10 * HOUR) };
    const RIGHT: u64 = 10 * HOUR + 1_000;

    /// The range a second after the comparison, and whether to wait, if the local clock reads `wall`.
    fn read(was_right: bool, wall: u64) -> (u64, u64, bool) {
        let time = ClockBase::of(START);
        let clock = ExpiryClock::Compared(Comparison {
            earliest: time,
            latest: time,
            local: was_right.then_some(time),
            fault: None,
            is_checking: false,
        });
        let now = Now { mono: START.mono.after_millis(1_000), wall: Wall(wall) };
        (clock.earliest(now).0, clock.latest(now).0, clock.awaits_check(now))
    }

    #[test]
    fn the_local_clock_is_used_within_the_tolerance() {
        assert_eq!(read(true, RIGHT + 7), (RIGHT + 7, RIGHT + 7, false));
    }

    #[test]
    fn a_correction_advances_with_the_monotonic_clock() {
        assert_eq!(read(false, 12 * HOUR), (RIGHT, RIGHT, false));
    }

    #[test]
    fn a_step_does_not_move_the_time_before_the_control_core_notices() {
        for wall in [0, RIGHT - 2_000, RIGHT + 2_000, u64::MAX] {
            assert_eq!(read(true, wall), (RIGHT, RIGHT, true));
        }
    }

    #[test]
    fn an_unverified_clock_expires_nothing() {
        let clock = ExpiryClock::Unverified;
        assert_eq!((clock.earliest(START), clock.latest(START)), (Wall(0), START.wall));
        assert_eq!(clock.range(START), TimeRange { earliest: Wall(0), latest: START.wall });
    }

    #[test]
    fn a_replicas_time_is_kept_only_if_it_is_ahead_and_only_briefly() {
        let at = |ms: u64| Now { mono: Mono(ms * 1000), wall: Wall(HOUR + ms) };
        let mut peer = PeerTime::default();
        peer.on_answer(Wall(HOUR + TOLERANCE_MS), at(0));
        assert_eq!(peer.read(at(0)), Wall(0));
        peer.on_answer(Wall(3 * HOUR), at(0));
        peer.on_answer(Wall(2 * HOUR), at(5));
        assert_eq!(peer.read(at(7)), Wall(3 * HOUR + 7));
        assert_eq!(peer.read(at(PEER_TIME_LIFE_MS)), Wall(0));
    }
}
