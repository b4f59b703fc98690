//! The services for applications: `Kv`, `Groups`, `Lookups`, `Registers` and `RegisterGroups`.
//!
//! A call holds *places*, its share of `limits.in_flight`, from `Gate::enter` until it ends. The `leveled!` macro only
//! tells a call's span which consistency level to show.
//!
//! A restore that takes several calls *closes* a register group or a hash tag, so that clients cannot see it half
//! written. A client's request for a closed register fails, unless it has `is_restore`.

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
