//! Request coordination (Dynamo, sections 4.5 and 5).
//!
//! ```text
//!   client ─▶ Forwarder ─┬─▶ a better coordinator (writes only)
//!                        └─▶ Coordinator ─┬─ Get:  QuorumRead, then ReadRepair
//!                                         ├─ Put:  QuorumRead or an offer if needed, then Replication
//!                                         ├─ Scan: one page from each of R replicas
//!                                         ├─ List: the first names of a range, from every node
//!                                         └─ Probe: the partitions that a prefix scan can skip
//! ```

mod acks;
mod candidates;
mod findings;
mod forwarding;
mod get;
mod listing;
mod majority_check;
mod offer;
mod origin;
mod page_merge;
mod plan;
mod probe;
mod put;
mod quorum_read;
mod read_repair;
mod replication;
mod requests;
mod scan;
#[cfg(test)]
mod tests;
mod time_check;
mod timing;
mod write;

pub use self::forwarding::Forwarder;
pub use self::origin::Origin;
pub use self::requests::Coordinator;
