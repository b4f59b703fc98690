//! The core: deterministic state machines that make every protocol decision and do no I/O.
//!
//! ```text
//!   control     bootstrap, membership, placement and the feature level; one on each node
//!   worker      reads, writes, hints, repair and GC for a share of the partitions
//!   broadcast   messages to all nodes, for publish/subscribe; one on each node
//!
//!   wire        peer messages
//!   stored      what is stored beside records
//!   step        what the inputs and effects of a machine carry
//!   ring        placement and ring changes
//!   model       records, registers and requests
//!   allowance   the memory that the answer to a request may take
//!   codec       the binary encoding of messages and records
//!   defect      deliberate bugs, which the simulator must catch
//! ```
//!
//! Start with `worker/interface.rs`, then [`worker::Worker`]. A node and the simulator carry out the effects.

// Tests may print and measure time, which clippy.toml forbids.
#![cfg_attr(test, allow(clippy::disallowed_macros, clippy::disallowed_types))]

pub mod allowance;
pub mod broadcast;
pub mod codec;
pub mod control;
pub mod defect;
pub mod model;
pub mod ring;
pub mod step;
pub mod stored;
mod timers;
pub mod window;
pub mod wire;
pub mod worker;
