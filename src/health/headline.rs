//! The first line of `coterie status`: the verdict, the counts of partitions, and the cause.
//!
//! It is made from the summary. Programs rely on the four words that a summary can start with, so a
//! summary says `DEGRADED` where the verdict is `UNAVAILABLE`, and continues with that fact.

use super::availability::Counts;
use crate::text::{count, grouped};

/// How the summary starts if the node has lost its cluster's membership, and so cannot count partitions.
pub(super) const NO_CLUSTER: &str = "DEGRADED: UNAVAILABLE; ";

/// The first line for a summary, with the counts of partitions if they are known.
pub(super) fn headline(summary: &str, counts: Option<Counts>) -> String {
    match (counts, summary.strip_prefix(NO_CLUSTER)) {
        (Some(counts), _) => counts.headline(summary),
        (None, Some(cause)) => format!("UNAVAILABLE: {cause}"),
        (None, None) => summary.to_owned(),
    }
}

impl Counts {
    /// The first line for a cluster with this summary.
    pub(crate) fn headline(self, summary: &str) -> String {
        let (word, cause) = summary.split_once(": ").unwrap_or((summary, ""));
        let word = if self.unavailable > 0 { "UNAVAILABLE" } else { word };
        let cause = cause.strip_prefix(&self.outage()).unwrap_or(cause);
        let (under, unavailable) =
            (grouped(self.under_replicated.into()), grouped(self.unavailable.into()));
        format!(
            "{word}: {under} under-replicated and {unavailable} unavailable partitions; {cause}"
        )
    }

    /// What a summary says before the cause, if any partition is unavailable.
    pub(super) fn outage(self) -> String {
        match self.unavailable {
            0 => String::new(),
            some => format!("{} UNAVAILABLE; ", count(some.into(), "partition")),
        }
    }
}
