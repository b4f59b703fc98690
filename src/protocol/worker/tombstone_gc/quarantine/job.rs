//! The inputs and the rate limit that both kinds of quarantine job use: sifting a partition, and releasing its keys.

use crate::step::{Page, ReadFailed};
use crate::wire::{ScanAnswer, SyncAnswer};
use crate::worker::continuation::Sender;
use crate::worker::services::Env;

/// What resumes a job.
#[derive(Debug)]
pub enum Outcome {
    Timer,
    Read(Result<Page, ReadFailed>),
    /// A peer has answered the request to compare a page.
    Compared(SyncAnswer),
    /// A peer has answered a scan.
    Probed(Sender, ScanAnswer),
    CallFailed,
    Committed {
        is_durable: bool,
    },
}

/// How long some bytes take at the rebuild rate, in microseconds.
pub fn pause(bytes: usize, env: &Env) -> u64 {
    (bytes as u64).saturating_mul(1_000_000) / env.config.tuning.rebuild_bytes_per_second.max(1)
}
