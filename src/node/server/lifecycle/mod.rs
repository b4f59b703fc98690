//! Starts a node, connects its parts and stops it.
//!
//! The *control core* decides on membership and placement, and the *workers* run the data path. The *committer* is the
//! thread that makes their changes durable, and the *mark* records its last synced commit.
//!
//! To *quarantine* a storage engine is to move it aside and start an empty one. A data directory has a *past* if files
//! beside the engine show that it has belonged to a cluster, or has lost writes. It must then not pass for a new one.

pub(super) mod cores;
mod directory;
pub(super) mod ending;
pub mod enforced;
pub(super) mod ports;
mod recovery;
pub(super) mod run;
pub(super) mod shutdown_delay;
pub(super) mod start;
pub(super) mod wires;
