//! The event loop, and the drivers that connect the real cores to the simulated parts.

pub(super) mod brain;
pub(super) mod clients;
pub(super) mod disks;
pub(super) mod orders;
pub(super) mod process;
pub(super) mod remembered;
pub(super) mod reports;
pub(super) mod ring;
pub(super) mod scans;
pub(super) mod state;
pub(super) mod streams;
pub(super) mod twin;
pub(super) mod views;
