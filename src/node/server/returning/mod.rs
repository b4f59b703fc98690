//! The return of a node whose earlier node ID was removed from the cluster.
//!
//! ```text
//!   old engine ── source ──▶ offer ──▶ workers ──▶ current replicas
//!                              └── refused ──▶ undelivered-N
//!   then: note the end ──▶ delete the engine, unless an operator removed the node ──▶ join
//! ```
//!
//! The membership coordinator holds the join back for as long as the node asks it to.
//! [`removed`] has the durable state.
//!
//! Invariants:
//! - A write may be offered again after a restart, because it keeps its GC round.
//! - An engine is deleted only if all of it was read, no delete was refused, and each refused value is
//!   durably in a backup. Nor may the cluster have lost a disk since the node left.
//! - No failure holds the join back for good. The engine is kept instead, and the log says why.
//!
//! Such a node has *quarantined* its old storage engine, and runs on an empty one under a new node ID. To *deliver* the
//! old engine is to send the cluster the writes that only this engine may have.

mod offer;
pub(super) mod progress;
mod source;
mod thread;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use coterie_base::text::count;
use coterie_base::{NodeId, Wall, majority};
use coterie_health::{for_control, from_core};
use coterie_proto as proto;
use coterie_protocol::control::{Departure, StoredCluster};
use coterie_store as store;
use coterie_store::removed::DeliveryState;
use coterie_store::{DataDirectory, removed};

use self::thread::on_thread;
use super::handle::NodeHandle;
use super::health::collector::{self, LocalNode as _};
use crate::backup::undelivered::{self, Undelivered};

const POLL_EVERY: Duration = Duration::from_millis(100);
/// A node that knows its cluster receives the rest of the membership log within this.
const LOG_WITHIN: Duration = Duration::from_secs(60);
/// How often a node checks whether it can delete an engine, and whether an operator has.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Why a delivery cannot start yet. The engine stays undelivered, so the next start tries again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Postponed(String);

/// What a ring member means for the deletion of an old engine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    InSync,
    /// This node, while it is low on space. Its rebuild may wait for the space of the old engine.
    NeedsOwnSpace,
    /// Another member that rebuilds while it is low on space. It may wait for this node's join.
    NeedsRelief,
    /// It is silent, or out of sync for another reason.
    Behind,
}

/// Runs until the data directory has no quarantined engine and no backup of refused writes.
pub(super) async fn run(handle: NodeHandle) {
    let progress = &handle.collector().returned;
    let work = async {
        let directory = handle.settings().node.data.clone();
        let _ = on_thread(move || delete_remains(&directory)).await;
        let mut deletable = Vec::new();
        for (engine, stage) in progress.unfinished() {
            if *stage == DeliveryState::Delivered || finish_delivery(&handle, engine).await {
                deletable.push(engine.clone());
            }
        }
        progress.end_deliveries();
        loop {
            if !deletable.is_empty() && is_replicated(&handle).await {
                for engine in deletable.drain(..) {
                    match check_surplus(&handle, &engine).await {
                        Ok(()) => delete(&handle, engine).await,
                        Err(error) => keep(engine, &error).await,
                    }
                }
            }
            // Only now, so that the join is judged by the space that was freed.
            progress.refresh().await;
            progress.release_join();
            if deletable.is_empty() {
                return;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    };
    let watch = async {
        while progress.report().is_some() {
            tokio::time::sleep(CHECK_EVERY).await;
            progress.refresh().await;
        }
    };
    tokio::join!(work, watch);
}

/// Delivers an engine's writes and notes the end. Returns whether the engine may be deleted.
async fn finish_delivery(handle: &NodeHandle, engine: &Path) -> bool {
    let path = engine.display();
    let reason_to_keep = match deliver(handle, engine).await {
        Ok(Departure::Forced) => Some("an operator force-removed its node".to_owned()),
        Ok(Departure::HandedOff | Departure::Healed { .. }) => None,
        Err(error) if error.is::<Postponed>() => {
            tracing::warn!(
                "keeping the quarantined engine {path}: {error}. This node tries again to deliver \
                 its writes at the next start"
            );
            return false;
        }
        Err(error) => Some(format!("{error:#}")),
    };
    if let Some(reason) = &reason_to_keep {
        warn_of_kept(engine, reason);
    }
    let (owned, may_delete) = (engine.to_owned(), reason_to_keep.is_none());
    if let Err(error) = on_thread(move || Ok(removed::end_delivery(&owned, may_delete)?)).await {
        tracing::warn!("failed to record that the delivery from {path} is over: {error:#}");
    }
    may_delete
}

fn warn_of_kept(engine: &Path, reason: &str) {
    tracing::warn!(
        "keeping the quarantined engine {0}: {reason}. `coterie salvage {0}` reads it. Once you \
         have checked the cluster's data, delete it to free its space",
        engine.display()
    );
}

/// Fails unless each unsent write of the engine is now in the cluster or in a backup.
async fn deliver(handle: &NodeHandle, engine: &Path) -> anyhow::Result<Departure> {
    let owned = engine.to_owned();
    let (id, cluster) = on_thread(move || source::identify(&owned)).await?;
    let departure = learn_departure(handle, id, &cluster).await?;
    // A node that has handed off its data had delivered everything before it left.
    if matches!(departure, Departure::HandedOff) {
        return Ok(departure);
    }
    tracing::info!("offering the unsent writes in {} to the cluster", engine.display());
    let progress = &handle.collector().returned;
    let (writes, reading) = source::stream(engine.to_owned(), departure);
    let offer = |write| handle.host().offer(write);
    let (read, refused) = tokio::join!(reading, offer::all(writes, offer, progress));
    let (owned, omitted) = (engine.to_owned(), refused.omitted());
    let now = handle.switchboard().clock.now().wall;
    let saved = on_thread(move || save(&owned, &cluster, refused, now)).await;
    tracing::info!("delivered {} to the cluster", count(progress.delivered(), "record"));
    // The refused writes were saved first, so that they are kept even if the engine was read only in part.
    let deletes = saved.context("cannot save the writes that the cluster refused")?;
    read?;
    ensure!(
        omitted == 0,
        "the backup of refused writes is limited to {} MiB, and omits {}",
        undelivered::BYTES_MAX >> 20,
        count(omitted, "record")
    );
    ensure!(
        deletes == 0,
        "the cluster refused the deletes or expired values of {}, which a backup cannot hold; \
         those keys may still exist in the cluster",
        count(deletes as u64, "key")
    );
    Ok(departure)
}

/// Waits until the cluster tells how the node ID `id` has left it. Without a cluster, the node cannot
/// join either, so only that wait is unlimited.
async fn learn_departure(
    handle: &NodeHandle,
    id: NodeId,
    cluster: &StoredCluster,
) -> anyhow::Result<Departure> {
    let mut since_view = None;
    loop {
        tokio::time::sleep(POLL_EVERY).await;
        let Some(view) = handle.host().view() else { continue };
        ensure!(view.fingerprint() == Some(cluster.fingerprint), "it is from another cluster");
        if let Some(departure) = handle.core().departure_of(id) {
            return Ok(departure);
        }
        ensure!(
            since_view.get_or_insert_with(Instant::now).elapsed() < LOG_WITHIN,
            Postponed(format!(
                "the membership log does not show that its node ID {id} was removed"
            ))
        );
    }
}

/// Writes the backup of the refused writes, if there are any. Returns the number of refused deletes.
fn save(
    engine: &Path,
    cluster: &StoredCluster,
    refused: Undelivered,
    now: Wall,
) -> anyhow::Result<usize> {
    let (entries, deleted) = refused.into_entries(now);
    if entries.is_empty() {
        return Ok(deleted);
    }
    let write = |dir: &Path| undelivered::write(dir, cluster, &entries);
    let backup = removed::save_backup(engine, write)?;
    tracing::warn!(
        "the cluster refused the writes to {0}, because tombstone GC has run since or disks are \
         full. They are saved in {1}. `coterie restore {1} --missing-only` writes them, but can \
         revive deleted keys",
        count(entries.len() as u64, "key"),
        backup.display()
    );
    Ok(deleted)
}

/// Whether the cluster can do without an old engine.
async fn is_replicated(handle: &NodeHandle) -> bool {
    let view = collector::connected_view(handle).await;
    let mut members = handle.members();
    members.retain(|member| member.home);
    let standing = |node_id: &String| {
        let Ok(id) = node_id.parse::<NodeId>() else { return Standing::Behind };
        let node = view.nodes.iter().find(|it| it.member().node_id == *node_id);
        match node.and_then(|it| it.report.as_ref()) {
            Some(report) if for_control(report).is_in_sync => Standing::InSync,
            _ if id == handle.id() && handle.is_disk_low() => Standing::NeedsOwnSpace,
            Some(report) if needs_relief(report) => Standing::NeedsRelief,
            Some(_) | None => Standing::Behind,
        }
    };
    allows_deletion(&members.iter().map(|it| standing(&it.node_id)).collect::<Vec<_>>())
}

fn needs_relief(report: &proto::NodeReport) -> bool {
    let is_rebuilding =
        report.replica.as_ref().is_some_and(|it| it.is_sound() && !it.rebuilding.is_empty());
    is_rebuilding && report.disk.is_some_and(|it| from_core::disk_use(it).is_low())
}

/// No member may be behind, except for lack of space. If that applies to another member, a majority must be in sync.
fn allows_deletion(members: &[Standing]) -> bool {
    let in_sync = members.iter().filter(|it| **it == Standing::InSync).count();
    !members.is_empty()
        && !members.contains(&Standing::Behind)
        && (!members.contains(&Standing::NeedsRelief) || in_sync >= majority(members.len()))
}

/// Fails if an engine may have the last copy of some data. Call it after [`is_replicated`], because
/// accepting a loss is one way in which members get in sync.
async fn check_surplus(handle: &NodeHandle, engine: &Path) -> anyhow::Result<()> {
    let owned = engine.to_owned();
    let (id, _) = on_thread(move || source::identify(&owned)).await?;
    ensure!(
        !handle.core().may_need_data_of(id),
        "the cluster has lost a disk since this node left, so it may have the last copy of some data"
    );
    Ok(())
}

/// Leaves a delivered engine to the operator. If that is not recorded, the next start decides again.
async fn keep(engine: PathBuf, reason: &anyhow::Error) {
    warn_of_kept(&engine, &format!("{reason:#}"));
    if let Err(error) = on_thread(move || Ok(removed::keep(&engine)?)).await {
        tracing::warn!("failed to record that the engine is kept: {error:#}");
    }
}

async fn delete(handle: &NodeHandle, engine: PathBuf) {
    let path = engine.display().to_string();
    let settings = handle.settings();
    let (directory, cluster) = (settings.node.data.clone(), settings.cluster.name.clone());
    let deletion = move || {
        // The engine may be the only sign that the directory has a past, and must not bootstrap.
        if DataDirectory::noted_cluster(&directory)?.is_none() {
            DataDirectory::note_cluster(&directory, &cluster)?;
        }
        // An operator may have deleted it meanwhile.
        if store::quarantined_engines(&directory)?.contains(&engine) {
            removed::delete(&engine)?;
        }
        Ok(())
    };
    match on_thread(deletion).await {
        Ok(()) => tracing::info!("deleted {path}, because the cluster has all of its data"),
        Err(error) => tracing::warn!("failed to delete the quarantined engine {path}: {error:#}"),
    }
}

fn delete_remains(directory: &Path) -> anyhow::Result<()> {
    for path in removed::remains(directory) {
        std::fs::remove_dir_all(&path)
            .inspect_err(|error| tracing::warn!(%error, "failed to delete {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Standing::{Behind, InSync, NeedsOwnSpace, NeedsRelief};
    use super::allows_deletion;

    #[test]
    fn a_full_member_that_rebuilds_is_excused_only_if_a_majority_is_in_sync() {
        assert!(allows_deletion(&[InSync, InSync, NeedsRelief]));
        assert!(allows_deletion(&[InSync, NeedsOwnSpace]));
        assert!(!allows_deletion(&[InSync, NeedsOwnSpace, NeedsRelief]));
        assert!(!allows_deletion(&[InSync, InSync, Behind]));
        assert!(!allows_deletion(&[]));
    }
}
