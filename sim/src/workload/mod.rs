//! Simulated clients.

pub(super) mod mixed;
mod pipelines;
pub(super) mod ranges;
pub(super) mod registers;
pub(super) mod sequential;
pub(super) mod transactions;
pub(super) mod ttls;
