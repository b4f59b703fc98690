//! Notices when the store is slow to answer the reads that requests wait for.
//!
//! | The oldest read has waited | Then |
//! |---|---|
//! | three replica timeouts | The store is *stalled*, and requests prefer other replicas. |
//! | 40 replica timeouts, and at least ten seconds | The read is *hung*. Whatever waits for it fails, as after a read error. |
//!
//! A hung read occupies a thread of the driver until it returns. Further reads of its record would
//! occupy the other threads, so they fail at once. So do all reads while many are hung.
//!
//! Point reads and scans have a watch each. Scans queue for threads of their own, so a late scan says
//! little about point reads.

use std::collections::{BTreeMap, VecDeque};

use coterie_base::Mono;

use super::env::Env;
use crate::step::Token;
use crate::worker::continuation::RecordId;

/// Twice the default request timeout, so that a disk that is merely slow fails no request.
const HUNG_MICROS_MIN: u64 = 10_000_000;
/// The same in default replica timeouts, for clusters that are configured for slower disks.
const HUNG_TIMEOUTS: u64 = 40;
/// This many hung reads are more than a few bad blocks: the disk does not answer.
const HUNG_MAX: usize = 32;

/// The reads that requests wait for.
#[derive(Debug, Default)]
pub struct ReadWatch {
    /// When each read that is not hung was issued. Tokens ascend with time.
    waiting: VecDeque<(Token, Mono)>,
    /// When each hung read was issued, and its record unless it is a scan.
    hung: BTreeMap<Token, (Mono, Option<RecordId>)>,
    /// Reads that were not issued, and have yet to fail.
    refused: VecDeque<Token>,
    /// The longest wait that has ended since the last reading, in microseconds.
    peak: u64,
}

impl ReadWatch {
    /// Returns whether a read may be issued. If not, [`Self::next_failed`] returns it.
    pub fn admit(&mut self, token: Token, record: Option<&RecordId>, now: Mono) -> bool {
        let is_hung = |id| self.hung.values().any(|(_, hung)| hung.as_ref() == Some(id));
        let is_admitted = self.hung.len() < HUNG_MAX && !record.is_some_and(is_hung);
        if is_admitted {
            self.waiting.push_back((token, now));
        } else {
            self.refused.push_back(token);
        }
        is_admitted
    }

    /// The store has answered a read.
    pub fn on_answer(&mut self, token: Token, now: Mono) {
        if let Ok(at) = self.waiting.binary_search_by_key(&token, |(token, _)| *token) {
            self.peak = self.peak.max(now.micros_since(self.waiting[at].1));
            self.waiting.remove(at);
        } else {
            self.hung.remove(&token);
        }
    }

    /// The next read that was refused or has become hung. `record` tells what a read is of.
    pub fn next_failed(
        &mut self,
        env: &Env,
        record: impl FnOnce(Token) -> Option<RecordId>,
    ) -> Option<Token> {
        if let Some(token) = self.refused.pop_front() {
            return Some(token);
        }
        let &(token, issued) = self.waiting.front()?;
        let limit = HUNG_MICROS_MIN.max(HUNG_TIMEOUTS * env.config.tuning.replica_timeout);
        if env.now.mono.micros_since(issued) < limit {
            return None;
        }
        self.waiting.pop_front();
        self.hung.insert(token, (issued, record(token)));
        Some(token)
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.hung.is_empty()
    }

    /// The longest wait since the last call, including those that go on.
    pub fn take_peak(&mut self, now: Mono) -> u64 {
        std::mem::take(&mut self.peak).max(self.longest_wait(now))
    }

    /// For how many microseconds the oldest unanswered read has waited.
    pub fn longest_wait(&self, now: Mono) -> u64 {
        let hung = self.hung.values().map(|(issued, _)| issued);
        let waiting = self.waiting.iter().map(|(_, issued)| issued);
        hung.chain(waiting).next().map_or(0, |issued| now.micros_since(*issued))
    }
}
