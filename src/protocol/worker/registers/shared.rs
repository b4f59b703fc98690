//! The proposer's state that all of its terms use.

use std::collections::VecDeque;

use coterie_base::NodeId;

use super::batch::{Proposing, Queued, Stamps};
use super::disks::DiskConditions;
use super::places::Places;
use super::snapshots::Snapshots;
use crate::model::register::{Interpreter, Refusal, RegisterError, RegisterResult, Status};
use crate::worker::continuation::OpId;

/// The results that the router has yet to take.
pub type Results = VecDeque<(OpId, RegisterResult)>;

/// A request, and the result that it gets if its last round is won.
pub type Finished = (OpId, Queued, RegisterResult);

/// A round was lost, so the term must end.
pub struct Lost;

/// The result of a request whose last round has not been won when its term ends.
pub fn ended((op, _, result): Finished, refusal: Refusal) -> (OpId, RegisterResult) {
    // A change may have reached a replica, where a later proposer can find it, so it must not be sent again.
    let has_changed = result.is_ok_and(|answer| answer.status == Status::Changed);
    (op, Err(if has_changed { RegisterError::Unknown } else { RegisterError::NotStarted(refusal) }))
}

/// What a term borrows from the proposer.
pub struct Shared<'a> {
    pub disks: &'a mut DiskConditions,
    pub results: &'a mut Results,
    pub places: &'a mut Places,
    pub snapshots: &'a mut Snapshots,
    pub batches: &'a mut u64,
    pub interpreter: Interpreter,
}

impl Shared<'_> {
    pub fn proposing<'a>(
        &'a mut self,
        stamps: &'a mut Stamps,
        is_in_doubt: bool,
        is_settled: bool,
        is_restoring: bool,
        electors: Option<&'a [NodeId]>,
    ) -> Proposing<'a> {
        Proposing {
            stamps,
            disks: self.disks,
            snapshots: self.snapshots,
            interpreter: self.interpreter,
            is_restoring,
            is_in_doubt,
            is_settled,
            electors,
        }
    }
}
