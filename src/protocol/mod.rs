//! The pure core: it decides, and does nothing.
//!
//! ```text
//!   machines      control    bootstrap, membership, placement, admissions: one a node
//!                 worker     reads, writes, hints, repair, collection: one or more a node
//!                 broadcast  calls to all nodes, for publish/subscribe: one a node
//!   interfaces    step       what the inputs and effects of a machine carry
//!                 op         a client's request and its outcome
//!                 register   the keys, states and operations of registers
//!                 scan       requests for pages and prefix probes
//!                 late       the unsent writes of a node that returns after its removal
//!                 message    what nodes say to each other
//!   arithmetic    clock · expiry · record · quorum · zones · tree · rounds · placement · capacity · demand · progress · context · timers
//!   bytes         codec · change_log · lost (marks of lost partitions) · meta (names of what is no record)
//! ```
//!
//! Start with `worker/interface.rs`, then [`worker::Worker`]. Whoever carries effects out is in `node`, and in the simulator.

pub mod allowance;
pub mod broadcast;
pub mod capacity;
pub(crate) mod change_log;
pub mod clock;
pub mod codec;
pub mod context;
pub mod control;
pub mod defect;
pub mod demand;
pub mod expiry;
pub mod feature;
#[cfg(test)]
pub(crate) mod golden_tests;
pub mod late;
pub mod lost;
pub mod message;
#[cfg(test)]
mod message_tests;
pub mod meta;
pub mod op;
pub mod placement;
pub mod progress;
pub mod query;
pub mod quorum;
pub mod range_delete;
pub mod record;
pub mod register;
pub mod rounds;
pub mod scan;
pub mod spelling;
pub mod step;
mod timers;
pub mod tree;
pub(crate) mod window;
pub mod worker;
pub mod zones;
