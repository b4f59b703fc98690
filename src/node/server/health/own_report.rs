//! Reads this node's report. Nothing here reads the store, so a peer may ask every second.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Instant;

use coterie_base::sync::lock;
use coterie_health::{from_core, now_ms};
use coterie_proto::{DiskUsage, NodeReport, PeerObservations, PortState, ReplicaState, Workload};
use coterie_protocol::ring::zones;
use coterie_store::{DiskSpace, Store};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::config::Config;
use crate::ports::calls::Calls;
use crate::server::COMMIT;
use crate::server::lifecycle::wires::Switchboard;

/// The report without its status and its security.
pub(crate) fn read(
    node: &Switchboard,
    calls: &Calls,
    store: &dyn Store,
    settings: &Config,
) -> NodeReport {
    let Switchboard { host, collector, core, .. } = node;
    let (stats, now) = (host.stats(), Instant::now());
    let is_confirmed = lock(core).conditions().confirmed;
    let hears = lock(core).only_heard(node.clock.now());
    let clock = from_core::clock_problem(host.view().and_then(|view| view.expiry_clock().fault()));
    let replica = ReplicaState {
        rebuilding: host.rebuilding_partitions().iter().map(|it| it.0.into()).collect(),
        is_confirmed,
        is_disk_full: store.reserve().is_some_and(|reserve| reserve.is_full),
        is_disk_unreadable: collector.read_failures.is_recent(stats.store_reads_failed, now),
        clock: clock.into(),
        needs_two_zones: host
            .view()
            .is_some_and(|view| zones::is_enforced(settings.replication.min_zones, &view)),
        copied: host.copied_version().map(from_core::placement_version),
        ..ReplicaState::default()
    };
    let peers = PeerObservations {
        slow: host.slow_nodes().ids().iter().map(ToString::to_string).collect(),
        hears,
        events: collector.timeline.events(),
        ..from_core::observations(host.hints_by_target(), host.replica_lag())
    };
    let workload = Workload {
        reads: Some(calls.reads()),
        writes: Some(calls.writes()),
        sync_sessions: stats.syncs,
        sync_records: stats.sync_records,
        gc_rounds_open: stats.rounds_open,
        gc_round_age_ms: stats.round_age_micros_max / 1000,
        gc_records: stats.records_collected,
    };
    let (redis_host, redis_port) = settings.redis_address().unwrap_or_default();
    let ports = PortState {
        redis_host,
        redis_port: redis_port.into(),
        redis_refusals: collector.refusals.list(),
        full: calls.ports().refusing(now),
        is_redis_closed: false,
    };
    let mut report = NodeReport {
        wall_ms: now_ms(),
        commit: COMMIT.get().copied().unwrap_or_default().to_owned(),
        disk: disk(store, &settings.node.data),
        replica: Some(replica),
        peers: Some(peers),
        workload: Some(workload),
        ports: Some(ports),
        returned: collector.returned.report(),
        gc_pauses: host.gc_pauses().into_iter().map(from_core::gc_pause).collect(),
        ..NodeReport::default()
    };
    from_core::add_control(&mut report, &lock(core), node.clock.now());
    report
}

pub(crate) fn disk(store: &dyn Store, directory: &Path) -> Option<DiskUsage> {
    let found = rustix::fs::statvfs(directory).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    let (DiskSpace { tables, free }, reserve) = (store.space()?, store.reserve());
    Some(DiskUsage {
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
