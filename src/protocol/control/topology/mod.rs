//! Topology: placement versions and ring changes, following Garage's layout manager.
//!
//! During a change, several versions are *live*: writes go to the replicas of all, and reads to those
//! of one. Each member publishes three *trackers*. `ack` says that it writes to a version, `sync`
//! that it has streamed its data there, and `sync_ack` that its older reads have ended. There is no
//! leader: each node derives the following, where M(v) are the members of version v.
//!
//! ```text
//!  all_acked = max { v ∈ live : ∀ u ∈ live, m ∈ M(u): removed(m) ∨ ack(m) reaches v }
//!  reads     = max { v ∈ live : ∀ u ∈ live, m ∈ M(u): removed(m) ∨ sync(m) reaches v }
//!  o retires ⇐ p follows o in live ∧ ∀ m ∈ M(o) ∪ M(p): removed(m) ∨ sync_ack(m) reaches p
//! ```
//!
//! The live versions form one chain. A tracker *reaches* v if its nearest ancestor on the chain is v
//! or later. Only the trackers of a name's current node ID count, and only the membership log can
//! mark a name as removed. A node takes a version in which a removed name has returned only after the
//! log entry of that return. `reads` never falls below this node's own `sync_ack`, even after a restart.
//! Once a node has acked a version, it does not start to read an older one.
//!
//! *Rivals* are concurrent versions with one parent. A sync-acked rival wins, then a synced one, then
//! the greater hash. A member that knows one rival never creates another, and no member syncs before
//! all have acked, so the hash decides only while all still read the parent. Preferring a synced
//! rival keeps one node from turning back while another starts to read. The loser is planned again.
//!
//! *Durability.* A version is durable before workers or peers hear of it, trackers before they are
//! sent, and a retirement before workers stop writing to the retired version. Other members' trackers
//! are not stored. Until they arrive again, a restarted node only underestimates the progress.
//!
//! A *tag* names a version by its number and hash, and a version's *place* is its index among the live ones.

mod chain;

pub(super) mod planner;
pub(super) mod report;
mod ring;
pub(super) mod situation;
pub(super) mod state;
mod trackers;
pub(super) mod view;
