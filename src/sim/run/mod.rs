//! Runs from seeds: the setup, the phases of a run, and shrinking.

pub(super) mod batch;
pub(super) mod draw;
pub(super) mod runner;
mod shrink;
