//! Checks of the client history and the disks, run between events and at the end.

pub(super) mod bounds;
pub(super) mod reads;
pub(super) mod register;
pub(super) mod verdict;
