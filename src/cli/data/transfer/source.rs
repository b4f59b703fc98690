//! What an import reads from.

use std::io;

use super::clock::Clock;
use super::precedence::Replaced;
use super::record::{Parsed, SourcePosition};
use super::skipped::Skipped;

/// Where records come from. It is read on a thread of its own.
pub trait Source: Send + 'static {
    /// The next record, or why the next part of the input is not one.
    ///
    /// # Errors
    /// If reading cannot continue.
    fn next(&mut self) -> io::Result<Option<Parsed>>;

    /// Where the last result of [`Self::next`] was found.
    fn place(&self) -> SourcePosition;

    /// The time that decides which records have expired.
    fn clock(&self) -> Clock;

    /// About how many records there are.
    fn total(&self) -> Option<u64> {
        None
    }

    /// Whether the records from the last one on must not be written. [`Self::finish`] says why.
    fn is_in_doubt(&self) -> bool {
        false
    }

    /// Call it once, after the last record.
    fn finish(&mut self) -> Remarks;
}

/// What a source adds to the summary of an import.
#[derive(Default)]
pub struct Remarks {
    /// Why the records may not be an exact and complete copy of the source. They make the command fail.
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
    pub skipped: Option<Skipped>,
    pub replaced: Replaced,
}

impl Remarks {
    /// Adds an error, or a note if a flag has accepted the problem. `advice` names that flag.
    pub fn fail_unless(&mut self, is_accepted: bool, problem: String, advice: &str) {
        if is_accepted {
            self.notes.push(problem);
        } else {
            self.errors.push(format!("{problem}; {advice}"));
        }
    }
}
