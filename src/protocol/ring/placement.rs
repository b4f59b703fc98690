//! Placement: which nodes are the replicas of a partition.
//!
//! ```text
//!  key ──xxh3──▶ partition ──table──▶ replicas: N members, in order of preference
//!                            ──ring──▶ fallbacks: all other members, clockwise
//! ```
//!
//! The first version is a pure function of the initial members. Each partition takes its replicas clockwise from a
//! consistent-hash ring, distinct zones first, and every member gets the exact share that zones, weights and N allow
//! (see `share`). A version stores its table, so that the next one can move as few replicas as possible (see
//! `succession` and `steal`).
//!
//! Invariants of a [`Placement`], kept by [`Placement::bootstrap`] and [`Placement::next`] and checked by
//! [`Placement::decode`]:
//!
//! - Members are distinct and sorted by name, and a partition's replicas are distinct members.
//! - `replicas = min(wanted, members) ≥ 1`, and `table.len() = partitions · replicas`.
//! - `tag.hash` is the hash of the encoding.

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
pub use self::plan::{Plan, Stage};
pub use self::succession::{Change, DEFAULT_WEIGHT, PlanRefused};
pub use self::table::{MEMBERS_MAX, Placement, ZONE_BYTES_MAX};
pub use self::view::{LIVE_MAX, Version, Versions, View};
