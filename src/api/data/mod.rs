//! The services for applications: `Kv`, `Groups` and `Registers`.

pub(super) mod batch;
mod batch_reads;
mod convert;
pub(super) mod groups;
pub(super) mod kv;
mod ranges;
pub(super) mod registers;
