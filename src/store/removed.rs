//! The files that track the engine of a node ID that was removed from its cluster.
//!
//! That engine may hold writes that no other node has. It is quarantined as `forgotten-N`, and is *delivered* once the
//! node has offered those writes to the cluster. An empty marker file in the engine records the state.
//!
//! ```text
//!   engine/UNDELIVERED ─▶ forgotten-N/UNDELIVERED ─┬─▶ forgotten-N/DELIVERED ─▶ deleting-N ─▶ gone
//!                                                  │        ▼
//!                                                  └─▶ forgotten-N, kept for the operator
//! ```
//!
//! Each arrow is one rename or removal, so a node can stop anywhere, and a full disk stops none of them.
//! An engine that was quarantined for another reason, or by an earlier release, has no marker and is kept.
//!
//! The backup of refused writes is built inside the engine, and becomes `undelivered-N` once it is complete.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use coterie_base::ColdSort as _;
use coterie_base::files::private;

use super::directory::{ENGINE, IDENTITY, MARK, sync_directory_of};
use super::journal::entries;
use super::quarantine::{copy_into, suffix};

const UNDELIVERED: &str = "UNDELIVERED";
const DELIVERED: &str = "DELIVERED";
/// Inside the engine: the unfinished backup.
const DRAFT: &str = "refused";
const BACKUP_PREFIX: &str = "undelivered-";
const DELETING_PREFIX: &str = "deleting-";

/// What a node still has to do with a quarantined engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryState {
    /// Offer its unsent writes to the cluster.
    Undelivered,
    /// Delete it, once the cluster is fully replicated.
    Delivered,
    /// Nothing. Only an operator deletes it.
    Kept,
}

impl DeliveryState {
    pub fn of(engine: &Path) -> Self {
        if engine.join(UNDELIVERED).exists() {
            Self::Undelivered
        } else if engine.join(DELIVERED).exists() {
            Self::Delivered
        } else {
            Self::Kept
        }
    }
}

/// Marks the current engine of a data directory as undelivered. Call it before the engine is quarantined.
pub fn note_removal(directory: &Path) -> io::Result<()> {
    let engine = directory.join(ENGINE);
    // A quarantine copies them only after its rename, and without them the engine counts as damaged.
    [IDENTITY, MARK].iter().try_for_each(|name| copy_into(&engine, directory, name))?;
    let marker = engine.join(UNDELIVERED);
    if !marker.exists() {
        private::create_file(&marker)?;
    }
    File::open(&marker)?.sync_all()?;
    sync_directory_of(&marker)
}

/// Durably moves an undelivered engine to [`DeliveryState::Delivered`], or else to [`DeliveryState::Kept`].
pub fn end_delivery(engine: &Path, may_delete: bool) -> io::Result<()> {
    let marker = engine.join(UNDELIVERED);
    if may_delete {
        fs::rename(&marker, engine.join(DELIVERED))?;
    } else {
        fs::remove_file(&marker)?;
    }
    sync_directory_of(&marker)
}

/// Durably moves a delivered engine to [`DeliveryState::Kept`].
pub fn keep(engine: &Path) -> io::Result<()> {
    let marker = engine.join(DELIVERED);
    fs::remove_file(&marker)?;
    sync_directory_of(&marker)
}

/// Has `write` fill a new directory with the engine's refused writes, and then durably moves that
/// directory beside the engine. It replaces no earlier backup.
pub fn save_backup(
    engine: &Path,
    write: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let draft = engine.join(DRAFT);
    if draft.exists() {
        fs::remove_dir_all(&draft)?;
    }
    write(&draft)?;
    let mut target = sibling(engine, BACKUP_PREFIX);
    while target.exists() {
        target.as_mut_os_string().push("-again");
    }
    fs::rename(draft, &target)?;
    sync_directory_of(&target)?;
    Ok(target)
}

/// The backups of refused writes in a data directory, sorted.
pub fn backups(directory: &Path) -> Vec<PathBuf> {
    named(directory, BACKUP_PREFIX)
}

/// Deletes a quarantined engine. It is renamed first, so that nothing reads a partly deleted one.
pub fn delete(engine: &Path) -> io::Result<()> {
    let doomed = sibling(engine, DELETING_PREFIX);
    fs::rename(engine, &doomed)?;
    sync_directory_of(&doomed)?;
    fs::remove_dir_all(doomed)
}

/// What interrupted deletions have left in a data directory.
pub fn remains(directory: &Path) -> Vec<PathBuf> {
    named(directory, DELETING_PREFIX)
}

/// The size of the readable files under a path. It follows no symbolic link.
pub fn bytes_under(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => {
            entries(path).unwrap_or_default().iter().map(|child| bytes_under(child)).sum()
        }
        // The engine extends its journals without filling them.
        Ok(found) => found.len().min(std::os::unix::fs::MetadataExt::blocks(&found) * 512),
        Err(_) => 0,
    }
}

fn sibling(engine: &Path, prefix: &str) -> PathBuf {
    engine.with_file_name(format!("{prefix}{}", suffix(engine).unwrap_or_default()))
}

fn named(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut found = entries(directory).unwrap_or_default();
    let has_prefix =
        |path: &Path| path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(prefix));
    found.retain(|path| has_prefix(path) && path.is_dir());
    found.cold_sort();
    found
}

#[cfg(test)]
mod tests {
    use coterie_base::NodeName;

    use super::*;
    use crate::offline::OfflineStore;
    use crate::{StoreOptions, open, quarantine_all, quarantined_engines};

    fn quarantined(directory: &Path, is_removed: bool) -> PathBuf {
        let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
        let open = || open(directory, &NodeName::new("node-0").unwrap(), &options).unwrap();
        // The first start is interrupted before the quarantine.
        for _ in 0..2 {
            let _opened = open();
            if is_removed {
                note_removal(directory).unwrap();
            }
        }
        quarantine_all(open()).unwrap()
    }

    #[test]
    fn only_the_engine_of_a_removed_node_is_delivered_and_deleted() {
        let [removed, damaged] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert_eq!(DeliveryState::of(&quarantined(damaged.path(), false)), DeliveryState::Kept);

        let engine = quarantined(removed.path(), true);
        assert_eq!(DeliveryState::of(&engine), DeliveryState::Undelivered);
        assert_eq!(OfflineStore::open_quarantined(&engine).unwrap().problems, [""; 0]);
        end_delivery(&engine, true).unwrap();
        assert_eq!(DeliveryState::of(&engine), DeliveryState::Delivered);
        delete(&engine).unwrap();
        assert!(quarantined_engines(removed.path()).unwrap().is_empty());
        assert!(remains(removed.path()).is_empty());
    }

    #[test]
    fn a_backup_appears_only_when_it_is_complete_and_replaces_none() {
        let directory = tempfile::tempdir().unwrap();
        let engine = quarantined(directory.path(), true);
        let write = |path: &Path| Ok(fs::create_dir(path)?);
        let fail = |path: &Path| write(path).and(Err(anyhow::anyhow!("full")));
        assert!(save_backup(&engine, fail).is_err());
        assert!(backups(directory.path()).is_empty());
        let saved = [(); 2].map(|()| save_backup(&engine, write).unwrap());
        assert_eq!(backups(directory.path()), saved);

        end_delivery(&engine, false).unwrap();
        assert_eq!(DeliveryState::of(&engine), DeliveryState::Kept);
    }
}
