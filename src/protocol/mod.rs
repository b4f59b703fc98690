//! The core: deterministic state machines that make every protocol decision and do no I/O.
//!
//! ```text
//!   control     bootstrap, membership, placement and the feature level; one on each node
//!   worker      reads, writes, hints, repair and GC for a share of the partitions
//!   broadcast   messages to all nodes, for publish/subscribe; one on each node
//!
//!   model       records, registers and requests
//!   ring        placement and ring changes
//!   stored      what is stored beside records
//!   wire        peer messages and their encoding
//!   step        what the inputs and effects of a machine carry
//! ```
//!
//! Start with `worker/interface.rs`, then [`worker::Worker`]. `node` and the simulator carry out the effects.

pub mod broadcast;
pub mod control;
pub mod defect;
pub mod model;
pub mod ring;
pub mod step;
pub mod stored;
mod timers;
pub(crate) mod window;
pub mod wire;
pub mod worker;
