//! Rebuilds lost partitions and damaged records from the other replicas.
//!
//! A replica accepts writes to lost data, but its reads do not count toward R until everything that every
//! other replica holds has been merged and is durable here. Only what is fetched after the [`notice`]
//! of the loss counts.
//!
//! Another replica may be rebuilding the same data. It answers with what it has, so neither waits
//! for the other. This is safe: W replicas acknowledged each write, so after the loss of up to W-1
//! disks at least one replica still holds the write when it is asked.
//!
//! A durable *marker* records each loss, so that a restart resumes the rebuild. A *rolled-back* disk is an old copy of
//! a node's directory. Its node gets a new ID, and `View::has_past` is then true. A *late* copy has missed a tombstone
//! GC round, and must drop the values that the round deleted before it is rebuilt. An *arc* is an ordinary partition
//! together with its register partition.
//!
//! A *route* lists a partition's replicas in all live placement versions. A *fenced* node ID has been replaced or
//! removed for good. A *ghost* is a write that a collected tombstone had deleted.

mod notice;
mod partitions;
mod records;
mod report;
mod restamps;

pub use self::partitions::{PartitionRebuild, partitions_rebuilding};
pub use self::records::RecordRebuild;
pub use self::report::repair_report;
pub use self::restamps::Restamps;

/// The rebuilds in progress on one worker.
#[derive(Debug, Default)]
pub struct Rebuild {
    pub partitions: PartitionRebuild,
    pub records: RecordRebuild,
    pub restamps: Restamps,
}
