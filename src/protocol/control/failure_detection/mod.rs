//! Failure detection with SWIM gossip. It decides reachability only, never who owns data.

pub(super) mod detector;
mod link_check;
pub(super) mod swim;
pub(super) mod views;
