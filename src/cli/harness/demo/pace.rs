//! Chooses a rate that the machine sustains, so that the demo's latencies are not queueing time.

use std::time::{Duration, Instant};

use super::mixed::Writer;
use crate::harness::load::{Load, Phases};
use crate::support::term;

/// The calibration ends at either limit. Its writes are read back too, so a fast machine stops early.
const SPAN_MAX: Duration = Duration::from_millis(1500);
const REQUESTS_MAX: u64 = 4_000;
/// The load gets this fraction of the peak rate. Requests share more work at the peak, and hints, the
/// restart and the handoff need room.
const PEAK_DIVISOR: u32 = 4;
/// Fewer requests would leave the outage with hardly any hints.
const RATE_MIN: u32 = 100;
/// More requests would only make the read-back longer.
const RATE_MAX: u32 = 3_000;

/// The result of running the mixed load without a rate limit.
#[derive(Clone, Copy, Debug)]
pub struct Calibration {
    /// Successful requests per second.
    pub peak: u32,
    /// Requests that failed.
    pub failed: u64,
}

impl Calibration {
    /// Runs the writers, and returns them paced to [`Self::rate`]. Their histories keep its writes.
    pub(super) async fn run(writers: Vec<Writer>) -> (Self, Vec<Writer>) {
        let (load, began) = (Load::<_, Phases>::closed(writers), Instant::now());
        load.recorder().begin();
        while began.elapsed() < SPAN_MAX && load.recorder().requests() < REQUESTS_MAX {
            tokio::time::sleep(SPAN_MAX / 50).await;
        }
        load.recorder().end();
        let (phases, mut writers) = load.stop().await;
        let measured = phases.into_totals().remove(0);
        let peak = u128::from(measured.keys) * 1_000_000 / measured.span.as_micros().max(1);
        let this = Self { peak: u32::try_from(peak).unwrap_or(u32::MAX), failed: measured.errors };
        for writer in &mut writers {
            writer.set_rate(this.rate());
        }
        (this, writers)
    }

    /// The requests per second to offer.
    pub fn rate(self) -> u32 {
        (self.peak / PEAK_DIVISOR / 10 * 10).clamp(RATE_MIN, RATE_MAX)
    }

    /// Says which rate was chosen, and why.
    pub fn explain(self) -> String {
        let why = match self.rate() {
            RATE_MIN => "the demo's minimum",
            RATE_MAX => "the demo's maximum",
            _ => "to leave room for the faults",
        };
        let [peak, rate] = [self.peak, self.rate()].map(|it| term::grouped(it.into()));
        format!("this machine peaks at {peak} requests/s; offering {rate}, {why} (see --rate)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_leaves_headroom_and_is_never_unlimited() {
        let rates = [0, 1_450, 50_000].map(|peak| Calibration { peak, failed: 0 }.rate());
        assert_eq!(rates, [100, 360, 3_000]);
    }
}
