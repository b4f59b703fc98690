//! A series: a directory of backups that are named by their UTC start time, such as
//! `20261226T020000Z`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;

use super::manifest::{self, CHECKPOINT, DataFile, MANIFEST, Manifest, Source};
use super::writer::{Writer, is_locked};
use crate::text::count;

/// An unfinished backup is resumed if its last checkpoint is this recent. That covers a restarted
/// job. After that, its data would be older than the name of a new backup suggests.
const RESUME_WITHIN: Duration = Duration::from_secs(15 * 60);

/// Resumes the newest backup in `root` if it was just interrupted, and otherwise starts a new one.
pub fn next(root: &Path, source: Source) -> anyhow::Result<Writer> {
    anyhow::ensure!(
        !root.join(MANIFEST).exists() && !root.join(CHECKPOINT).exists(),
        "{} holds a single backup, which would hide a series: use another directory for --keep",
        root.display()
    );
    let mut time = SystemTime::now();
    if let Some((newest_time, newest)) = list(root)?.pop() {
        let written = fs::metadata(newest.join(CHECKPOINT)).and_then(|it| it.modified());
        if written.is_ok_and(|written| written + RESUME_WITHIN > time)
            && let Ok(writer) = Writer::create(&newest, source.clone())
        {
            return Ok(writer);
        }
        // Names must ascend even if the clock does not.
        time = time.max(newest_time + Duration::from_secs(1));
    }
    // Abandoned backups could fill the volume for good. The pruning after the backup reports errors.
    let _ = prune(root, &source, u32::MAX);
    let name = humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "");
    Writer::create(&root.join(name), source)
}

/// The finished backups in `root`, oldest first.
pub fn finished(root: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let dirs = list(root)?.into_iter().map(|(_, dir)| dir);
    Ok(dirs.filter(|dir| dir.join(MANIFEST).exists()).collect())
}

/// Refuses to choose the newest backup if an older one is from another cluster. After a disaster, a
/// scheduled job may already have backed up the new, empty cluster.
pub fn check_one_cluster(newest: &Path, older: &[PathBuf]) -> anyhow::Result<()> {
    let load = |dir: &Path| manifest::load::<Manifest>(dir, MANIFEST).ok().flatten();
    let Some(ours) = load(newest) else { return Ok(()) };
    // Node IDs change over time, so each backup is compared with the next.
    let mut later = ours.source;
    for (dir, theirs) in older.iter().rev().filter_map(|dir| Some((dir, load(dir)?))) {
        anyhow::ensure!(
            theirs.source.is_same_cluster(&later),
            "the series has backups of more than one cluster, so name the one that you want: {} \
             has {}, and {} has {}",
            newest.display(),
            count(ours.totals.keys, "key"),
            dir.display(),
            count(theirs.totals.keys, "key"),
        );
        later = theirs.source;
    }
    Ok(())
}

/// Deletes the cluster's abandoned backups, and all but its newest `keep` finished ones. Returns
/// how many it deleted.
///
/// Backups of other clusters stay: a new, empty cluster must not displace those of a lost one.
pub fn prune(root: &Path, source: &Source, keep: u32) -> anyhow::Result<u64> {
    let (mut kept, mut deleted) = (0, 0);
    for (_, dir) in list(root)?.into_iter().rev() {
        let name = if dir.join(MANIFEST).exists() { MANIFEST } else { CHECKPOINT };
        let Ok(Some(Manifest { source: theirs, .. })) = manifest::load(&dir, name) else {
            continue;
        };
        if theirs.method != source.method || !theirs.is_same_cluster(source) {
            continue;
        }
        if name == MANIFEST && kept < keep {
            kept += 1;
        } else if delete(&dir).with_context(|| format!("cannot delete {}", dir.display()))? {
            deleted += 1;
        }
    }
    Ok(deleted)
}

/// Deletes a backup unless it is being written. Its manifest goes last, so that the next run still
/// recognizes the backup if this one is killed.
fn delete(dir: &Path) -> io::Result<bool> {
    let lock = File::open(dir)?;
    if is_locked(&lock) {
        return Ok(false);
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(DataFile::is_name) {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir_all(dir).map(|()| true)
}

/// The directories in `root` that are named by a time, oldest first.
fn list(root: &Path) -> anyhow::Result<Vec<(SystemTime, PathBuf)>> {
    let unreadable = || format!("cannot read {}", root.display());
    let mut found = Vec::new();
    if root.is_dir() {
        for entry in fs::read_dir(root).with_context(unreadable)? {
            let entry = entry.with_context(unreadable)?;
            if let Some(time) = entry.file_name().to_str().and_then(time_of)
                && entry.file_type().with_context(unreadable)?.is_dir()
            {
                found.push((time, entry.path()));
            }
        }
    }
    found.sort();
    Ok(found)
}

fn time_of(name: &str) -> Option<SystemTime> {
    let mut text = (name.len() == 16 && name.is_ascii()).then(|| name.to_owned())?;
    for (at, separator) in [(13, ':'), (11, ':'), (6, '-'), (4, '-')] {
        text.insert(at, separator);
    }
    humantime::parse_rfc3339(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::format_tests::source;
    use crate::backup::manifest::Incomplete;

    /// Starts a backup, and leaves it with a checkpoint.
    fn interrupt(root: &Path) -> PathBuf {
        let mut writer = next(root, source("a")).unwrap();
        writer.checkpoint(b"position").unwrap();
        writer.dir().to_owned()
    }

    fn finish(root: &Path, node_id: &str) -> PathBuf {
        let writer = next(root, source(node_id)).unwrap();
        let dir = writer.dir().to_owned();
        writer.finish(Incomplete::default()).unwrap();
        dir
    }

    #[test]
    fn only_a_recent_backup_of_the_same_cluster_is_resumed() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        assert_eq!(interrupt(root), finish(root, "a"));
        assert!(interrupt(root) < finish(root, "b"));
        let stale = interrupt(root);
        let checkpoint = File::open(stale.join(CHECKPOINT)).unwrap();
        checkpoint.set_modified(SystemTime::now() - RESUME_WITHIN).unwrap();
        assert!(stale < finish(root, "a"));
    }

    #[test]
    fn a_series_neither_hides_behind_a_single_backup_nor_chooses_between_clusters() {
        let root = tempfile::tempdir().unwrap();
        let older = [finish(root.path(), "a")];
        assert!(next(&older[0], source("a")).is_err());
        assert!(check_one_cluster(&finish(root.path(), "a"), &older).is_ok());
        let error = check_one_cluster(&finish(root.path(), "b"), &older).unwrap_err();
        assert!(error.to_string().contains("more than one cluster"), "{error}");
    }

    #[test]
    fn pruning_spares_other_clusters_other_files_and_running_backups() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let unrelated = root.join("20000101T000000Z");
        fs::create_dir(&unrelated).unwrap();
        let (_old, abandoned, foreign) = (finish(root, "a"), interrupt(root), finish(root, "b"));
        let running = next(root, source("a")).unwrap();
        assert!(!abandoned.exists());
        let kept = [foreign, finish(root, "a"), finish(root, "a")];
        assert_eq!(prune(root, &source("a"), 2).unwrap(), 1);
        assert_eq!(finished(root).unwrap(), kept);
        assert!(unrelated.exists() && running.dir().exists());
    }
}
