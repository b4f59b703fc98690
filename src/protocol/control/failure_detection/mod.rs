//! Failure detection with SWIM gossip. It decides reachability only, never who owns data.
//!
//! An *epoch* orders the gossip identities of one node ID, and rises with each start and rejoin. A *sight* is how one
//! node sees one member. An *exchange* is the periodic comparison of cluster state with a random peer, and a
//! *challenge* asks a connected peer whether it is alive.

pub(super) mod detector;
mod link_check;
pub(super) mod swim;
pub(super) mod views;
