//! Recovery from a lost, rolled-back or copied data directory.

pub(super) mod fencing;
pub(super) mod marks;
pub(super) mod rollback;
pub(super) mod starts;
