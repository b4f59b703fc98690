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
//!
//! A *default* request is neither sloppy nor strict. A *fallback* is a member that stores a hint for a replica. A *dot*
//! is the unique ID of a write, and a *digest* is a record with fingerprints in place of its values. An *outline* is
//! the same for a large stored record, and is read without loading them. An *offer* sends a write together with its
//! read. A request's *allowance* is the size of the largest record that its caller has reserved memory for.
//!
//! A restarted node is *confirmed* once its peers have found that it lost no writes. During a ring change, several
//! placement versions are *live*, and a *place* is an index among them. Tombstone GC runs in numbered *rounds*. A
//! request carries the lowest round of the copies that it has read, so that replicas can refuse values that were
//! collected since.
//!
//! A *sloppy* request counts hints toward its quorum. A *strict* one reads only confirmed replicas, and a strict read
//! writes its result back to a majority. A write's *context* lists the dots that its client has read and means to
//! replace. A record's *write history* lists recently replaced writes, so that their retries are recognised.
//!
//! A *lane* is a fixed group of partitions that one worker owns. A *tag* is a placement version's number and hash. A
//! node ID is *fenced* once it was replaced or force-removed, and its answers then no longer count. A peer is *away* if
//! it is disconnected, and *silent* if it is connected but does not answer.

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
