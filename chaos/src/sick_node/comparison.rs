//! Compares each way's p99s with the dead node's, and tells a miss from the machine's noise.
//!
//! Noise comes in bursts and only adds latency, but a steady cost shows in every row of its way. So a way
//! passes if one whole row meets the goal, and fails if one kind of request misses it in each of several
//! rows. Anything else is inconclusive. No request is ever left out of a p99.

use std::time::Duration;

use super::load::KINDS;
use super::way::Way;
use crate::verdict::Verdict;

/// How many times the baseline's p99 is allowed.
const RATIO_MAX: u32 = 2;
/// With this many repeated ways, a default run stays under ten minutes.
const REPEATS_MAX: usize = 3;

type PerKind<T> = [T; KINDS.len()];

/// The p99s of one row.
pub struct Timing {
    pub way: Way,
    pub p99s: PerKind<Duration>,
    /// Whether the fault took effect, and the harness kept its schedule.
    pub is_usable: bool,
}

pub struct Comparison {
    /// In the order in which they ran.
    rows: Vec<Timing>,
    /// The two lowest p99s of the usable dead rows, if there are two.
    control: Option<PerKind<[Duration; 2]>>,
}

impl Comparison {
    pub fn new(rows: Vec<Timing>) -> Self {
        let dead: Vec<_> = usable(&rows, Way::Dead).collect();
        let lowest = |kind: usize| {
            let mut p99s: Vec<_> = dead.iter().map(|p99s| p99s[kind]).collect();
            p99s.sort_unstable();
            [p99s[0], p99s[1]]
        };
        Self { control: (dead.len() > 1).then(|| std::array::from_fn(lowest)), rows }
    }

    /// The highest p99s that meet the goal. A way is judged by its best row, and so is the control.
    pub fn limits(&self) -> Option<PerKind<Duration>> {
        Some(self.control?.map(|[low, _]| low * RATIO_MAX))
    }

    /// The highest ratio of a p99 to its baseline.
    pub fn ratio(&self, p99s: &PerKind<Duration>) -> Option<f64> {
        let pairs = p99s.iter().zip(self.limits()?);
        pairs.map(|(&p99, limit)| (p99 * RATIO_MAX).div_duration_f64(limit)).reduce(f64::max)
    }

    /// The rows that could settle the verdict: the ways that missed by most, and a fresh control.
    pub fn repeats(&self) -> Vec<Way> {
        let mut missed: Vec<_> = self.rows.iter().filter(|row| !self.meets_goal(row.way)).collect();
        let ratio = |row: &Timing| self.ratio(&row.p99s).unwrap_or(0.0);
        missed.sort_by(|a, b| ratio(b).total_cmp(&ratio(a)));
        let mut ways: Vec<_> = missed.iter().map(|row| row.way).take(REPEATS_MAX).collect();
        if !ways.is_empty() || self.judge(Way::Dead).is_some() {
            ways.push(Way::Dead);
        }
        ways
    }

    /// The verdict on a way's latencies and its reason, unless they pass.
    pub fn judge(&self, way: Way) -> Option<(Verdict, String)> {
        let inconclusive = |why: &str| Some((Verdict::Invalid, format!("inconclusive: {why}")));
        let Some(control) = self.control else {
            return inconclusive("the control needs two usable dead rows");
        };
        let runs = usable(&self.rows, way).count();
        let fresh = self.rows.iter().rfind(|row| row.way == Way::Dead)?;
        for (kind, name) in KINDS.iter().enumerate().filter(|_| runs > 1) {
            // A noisy spell that spoiled the repeat also shows in the control that followed it.
            let dead = control[kind][1].max(fresh.p99s[kind]);
            let best = usable(&self.rows, way).map(|p99s| p99s[kind]).min()?;
            if best > dead * RATIO_MAX {
                let ratio = best.div_duration_f64(dead);
                let why = format!("{name}: every p99 is at least {ratio:.2} times the dead node's");
                return Some((Verdict::Fail, why));
            }
        }
        let disagrees = control.iter().zip(KINDS).find(|([low, high], _)| *high > *low * RATIO_MAX);
        if let Some(([low, high], name)) = disagrees {
            return inconclusive(&format!("the dead rows disagree: {name} {low:.1?}, {high:.1?}"));
        }
        match runs {
            _ if self.meets_goal(way) => None,
            0 => inconclusive("no row is usable"),
            1 => inconclusive("its only usable row missed the goal; run this way by itself"),
            _ => inconclusive("every row missed the goal, but by no more than the noise"),
        }
    }

    fn meets_goal(&self, way: Way) -> bool {
        let meets = |p99s| self.ratio(p99s).is_some_and(|ratio| ratio <= f64::from(RATIO_MAX));
        way == Way::Dead || usable(&self.rows, way).any(meets)
    }
}

fn usable(rows: &[Timing], way: Way) -> impl Iterator<Item = &PerKind<Duration>> {
    rows.iter().filter(move |row| row.way == way && row.is_usable).map(|row| &row.p99s)
}
