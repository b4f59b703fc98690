//! Everything that a node counts, as a page of metrics. Read when somebody wants it; nothing is kept
//! for it but what the drivers count anyway.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coterie_base::metrics::{Kind, Page};
use coterie_base::{MemoryPart, SmallMap, Wall};
use coterie_client::security::Mode;
use coterie_proto::{MemberStatus, ReplicaState, StatusResponse};
use coterie_protocol::control::ChangeReport;
use coterie_protocol::ring::{View, Waiting};
use coterie_protocol::step::{RepairReport, Stats};
use coterie_protocol::worker::RegisterStats;
use coterie_store::{Beat, Committer, Store};

use crate::ports::calls::Calls;
use crate::security::Security;
use crate::server::health::gauges::Gauges;
use crate::{gossip, peers, telemetry};

/// The states that gossip knows.
const STATES: [&str; 4] = ["alive", "suspect", "down", "unknown"];

/// What is counted where it happens, and what is asked for at a scrape.
#[derive(Default)]
pub(crate) struct Meters {
    pub(crate) calls: Arc<Calls>,
    pub(crate) oldest_hint: OldestHint,
}

/// When the oldest write was made that a hint keeps, as last seen; 0: no hint was seen.
#[derive(Debug, Default)]
pub(crate) struct OldestHint(AtomicU64);

impl OldestHint {
    pub(crate) fn note(&self, oldest: Option<Wall>) {
        self.0.store(oldest.map_or(0, |wall| wall.0), Ordering::Relaxed);
    }

    /// How old it is; zero if there is none.
    pub(crate) fn age(&self, now: Wall) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            oldest => Duration::from_millis(now.0.saturating_sub(oldest)),
        }
    }
}

pub(crate) fn registers(stats: RegisterStats, page: &mut Page) {
    let help = "Times that this node became the proposer of a register partition.";
    page.counter("coterie_register_takeovers_total", help, stats.takeovers);
    let help = "Batches of register operations that this node ran as a proposer.";
    page.counter("coterie_register_batches_total", help, stats.batches);
    let help = "Register writes of this node's clients that ended with an unknown outcome.";
    page.counter("coterie_register_unknown_outcomes_total", help, stats.unknown_outcomes);
    let help = "Register partitions of which this node is the proposer.";
    page.gauge("coterie_register_partitions_proposing", help, stats.proposing);
    let help = "Watches that this node coordinates or holds as a proposer.";
    page.gauge("coterie_register_watches", help, stats.watches);
    let help = "Snapshots that this node keeps open as a proposer.";
    page.gauge("coterie_register_snapshots", help, stats.snapshots);
    let help = "Memory of the earlier states that those snapshots keep.";
    page.gauge("coterie_register_snapshot_bytes", help, stats.snapshot_bytes);
    let help = "Snapshots that this node dropped at its bound on their memory or number.";
    page.counter("coterie_register_snapshots_evicted_total", help, stats.snapshots_evicted);
}

/// Who this is, and whether it serves.
pub(crate) fn node(status: &StatusResponse, stuck: bool, page: &mut Page) {
    let version = env!("CARGO_PKG_VERSION");
    page.resource = telemetry::resource(&status.node_id, &status.name, &status.cluster_name);
    let info = [
        ("node", status.name.as_str()),
        ("cluster", status.cluster_name.as_str()),
        ("version", version),
        ("durability", status.durability.as_str()),
    ];
    let help = "Identity, build and configuration of this node.";
    page.family("coterie_build_info", Kind::Gauge, help).sample(&info, 1_u8);
    let uptime = status.uptime_ms as f64 / 1e3;
    page.gauge("coterie_uptime_seconds", "How long this process has been running.", uptime);
    let ready = u8::from(status.ready);
    page.gauge(
        "coterie_ready",
        "1 if the node is ready to serve requests; otherwise /readyz gives the reason.",
        ready,
    );
    let help = "1 if one of the node's event loops has stalled; /healthz names it.";
    page.gauge("coterie_stuck", help, u8::from(stuck));
    let help = "Placement version number; 0 before bootstrap.";
    page.gauge("coterie_placement_number", help, status.placement_number);
    let help = "Log lines dropped because standard error was blocked or closed.";
    page.counter("coterie_log_lines_dropped_total", help, telemetry::log_queue::dropped_lines());
}

/// Which cluster this node belongs to.
pub(crate) fn cluster(status: &StatusResponse, view: Option<&View>, page: &mut Page) {
    // The first 12 digits are short enough to read, and enough to tell clusters apart.
    let fingerprint = view.and_then(View::fingerprint).map(|it| format!("{:012x}", it >> 80));
    let labels = [
        ("cluster_name", status.cluster_name.as_str()),
        ("cluster_fingerprint", fingerprint.as_deref().unwrap_or_default()),
    ];
    let help = "This node's cluster. The fingerprint differs between clusters of the same name, and \
         is empty until the node has found its cluster.";
    page.family("coterie_cluster_info", Kind::Gauge, help).sample(&labels, 1_u8);
}

/// The counts of `coterie status`, and the part of them that concerns this node's clients.
pub(crate) fn availability(gauges: Gauges, page: &mut Page) {
    let help = "Partitions that have a quorum, but lack an in-sync replica, as this node sees it.";
    page.gauge("coterie_partitions_under_replicated", help, gauges.cluster.under_replicated);
    let help = "Partitions for which some live node cannot reach a quorum of in-sync replicas, as \
         this node sees it.";
    page.gauge("coterie_partitions_unavailable", help, gauges.cluster.unavailable);
    let help = "Partitions for which this node cannot reach a quorum of in-sync replicas.";
    page.gauge("coterie_partitions_without_quorum", help, gauges.without_quorum);
    let Some(zones) = gauges.zones else { return };
    let help =
        "1 if keys, registers and membership are known to keep a quorum without any one zone.";
    page.gauge("coterie_zone_loss_tolerated", help, u8::from(zones.can_lose_zone));
    let help = "1 if every node is known to require two zones for quorum writes.";
    page.gauge("coterie_min_zones_enforced", help, u8::from(zones.min_zones_enforced));
    let help = "Partitions that would be unavailable without a zone.";
    let family = page.family("coterie_zone_loss_unavailable_partitions", Kind::Gauge, help);
    for loss in &zones.if_lost {
        family.sample(&[("lost_zone", loss.name.as_str())], loss.unavailable_partitions);
    }
}

/// The security mode, certificate expiry and reloads.
pub(crate) fn security(security: Option<&Security>, page: &mut Page) {
    let mode = security.map_or(Mode::Off, Security::mode);
    let help = "1 for this node's security.mode: off, permissive or enforced.";
    page.family("coterie_security_mode", Kind::Gauge, help).sample(&[("mode", mode.name())], 1_u8);
    if let Some(security) = security {
        security.write_metrics(page);
    }
}

/// What the workers have done.
pub(crate) fn workers(stats: &Stats, page: &mut Page) {
    page.counter("coterie_gets_total", "Reads served.", stats.gets);
    page.counter("coterie_puts_total", "Writes and deletes acknowledged.", stats.puts);
    page.counter("coterie_failures_total", "Reads and writes that failed.", stats.failures);
    let help = "Hints that this node created or updated for unavailable replicas.";
    page.counter("coterie_hints_written_total", help, stats.hints_written);
    let help = "Hints that were replayed to their target and then deleted here.";
    page.counter("coterie_hints_replayed_total", help, stats.hints_replayed);
    page.gauge(
        "coterie_hints_held",
        "Hints that this node stores for other replicas.",
        stats.hints_held,
    );
    page.gauge("coterie_hints_held_bytes", "Size of the stored hints, in bytes.", stats.hint_bytes);
    let help = "Limit on the size of the stored hints (hints.max_bytes).";
    page.gauge("coterie_hints_max_bytes", help, stats.hint_bytes_max);
    let help = "Hints rejected, by reason: hint storage is full, or the target is not a member.";
    let family = page.family("coterie_hints_refused_total", Kind::Counter, help);
    family.sample(&[("reason", "full")], stats.hints_refused);
    family.sample(&[("reason", "unknown_target")], stats.hints_unknown);
    let help = "Records sent to stale replicas by read repair.";
    page.counter("coterie_read_repairs_total", help, stats.repairs_sent);
    let help = "Reads of a key or an item that found it in conflict.";
    page.counter("coterie_read_conflicts_total", help, stats.conflict_reads);
    let help = "Acknowledged writes that left their key with siblings.";
    page.counter("coterie_writes_with_siblings_total", help, stats.sibling_writes);
    let help = "Reads that were hedged to another replica because one was slow.";
    page.counter("coterie_hedges_total", help, stats.hedges);
    let help = "Writes forwarded because this node is not a replica of the key.";
    page.counter("coterie_writes_passed_total", help, stats.passed);
    let help = "Stored records that were found corrupt and quarantined for rebuilding.";
    page.counter("coterie_records_lost_total", help, stats.records_lost);
    let help = "Storage reads that failed because of a corrupt block or an I/O error.";
    page.counter("coterie_store_reads_failed_total", help, stats.store_reads_failed);
    let help = "Messages rejected because the sender's node ID was replaced or is not a member.";
    page.counter("coterie_messages_refused_total", help, stats.messages_refused);
    let help = "Corrupt or unexpected records from other nodes that were rejected. The log names \
         the senders.";
    page.counter("coterie_records_refused_total", help, stats.records_refused);
    page.gauge("coterie_requests_in_flight", "Reads and writes in flight.", stats.in_flight);
    upkeep(stats, page);
}

/// What keeps copies alike and whole, and what removes dead records.
fn upkeep(stats: &Stats, page: &mut Page) {
    let help = "Anti-entropy sessions that this node started, by result: already in sync, records \
         exchanged, interrupted, or invalid message from the peer.";
    let family = page.family("coterie_syncs_total", Kind::Counter, help);
    family.sample(&[("result", "equal")], stats.syncs_equal);
    family.sample(&[("result", "mended")], stats.syncs.saturating_sub(stats.syncs_equal));
    family.sample(&[("result", "failed")], stats.syncs_failed);
    family.sample(&[("result", "refused")], stats.syncs_refused);
    let help = "Records that anti-entropy fetched from or sent to another replica.";
    page.counter("coterie_sync_records_total", help, stats.sync_records);
    let help = "Bytes that anti-entropy fetched from or sent to another replica.";
    page.counter("coterie_sync_bytes_total", help, stats.sync_bytes);
    let help = "Lost partitions that are being rebuilt from the other replicas.";
    page.gauge("coterie_partitions_rebuilding", help, stats.partitions_rebuilding);
    let help = "Lost partitions that were rebuilt.";
    page.counter("coterie_partitions_rebuilt_total", help, stats.partitions_rebuilt);
    let help = "Partitions whose Merkle trees must be built before anti-entropy can compare them.";
    page.gauge("coterie_trees_unknown", help, stats.trees_unknown);
    let help = "Merkle trees that did not match the stored data and were rebuilt.";
    page.counter("coterie_trees_rebuilt_total", help, stats.trees_rebuilt);
    let help = "Records verified by scrubbing.";
    page.counter("coterie_records_scrubbed_total", help, stats.records_scrubbed);
    let help = "Tombstone GC rounds that this node has started.";
    page.counter("coterie_collection_rounds_opened_total", help, stats.rounds_opened);
    let help = "Tombstone GC rounds started by this node that every member has completed.";
    page.counter("coterie_collection_rounds_over_total", help, stats.rounds_over);
    let help = "Tombstone GC rounds started by this node that a member refused, usually because a \
                key was written again. The round is then repeated without that key.";
    page.counter("coterie_collection_rounds_refused_total", help, stats.rounds_refused);
    let help = "Deleted or expired records that tombstone GC has removed from this node.";
    page.counter("coterie_collection_records_total", help, stats.records_collected);
    let help = "Tombstone GC rounds that this node is coordinating now.";
    page.gauge("coterie_collection_rounds_open", help, stats.rounds_open);
    let help = "Age of the oldest open tombstone GC round, or the time for which an unreachable \
                member has kept rounds from starting. The log names the members.";
    let age = stats.round_age_micros_max as f64 / 1e6;
    page.gauge("coterie_collection_round_age_max_seconds", help, age);
}

/// How old the oldest write is that a hint keeps.
pub(crate) fn hint_age(age: Duration, page: &mut Page) {
    let help = "Age of the oldest write in this node's hints, as of the last check.";
    page.gauge("coterie_hints_age_max_seconds", help, age.as_secs_f64());
}

/// How far this node's wall clock is from the other members' clocks.
pub(crate) fn clock_skew(skew_ms: u64, max_skew: Duration, page: &mut Page) {
    let help = "Distance of this node's wall clock from the nearest majority of members.";
    page.gauge("coterie_clock_skew_seconds", help, Duration::from_millis(skew_ms).as_secs_f64());
    let help = "The largest clock skew that this node tolerates (clock.max_skew).";
    page.gauge("coterie_clock_max_skew_seconds", help, max_skew.as_secs_f64());
}

/// Whether this node's disk may have been rolled back, or was.
pub(crate) fn rollback(replica: Option<&ReplicaState>, page: &mut Page) {
    let waits = replica.is_some_and(|it| !it.awaited_witnesses.is_empty());
    let help = "1 while this node waits for a witness to confirm that it was not rolled back.";
    page.gauge("coterie_waiting_for_witness", help, u32::from(waits));
    let is_found = replica.is_some_and(|it| it.rollback_found_ms.is_some());
    let help = "1 if this node has served from a rolled-back disk, until an operator accepts that.";
    page.gauge("coterie_rollback_unaccepted", help, u32::from(is_found));
}

/// How far a change of the ring is, and who holds it up.
pub(crate) fn change(report: &ChangeReport, page: &mut Page) {
    let help =
        "Live placement versions: 1 normally, more during a ring change, 0 before bootstrap.";
    page.gauge("coterie_placement_versions_live", help, report.live.len());
    let help = "How long a ring change has been waiting for this member at this stage, as seen by \
         this node.";
    let family = page.family("coterie_change_waits_for_seconds", Kind::Gauge, help);
    for wait in &report.waits {
        let labels = [("peer", wait.name.as_str()), ("stage", wait.stage.as_str())];
        family.sample(&labels, wait.since_ms as f64 / 1e3);
    }
    let help = "Work remaining on this node for a ring change: requests and reads that started \
         before it, partitions to transfer, and hint targets to drain.";
    let family = page.family("coterie_change_left", Kind::Gauge, help);
    let Waiting { ops, reads, exchanges, hints } = report.left;
    for (what, left) in
        [("requests", ops), ("reads", reads), ("partitions", exchanges), ("hint_targets", hints)]
    {
        family.sample(&[("what", what)], left);
    }
}

/// How whole the copies are.
pub(crate) fn repair(report: &RepairReport, page: &mut Page) {
    let help = "Partitions that were scrubbed and are in sync with all other replicas.";
    page.gauge("coterie_partitions_whole", help, report.whole);
    let help = "Partitions that are not known to be in sync.";
    page.gauge("coterie_partitions_unverified", help, report.unverified);
    if let Some(since) = report.whole_since {
        let help = "Time of the oldest verification among the partitions that are in sync.";
        page.gauge("coterie_whole_since_timestamp_seconds", help, since.0 as f64 / 1e3);
    }
    let help = "Lost partitions whose rebuild is waiting for this replica.";
    let family = page.family("coterie_rebuilding_waits_for", Kind::Gauge, help);
    for (replica, partitions) in &report.waits_for {
        family.sample(&[("peer", replica.as_str())], partitions);
    }
}

/// What the committer has done.
pub(crate) fn committer(committer: &Committer, page: &mut Page) {
    let meters = committer.meters();
    let help = "Commit duration in seconds, including any fsync.";
    let family = page.family("coterie_commit_duration_seconds", Kind::Histogram, help);
    family.times(&[], &meters.durations);
    let help = "Submissions per group commit; each write is one submission.";
    page.family("coterie_commit_changes", Kind::Histogram, help).counts(&[], &meters.sizes);
    let help = "Commits rejected because the disk is too full.";
    let refused = meters.refused.load(Ordering::Relaxed);
    page.counter("coterie_commits_refused_total", help, refused);
    let help = "Number of the newest commit that would survive a power loss.";
    page.gauge("coterie_commit_synced_number", help, committer.synced().0);
    let help = "Submissions waiting for their commit to finish.";
    page.gauge("coterie_commit_queued", help, committer.queued());
    let still = match committer.beat() {
        Beat::Working(still) => still.as_secs_f64(),
        Beat::Idle | Beat::Ended => 0.0,
    };
    let help = "How long the committer has had pending work without making progress.";
    page.gauge("coterie_commit_stalled_seconds", help, still);
}

/// What the disk holds, and has left.
pub(crate) fn store(store: &dyn Store, page: &mut Page) {
    let Some(space) = store.space() else { return };
    if let Some(free) = space.free {
        let help = "Bytes free on the file system of node.data.";
        page.gauge("coterie_store_free_bytes", help, free);
    }
    let help = "Size of the storage engine's tables in bytes, excluding the journals.";
    page.gauge("coterie_store_table_bytes", help, space.tables);
    let Some(reserve) = store.reserve() else { return };
    let help = "Bound of the temporary disk space of flushes and compactions, in bytes.";
    page.gauge("coterie_store_reserved_bytes", help, reserve.reserved);
    let help = "Estimated bytes of deleted and overwritten data that the node failed to reclaim.";
    page.gauge("coterie_store_unreclaimable_bytes", help, reserve.unreclaimable);
}

/// The caches and queues. Parts with the same name, such as those of the workers, are added up.
pub(crate) fn memory(parts: impl IntoIterator<Item = MemoryPart>, page: &mut Page) {
    let mut sums = SmallMap::<_, (u64, u64)>::new();
    for MemoryPart { name, bytes, limit } in parts {
        let sum = sums.entry(name).or_default();
        *sum = (sum.0.saturating_add(bytes), sum.1.saturating_add(limit));
    }
    let help = "Bytes that a cache or a queue holds.";
    let family = page.family("coterie_memory_part_bytes", Kind::Gauge, help);
    for (name, (bytes, _)) in &sums {
        family.sample(&[("part", name)], *bytes);
    }
    let help = "Bytes that a cache or a queue may hold.";
    let family = page.family("coterie_memory_part_limit_bytes", Kind::Gauge, help);
    for (name, (_, limit)) in &sums {
        family.sample(&[("part", name)], *limit);
    }
}

/// The streams to and from other nodes.
pub(crate) fn streams(report: &peers::Report, page: &mut Page) {
    page.gauge("coterie_streams", "Streams to and from other nodes.", report.streams);
    let family = page.family(
        "coterie_stream_messages_total",
        Kind::Counter,
        "Messages received from, and queued for, other nodes.",
    );
    family.sample(&[("direction", "in")], report.received);
    family.sample(&[("direction", "out")], report.sent);
    let family = page.family(
        "coterie_stream_bytes_total",
        Kind::Counter,
        "Bytes read from, and written to, the streams of other nodes.",
    );
    family.sample(&[("direction", "in")], report.bytes_in);
    family.sample(&[("direction", "out")], report.bytes_out);
    let family = page.family(
        "coterie_stream_messages_dropped_total",
        Kind::Counter,
        "Messages to or from other nodes that were dropped.",
    );
    family.sample(&[("reason", "no_stream")], report.dropped_no_stream);
    family.sample(&[("reason", "queue_full")], report.dropped_full);
    family.sample(&[("reason", "unreadable")], report.unreadable);
    let help = "Streams closed because the caller was not a node of this cluster or violated the \
         protocol.";
    page.counter("coterie_streams_refused_total", help, report.refused);
}

/// The gossip's datagrams.
pub(crate) fn datagrams(report: &gossip::Report, stalls: u64, page: &mut Page) {
    let help = "Gossip datagrams.";
    let family = page.family("coterie_gossip_datagrams_total", Kind::Counter, help);
    family.sample(&[("direction", "in")], report.datagrams_in);
    family.sample(&[("direction", "out")], report.datagrams_out);
    let help = "Bytes of gossip datagrams.";
    let family = page.family("coterie_gossip_datagram_bytes_total", Kind::Counter, help);
    family.sample(&[("direction", "in")], report.datagram_bytes_in);
    family.sample(&[("direction", "out")], report.datagram_bytes_out);
    let help = "Gossip datagrams that could not be sent.";
    page.counter("coterie_gossip_datagrams_failed_total", help, report.datagrams_failed);
    let help =
        "Worst delay of a gossip timer. On an overloaded machine, delays cause false suspicions.";
    page.gauge("coterie_gossip_lag_max_seconds", help, report.lag_max_micros as f64 / 1e6);
    let help = "Times that a gossip timer was delayed by more than a second.";
    page.counter("coterie_gossip_stalls_total", help, stalls);
}

/// The members, as this node sees them.
pub(crate) fn members(members: &[MemberStatus], own_id: &str, page: &mut Page) {
    let help = "Members by gossip state. This node counts as alive.";
    let family = page.family("coterie_members", Kind::Gauge, help);
    for state in STATES {
        let count = members.iter().filter(|member| member.state == state).count();
        family.sample(&[("state", state)], count);
    }
    let help = "1 if this node can reach the peer now.";
    let family = page.family("coterie_peer_reachable", Kind::Gauge, help);
    for member in members.iter().filter(|member| member.node_id != own_id) {
        let labels = [("peer", member.name.as_str()), ("peer_id", member.node_id.as_str())];
        family.sample(&labels, u8::from(member.reachable));
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::metrics;
    use coterie_protocol::control::Waits;

    use super::*;

    #[test]
    fn a_change_tells_who_holds_it_up_and_what_is_left() {
        let waits = Waits {
            name: "node-2".into(),
            stage: "sync".into(),
            version: "2:ab".into(),
            since_ms: 90_500,
            reachable: false,
            remedy: String::new(),
        };
        let left = Waiting { exchanges: 12, ..Waiting::default() };
        let live = vec!["1:aa".to_owned(), "2:ab".to_owned()];
        let report = ChangeReport { live, waits: vec![waits], left, ..ChangeReport::default() };
        let mut page = Page::default();
        change(&report, &mut page);
        let text = metrics::text(&page);
        for line in [
            "coterie_placement_versions_live 2",
            "coterie_change_waits_for_seconds{peer=\"node-2\",stage=\"sync\"} 90.5",
            "coterie_change_left{what=\"partitions\"} 12",
            "coterie_change_left{what=\"requests\"} 0",
        ] {
            assert!(text.lines().any(|told| told == line), "no {line} in:\n{text}");
        }
    }

    #[test]
    fn a_rebuild_tells_whom_it_waits_for() {
        let name = coterie_base::NodeName::new("node-1").unwrap();
        let waits_for = std::iter::once((name, 7)).collect();
        let report = RepairReport { waits_for, ..RepairReport::default() };
        let mut page = Page::default();
        repair(&report, &mut page);
        let text = metrics::text(&page);
        assert!(text.contains("coterie_rebuilding_waits_for{peer=\"node-1\"} 7\n"), "{text}");
    }

    #[test]
    fn an_age_is_that_of_the_oldest_write_and_none_is_zero() {
        let oldest = OldestHint::default();
        assert_eq!(oldest.age(Wall(9_000)), Duration::ZERO);
        oldest.note(Some(Wall(1_500)));
        assert_eq!(oldest.age(Wall(9_000)), Duration::from_millis(7_500));
        // Another node's clock may be ahead of ours.
        assert_eq!(oldest.age(Wall(1_000)), Duration::ZERO);
        oldest.note(None);
        assert_eq!(oldest.age(Wall(9_000)), Duration::ZERO);
    }
}
