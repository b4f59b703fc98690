//! What a node records for `coterie top`, and how it collects that from its peers.

pub(super) mod collect;
pub(super) mod recorder;
pub(super) mod sizes;
pub(super) mod slow;
mod waits;
