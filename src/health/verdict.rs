//! The sentences that state a verdict.

use coterie_base::text::grouped;
use coterie_proto::{ClusterHealth, Verdict};

/// Sets every field that states the verdict.
pub(super) fn conclude(health: &mut ClusterHealth, verdict: Verdict, cause: String) {
    health.set_verdict(verdict);
    health.healthy = verdict == Verdict::Ok;
    health.summary = format!("{}: {cause}", verdict.word());
    health.cause = cause;
}

/// The first line of `coterie status`: the summary, with the counts of partitions.
pub fn headline(health: &ClusterHealth) -> String {
    let Some(counts) = health.partitions else { return health.summary.clone() };
    format!(
        "{}: {} under-replicated and {} unavailable partitions; {}",
        health.verdict().word(),
        grouped(counts.under_replicated.into()),
        grouped(counts.unavailable.into()),
        health.cause
    )
}
