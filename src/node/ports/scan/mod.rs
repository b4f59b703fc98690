//! Scans of both key spaces.

pub(crate) mod error;
mod expired;
mod fetch;
#[cfg(test)]
mod golden_tests;
pub(crate) mod instants;
mod journals;
pub(super) mod names;
mod order;
pub(crate) mod pager;
mod plan;
pub(super) mod show;
pub(super) mod snapshot;
mod sorted;
pub(crate) mod token;
mod unindexed;
pub(super) mod walk;
