//! Slews, and the faults that leave most clocks right and so must not shorten any TTL.

use coterie_base::ColdSort as _;
use coterie_base::clock_rate::SLEW_PPM_MAX;
use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::inject::Fault;
use super::plan::{Cast, Kind, Plan};
use crate::model::clock::{SECOND, Time};
use crate::model::tally::FaultKind;

/// The drift of a poor quartz clock. Other plans allow twenty times as much, apart from slews.
pub(crate) const USUAL_DRIFT_PPM: u32 = 500;

/// chrony's default limit.
pub(crate) const CHRONY_SLEW_PPM: i64 = 83_333;

impl Plan {
    pub(crate) fn slews_clocks(&self) -> bool {
        self.faults.iter().any(|it| matches!(it.1, Fault::Slew(..)))
    }

    /// A node's clocks change their rate up to four times, often to the limit.
    pub(crate) fn draw_slews(&mut self, node: usize, rng: &mut ChaCha8Rng) {
        let mut at = rng.random_range(0..2 * self.span.begin).min(self.span.heal - 1);
        for _ in 0..rng.random_range(1..=4) {
            let ppm = match rng.random_range(0..6) {
                0..3 => SLEW_PPM_MAX,
                3 => CHRONY_SLEW_PPM,
                4 => rng.random_range(0..SLEW_PPM_MAX),
                _ => 0,
            };
            self.push(at, Fault::Slew(node, if rng.random() { ppm } else { -ppm }));
            at = rng.random_range(at..self.span.heal);
        }
        self.faults.cold_sort_by_key(|fault| fault.0);
    }

    pub(crate) fn changes_clocks(&self) -> bool {
        self.faults.iter().any(|it| matches!(it.1, Fault::WallClock(..) | Fault::PauseMachine(_)))
    }

    /// Confines the clock faults to a minority of the members, and may add cold starts and pauses.
    pub(crate) fn draw_wrong_minority(&mut self, cast: &Cast, rng: &mut ChaCha8Rng) {
        let may_shrink = self.has(Kind::Ring) || self.has(Kind::Remove);
        let members = if may_shrink { cast.replicas.into() } else { cast.founders };
        let first = rng.random_range(0..cast.founders);
        let minority: Vec<_> =
            (0..(members - 1) / 2).map(|it| (first + it) % cast.founders).collect();
        self.faults
            .retain(|it| !matches!(it.1, Fault::WallClock(node, ..) if !minority.contains(&node)));
        if rng.random() {
            self.drift_ppm = USUAL_DRIFT_PPM;
        }
        for kind in [Kind::ColdStart, Kind::PausedMachine] {
            if !self.has(Kind::Twin) && rng.random_ratio(1, kind.odds()) {
                self.kinds.push(kind);
            }
        }
        let times = self.span.begin..self.span.heal;
        if self.has(Kind::ColdStart) {
            self.draw_cold_start(cast.nodes, &minority, rng.random_range(times.clone()), rng);
        }
        if self.has(Kind::PausedMachine) {
            for _ in 0..rng.random_range(1..=3) {
                self.draw_paused_machine(first, rng.random_range(times.clone()), rng);
            }
        }
        self.faults.cold_sort_by_key(|fault| fault.0);
    }

    /// All nodes stop. A minority returns first, with clocks that agree and are up to eight hours off.
    /// Returns how far they are behind.
    pub(crate) fn draw_cold_start(
        &mut self,
        nodes: usize,
        minority: &[usize],
        at: Time,
        rng: &mut ChaCha8Rng,
    ) -> Time {
        let offset: i64 =
            rng.random_range(2_000..30_000_000) * if rng.random_ratio(1, 4) { -1 } else { 1 };
        self.push(at, Fault::PowerLossOfAll);
        for &node in minority {
            self.push(at, Fault::WallClock(node, offset, FaultKind::ClockOffset));
        }
        for node in 0..nodes {
            let delay = if minority.contains(&node) { 0..SECOND } else { 3 * SECOND..12 * SECOND };
            self.push(at + rng.random_range(delay) / self.span.pace, Fault::Start(node));
        }
        offset.min(0).unsigned_abs() * 1000 / self.span.pace
    }

    /// A machine stands still. Its wall clock may be corrected later. Returns the length of the pause.
    pub(crate) fn draw_paused_machine(
        &mut self,
        node: usize,
        at: Time,
        rng: &mut ChaCha8Rng,
    ) -> Time {
        let length = rng.random_range(SECOND / 20..12 * SECOND) / self.span.pace;
        self.push(at, Fault::PauseMachine(node));
        self.push(at + length, Fault::Resume(node));
        if rng.random() {
            let later = at + rng.random_range(length..2 * length);
            self.push(later, Fault::WallClock(node, 0, FaultKind::ClockJump));
        }
        length
    }
}
