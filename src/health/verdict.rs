//! Queries on a verdict, for everything that shows one.

use std::sync::LazyLock;

use crate::base::text::grouped;
use crate::proto::{Capacity, ClusterHealth, ClusterView, ReturnedData, Verdict};

impl Verdict {
    /// How a summary starts.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Changing => "CHANGING",
            Self::Degraded => "DEGRADED",
            Self::Unavailable => "UNAVAILABLE",
            Self::NotBootstrapped => "NOT BOOTSTRAPPED",
            Self::Unspecified => "UNKNOWN",
        }
    }

    /// Its name in JSON.
    pub(crate) fn name(self) -> String {
        self.word().to_lowercase().replace(' ', "_")
    }
}

impl ClusterHealth {
    /// Sets every field that states the verdict.
    pub(super) fn conclude(&mut self, verdict: Verdict, cause: String) {
        self.set_verdict(verdict);
        self.healthy = verdict == Verdict::Ok;
        self.summary = format!("{}: {cause}", verdict.word());
        self.cause = cause;
    }

    /// The first line of `coterie status`: the summary, with the counts of partitions.
    pub(crate) fn headline(&self) -> String {
        let Some(counts) = self.partitions else { return self.summary.clone() };
        format!(
            "{}: {} under-replicated and {} unavailable partitions; {}",
            self.verdict().word(),
            grouped(counts.under_replicated.into()),
            grouped(counts.unavailable.into()),
            self.cause
        )
    }

    #[doc(hidden)]
    pub fn view(&self) -> &ClusterView {
        static ABSENT: LazyLock<ClusterView> = LazyLock::new(ClusterView::default);
        self.view.as_ref().unwrap_or(&ABSENT)
    }

    pub(crate) fn capacity(&self) -> &Capacity {
        static ABSENT: LazyLock<Capacity> = LazyLock::new(Capacity::default);
        self.capacity.as_ref().unwrap_or(&ABSENT)
    }

    /// What nodes keep from before their removal, with their names.
    pub(super) fn returned(&self) -> impl Iterator<Item = (&str, &ReturnedData)> {
        let reports = self.view().reports();
        reports.filter_map(|(node, own)| Some((&*node.member().name, own.returned.as_ref()?)))
    }
}
