//! The streams between nodes: TCP or TLS, frames with checksums, one stream dialled by each side.
//!
//! ```text
//!      dialler                                acceptor
//!         │ preamble, hello ──────────────────────▶│ the control core decides
//!         │◀────────────────────── preamble, hello │ (or a refusal, with the reason)
//!         │ messages, pings ──────────────────────▶│
//!         │◀────────────────────── messages, pings │
//! ```
//!
//! A node dials every address that the control core names, so two nodes usually share two streams. They need not agree
//! on one: each sends on the stream that it dialled, or else on the newest incoming one, and reads from all.
//!
//! Invariants:
//! - a message is handed over only after the control core has accepted the hello of its stream,
//!   and only if it names the peer of that hello as its sender;
//! - the control core learns of a dialled stream before its hello. It learns exactly once of the end of each stream
//!   that was dialled, accepted or still waiting for a verdict;
//! - sending never waits: a message that exceeds its stream's bounded queue is dropped and counted. The protocol
//!   tolerates lost, duplicated and reordered messages.
//!
//! On a secured node, a hello reaches the control core only if the peer's certificate has the name
//! that the hello claims. When the node's own certificate changes, it dials each peer again and then
//! drains the older streams, so that a later revocation of the old certificate interrupts nothing.
//!
//! Batching needs no timer. Senders encode into the stream's queue, and the writer takes the whole queue for one write.
//! Meanwhile, the next batch accumulates.
//!
//! The *control core* is the state machine for membership. A *hello* is the first frame of each side, and identifies
//! it.

pub(crate) mod bus;
mod busy;
mod counters;
pub mod frame;
#[cfg(test)]
pub(crate) mod free_ports;
#[cfg(test)]
mod golden_tests;
mod handshakes;
mod inbox;
pub(crate) mod keepalive;
mod link;
mod liveness;
mod pool;
mod queue;
pub(crate) mod quiet;
mod redial;
mod registry;
mod streams;
mod transport;

#[cfg(test)]
mod security_tests;
#[cfg(test)]
mod tests;

pub(crate) use inbox::Inbox;
pub use link::Wake;
pub use registry::{Limits, Peers, Report};
