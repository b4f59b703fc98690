//! Results of runs, and their text.

pub(super) mod summary;
