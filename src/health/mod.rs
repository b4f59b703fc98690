//! The state of the whole cluster: collecting a report from every node, and judging the result.
//!
//! ```text
//!   NodeReport of each node ──▶ collect ──▶ ClusterView ──▶ judge ──▶ Judgement
//!
//!   Judgement ──▶ ClusterHealth ──▶ status, its JSON, the console
//!             ──▶ metrics
//!             ──▶ can-restart
//! ```
//!
//! The node that receives a request judges. A CLI only renders the result.
//! Everything except `collect` is pure, apart from a cache in `capacity`.

pub(crate) mod advice;
mod answer;
mod availability;
#[cfg(test)]
mod availability_tests;
mod builds;
pub mod capacity;
mod collect;
pub(crate) mod console;
mod document;
pub(crate) mod explain;
pub mod from_core;
mod gc_pauses;
pub(crate) mod json;
mod judge;
#[cfg(test)]
mod judge_tests;
mod lag;
pub(crate) mod lost_hints;
mod only_copy;
pub(crate) mod ports;
pub(crate) mod refusals;
mod replicas;
mod report;
mod restart;
pub(crate) mod rollback;
mod security;
mod skew;
mod slow;
mod tolerance;
pub mod top;
mod under_way;
mod verdict;
mod zones;

pub(crate) use answer::Answer;
pub(crate) use availability::Availability;
pub use availability::PartitionState;
pub(crate) use builds::Build;
pub(crate) use collect::{ANSWER_WITHIN, Reply, check_identity, collect, now_ms};
pub(crate) use document::{Grade, Health, Row};
pub(crate) use judge::has_no_room;
pub use judge::{Judgement, judge};
pub(crate) use only_copy::{in_sync_without, removal_risks};
pub(crate) use report::for_control;
pub use restart::Scope;
pub(crate) use skew::label as skew_label;
pub(crate) use under_way::UnderWay;
pub(crate) use verdict::headline;
