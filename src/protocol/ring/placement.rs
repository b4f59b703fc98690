//! Placement: which nodes are the replicas of a partition.
//!
//! ```text
//!  key ──xxh3──▶ partition ──table──▶ replicas: N members, in order of preference
//!                            ──ring──▶ fallbacks: all other members, clockwise
//! ```
//!
//! The first version is a pure function of the founders: a consistent-hash ring, walked from the
//! start of each partition's arc; distinct zones first; every member gets its exact share of
//! what zones, weights and N allow (see `share`). The table is part of a version, so that
//! later versions change as little of it as they must (see `succession` and `steal`).
//!
//! Invariants of a [`Placement`], kept by [`Placement::bootstrap`] and [`Placement::next`] and checked
//! by [`Placement::decode`]: members are sorted by name and distinct;
//! `replicas = min(wanted, members) ≥ 1`; `table.len() = partitions · replicas`; the replicas of a partition are distinct members;
//! `tag.hash` is the hash of the encoding.

#[cfg(test)]
mod fair;
mod first;
mod member;
mod plan;
#[cfg(test)]
mod plan_tests;
mod ring;
mod share;
mod steal;
mod succession;
#[cfg(test)]
mod succession_tests;
mod table;
#[cfg(test)]
mod tests;
mod view;
mod zoning;

pub use self::member::Member;
pub use self::plan::{Move, Plan, Stage};
pub(crate) use self::succession::DEFAULT_WEIGHT;
pub use self::succession::{Change, PlanRefused};
pub use self::table::{Load, MEMBERS_MAX, Placement, ZONE_BYTES_MAX};
pub use self::view::{LIVE_MAX, Version, Versions, View};
