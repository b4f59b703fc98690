//! How far the rates of two clocks can differ.
//!
//! Time synchronization corrects a clock by *slewing* it, which changes the rate of the monotonic clock too.
//! chrony slews by up to 8.33%, and Linux allows 10%. Two machines can slew in opposite directions, so
//! one clock counts at least 0.9 / 1.1 of the time that another counts.
//!
//! Code that infers one machine's clock from another's must use these functions. The Python client has a
//! copy of the ratio, which a test compares.

/// The most that a clock gains or loses on true time, in parts per million.
pub const SLEW_PPM_MAX: i64 = 100_000;

/// The slowest clock counts this many units while the fastest counts [`FAST`]. The ratio is rounded down,
/// which leaves about 1% for the error of each oscillator.
const SLOW: u64 = 4;
const FAST: u64 = 5;

const _: () = assert!(
    SLOW.cast_signed() * (1_000_000 + SLEW_PPM_MAX)
        < FAST.cast_signed() * (1_000_000 - SLEW_PPM_MAX)
);

/// The least that any other clock counts while this one counts `elapsed`.
pub fn least_elapsed(elapsed: u64) -> u64 {
    elapsed.saturating_mul(SLOW) / FAST
}

/// The most that any other clock counts while this one counts `elapsed`.
pub fn most_elapsed(elapsed: u64) -> u64 {
    elapsed.checked_mul(FAST).map_or(u64::MAX, |it| it.div_ceil(SLOW))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bounds_cover_opposite_slews_and_undo_each_other() {
        for elapsed in (0..100).chain([1_000_003, u64::MAX / 11]) {
            assert!(least_elapsed(elapsed) * 11 <= elapsed * 9, "{elapsed}");
            assert!(most_elapsed(elapsed) >= (elapsed * 11).div_ceil(9), "{elapsed}");
            assert!(most_elapsed(least_elapsed(elapsed)) <= elapsed, "{elapsed}");
        }
        assert_eq!(most_elapsed(u64::MAX), u64::MAX);
    }

    #[test]
    fn the_python_client_has_the_same_ratio() {
        let python = include_str!("../../clients/python/src/coterie_client/_node_clock.py");
        assert!(python.contains(&format!("\nCLOCK_RATE_RATIO = {SLOW} / {FAST}\n")));
    }
}
