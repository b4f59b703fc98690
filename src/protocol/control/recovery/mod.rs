//! Recovery from a lost, rolled-back or copied data directory.

pub(super) mod consent;
pub(super) mod fencing;
pub(super) mod last_copy;
pub(super) mod lost_majority;
pub(super) mod marks;
pub(super) mod rollback;
pub(super) mod starts;
