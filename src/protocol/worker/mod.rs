//! The data path of a node: a sans-IO state machine that coordinates reads and writes, stores
//! records and hints, and repairs divergent replicas. A node runs one [`Worker`] per data thread,
//! each with its own share of the partitions.
//!
//! | Module | Role |
//! |---|---|
//! | `dispatch` | [`Worker`]: owns the components, and routes each input to one of them |
//! | `interface` | The inputs, effects and events |
//! | `coordinator` | Client requests: quorum reads, replication, read repair, scans, forwarding |
//! | `replica` | Reads and writes that other coordinators request |
//! | `replica::scan` | Pages and prefix probes that other coordinators request |
//! | `registers` | Linearizable operations on the second key space |
//! | `hinted_handoff` | Stores writes for unreachable replicas, and replays them |
//! | `late_delivery` | Offers the unsent writes of a node that returns after its removal |
//! | `anti_entropy` | Merkle trees, and the sessions that compare them |
//! | `rebuild` | Restores damaged records and lost partitions from other replicas |
//! | `rebalance` | Moves data during a ring change |
//! | `tombstone_gc` | Removes deleted and expired records |
//! | `slow_nodes` | Finds the peers that answer much later than the others |
//! | `services` | What components borrow: time, the view, storage, calls, actor epochs |
//! | `continuation` | What resumes after a timer, a call, a read or a commit |
//!
//! Nothing here performs I/O, reads a clock or uses ambient randomness, and the iteration order of
//! a hash map never affects the output.
//!
//! The components share these terms:
//!
//! - The *view* is the node's picture of the members and the placement. During a ring change, several placement
//!   versions are *live*. A version's *tag* is its number and its hash.
//! - Ordinary keys and registers are two *key spaces*. Each partition has a *register partition* with the same
//!   replicas.
//! - Tombstone GC runs in numbered *rounds*. A record travels with the round of the copy that it came from, and a
//!   replica refuses it after a later round has closed, because it could bring back a deleted value.
//! - A `SeededDefect` is a deliberate bug that the simulator switches on to test its checkers.

mod anti_entropy;
mod continuation;
mod coordinator;
mod demand;
mod dispatch;
mod hinted_handoff;
pub mod inspect;
mod interface;
mod late;
mod late_delivery;
mod rebalance;
mod rebuild;
mod registers;
mod replica;
mod services;
mod slow_nodes;
#[cfg(test)]
mod tests;
mod tombstone_gc;

pub use self::anti_entropy::{ReplicaLag, TREE_PREFIX};
pub use self::demand::Demand;
pub use self::dispatch::Worker;
pub use self::interface::{JobId, Publication, WorkerEffect, WorkerEvent, WorkerInput};
pub use self::late::{LateOutcome, LateWrite, Selection};
pub use self::registers::RegisterStats;
pub(crate) use self::services::GcState;
pub use self::services::{LOST_RECORD_PREFIX, ROUNDS_PREFIX, RecordId, Sender, WorkerOptions};
pub use self::tombstone_gc::{CUTS_PREFIX, GcPause, QUARANTINE_PREFIX};
