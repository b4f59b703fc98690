//! The simulated parts: clocks, disks, the network, nodes, events and the trace.

pub(super) mod agenda;
pub(super) mod brain;
pub(super) mod clock;
pub(super) mod describe;
pub(super) mod disk;
pub(super) mod event;
pub(super) mod history;
pub(super) mod lifecycle;
pub(super) mod network;
pub(super) mod node;
pub(super) mod pipeline;
pub(super) mod place;
pub(super) mod program;
pub(super) mod ring;
pub(super) mod tally;
pub(super) mod trace;
