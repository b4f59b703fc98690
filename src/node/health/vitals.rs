//! Reads this node's [`Vitals`]. Nothing here reads the store, so a peer may ask every second.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Instant;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::api::calls::Calls;
use crate::config::Config;
use crate::health::own_commit;
use crate::health::vitals::{Disk, DiskFault, Hints, ReplicaState, Vitals};
use crate::node::lifecycle::wires::Switchboard;
use crate::store::{DiskSpace, Store};
use crate::sync::lock;

pub(crate) fn read(
    node: &Switchboard,
    calls: &Calls,
    store: &dyn Store,
    settings: &Config,
) -> Vitals {
    let stats = node.host.stats();
    let hears = lock(&node.core).only_heard(node.clock.now());
    let is_confirmed = lock(&node.core).conditions().confirmed;
    let membership_changes = lock(&node.core).membership_changes();
    let disk = disk(store, &settings.node.data);
    let fault = if node.collector.read_failures.is_recent(stats.store_reads_failed, Instant::now())
    {
        Some(DiskFault::Unreadable)
    } else {
        store.reserve().is_some_and(|reserve| reserve.is_full).then_some(DiskFault::Full)
    };
    let rebuilding = node.host.rebuilding_partitions().iter().map(|it| it.0).collect();
    let mut vitals = Vitals {
        uptime_ms: node.clock.uptime_ms(),
        disk,
        replica: Some(ReplicaState { rebuilding, is_confirmed, disk: fault }),
        reads: calls.reads(),
        writes: calls.writes(),
        hints_replayed: stats.hints_replayed,
        read_repairs: stats.repairs_sent,
        sync_sessions: stats.syncs,
        sync_records: stats.sync_records,
        gc_rounds_open: stats.rounds_open,
        gc_round_age_ms: stats.round_age_micros_max / 1000,
        gc_records: stats.records_collected,
        hears,
        membership_changes,
        clock_fault: node.host.view().and_then(|view| view.expiry_clock().fault()),
        slow: node.host.slow_nodes().ids().iter().map(ToString::to_string).collect(),
        redis: settings.redis_address(),
        refusals: node.collector.refusals.list(),
        full_ports: calls.ports().refusing(Instant::now()),
        commit: own_commit().map(str::to_owned),
        needs_two_zones: settings.replication.min_zones.count() > 1,
        events: node.collector.timeline.events(),
        copied: node.host.copied_version().map(|tag| (tag.number, tag.hash)),
        returned: node.collector.returned.report(),
        ..Vitals::default()
    };
    for (target, count, bytes) in node.host.hints_by_target() {
        let sum: &mut Hints = vitals.hints.entry(target.to_string()).or_default();
        sum.count += count;
        sum.bytes += bytes;
    }
    vitals.add_replica_lag(node.host.replica_lag());
    vitals.add_control(&lock(&node.core), node.clock.now());
    vitals
}

pub(crate) fn disk(store: &dyn Store, directory: &Path) -> Option<Disk> {
    let found = rustix::fs::statvfs(directory).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    let (DiskSpace { tables, free }, reserve) = (store.space()?, store.reserve());
    Some(Disk {
        used: bytes(found.f_blocks.saturating_sub(found.f_bfree)),
        // The store also knows of quotas.
        free: free.unwrap_or(bytes(found.f_bavail)),
        tables,
        data: tables + reserve.map_or(0, |it| it.unflushed),
        min_free: reserve.map_or(0, |it| it.min_free),
        file_system: file_system(directory),
    })
}

/// A device number means something only on one running kernel, which all containers of a host share.
/// Other IDs of a file system are the same on machines that were cloned from one image.
fn file_system(directory: &Path) -> Option<u64> {
    static KERNEL: LazyLock<Option<Vec<u8>>> =
        LazyLock::new(|| std::fs::read("/proc/sys/kernel/random/boot_id").ok());
    let device = std::fs::metadata(directory).ok()?.dev();
    // JSON readers keep 53 bits of a number.
    Some(xxh3_64_with_seed(KERNEL.as_ref()?, device) >> 11)
}
