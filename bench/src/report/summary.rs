//! From runs to figures: the medians of one case, and the ratios between two.

use coterie_cli::harness::load::Measured;
use serde::{Deserialize, Serialize};

/// With fewer pairs than this, a ratio is an indication and not a claim.
pub const PAIRS_FOR_A_CLAIM: usize = 5;

/// A ratio, over several pairs of runs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq)]
pub struct Ratio {
    /// The median or, in a steady state, the ratio of the totals.
    pub median: f64,
    /// The least.
    pub least: f64,
    /// The greatest.
    pub greatest: f64,
    /// How many pairs.
    pub pairs: usize,
}

/// Something that is measured in each run.
#[derive(Clone, Copy)]
pub enum Figure {
    Rate,
    P50,
    P99,
    P999,
    Cpu,
}

impl Figure {
    /// The median over the runs. Times are in microseconds, and an unknown CPU time is NaN.
    pub fn of(self, runs: &[Measured]) -> f64 {
        let of_run = |run: &Measured| match self {
            Self::Rate => run.rate(),
            Self::P50 => run.micros(0.5),
            Self::P99 => run.micros(0.99),
            Self::P999 => run.micros(0.999),
            Self::Cpu => run.cpu_micros().unwrap_or(f64::NAN),
        };
        median(runs.iter().map(of_run).collect())
    }
}

impl Ratio {
    /// Over the ratios of pairs; none without a pair, or if one is not a number.
    #[must_use]
    pub fn of(pairs: &[f64]) -> Option<Self> {
        if pairs.iter().any(|ratio| !ratio.is_finite()) {
            return None;
        }
        let least = pairs.iter().copied().reduce(f64::min)?;
        let greatest = pairs.iter().copied().reduce(f64::max)?;
        Some(Self { median: median(pairs.to_vec()), least, greatest, pairs: pairs.len() })
    }

    /// Of some figure of the runs of `over` to that of the runs of `under`, pair by pair.
    #[must_use]
    pub fn of_runs(over: &[Measured], under: &[Measured], figure: Figure) -> Option<Self> {
        Self::of_pairs(over, under, |runs| figure.of(runs))
    }

    /// The ratio of the totals of all runs, with the range of the pairs' totals.
    #[must_use]
    pub fn of_totals(over: &[Measured], under: &[Measured], figure: Figure) -> Option<Self> {
        let value = |runs: &[Measured]| figure.of(&[Measured::total(runs)]);
        Some(Self { median: value(over) / value(under), ..Self::of_pairs(over, under, value)? })
    }

    fn of_pairs(
        over: &[Measured],
        under: &[Measured],
        value: impl Fn(&[Measured]) -> f64,
    ) -> Option<Self> {
        let pairs = over.as_chunks::<2>().0.iter().zip(under.as_chunks::<2>().0);
        Self::of(&pairs.map(|(over, under)| value(over) / value(under)).collect::<Vec<_>>())
    }

    /// For a table: the median, and the spread.
    #[must_use]
    pub fn cell(&self) -> String {
        format!("{:.2} ({:.2}–{:.2})", self.median, self.least, self.greatest)
    }

    /// Why it proves nothing; none if it does.
    #[must_use]
    pub fn doubt(&self) -> Option<String> {
        if self.pairs < PAIRS_FOR_A_CLAIM {
            let pairs = if self.pairs == 1 {
                "one pair is".to_owned()
            } else {
                format!("{} pairs are", self.pairs)
            };
            return Some(format!("{pairs} only indicative: use at least {PAIRS_FOR_A_CLAIM}"));
        }
        let either_way = self.least <= 1.0 && self.greatest >= 1.0;
        either_way.then(|| "the range includes 1, so the runs show no clear difference".to_owned())
    }
}

/// The middle value, or the mean of the two in the middle; 0 of none.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match (values.len() / 2, values.len() % 2) {
        (0, 0) => 0.0,
        (half, 0) => f64::midpoint(values[half - 1], values[half]),
        (half, _) => values[half],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_in_the_middle() {
        assert!((median(vec![3.0, 1.0, 2.0]) - 2.0).abs() < 1e-9);
        assert!((median(vec![4.0, 1.0, 2.0, 3.0]) - 2.5).abs() < 1e-9);
        assert!(median(vec![]).abs() < 1e-9);
    }

    #[test]
    fn a_ratio_has_its_spread() {
        let ratio = Ratio::of(&[0.5, 0.7, 0.6]).unwrap();
        assert_eq!(ratio, Ratio { median: 0.6, least: 0.5, greatest: 0.7, pairs: 3 });
        assert_eq!(Ratio::of(&[]), None);
        assert_eq!(Ratio::of(&[1.0, f64::NAN]), None);
    }

    #[test]
    fn what_proves_nothing_says_so() {
        let doubt = |pairs: &[f64]| Ratio::of(pairs).unwrap().doubt();
        assert!(doubt(&[2.0]).unwrap().contains("one pair is only indicative"));
        assert!(doubt(&[2.0; 4]).unwrap().contains("at least 5"));
        assert!(doubt(&[0.9, 0.9, 1.1, 0.9, 0.9]).unwrap().contains("includes 1"));
        assert_eq!(doubt(&[0.8, 0.9, 0.9, 0.9, 0.9]), None);
    }
}
