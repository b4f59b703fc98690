//! Connections: the table of peers and their streams, and which addresses to dial.
//!
//! A stream starts with a *hello*, which has the sender's *record*: its name, node ID, addresses and *boot*, a random
//! number that identifies its process. A *challenge* asks a connected process whether it is alive. A node's *mark* of a
//! peer is the highest commit that it has heard of from that peer, which exposes a rolled-back disk.
//! A *note* is a write to disk that is batched, and that nothing waits for.

pub(super) mod discovery;
pub(super) mod peers;
pub(super) mod survey;
