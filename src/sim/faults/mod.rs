//! Fault plans and their injection.

pub(super) mod plan;
