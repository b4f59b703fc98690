//! The replicas that had promised a term's ballot before its current places were granted.
//!
//! A deposed proposer cannot have written to them since. Any other replica may hold such a write. A batch that finds
//! one only there drops the key's places, because their requests must not see a write that began after the grant.

use coterie_base::NodeId;
use smallvec::SmallVec;

use super::round::Round;
use crate::wire::{CallId, Vote};

#[derive(Debug, Default)]
pub struct Electors {
    prepare: Option<CallId>,
    /// The replicas that have promised, earliest first. Only the first `count` did so before the current places.
    promised: SmallVec<NodeId, 3>,
    count: usize,
}

impl Electors {
    pub fn new(prepare: &Round) -> Self {
        let promised: SmallVec<_, _> = prepare.grants().map(|it| it.0).collect();
        Self { prepare: Some(prepare.call()), count: promised.len(), promised }
    }

    pub fn get(&self) -> &[NodeId] {
        &self.promised[..self.count]
    }

    /// A replica that grants the Prepare, or a question of a batch, has promised the ballot.
    pub fn on_vote(
        &mut self,
        call: CallId,
        (from, vote): &(NodeId, Vote),
        is_of_batch: impl FnOnce() -> bool,
    ) {
        if matches!(vote, Vote::Granted(_))
            && !self.promised.contains(from)
            && (self.prepare == Some(call) || is_of_batch())
        {
            self.promised.push(*from);
        }
    }

    /// The term has no place now, so all promises precede the next one.
    pub fn on_idle(&mut self) {
        self.count = self.promised.len();
    }
}
