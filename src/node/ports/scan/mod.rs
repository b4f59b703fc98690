//! Scans of both key spaces: ordinary keys, and registers.
//!
//! `walk` drives a gRPC scan. It reads in key order with `sorted`, or partition by partition with `instants` and
//! `pager`. The Redis port uses only the latter two. The files share these terms:
//!
//! - A *tag* is a hash tag, the text in braces in a register's name. Registers with one tag share a partition, and a
//!   transaction can change them together. The items of a register group all have the group's name as their tag.
//! - A scan is *torn* if it shows only a part of a transaction. A partition's *journal* holds each transaction until
//!   all its registers are written.
//! - A *snapshot* makes the partition's proposer keep the old state of each register that changes ahead of the scan.
//! - A *listing* gets names in key order from the replicas' name indexes. A *probe* asks which partitions have no key
//!   with a prefix.

pub(crate) mod error;
mod expired;
mod fetch;
#[cfg(test)]
mod golden_tests;
pub(crate) mod instants;
mod journals;
pub(super) mod names;
mod order;
pub(crate) mod pager;
mod plan;
pub(super) mod show;
pub(super) mod snapshot;
mod sorted;
pub(crate) mod token;
mod unindexed;
pub(super) mod walk;
