//! `bench --compare`: two configurations in turns, and how one relates to the other.

use anyhow::Context as _;
use serde::Serialize;

use super::pairs::{self, Ratio};
use super::row::{Conditions, Row};
use super::servers::Servers;
use super::side::{Access, Side};
use crate::harness::load::Measured;

/// What came of it.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// A, then B; told beside the comparison.
    #[serde(skip)]
    pub rows: [Row; 2],
    /// In what B differs.
    pub differences: Vec<String>,
    /// B's requests a second to A's.
    pub per_second: Option<Ratio>,
    /// B's median latency to A's.
    pub p50: Option<Ratio>,
    /// B's p99 to A's.
    pub p99: Option<Ratio>,
    /// Processor time of B's nodes for each request to that of A's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Ratio>,
    /// Why the rates may not be compared, or prove nothing.
    pub doubts: Vec<String>,
}

/// Measures A and B in `count` pairs. `differences` describes how B differs.
///
/// # Errors
/// If servers do not start, or a run fails altogether.
pub async fn compare(
    [a, b]: [&Side; 2],
    [for_a, for_b]: &[Access; 2],
    differences: Vec<String>,
    count: u32,
) -> anyhow::Result<Comparison> {
    let of_a = Servers::start(&a.who, &a.shape, for_a).await.context("starting A")?;
    let other;
    let of_b = if a.who == b.who && for_a.secure == for_b.secure {
        &of_a
    } else {
        other = Servers::start(&b.who, &b.shape, for_b).await.context("starting B")?;
        &other
    };
    let to_a = of_a.target(&a.shape, for_a).await?;
    let to_b = of_b.target(&b.shape, for_b).await?;
    let cases = [("measuring A".to_owned(), &to_a, a), ("measuring B".to_owned(), &to_b, b)];
    let runs = pairs::run("compare", &cases, count).await?;
    let conditions = [of_a.conditions(a, for_a), of_b.conditions(b, for_b)];
    Ok(Comparison::of(conditions, [&runs[0], &runs[1]], differences))
}

impl Comparison {
    fn of(conditions: [Conditions; 2], [a, b]: [&[Measured]; 2], differences: Vec<String>) -> Self {
        let mean = |runs: &[Measured], figure: &dyn Fn(&Measured) -> f64| {
            runs.iter().map(figure).sum::<f64>() / runs.len() as f64
        };
        let ratio =
            |figure: &dyn Fn(&Measured) -> f64| Ratio::of_runs(b, a, |runs| mean(runs, figure));
        let per_second = Ratio::of_runs(b, a, pairs::rate);
        let mut doubts: Vec<String> = per_second.iter().filter_map(Ratio::doubt).collect();
        doubts.extend(promise(&conditions));
        let [of_a, of_b] = conditions;
        Self {
            rows: [Row::of(of_a, a), Row::of(of_b, b)],
            differences,
            per_second,
            p50: ratio(&|run| run.micros(0.5)),
            p99: ratio(&|run| run.micros(0.99)),
            cpu: ratio(&|run| run.cpu_micros().unwrap_or(f64::NAN)),
            doubts,
        }
    }

    /// For people, below the table of the rows.
    #[must_use]
    pub fn sentence(&self) -> String {
        let Some(per_second) = self.per_second else { return "B ÷ A: not a number".to_owned() };
        let mut parts = vec![format!("requests/s {}", per_second.cell())];
        for (name, ratio) in [("p50", self.p50), ("p99", self.p99), ("CPU/request", self.cpu)] {
            parts.extend(ratio.map(|ratio| format!("{name} {}", ratio.cell())));
        }
        format!(
            "B is A with {}. B ÷ A, median and range of {} A-B-B-A pairs:\n  {}",
            self.differences.join(", "),
            per_second.pairs,
            parts.join("\n  "),
        )
    }
}

/// What an OK of the one promises and an OK of the other does not.
fn promise([a, b]: &[Conditions; 2]) -> Option<String> {
    if a.promise() == b.promise() {
        return None;
    }
    Some(format!("the guarantees differ: {} for A, {} for B", a.promise(), b.promise()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::bench::request::Workload;
    use crate::harness::bench::target::tests::shape;

    #[test]
    fn a_comparison_says_what_it_does_not_prove() {
        let measured = |count| Measured::example(count, &[1]);
        let a = Conditions::of_echo(3, None, Workload::Get, &shape());
        let b = Conditions { durability: "fsync".to_owned(), n: 3, r: 2, ..a.clone() };
        let runs = [[measured(100), measured(100)], [measured(40), measured(60)]];
        let comparison = Comparison::of([a, b], [&runs[0], &runs[1]], vec!["echo".to_owned()]);
        let ratio = comparison.per_second.unwrap();
        assert!((ratio.median - 0.5).abs() < 1e-9);
        assert_eq!(comparison.cpu, None);
        let doubts = comparison.doubts.join(" ");
        assert!(doubts.contains("indicative") && doubts.contains("guarantees differ"), "{doubts}");
        assert!(comparison.sentence().contains("0.50 (0.50–0.50)"));
    }
}
