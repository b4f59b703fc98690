//! Deletes backups from a series.
//!
//! Invariant: [`prune`] deletes a whole backup only after it has read `keep` newer whole ones of the
//! same cluster in full, and found them intact. The backups of one day displace at most one earlier day.
//!
//! A backup is *whole* if it is neither torn nor incomplete (see `flaws`).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use coterie_base::SmallSet;

use super::catalog::{self, BackupState, Stored};
use super::flaws::Flaws;
use super::lineage::{Lineage, Relation};
use super::manifest::{CHECKPOINT, DataFile, MANIFEST, Manifest, Source, TEMPORARY};
use super::reader::Backup;
use super::writer::is_locked;

const DAY: Duration = Duration::from_hours(24);

/// What [`prune`] deleted, and what it left for an operator.
#[derive(Debug, Default)]
pub struct Pruned {
    pub deleted: u64,
    /// Backups that did not count as one of those to keep, and why.
    pub damaged: Vec<(PathBuf, anyhow::Error)>,
    /// Backups that are not known to be from this cluster.
    pub foreign: u64,
    /// Deletions that failed.
    pub failures: Vec<anyhow::Error>,
}

/// The backups of one kind that are kept, counted from the newest: the last `keep`, and the last one of each of
/// `keep` days. Without the days, a job that is repeated would replace all history with copies of one night.
struct Quota {
    keep: usize,
    kept: usize,
    days: SmallSet<u64>,
}

impl Quota {
    fn wants(&self, day: u64) -> bool {
        self.kept < self.keep || (self.days.len() < self.keep && !self.days.contains(&day))
    }

    fn add(&mut self, day: u64) {
        self.kept += 1;
        self.days.insert(day);
    }
}

/// Deletes the cluster's abandoned backups, and those for which the [`Quota`] of whole backups has no room.
///
/// Backups that are not whole have a second quota, and empty ones a third, so neither displaces anything better.
/// Backups that may be from another cluster stay: a new, empty cluster must not displace those of a
/// lost one. A damaged backup stays until it is that old, because a read error may be temporary.
pub fn prune(root: &Path, source: &Source, keep: u32) -> anyhow::Result<Pruned> {
    let backups = catalog::members(root)?;
    let is_ours = ownership(source, &backups);
    let quota = || Quota { keep: keep as usize, kept: 0, days: SmallSet::new() };
    let (mut pruned, mut whole, mut flawed, mut empty) =
        (Pruned::default(), quota(), quota(), quota());
    for stored in backups.into_iter().rev() {
        let wanted = match stored.state {
            BackupState::Unreadable(error) => {
                pruned.damaged.push((stored.dir, error));
                continue;
            }
            _ if !is_ours(&stored) => {
                pruned.foreign += 1;
                continue;
            }
            BackupState::Unfinished(_) => None,
            BackupState::Finished(ref manifest) => {
                let day = day_of(&stored, manifest);
                // Once the quota of whole backups has no room for this day, flawed and empty ones of that age go too.
                let is_recent = whole.wants(day);
                let own = match (manifest.totals.entries(), Flaws::of(manifest).is_whole()) {
                    (0, _) => &mut empty,
                    (_, false) => &mut flawed,
                    (_, true) => &mut whole,
                };
                (is_recent && own.wants(day)).then_some((own, day))
            }
        };
        match wanted {
            Some((quota, day)) => match verify(&stored.dir) {
                Ok(()) => quota.add(day),
                Err(error) => pruned.damaged.push((stored.dir, error)),
            },
            None => match delete_unless_running(&stored) {
                Ok(deleted) => pruned.deleted += u64::from(deleted),
                Err(error) => pruned.failures.push(error),
            },
        }
    }
    Ok(pruned)
}

/// The UTC day of a backup. Names ascend, so a clock that was once ahead leaves all later names in the future.
fn day_of(stored: &Stored, manifest: &Manifest) -> u64 {
    let named = stored.time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    named.unwrap_or(Duration::MAX).min(Duration::from_millis(manifest.began_ms)).as_secs()
        / DAY.as_secs()
}

/// Deletes the cluster's unfinished backups that no process is writing.
pub(super) fn delete_abandoned(root: &Path, source: &Source) -> anyhow::Result<()> {
    let backups = catalog::members(root)?;
    let is_ours = ownership(source, &backups);
    let unfinished = backups.iter().filter(|it| matches!(it.state, BackupState::Unfinished(_)));
    unfinished.filter(|it| is_ours(it)).try_for_each(|it| delete_unless_running(it).map(drop))
}

/// The backups in `root` that have these names. Fails if one of the names is not a backup.
pub fn named(root: &Path, names: &[String]) -> anyhow::Result<Vec<Stored>> {
    let mut backups = catalog::list(root)?;
    names.iter().try_for_each(|name| position(root, &backups, name).map(drop))?;
    backups.retain(|stored| names.contains(&stored.name));
    Ok(backups)
}

/// The backups of the series that are older than the one called `name`. Fails unless that is intact.
pub fn older_than(root: &Path, name: &str) -> anyhow::Result<Vec<Stored>> {
    let mut backups = catalog::members(root)?;
    let at = position(root, &backups, name)?;
    verify(&backups[at].dir).context("the backup to keep is not intact, so nothing was deleted")?;
    backups.truncate(at);
    // An unreadable directory may belong to another program, or to a later release.
    backups.retain(|stored| !matches!(stored.state, BackupState::Unreadable(_)));
    // A salvage may be the only copy of a lost cluster's last writes.
    backups.retain(|stored| !stored.is_salvage());
    Ok(backups)
}

/// Deletes a backup of any cluster, unless its directory also holds other files.
pub fn delete(stored: &Stored) -> anyhow::Result<()> {
    let dir = &stored.dir;
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        ensure!(
            DataFile::is_name(&name) || [MANIFEST, CHECKPOINT, TEMPORARY].contains(&&*name),
            "cannot delete {}: it contains {name:?}, which is not part of a backup",
            dir.display()
        );
    }
    ensure!(delete_unless_running(stored)?, "cannot delete {}: it is being written", dir.display());
    Ok(())
}

/// A test of whether one of `backups` was certainly made from `source`, by the same command.
fn ownership(source: &Source, backups: &[Stored]) -> impl Fn(&Stored) -> bool + use<> {
    let cluster = Lineage::of(source).with(backups.iter().filter_map(Stored::source));
    let method = source.method;
    move |stored| {
        let is_ours = |it: &Source| it.method == method && cluster.relation(it) == Relation::Same;
        stored.source().is_some_and(is_ours)
    }
}

fn position(root: &Path, backups: &[Stored], name: &str) -> anyhow::Result<usize> {
    backups.iter().position(|stored| stored.name == name).with_context(|| {
        let root = root.display();
        format!(
            "{root} has no backup named `{name}`, so nothing was deleted; --list shows the names"
        )
    })
}

fn verify(dir: &Path) -> anyhow::Result<()> {
    Backup::open(dir)?.entries().try_for_each(|entry| entry.map(drop))
}

/// Returns whether the backup was deleted. Its manifest goes last, so that the next run still
/// recognizes the backup if this one is killed.
fn delete_unless_running(stored: &Stored) -> anyhow::Result<bool> {
    let dir = &stored.dir;
    let delete = || -> io::Result<bool> {
        // If no writer has the lock, `is_locked` takes it, and it is held until the deletion ends.
        let lock = File::open(dir)?;
        // Another process may have finished it since it was listed.
        let has_finished =
            || matches!(stored.state, BackupState::Unfinished(_)) && dir.join(MANIFEST).exists();
        if is_locked(&lock) || has_finished() {
            return Ok(false);
        }
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let is_data = entry.file_name().to_str().is_some_and(DataFile::is_name);
            if is_data && !entry.file_type()?.is_dir() {
                fs::remove_file(entry.path())?;
            }
        }
        fs::remove_dir_all(dir).map(|()| true)
    };
    delete().with_context(|| format!("cannot delete {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::backup::format_tests::{entries, source};
    use crate::backup::manifest::{self, Incomplete};
    use crate::backup::series::tests::{finish, interrupt, old_source, start};
    use crate::backup::writer::Writer;

    const DATA: &str = "data-000001.bin";

    fn dirs(backups: Vec<Stored>) -> Vec<PathBuf> {
        backups.into_iter().map(|stored| stored.dir).collect()
    }

    fn name(dir: &Path) -> String {
        dir.file_name().unwrap().to_str().unwrap().to_owned()
    }

    fn flip_last_bit(path: &Path) {
        let mut bytes = fs::read(path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    }

    #[derive(Clone, Copy, Debug)]
    enum Kind {
        Whole,
        Torn,
        Incomplete,
        Empty,
    }

    /// Takes a backup on a day of January 2026, with `--keep 3`, and returns the days of those that are left.
    fn night(root: &Path, day: u64, attempt: u64, kind: Kind) -> Vec<u64> {
        let dir = root.join(format!("202601{day:02}T02{attempt:02}00Z"));
        let mut writer = Writer::create(&dir, source("a")).unwrap();
        if !matches!(kind, Kind::Empty) {
            writer.add(&entries(1, 10)[0]).unwrap();
        }
        let mut manifest = writer.finish(Incomplete::default()).unwrap();
        manifest.began_ms = 1_767_225_600_000 + (day - 1) * 86_400_000 + attempt;
        match kind {
            Kind::Torn => manifest.changed_groups.push("busy".to_owned()),
            Kind::Incomplete => manifest.incomplete.minority.push(0),
            Kind::Whole | Kind::Empty => {}
        }
        manifest::store(&dir, MANIFEST, &manifest).unwrap();
        prune(root, &source("a"), 3).unwrap();
        catalog::list(root).unwrap().iter().map(|it| it.name[6..8].parse().unwrap()).collect()
    }

    #[test]
    fn a_night_of_retries_costs_at_most_one_older_backup() {
        for (earlier, tonight, left) in [
            (Kind::Whole, Kind::Whole, &[2, 3, 4, 4, 4][..]),
            (Kind::Torn, Kind::Torn, &[2, 3, 4, 4, 4]),
            (Kind::Whole, Kind::Torn, &[1, 2, 3, 4, 4, 4]),
            (Kind::Whole, Kind::Incomplete, &[1, 2, 3, 4, 4, 4]),
            (Kind::Whole, Kind::Empty, &[1, 2, 3, 4, 4, 4]),
            (Kind::Torn, Kind::Empty, &[1, 2, 3, 4, 4, 4]),
        ] {
            let root = tempfile::tempdir().unwrap();
            (1..=3).for_each(|day| drop(night(root.path(), day, 0, earlier)));
            (0..9).for_each(|attempt| drop(night(root.path(), 4, attempt, tonight)));
            assert_eq!(night(root.path(), 4, 9, tonight), left, "{earlier:?} {tonight:?}");
        }
    }

    #[test]
    fn torn_backups_are_bounded_and_leave_once_whole_ones_have_replaced_them() {
        let root = tempfile::tempdir().unwrap();
        let nights = |days: std::ops::RangeInclusive<u64>, kind| {
            days.fold(Vec::new(), |_, day| night(root.path(), day, 0, kind))
        };
        assert_eq!(nights(1..=4, Kind::Whole), [2, 3, 4]);
        assert_eq!(nights(5..=14, Kind::Torn), [2, 3, 4, 12, 13, 14]);
        assert_eq!(nights(15..=16, Kind::Whole), [4, 12, 13, 14, 15, 16]);
        assert_eq!(nights(17..=17, Kind::Whole), [15, 16, 17]);
    }

    #[test]
    fn pruning_spares_other_clusters_other_files_and_running_backups() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let unrelated = root.join("20000101T000000Z");
        fs::create_dir(&unrelated).unwrap();
        let (_old, abandoned) = (finish(root, source("a")), interrupt(root));
        let foreign = finish(root, source("b"));
        let running = start(root, source("a"));
        assert!(!abandoned.exists());
        let newest = [finish(root, source("a")), finish(root, source("a"))];
        let pruned = prune(root, &source("a"), 2).unwrap();
        assert_eq!((pruned.deleted, pruned.foreign), (1, 1));
        let kept = [[foreign, running.dir().to_owned()], newest].concat();
        assert_eq!(dirs(catalog::list(root).unwrap()), kept);
        assert!(unrelated.exists());
    }

    #[test]
    fn pruning_spares_a_backup_that_may_be_from_another_cluster() {
        let root = tempfile::tempdir().unwrap();
        let (old, live) = (finish(root.path(), old_source("c")), source("a"));
        finish(root.path(), live.clone());
        prune(root.path(), &Source { all_node_ids: None, ..live.clone() }, 1).unwrap();
        assert!(old.exists());
        let all_node_ids = Some(vec!["a".to_owned(), "c".to_owned()]);
        prune(root.path(), &Source { all_node_ids, ..live }, 1).unwrap();
        assert!(!old.exists());
    }

    #[test]
    fn no_kind_of_damage_displaces_an_intact_backup() {
        let damages: [fn(&Path); 6] = [
            |dir| fs::write(dir.join(DATA), "short").unwrap(),
            |dir| flip_last_bit(&dir.join(DATA)),
            |dir| fs::remove_file(dir.join(DATA)).unwrap(),
            |dir| flip_last_bit(&dir.join(MANIFEST)),
            |dir| fs::remove_file(dir.join(MANIFEST)).unwrap(),
            |dir| {
                let mut listed: Manifest = manifest::load(dir, MANIFEST).unwrap().unwrap();
                listed.files.clear();
                manifest::store(dir, MANIFEST, &listed).unwrap();
            },
        ];
        for damage in damages {
            let root = tempfile::tempdir().unwrap();
            let [oldest, kept @ ..] = [(); 4].map(|()| finish(root.path(), source("a")));
            damage(&kept[1]);
            let pruned = prune(root.path(), &source("a"), 2).unwrap();
            assert_matches!(&pruned.damaged[..], [(dir, _)] if *dir == kept[1], "{pruned:?}");
            assert_eq!(dirs(catalog::list(root.path()).unwrap()), kept);
            assert!(!oldest.exists());
        }
    }

    #[test]
    fn a_damaged_backup_is_deleted_once_enough_newer_ones_are_intact() {
        let root = tempfile::tempdir().unwrap();
        let [damaged, intact] = [(); 2].map(|()| finish(root.path(), source("a")));
        flip_last_bit(&damaged.join(DATA));
        prune(root.path(), &source("a"), 1).unwrap();
        assert_eq!(dirs(catalog::list(root.path()).unwrap()), [intact]);
    }

    #[test]
    fn a_backup_that_finished_after_it_was_listed_is_not_abandoned() {
        let root = tempfile::tempdir().unwrap();
        let dir = interrupt(root.path());
        let listed = catalog::list(root.path()).unwrap();
        fs::write(dir.join(MANIFEST), "{}").unwrap();
        assert!(!delete_unless_running(&listed[0]).unwrap() && dir.exists());
    }

    #[test]
    fn an_operator_does_not_delete_the_files_of_other_programs() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let foreign = root.join("20000101T000000Z");
        fs::create_dir(&foreign).unwrap();
        fs::write(foreign.join(MANIFEST), "{}").unwrap();
        let [old, new] = [(); 2].map(|()| finish(root, source("a")));
        fs::create_dir(old.join(".ssh")).unwrap();
        let older = older_than(root, &name(&new)).unwrap();
        assert!(delete(&older[0]).unwrap_err().to_string().contains(".ssh"));
        assert_eq!(dirs(older), std::slice::from_ref(&old));
        verify(&old).unwrap();
    }

    #[test]
    fn an_operator_deletes_only_backups_and_only_before_an_intact_one() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let [old, new, damaged] = ["a", "b", "b"].map(|id| finish(root, source(id)));
        flip_last_bit(&damaged.join(DATA));
        assert!(older_than(root, &name(&damaged)).is_err());
        assert_eq!(dirs(older_than(root, &name(&new)).unwrap()), std::slice::from_ref(&old));

        fs::create_dir(root.join("site")).unwrap();
        fs::write(root.join("site").join(MANIFEST), "{}").unwrap();
        for other in ["site", "..", ".", ""] {
            assert!(named(root, &[name(&old), other.to_owned()]).is_err(), "{other}");
        }
        let running = start(root, source("b"));
        let chosen = named(root, &[name(&old), name(running.dir())]).unwrap();
        assert!(delete(&chosen[0]).is_ok() && !old.exists());
        assert!(delete(&chosen[1]).is_err() && running.dir().exists());
    }
}
