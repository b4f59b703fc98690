//! The version of the registers that have no record.
//!
//! A register can be created, deleted and collected between two reads, which then both find no record.
//! So that a [reader](crate::model::register::multi_read) can tell, such registers share a version
//! that rises whenever the proposer's copy loses a record, and with each term.

use super::batch::Stamps;
use crate::model::register::{Operation, RegisterResult};

/// Invariant: no register without a record has changed under a higher stamp.
#[derive(Debug, Default)]
pub struct Vacancy(u64);

impl Vacancy {
    pub fn renew(&mut self, stamps: &Stamps) {
        self.0 = stamps.ballot.stamp(stamps.used).0;
    }

    /// Gives the version to a program that has only read a register without one.
    pub fn label(&self, operation: &Operation, result: &mut RegisterResult) {
        if let (Operation::Run(program), Ok(answer)) = (operation, result)
            && !program.writes
            && answer.version == 0
        {
            answer.version = self.0;
        }
    }
}
