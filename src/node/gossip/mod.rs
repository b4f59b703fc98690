//! Gossip: the UDP socket and the control core, on a thread of their own.
//!
//! ```text
//!   UDP ────────▶┌─────────────────────────┐────▶ UDP
//!   seeds ──────▶│ control core, one step  │────▶ streams: connect, accept, reject, send
//!   streams ────▶│ at a time; timers first │────▶ committer
//!   committer ──▶└─────────────────────────┘────▶ workers: view, reachability, conditions
//! ```
//!
//! The thread has its own runtime, so that neither storage nor the data path can delay it: a
//! node whose gossip is late is suspected by the others.
//!
//! Invariants:
//! - due timers come before inputs, and inputs in the order in which they came;
//! - the effects of one step are carried out, in order, before the next step;
//! - changes reach the committer one batch at a time: a batch that was refused is tried again
//!   before a later one is begun, so that an old value never comes after a newer one.
//!
//! The *control core* is the state machine for bootstrap, membership and placement. The *committer* is the thread
//! that makes changes durable, and the *streams* are the TCP connections between nodes.

mod clock;
mod driver;
mod mailbox;
mod seeds;
#[cfg(test)]
mod tests;

pub use clock::SystemClock;
pub use driver::{ControlCore, Gossip, Options, Outlet};
pub use mailbox::{Mail, Mailbox, Report};
pub use seeds::{Seed, SeedError};

/// The manual shows this name for `log.level`.
const LOG_TARGET: &str = "coterie::gossip";
