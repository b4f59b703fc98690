//! Checks of the client history and the disks, run between events and at the end.

mod applies;
mod atomicity;
mod bounds;
mod catch_up;
pub(super) mod healing;
mod late_starts;
mod observed;
mod pipelines;
mod ranges;
mod reads;
mod register;
pub(super) mod registers;
pub(super) mod shown;
mod slots;
mod transfers;
pub(super) mod ttls;
mod verdict;
