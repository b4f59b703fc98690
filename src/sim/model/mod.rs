//! The simulated parts: clocks, disks, the network, nodes, events and the trace.

pub(super) mod agenda;
pub(super) mod clock;
pub(super) mod describe;
pub(super) mod disk;
pub(super) mod network;
pub(super) mod tally;
pub(super) mod trace;
