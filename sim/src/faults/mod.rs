//! Fault plans and their injection.

pub(super) mod clocks;
pub(super) mod inject;
pub(super) mod lifecycle;
pub(super) mod plan;
pub(super) mod sickness;
pub(super) mod sites;
pub(super) mod upgrades;
