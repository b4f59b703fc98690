//! The services for applications: `Kv` and `Registers`.

pub(super) mod batch;
mod batch_reads;
mod convert;
pub(super) mod kv;
pub(super) mod registers;
