//! The data model: records, registers, and the requests that read and change them.
//!
//! A *record* is what a replica stores for a key. Its *siblings* are the concurrent values and tombstones. Each has a
//! *dot*, the unique ID of its write: the *actor* ID under which a node wrote it, and a *stamp* from a hybrid logical
//! clock. A client's *context* lists the dots that it has read, and a write with that context supersedes them.
//!
//! Ordinary keys and registers are two *key spaces*. Each partition has a *register partition* with the same replicas.

mod clock;
mod context;
mod deadline;
mod expiry;
mod names;
mod op;
mod query;
mod quorum;
pub mod range_delete;
mod record;
pub mod register;
pub mod rounds;
mod scan;
pub mod tree;

pub(crate) use self::clock::Clock;
pub use self::context::{Context, ContextError};
pub use self::deadline::{Clocks, NodeTime};
pub(crate) use self::expiry::{ClockBase, Comparison, ExpiryClock, PeerTime, TimeRange};
pub use self::expiry::{ClockFault, TOLERANCE_MS};
pub use self::names::{Listing, Name, NamePage, NameQuery, PartitionSet, is_listed};
pub use self::op::{
    Action, Failure, Op, Outcome, Put, ReadOutcome, Reason, Receipt, VisibleSibling,
};
pub use self::query::{Query, RangeQuery, intersection};
pub(crate) use self::quorum::QuorumKind;
pub use self::quorum::{Consistency, Tally, is_majority_lost, majority};
pub(crate) use self::record::digest::Digest;
pub(crate) use self::record::stored_hash;
#[cfg(test)]
pub(crate) use self::record::tests::histories;
pub use self::record::{
    Conflict, Content, FREED_BYTES_MIN, Fingerprint, Outline, REPLACES_MAX, Record, Sealed, Seen,
    Sibling, VersionVector, checksum, is_newer_format,
};
pub(crate) use self::scan::oversized;
pub use self::scan::{
    Agreement, BOUNDED, Direction, ProbeQuery, RangeScan, ScanFilter, ScanQuery, bound_of,
    just_after, just_before, with_prefix,
};
