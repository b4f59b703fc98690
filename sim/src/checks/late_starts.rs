//! No attempt outlives its call.
//!
//! Once a write has returned with success or a known failure, none of its attempts starts. After an unknown
//! outcome, none starts later than its deadline. An attempt starts when it gets its dot, whose timestamp tells
//! the time while all clocks are right. With wrong clocks, the other checks see what a late attempt undoes.

use coterie_protocol::model::{Action, Put};

use crate::model::clock::{Time, WALL_AT_START};
use crate::model::describe;
use crate::model::history::OpRecord;
use crate::model::trace::clock_face;
use crate::world::state::World;

/// Describes an attempt of the write that started too late, by more than the clocks' `resolution`.
pub(super) fn judge(world: &World, write: &OpRecord, resolution: Time) -> Option<String> {
    let Action::Put(Put { request: Some(request), .. }) = write.op.action else { return None };
    let over = write.ended?.max(write.starts_until);
    let over_ms = WALL_AT_START + (over + resolution) * world.config.pace / 1000;
    // A hybrid clock can run ahead, but an attempt that was stored in time has started in time.
    let mut attempts = world.observer.commits_of(request);
    let (late, _) = attempts.find(|(dot, at)| dot.stamp.wall().0 > over_ms && *at > over)?;
    Some(format!(
        "{} started as {}, after its call was over at {}",
        describe::op(&write.op),
        describe::dot(late),
        clock_face(over).trim_start()
    ))
}
