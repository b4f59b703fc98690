//! Which nodes replicate a partition, and how that changes.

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
