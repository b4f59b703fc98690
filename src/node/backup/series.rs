//! A series: a directory of backups that are named by their UTC start time, such as
//! `20261226T020000Z`.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::catalog::{BackupState, Stored, list, members};
use super::lineage::{Lineage, Relation};
use super::manifest::{CHECKPOINT, MANIFEST, Manifest, Source};
use super::retention;
use super::writer::{Writer, is_recent};

/// Resumes the newest backup in `root` if it was just interrupted, and otherwise starts a new one.
pub fn next(root: &Path, source: Source) -> anyhow::Result<Writer> {
    anyhow::ensure!(
        !root.join(MANIFEST).exists() && !root.join(CHECKPOINT).exists(),
        "{} holds a single backup, which would hide a series: use another directory for --keep",
        root.display()
    );
    let mut time = SystemTime::now();
    if let Some(Stored { dir: newest, time: Some(newest_time), state, .. }) = members(root)?.pop() {
        if matches!(&state, BackupState::Unfinished(manifest) if is_recent(manifest))
            && let Ok(writer) = Writer::create(&newest, source.clone())
        {
            return Ok(writer);
        }
        // Names must ascend even if the clock does not.
        time = time.max(newest_time + Duration::from_secs(1));
    }
    // Abandoned backups could fill the volume for good. The pruning after the backup reports errors.
    let _ = retention::delete_abandoned(root, &source);
    let dir =
        root.join(humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], ""));
    // On a full disk, each attempt would leave an empty directory.
    Writer::create(&dir, source).inspect_err(|_| _ = fs::remove_dir(&dir))
}

/// The cluster of the last backup in `backups` that is finished and has a readable manifest.
pub fn newest_cluster(backups: &[Stored]) -> Option<Lineage> {
    let newest = backups.iter().rfind(|stored| matches!(stored.state, BackupState::Finished(_)))?;
    Some(Lineage::of(newest.source()?).with(backups.iter().filter_map(Stored::source)))
}

/// Says so if an older one of `finished` may be from another cluster than the newest. After a disaster, a
/// scheduled job may already have backed up the new, empty cluster.
pub fn other_cluster(finished: &[Stored]) -> Option<String> {
    let (newest, cluster) = (finished.last()?, newest_cluster(finished)?);
    let describe = |relation, verb| {
        let is_related =
            |it: &&Stored| it.source().is_some_and(|it| cluster.relation(it) == relation);
        let both = compare(newest, finished.iter().rfind(is_related)?)?;
        Some(format!("the series {verb} backups of more than one cluster: {both}"))
    };
    describe(Relation::Other, "has").or_else(|| describe(Relation::Unknown, "may have"))
}

/// Says so if the newest of `finished` is empty, or was taken by a release that leaves out registers, unlike an
/// older one.
pub fn emptied(finished: &[Stored]) -> Option<String> {
    let (newest, older) = finished.split_last()?;
    let ours = newest.manifest()?;
    let lacks_registers = ours.totals.registers == 0 && ours.highest_ballot.is_none();
    let has_more = |it: &Manifest| {
        (ours.totals.entries() == 0 && it.totals.entries() > 0)
            || (lacks_registers && it.totals.registers > 0)
    };
    let both = compare(newest, older.iter().rfind(|it| it.manifest().is_some_and(has_more))?)?;
    Some(format!("the newest backup lacks data that an older one has: {both}"))
}

fn compare(newest: &Stored, older: &Stored) -> Option<String> {
    let describe = |it: &Stored| {
        Some(format!("{} has {}", it.dir.display(), it.manifest()?.totals.describe()))
    };
    Some(format!("{}, and {}", describe(newest)?, describe(older)?))
}

/// Describes a backup in `root` that may have writes which `newest`, the last of the series, lacks.
/// Another cluster's salvage counts at any age, because `newest` may be of its empty replacement.
pub fn passed_over(root: &Path, newest: &Stored) -> anyhow::Result<Option<String>> {
    let Some(ours) = newest.manifest() else { return Ok(None) };
    let backups = list(root)?;
    let cluster = Lineage::of(&ours.source).with(backups.iter().filter_map(Stored::source));
    let describe = |other: &Stored| {
        let is_named = other.time.is_none() && other.may_be_finished();
        if other.name == newest.name || !(is_named || other.is_salvage()) {
            return None;
        }
        let what = match (other.manifest(), other.is_salvage()) {
            (None, _) => "an unreadable backup that may be newer",
            (Some(it), true) if it.began_ms > ours.began_ms => "a newer salvage",
            (Some(it), false) if it.began_ms > ours.began_ms => "a newer backup",
            (Some(it), true) if cluster.relation(&it.source) != Relation::Same => {
                "a salvage that may be from another cluster"
            }
            (Some(_), _) => return None,
        };
        let (newest, other) = (newest.dir.display(), other.dir.display());
        Some(format!("the series ends with {newest}, but {other} is {what}"))
    };
    Ok(backups.iter().rev().find_map(describe))
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::backup::format_tests::{entries, source};
    use crate::backup::manifest::{self, Checkpoint, Incomplete, Method};
    use crate::backup::writer::RESUME_WITHIN_MS;

    pub(in crate::backup) fn start(root: &Path, source: Source) -> Writer {
        next(root, source).unwrap()
    }

    /// Starts a backup, and leaves it with a checkpoint.
    pub(in crate::backup) fn interrupt(root: &Path) -> PathBuf {
        let mut writer = start(root, source("a"));
        writer.checkpoint(b"position").unwrap();
        writer.dir().to_owned()
    }

    pub(in crate::backup) fn finish(root: &Path, source: Source) -> PathBuf {
        let mut writer = start(root, source);
        let dir = writer.dir().to_owned();
        writer.add(&entries(1, 10)[0]).unwrap();
        writer.finish(Incomplete::default()).unwrap();
        dir
    }

    /// What an older release records of a cluster.
    pub(in crate::backup) fn old_source(node_id: &str) -> Source {
        Source { cluster_fingerprint: None, all_node_ids: None, ..source(node_id) }
    }

    fn store(dir: &Path, source: Source, began_ms: u64) {
        let mut writer = Writer::create(dir, source).unwrap();
        writer.add(&entries(1, 10)[0]).unwrap();
        let finished = Manifest { began_ms, ..writer.finish(Incomplete::default()).unwrap() };
        manifest::store(dir, MANIFEST, &finished).unwrap();
    }

    #[test]
    fn a_series_neither_passes_over_nor_deletes_a_backup_that_may_have_later_writes() {
        const LAST: &str = "20260102T000000Z";
        for (name, method, cluster, began_ms, position, is_reported) in [
            ("rescue", Method::Salvage, "a", 3, 1, true),
            ("rescue", Method::Salvage, "a", 1, 0, false),
            ("rescue", Method::Salvage, "b", 1, 0, true),
            ("20260101T000000Z", Method::Salvage, "a", 3, 0, true),
            ("0-manual", Method::Online, "a", 3, 1, true),
            ("manual", Method::Online, "b", 1, 0, false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            store(&root.join(LAST), source("a"), 2);
            store(&root.join(name), Source { method, ..source(cluster) }, began_ms);
            let newest = members(root).unwrap().pop().unwrap();
            let reported =
                || passed_over(root, &newest).unwrap().is_some_and(|it| it.contains(name));
            assert_eq!(reported(), is_reported, "{name} of {cluster} at {began_ms}");
            assert_eq!(list(root).unwrap()[position].name, name);
            assert!(retention::older_than(root, LAST).unwrap().is_empty());
            fs::write(root.join(name).join(MANIFEST), "damaged").unwrap();
            assert_eq!(reported(), !name.ends_with('Z'), "{name} is unreadable");
        }
    }

    #[test]
    fn only_a_recent_backup_of_the_same_cluster_is_resumed() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        assert_eq!(interrupt(root), finish(root, source("a")));
        assert!(interrupt(root) < finish(root, source("b")));
        let stale = interrupt(root);
        age(&stale);
        assert!(stale < finish(root, source("a")));
    }

    /// Moves the start of an unfinished backup into the past. Its checkpoint is new, as after a failed attempt.
    fn age(dir: &Path) {
        let mut checkpoint: Checkpoint = manifest::load(dir, CHECKPOINT).unwrap().unwrap();
        checkpoint.manifest.began_ms -= RESUME_WITHIN_MS;
        manifest::store(dir, CHECKPOINT, &checkpoint).unwrap();
    }

    #[test]
    fn an_old_attempt_outside_a_series_starts_again_without_its_keys() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Writer::create(dir.path(), source("a")).unwrap();
        let mut writer = open();
        writer.add(&entries(1, 10)[0]).unwrap();
        writer.checkpoint(b"position").unwrap();
        drop(writer);
        assert_eq!(open().position(), b"position");
        age(dir.path());
        let writer = open();
        assert!(writer.position().is_empty() && is_recent(writer.manifest()));
        assert_eq!(writer.finish(Incomplete::default()).unwrap().totals.entries(), 0);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_series_neither_hides_behind_a_single_backup_nor_chooses_between_clusters() {
        let root = tempfile::tempdir().unwrap();
        let check_after = |source| {
            finish(root.path(), source);
            other_cluster(&members(root.path()).unwrap())
        };
        let first = finish(root.path(), old_source("a"));
        assert!(next(&first, source("a")).is_err());
        assert!(check_after(old_source("c")).unwrap().contains("may have backups"));
        let all_node_ids = Some(["a", "c", "d"].map(String::from).into());
        assert_eq!(check_after(Source { all_node_ids, ..source("d") }), None);
        let doubt = check_after(source("b")).unwrap();
        assert!(doubt.contains("has backups of more than one cluster"), "{doubt}");
    }
}
