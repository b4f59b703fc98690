//! Fetches a long membership log in pages.
//!
//! A peer pushes only the end of a long log. A node that lacks what precedes it asks for the rest,
//! and acts on it only when it has all pages: an old prefix could name a predecessor that is long gone.

use crate::control::cluster::Cluster;
use crate::control::wire::admission::{ADMISSIONS_PAGE, Admission};
use crate::control::wire::messages::ControlMessage;

#[derive(Default)]
pub(crate) struct LogPages {
    /// Consecutive entries that begin at or before the next one of this node's log.
    fetched: Vec<Admission>,
}

/// What to do with entries from a peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fetch {
    /// Ask the peer for the entries from this number on.
    From(u64),
    Learn(Vec<Admission>),
    /// The page is a duplicate.
    Ignore,
}

impl LogPages {
    /// A peer has pushed its log, or the end of it.
    pub(crate) fn on_push(&mut self, cluster: &Cluster, entries: Vec<Admission>) -> Fetch {
        if entries.first().is_some_and(|first| first.number > cluster.next_number()) {
            return Fetch::From(self.next_number(cluster));
        }
        Fetch::Learn(entries)
    }

    /// A peer whose log has `length` entries has sent a page.
    pub(crate) fn on_page(
        &mut self,
        cluster: &Cluster,
        page: Vec<Admission>,
        length: u64,
    ) -> Fetch {
        if page.first().is_none_or(|first| first.number != self.next_number(cluster)) {
            return Fetch::Ignore;
        }
        self.fetched.extend(page);
        match self.next_number(cluster) {
            next if next <= length => Fetch::From(next),
            _ => Fetch::Learn(std::mem::take(&mut self.fetched)),
        }
    }

    fn next_number(&self, cluster: &Cluster) -> u64 {
        self.fetched.last().map_or(cluster.next_number(), |last| last.number.saturating_add(1))
    }
}

/// The answer to a request for the entries from number `from` on.
pub(crate) fn page_of(cluster: &Cluster, from: u64) -> ControlMessage {
    let skipped = usize::try_from(from.saturating_sub(1)).unwrap_or(usize::MAX);
    let entries = cluster.admissions.iter().skip(skipped).take(ADMISSIONS_PAGE).cloned().collect();
    ControlMessage::LogPage { entries, length: cluster.admissions.len() as u64 }
}
