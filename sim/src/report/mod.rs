//! Results of runs, and their text.

pub(super) mod shrunk;
pub(super) mod summary;
pub(super) mod totals;
