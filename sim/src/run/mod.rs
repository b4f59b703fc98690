//! A run from a seed: what it draws, its phases, and its report.

pub(super) mod draw;
mod lifecycle;
pub(super) mod runner;
pub(super) mod script;
pub(super) mod setup;
