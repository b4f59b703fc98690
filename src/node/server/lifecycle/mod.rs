//! Starts a node, connects its parts and stops it.

pub(super) mod cores;
mod directory;
pub(super) mod ending;
pub mod enforced;
pub(super) mod ports;
mod recovery;
pub(super) mod run;
pub(super) mod shutdown_delay;
pub(super) mod start;
pub(super) mod wires;
