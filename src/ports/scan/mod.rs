//! Scans of both key spaces.

mod expired;
mod fetch;
#[cfg(test)]
mod golden_tests;
pub(crate) mod groups;
mod instants;
mod journals;
pub(super) mod names;
pub(crate) mod pager;
mod plan;
mod previous_release;
pub(super) mod show;
pub(super) mod snapshot;
pub(crate) mod token;
pub(super) mod walk;
