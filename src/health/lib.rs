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
//!
//! Terms that the modules share:
//!
//! - The *collecting node* is the one that was asked. Its own status is `view.asked()`.
//! - A *placement version* assigns each partition its replicas. Several are *live* during a ring change: reads use one,
//!   and writes need a quorum in each. `home` says that a node is a member of a live version.
//! - A *replacement* has a member's name and a new node ID, and waits to be admitted in its place.
//! - A *strict* request always needs a majority of the replicas. A *register* is a key that uses Paxos.
//! - A restarted node is *confirmed* once its peers have checked that its disk was not rolled back. One of them must be
//!   a *witness*: a member that was connected to it when it stopped.
//! - *Healing* copies a dead member's data and removes it, without an operator.

pub mod advice;
mod answer;
mod availability;
#[cfg(test)]
mod availability_tests;
mod builds;
pub mod capacity;
mod collect;
pub mod console;
mod document;
pub mod explain;
pub mod from_core;
mod gc_pauses;
pub mod json;
mod judge;
#[cfg(test)]
mod judge_tests;
mod lag;
pub mod lost_hints;
mod only_copy;
mod ports;
mod refusals;
mod replicas;
mod report;
mod restart;
mod rollback;
mod security;
mod skew;
mod slow;
mod tolerance;
pub mod top;
mod under_way;
mod verdict;
mod zones;

pub use answer::Answer;
pub(crate) use availability::Availability;
pub use availability::PartitionState;
pub use builds::Build;
pub use collect::{ANSWER_WITHIN, Reply, check_identity, collect, now_ms};
pub use document::{Grade, Health, Row};
pub use judge::{Judgement, has_no_room, judge};
pub use only_copy::{in_sync_without, removal_risks};
pub use report::for_control;
pub use restart::Scope;
pub use skew::label as skew_label;
pub use under_way::UnderWay;
pub use verdict::headline;

pub use self::ports::ClientPort;
pub use self::refusals::{LISTED_MAX, RecentRefusals};
pub use self::rollback::{awaits_witness, found_late};
