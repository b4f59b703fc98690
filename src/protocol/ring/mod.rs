//! Which nodes replicate a partition, and how that changes.
//!
//! A *placement version* is a table of N replicas for each of Q partitions, and its *tag* is its number and hash.
//! During a ring change, several versions are *live*, and each member publishes its progress as three *trackers*.
//! *Rivals* are concurrent versions with the same parent.

pub mod capacity;
mod placement;
mod progress;
pub mod zones;

pub use self::placement::{
    Change, DEFAULT_WEIGHT, LIVE_MAX, MEMBERS_MAX, Member, Placement, Plan, PlanRefused, Stage,
    Version, View,
};
pub(crate) use self::placement::{Versions, ZONE_BYTES_MAX};
pub use self::progress::{Progresses, RingProgress, Waiting};
