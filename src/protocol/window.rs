//! Delay-based congestion control for bulk work, as in TCP Vegas.
//!
//! Each kind of work has a fixed number of requests in flight that suits a local network. A [`CongestionWindow`]
//! adds to it while responses take about the *distance*: the network's round trip, or zero if that is
//! short. A slow disk or a full link delays the responses, which closes the window again.

/// What a late response subtracts. A prompt one adds one, which doubles the window every round trip.
pub(crate) const PENALTY: usize = 3;

/// Times are in microseconds.
#[derive(Debug, Default)]
pub struct CongestionWindow {
    extra: usize,
    /// It does not rise while the window is open, or the work's own queue would pass for distance.
    distance: u64,
}

impl CongestionWindow {
    /// The requests that may be in flight beyond the fixed number.
    pub fn extra(&self) -> usize {
        self.extra
    }

    pub fn on_response(&mut self, micros: u64, distance: u64, extra_max: usize) {
        // A much faster response came from a near node, so it says nothing about the room on a distant link.
        if !self.shrink_if_late(micros, distance) && micros >= self.distance / 2 {
            self.grow(extra_max);
        }
    }

    /// Returns whether the response was late. Without distance, every response is.
    pub(crate) fn shrink_if_late(&mut self, micros: u64, distance: u64) -> bool {
        self.distance = if self.extra == 0 { distance } else { self.distance.min(distance) };
        let is_late = micros >= 2 * self.distance;
        self.shrink(if is_late { PENALTY } else { 0 });
        is_late
    }

    pub(crate) fn grow(&mut self, extra_max: usize) {
        self.extra = extra_max.min(self.extra + 1);
    }

    pub fn shrink(&mut self, by: usize) {
        self.extra = self.extra.saturating_sub(by);
    }
}
