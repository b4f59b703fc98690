//! What clients requested and what they were told.

use std::ops::Range;

use bytes::Bytes;
use coterie_base::{Key, Partition, SmallMap};
use coterie_protocol::model::register::{
    JournalMark, RegisterKey, RegisterResult, RegisterState, Request, SnapshotId,
};
use coterie_protocol::model::{
    Agreement, Consistency, Direction, Failure, NodeTime, Op, Query, RangeScan, ReadOutcome,
    Receipt, ScanFilter,
};
use coterie_protocol::step::MergedPage;

use super::clock::Time;
use super::pipeline::Pipeline;

/// One thing that a client wants, with all its attempts.
#[derive(Debug)]
pub(crate) struct OpRecord {
    pub(crate) client: usize,
    pub(crate) op: Op,
    pub(crate) invoked: Time,
    pub(crate) ended: Option<Time>,
    pub(crate) end: Option<End>,
    /// Whether an attempt may have been applied, as far as the client knows.
    pub(crate) maybe: bool,
    /// Whether the acknowledgement said that the write was unchecked, or the read had no quorum.
    pub(crate) unchecked: bool,
    /// Nodes still to be tried, the next one last.
    pub(crate) untried: Vec<usize>,
    pub(crate) timeout: Time,
    pub(crate) last_failure: Option<Failure>,
    /// The last deadline of the attempts that may have been applied.
    pub(crate) starts_until: Time,
}

/// How an op ended for its client.
#[derive(Debug)]
pub(crate) enum End {
    Written(Receipt),
    Read(ReadOutcome),
    /// All attempts failed: with what the last answer said, if there was one.
    Failed(Option<Failure>),
}

/// One sending of an op to a node.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) op: usize,
    pub(crate) node: usize,
    /// The process that has it; none while it is on its way.
    pub(crate) boot: Option<u64>,
    /// For a write, when the client counts on it to have started, and that time on the node's clock.
    pub(crate) start_by: Time,
    pub(crate) deadline: Option<NodeTime>,
    pub(crate) open: bool,
    pub(crate) unchecked: bool,
}

/// One page or prefix probe that was asked for.
#[derive(Clone, Debug)]
pub(crate) struct ScanRecord {
    pub(crate) node: usize,
    pub(crate) partition: Partition,
    pub(crate) after: Bytes,
    pub(crate) bytes_max: u32,
    pub(crate) filter: ScanFilter,
    /// Whether it is a probe of all partitions of the worker that owns `partition`.
    pub(crate) is_probe: bool,
    /// If set, it lists this range in the same partitions.
    pub(crate) listing: Option<RangeScan>,
    /// If set, it is the next page of this query, which decides what is read.
    pub(crate) query: Option<QueryRecord>,
    /// If set, a workload awaits the page in this turn, and asks for the next one itself.
    pub(crate) turn: Option<usize>,
    /// If set, it is the next read of this scan.
    pub(crate) group: Option<GroupScan>,
    pub(crate) consistency: Consistency,
    pub(crate) invoked: Time,
    pub(crate) answered: bool,
}

/// A scan of the registers that have a prefix with a hash tag.
#[derive(Clone, Debug)]
pub(crate) struct GroupScan {
    pub(crate) prefix: RegisterKey,
    pub(crate) begin: Time,
    pub(crate) end: Time,
    pub(crate) states: Vec<(RegisterKey, RegisterState)>,
    /// Whether a record had a freed value, whose state shows no expiry.
    pub(crate) has_freed: bool,
    pub(crate) stage: GroupScanStage,
    /// In a snapshot, the last key that `states` covers.
    pub(crate) after: Bytes,
}

/// What a [`GroupScan`] reads, with the first journal and with how the replicas served the page.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GroupScanStage {
    FirstJournal,
    Page(JournalMark),
    SecondJournal(JournalMark, Agreement),
    /// Any page in a snapshot.
    Held(SnapshotId),
}

/// One response of a query in progress.
#[derive(Clone, Debug)]
pub(crate) struct QueryRecord {
    pub(crate) query: Query,
    pub(crate) direction: Direction,
    pub(crate) limit: u32,
    /// The live records so far.
    pub(crate) found: u32,
}

/// One request for a register.
#[derive(Debug)]
pub(crate) struct RegisterCall {
    pub(crate) node: usize,
    pub(crate) request: Request,
    /// The pipeline that has sent it, if any.
    pub(crate) pipeline: Option<usize>,
    /// In the nodes' time.
    pub(crate) timeout: Time,
    pub(crate) begin: Time,
    /// Whether its node has received it, and has not answered yet.
    pub(crate) is_running: bool,
    /// When it ended, and its result unless the connection broke.
    pub(crate) end: Option<(Time, Option<RegisterResult>)>,
}

/// Everything that clients did.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) ops: Vec<OpRecord>,
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) scans: Vec<ScanRecord>,
    /// The pages that workloads have not taken yet, by turn.
    pub(crate) pages: SmallMap<usize, MergedPage>,
    pub(crate) registers: Vec<RegisterCall>,
    /// Those that claim to show one instant.
    pub(crate) group_scans: Vec<GroupScan>,
    /// The scans in snapshots, each with the page that it has read, by the call that asks for the kept states.
    pub(crate) rewinding: SmallMap<usize, (GroupScan, MergedPage)>,
    /// The items and versions behind each digest that a transaction has required.
    pub(crate) digests: SmallMap<u128, SmallMap<RegisterKey, u64>>,
    pub(crate) pipelines: Vec<Pipeline>,
    /// How many requests the clients of all workloads have wanted to send.
    pub(crate) wanted: usize,
    /// The ones that a shrunk run sends.
    pub(crate) window: Option<Range<usize>>,
    /// The last time that an op began while a node was below the newest feature level.
    pub(crate) old_level_until: Time,
}

impl History {
    /// Numbers the next request, and returns whether to send it.
    pub(crate) fn admit(&mut self) -> bool {
        self.wanted += 1;
        self.window.as_ref().is_none_or(|it| it.contains(&(self.wanted - 1)))
    }
}

impl OpRecord {
    pub(crate) fn key(&self) -> &Key {
        &self.op.key
    }

    /// An op that has ended, for the checkers' own tests.
    #[cfg(test)]
    pub(crate) fn of_the_past(client: usize, op: Op, (from, to): (Time, Time), end: End) -> Self {
        Self {
            client,
            op,
            invoked: from,
            ended: Some(to),
            end: Some(end),
            maybe: false,
            unchecked: false,
            untried: Vec::new(),
            timeout: 0,
            last_failure: None,
            starts_until: 0,
        }
    }

    /// Whether every attempt was answered with "certainly not applied".
    pub(crate) fn is_void(&self) -> bool {
        matches!(self.end, Some(End::Failed(_))) && !self.maybe
    }

    /// The receipt, if it is an acknowledged write.
    pub(crate) fn receipt(&self) -> Option<&Receipt> {
        match &self.end {
            Some(End::Written(receipt)) => Some(receipt),
            _ => None,
        }
    }
}
