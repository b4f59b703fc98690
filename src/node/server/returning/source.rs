//! Reads the unsent writes from the engine of a removed node ID.
//!
//! A write counts as unsent if it is a hint, or a record so recent that the node may already have been cut off.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use coterie_base::NodeId;
use coterie_base::text::count;
use coterie_protocol::control;
use coterie_protocol::control::{Departure, META_PREFIX, StoredCluster};
use coterie_protocol::worker::{LateWrite, QUARANTINE_PREFIX, Selection};
use coterie_store::{OfflineStore, Space};
use tokio::sync::mpsc;

use super::thread::on_thread;

/// The node ID that the engine had, and the cluster that removed it.
pub(super) fn identify(engine: &Path) -> anyhow::Result<(NodeId, StoredCluster)> {
    let entries = OfflineStore::read_meta(engine, META_PREFIX);
    let id = OfflineStore::former_id(engine).filter(|id| control::was_removed(&entries, *id));
    id.zip(StoredCluster::read(&entries, None))
        .context("its node ID or its membership is unreadable")
}

/// Returns the writes to offer, and a future that reads them. It fails if any may be missing. Reading
/// ends when the receiver is dropped.
pub(super) fn stream(
    engine: PathBuf,
    departure: Departure,
) -> (mpsc::Receiver<LateWrite>, impl Future<Output = anyhow::Result<()>>) {
    // A record can have tens of megabytes.
    let (sender, receiver) = mpsc::channel(1);
    (receiver, on_thread(move || read(&engine, departure, &sender)))
}

/// Stops at the first damage. Behind an unreadable block, a table can show a record that GC has removed.
fn read(engine: &Path, departure: Departure, out: &mpsc::Sender<LateWrite>) -> anyhow::Result<()> {
    let store = OfflineStore::open_quarantined(engine)?;
    ensure!(store.problems.is_empty(), "it is damaged: {}", store.problems.join("; "));
    let mut meta = Vec::new();
    for prefix in Selection::META_PREFIXES {
        let mut entries = store.scan(Space::Meta, prefix);
        meta.extend(entries.by_ref());
        ensure!(!entries.is_damaged(), "some of its metadata is unreadable");
    }
    let mut selection = Selection::new(&meta, store.clock, departure);
    drop(meta);
    // Hints come first, because the oldest one shows since when the node was cut off, and so which records are recent.
    for (space, name) in [(Space::Hints, "hints"), (Space::Records, "records")] {
        let mut entries = store.scan(space, b"");
        while let Some((key, value)) = entries.next().filter(|_| !entries.is_damaged()) {
            ensure!(!out.is_closed(), "the node is stopping");
            let write = if space == Space::Hints {
                selection.hint(&key, value)
            } else {
                selection.record(&key, value)
            };
            if let Some(write) = write {
                out.blocking_send(write).ok().context("the node is stopping")?;
            }
        }
        ensure!(!entries.is_damaged(), "some of its {name} are unreadable");
    }
    let corrupt = selection.corrupt();
    ensure!(corrupt == 0, "{} failed the checksum", count(corrupt, "record"));
    ensure!(
        store.scan(Space::Meta, QUARANTINE_PREFIX).next().is_none(),
        "some of its records were not sent to the cluster, because they may belong to deleted keys"
    );
    Ok(())
}
