//! Compares the replicas of one key.

pub(crate) mod held;
pub(crate) mod judge;
