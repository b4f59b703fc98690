//! Results of runs, and their text.

pub(super) mod checked;
pub(super) mod shrunk;
pub(super) mod summary;
