//! The rows that restart, resize and back up clusters, or compare features. Each starts its own
//! nodes, and reports its figures beside their goals. A lost write fails the row.

pub mod background;
pub mod backup;
pub mod groups;
pub mod instants;
pub mod lab;
pub mod large_values;
pub mod memory;
pub mod nodes;
pub mod pipelines;
pub mod repair;
pub mod resize;
pub mod snapshots;
pub mod soak;
pub mod transactions;
