//! What the reader of each format does.

use std::io;

use crate::data::transfer::findings::Findings;
use crate::data::transfer::precedence::Precedence;
use crate::data::transfer::record::{Parsed, SourcePosition};

pub trait Records: Send {
    /// The next record, or why the next part of the input is not one.
    ///
    /// # Errors
    /// If reading cannot continue.
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>>;

    /// Where the last record, or the last error, was found.
    fn place(&self) -> SourcePosition;

    /// How the last record relates to another with its key.
    fn precedence(&self) -> Precedence {
        Precedence::Unique
    }

    /// Adds the findings that depend on the whole input.
    fn finish(&self, _warnings: &mut Findings) {}
}
