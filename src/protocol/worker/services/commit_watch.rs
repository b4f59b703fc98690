//! Measures how long commits wait for the disk. It times one commit at a time, which costs the others nothing.

use coterie_base::Mono;

use crate::step::CommitId;

#[derive(Debug, Default)]
pub struct CommitWatch {
    timed: Option<(CommitId, Mono)>,
    /// The longest wait that has ended since the last reading, in microseconds.
    peak: Option<u64>,
}

impl CommitWatch {
    pub fn on_commit(&mut self, id: CommitId, now: Mono) {
        self.timed.get_or_insert((id, now));
    }

    /// Every commit up to this one is durable or was refused.
    pub fn on_report(&mut self, through: CommitId, now: Mono) {
        if let Some((_, since)) = self.timed.take_if(|(id, _)| *id <= through) {
            self.peak = self.peak.max(Some(now.micros_since(since)));
        }
    }

    /// The longest wait since the last call, including one that goes on. `None` if there was no commit.
    pub fn take_peak(&mut self, now: Mono) -> Option<u64> {
        self.peak.take().max(self.timed.map(|(_, since)| now.micros_since(since)))
    }
}
