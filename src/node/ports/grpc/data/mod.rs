//! The services for applications: `Kv`, `Groups`, `Lookups`, `Registers` and `RegisterGroups`.

mod asked;
pub(crate) mod batch;
mod batch_reads;
mod convert;
mod find;
pub(crate) mod groups;
pub(crate) mod kv;
pub(crate) mod lookups;
mod page_budget;
mod range_steps;
mod ranges;
mod register_dump;
pub(crate) mod register_groups;
mod register_pages;
mod register_range;
pub(crate) mod registers;
mod steps;
