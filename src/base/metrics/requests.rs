//! Counts client requests by result. Every series exists from the start, because Prometheus cannot
//! see the first increase of a series that appears with it.

use std::sync::atomic::{AtomicU64, Ordering};

use super::page::Family;

/// How a request ended. The last three are failures of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestResult {
    Ok,
    ClientError,
    Cancelled,
    Overloaded,
    Unavailable,
    Internal,
}

/// One counter for each [`RequestResult`].
#[derive(Debug, Default)]
pub struct ResultCounts([AtomicU64; RequestResult::ALL.len()]);

impl RequestResult {
    const ALL: [Self; 6] = [
        Self::Ok,
        Self::ClientError,
        Self::Cancelled,
        Self::Overloaded,
        Self::Unavailable,
        Self::Internal,
    ];

    fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::ClientError => "client_error",
            Self::Cancelled => "cancelled",
            Self::Overloaded => "overloaded",
            Self::Unavailable => "unavailable",
            Self::Internal => "internal",
        }
    }
}

impl ResultCounts {
    pub fn add(&self, result: RequestResult) {
        self.0[result as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts many results, with one atomic addition for each kind that occurs.
    pub fn add_all(&self, results: impl Iterator<Item = RequestResult>) {
        let mut counts = [0; RequestResult::ALL.len()];
        results.for_each(|result| counts[result as usize] += 1);
        for (counter, count) in self.0.iter().zip(counts).filter(|(_, count)| *count > 0) {
            counter.fetch_add(count, Ordering::Relaxed);
        }
    }

    pub fn total(&self) -> u64 {
        self.sum_from(RequestResult::Ok)
    }

    /// How many did not succeed.
    pub fn errors(&self) -> u64 {
        self.sum_from(RequestResult::ClientError)
    }

    /// How many failed through no fault of the caller.
    pub fn failures(&self) -> u64 {
        self.sum_from(RequestResult::Overloaded)
    }

    fn sum_from(&self, first: RequestResult) -> u64 {
        self.0[first as usize..].iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Writes a series for every result, including those that never occurred.
    pub fn write(&self, method: &str, family: &mut Family) {
        for result in RequestResult::ALL {
            let count = self.0[result as usize].load(Ordering::Relaxed);
            family.sample(&[("method", method), ("result", result.label())], count);
        }
    }
}
