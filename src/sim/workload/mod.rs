//! Simulated clients.

pub(super) mod mixed;
pub(super) mod sequential;
