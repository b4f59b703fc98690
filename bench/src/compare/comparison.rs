//! How the runs of B relate to those of A.

use coterie_cli::harness::bench::conditions::Conditions;
use coterie_cli::harness::load::Measured;
use serde::Serialize;

use crate::report::summary::{Figure, Ratio};

/// What came of it.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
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

impl Comparison {
    /// Compares the runs of A and B. `differences` describes how B differs.
    pub fn of(
        conditions: [&Conditions; 2],
        [a, b]: [&[Measured]; 2],
        differences: Vec<String>,
    ) -> Self {
        let ratio = |figure| Ratio::of_runs(b, a, figure);
        let per_second = ratio(Figure::Rate);
        let mut doubts: Vec<String> = per_second.iter().filter_map(Ratio::doubt).collect();
        doubts.extend(promise(conditions));
        Self {
            differences,
            per_second,
            p50: ratio(Figure::P50),
            p99: ratio(Figure::P99),
            cpu: ratio(Figure::Cpu),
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
fn promise([a, b]: [&Conditions; 2]) -> Option<String> {
    if a.promise() == b.promise() {
        return None;
    }
    Some(format!("the guarantees differ: {} for A, {} for B", a.promise(), b.promise()))
}

#[cfg(test)]
mod tests {
    use coterie_cli::harness::bench::request::Workload;

    use super::*;
    use crate::testing::shape;

    #[test]
    fn a_comparison_says_what_it_does_not_prove() {
        let a = Conditions::without_replicas("echo", 3, Workload::Get, &shape());
        let b = Conditions { durability: "fsync".to_owned(), n: 3, r: 2, ..a.clone() };
        let runs = [
            [Measured::example(100, &[1]), Measured::example(100, &[1])],
            [Measured::example(40, &[1]), Measured::example(60, &[1])],
        ];
        let comparison = Comparison::of([&a, &b], [&runs[0], &runs[1]], vec!["echo".to_owned()]);
        let ratio = comparison.per_second.unwrap();
        assert!((ratio.median - 0.5).abs() < 1e-9);
        assert_eq!(comparison.cpu, None);
        let doubts = comparison.doubts.join(" ");
        assert!(doubts.contains("indicative") && doubts.contains("guarantees differ"), "{doubts}");
        assert!(comparison.sentence().contains("0.50 (0.50–0.50)"));
    }
}
