//! The proposer's state that all of its terms use.

use std::collections::VecDeque;

use super::batch::{Proposing, Stamps};
use super::disks::Disks;
use super::places::Places;
use crate::protocol::register::{Interpreter, RegisterResult};
use crate::protocol::worker::continuation::OpId;
use crate::types::NodeId;

/// The results that the router has yet to take.
pub type Results = VecDeque<(OpId, RegisterResult)>;

/// What a term borrows from the proposer.
pub struct Shared<'a> {
    pub disks: &'a mut Disks,
    pub results: &'a mut Results,
    pub places: &'a mut Places,
    pub batches: &'a mut u64,
    pub interpreter: Interpreter,
}

impl Shared<'_> {
    pub fn proposing<'a>(
        &'a self,
        stamps: &'a mut Stamps,
        is_in_doubt: bool,
        is_settled: bool,
        electors: Option<&'a [NodeId]>,
    ) -> Proposing<'a> {
        Proposing {
            stamps,
            disks: self.disks,
            interpreter: self.interpreter,
            is_in_doubt,
            is_settled,
            electors,
        }
    }
}
