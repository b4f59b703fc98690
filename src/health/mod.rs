//! The state of the whole cluster: collecting a report from every node, and judging the result.
//!
//! ```text
//!   collect ──▶ ClusterView ──▶ replicas ──▶ Availability ──▶ metrics, console
//!                                             ├──▶ judge ──▶ ClusterHealth ──▶ document (CLI and HTTP)
//!                                             ├──▶ zones ──▶ ZoneTolerance
//!                                             └──▶ restart ──▶ CanRestartResponse
//!               ClusterView ──▶ capacity, advice ──▶ document, console
//! ```
//!
//! The node that receives a request runs this code. The CLI runs it only for nodes of older builds.
//! Everything except `collect` is pure, apart from a cache in `capacity`.

pub(crate) mod advice;
mod availability;
#[cfg(test)]
mod availability_tests;
mod builds;
pub(crate) mod capacity;
mod causes;
mod collect;
mod commits;
pub(crate) mod console;
mod document;
pub(crate) mod explain;
mod headline;
mod judge;
#[cfg(test)]
mod judge_tests;
mod lag;
pub(crate) mod lost_hints;
mod only_copy;
pub(crate) mod ports;
pub(crate) mod refusals;
mod replicas;
mod restart;
mod security;
mod skew;
mod slow;
mod tolerance;
pub mod top;
mod under_way;
mod view;
pub mod vitals;
mod zones;

pub(crate) use availability::{Availability, Counts, PartitionState};
pub(crate) use builds::Build;
pub(crate) use collect::{ANSWER_WITHIN, Reply, check_identity, collect, now_ms};
pub(crate) use commits::{Commits, own_commit};
pub(crate) use document::{Grade, Health, Row};
pub(crate) use judge::{CANNOT_REACH, has_no_room, judge};
pub(crate) use only_copy::{in_sync_without, removal_risks};
pub(crate) use restart::{Scope, can_restart, can_stop, not_in_sync};
pub(crate) use security::SecurityNotes;
pub(crate) use skew::label as skew_label;
pub(crate) use under_way::UnderWay;
pub(crate) use view::{Answer, is_present};
pub(crate) use zones::ZoneTolerance;
