//! What a worker stores beside records, and which commits a full disk accepts.

pub(crate) mod change_log;
pub mod demand;
pub mod late;
pub mod lost;
pub mod meta;
