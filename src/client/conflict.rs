//! Fetches the siblings that a node has left out of a conflict because of their size.

use tokio::time::Instant;

use super::call::time_until;
use super::error::Error;
use super::options::{BatchOptions, ReadOptions};
use super::results::{Conflict, Reading};

type Read = Result<Reading, Error>;

/// Completes the result of one read. `again` reads the same key with other options.
pub(super) async fn complete<F: Future<Output = Read>>(
    read: Read,
    options: &ReadOptions,
    until: Instant,
    again: impl FnOnce(ReadOptions) -> F,
) -> Read {
    match read {
        Err(error) if lacks_siblings(&error) => {
            let timeout = Some(time_until(until));
            let all = ReadOptions { all_siblings: true, timeout, ..options.clone() };
            // The box keeps the future of an ordinary read small.
            after_second_read(error, Box::pin(again(all)).await)
        }
        read => read,
    }
}

/// Completes the results of a batch. `again` reads the keys at some of its positions.
pub(super) async fn complete_all<F: Future<Output = Vec<Read>>>(
    mut reads: Vec<Read>,
    options: &BatchOptions,
    until: Instant,
    again: impl FnOnce(&[usize], BatchOptions) -> F,
) -> Vec<Read> {
    let is_open = |at: &usize| reads[*at].as_ref().is_err_and(lacks_siblings);
    let open: Vec<usize> = (0..reads.len()).filter(is_open).collect();
    if open.is_empty() {
        return reads;
    }
    let timeout = Some(time_until(until));
    let seconds = again(&open, BatchOptions { all_siblings: true, timeout, ..options.clone() });
    for (at, second) in open.into_iter().zip(Box::pin(seconds).await) {
        if let Err(error) = &reads[at] {
            reads[at] = after_second_read(error.clone(), second);
        }
    }
    reads
}

fn lacks_siblings(error: &Error) -> bool {
    error.conflict().is_some_and(|conflict| conflict.omitted)
}

/// If the second read has failed, the conflict stays as it was reported.
fn after_second_read(error: Error, second: Read) -> Read {
    match second {
        // A write has ended the conflict in the meantime.
        Ok(read) if !read.in_conflict => Ok(Reading { all: vec![], ..read }),
        Ok(Reading { all: siblings, concurrent_delete: deleted, context, .. }) => {
            Err(error.with_conflict(Conflict { siblings, deleted, context, omitted: false }))
        }
        Err(_) => Err(error),
    }
}
