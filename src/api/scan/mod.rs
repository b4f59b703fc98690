//! Scans of both key spaces.

#[cfg(test)]
mod compat_tests;
pub(crate) mod pager;
mod plan;
pub(crate) mod token;
pub(super) mod walk;
