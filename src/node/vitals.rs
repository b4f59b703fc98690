//! Reads this node's [`Vitals`]. Nothing here reads the store, so a peer may ask every second.

use std::path::Path;

use super::handle::Reports;
use super::host::DataCore;
use super::wires::Switchboard;
use crate::api::calls::Calls;
use crate::health::vitals::{Disk, Hints, Posture, Vitals};
use crate::security::{Concerns, Security};
use crate::store::Store;
use crate::sync::lock;

pub(super) fn read<W: DataCore, K: Reports>(
    node: &Switchboard<W, K>,
    calls: &Calls,
    store: &dyn Store,
    directory: &Path,
) -> Vitals {
    let stats = node.host.stats();
    let hears = lock(&node.core).only_heard(node.clock.now());
    let mut vitals = Vitals {
        uptime_ms: node.clock.uptime_ms(),
        disk: disk(store, directory),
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
        events: node.collector.timeline.events(),
        ..Vitals::default()
    };
    for (target, count, bytes) in node.host.hints_by_target() {
        let sum: &mut Hints = vitals.hints.entry(target.to_string()).or_default();
        sum.count += count;
        sum.bytes += bytes;
    }
    vitals
}

pub(super) fn posture(security: &Security) -> Posture {
    let Concerns { certificates, rejected } = security.concerns();
    Posture { certificates, rejected }
}

fn disk(store: &dyn Store, directory: &Path) -> Option<Disk> {
    let found = rustix::fs::statvfs(directory).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Some(Disk {
        used: bytes(found.f_blocks.saturating_sub(found.f_bfree)),
        free: bytes(found.f_bavail),
        tables: store.space()?.tables,
    })
}
