//! Which nodes replicate a partition, and how that changes.

pub mod capacity;
pub mod placement;
pub mod progress;
pub mod zones;
