//! Simulated clients.

pub(super) mod mixed;
pub(super) mod registers;
pub(super) mod sequential;
pub(super) mod ttls;
