//! The streams between nodes: TCP or TLS, frames with checksums, one stream dialled by each side.
//!
//! ```text
//!      dialler                                acceptor
//!         │ preamble, hello ──────────────────────▶│ is it one of us?
//!         │◀────────────────────── preamble, hello │ (or a refusal, with the reason)
//!         │ messages, pings ──────────────────────▶│
//!         │◀────────────────────── messages, pings │
//! ```
//!
//! Every node keeps a stream to every address that the control core names, so that two nodes
//! usually share two streams. There is nothing to agree on: each sends on the stream that it
//! dialled while that lives, else on the newest that it has accepted, and reads from all.
//!
//! Invariants:
//! - a message is handed over only after the control core has accepted the hello of its stream,
//!   and only if it names the peer of that hello as its sender;
//! - the control core hears of a stream that is dialled before its hello, and of the end of every
//!   stream that was dialled, accepted or left without a verdict exactly once, as soon as it ends;
//! - sending never waits: what does not fit into the bounded queue of a stream is dropped and
//!   counted. Messages may be lost, duplicated by their sender and reordered between streams; the
//!   protocol is made for that.
//!
//! On a secured node, a hello reaches the control core only if the peer's certificate has the name
//! that the hello claims. When the node's own certificate changes, it dials each peer again and then
//! drains the older streams, so that a later revocation of the old certificate interrupts nothing.
//!
//! Batching needs no timer: whoever sends encodes into the queue of the stream, whose writer
//! takes all of it at once and writes it in one go. While it writes, the next batch gathers.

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
