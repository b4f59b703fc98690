//! The services for applications: `Kv`, `Groups`, `Registers` and `RegisterGroups`.

pub(super) mod batch;
mod batch_reads;
mod convert;
pub(super) mod groups;
pub(super) mod kv;
mod ranges;
pub(super) mod register_groups;
mod register_range;
pub(super) mod registers;
mod steps;
