//! A command that waits in a pipeline, and a request that runs such commands.

use smallvec::SmallVec;

use super::order::Position;
use super::plan::{Outgoing, Plan};
use crate::protocol::register::{Place, RegisterKey};
use crate::redis::table::Command;

/// Scripts run only among this many keys of a round, because each can take milliseconds.
pub(super) const SCRIPTS_WIDTH_MAX: usize = 32;
/// The width follows the size of the replies and of oversized values, so that a round moves about this much.
pub(super) const ROUND_BYTES: usize = 2 << 20;

pub(super) struct Queued {
    pub(super) plan: Plan,
    /// The tasks before this one have their results.
    pub(super) finished: usize,
    pub(super) reply_bytes: usize,
    /// The size of the plan when it was queued.
    pub(super) bytes: usize,
    pub(super) position: Position,
    /// What it still has to publish. Empty until it has run.
    pub(super) messages: Vec<Outgoing>,
    /// Whether its tasks run in the places of their keys.
    pub(super) has_places: bool,
}

/// The tasks of one key in a round.
pub(super) struct Request {
    pub(super) key: Option<RegisterKey>,
    pub(super) command: &'static Command,
    pub(super) place: Option<Box<Place>>,
    /// Whether its messages keep the order of the key's commits. The proposer publishes them, unless the
    /// request has a place, which then stays until this connection has done so.
    pub(super) orders_messages: bool,
    /// The position of each in the queue and in its plan.
    pub(super) tasks: SmallVec<[(usize, usize); 1]>,
    pub(super) size: usize,
}

impl Queued {
    pub(super) fn has_run(&self) -> bool {
        self.finished == self.plan.tasks.len()
    }

    pub(super) fn is_done(&self) -> bool {
        self.has_run() && self.messages.is_empty()
    }
}
