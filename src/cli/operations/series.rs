//! The parts of `backup` and `restore` that work on a series: choosing, listing and deleting backups.

use std::path::Path;

use coterie_node::backup::catalog::{BackupState, Stored};
use coterie_node::backup::flaws::Flaws;
use coterie_node::backup::lineage::Relation;
use coterie_node::backup::{Backup, Source, catalog, retention, series};
use serde::Serialize;

use super::backup_summary::Summary;
use crate::support::term::Output;
use crate::support::{exit, term};

/// What to do with a series whose newest backup may be the wrong choice.
#[derive(Clone, Copy)]
pub(crate) enum IfUnsure {
    Warn,
    Refuse,
}

impl IfUnsure {
    fn apply(self, doubt: Option<String>) -> anyhow::Result<()> {
        match (doubt, self) {
            (Some(doubt), Self::Refuse) => anyhow::bail!("{doubt}. Name the one that you want"),
            (Some(doubt), Self::Warn) => term::note(format_args!("warning: {doubt}")),
            (None, _) => {}
        }
        Ok(())
    }
}

#[derive(Serialize)]
struct Row<'a> {
    name: &'a str,
    state: &'static str,
    /// Compared with the cluster of the newest finished backup.
    cluster: Relation,
    backup: Option<Summary<'a>>,
}

/// Opens the backup in `dir`, or the newest finished one if `dir` is a series.
pub(crate) fn open(dir: &Path, if_unsure: IfUnsure) -> anyhow::Result<Backup> {
    let error = match Backup::open(dir) {
        Ok(backup) => return Ok(backup),
        Err(error) => error,
    };
    let mut finished = catalog::members(dir)?;
    finished.retain(Stored::may_be_finished);
    let Some((newest, older)) = finished.split_last() else { return Err(error) };
    // The newest backup is in doubt if a salvage, or a backup with a name of its own, may have writes that it lacks.
    if_unsure.apply(series::passed_over(dir, newest)?)?;
    term::note(format_args!("using the newest backup, {}", newest.dir.display()));
    for older in older.iter().rev() {
        let flaw = older.manifest().and_then(|it| Flaws::of(it).label());
        let flaw = flaw.map_or_default(|label| format!(" ({label})"));
        term::note(format_args!("  older: {}{flaw}", older.dir.display()));
    }
    // After a disaster, a scheduled job may already have backed up the new, empty cluster.
    if_unsure.apply(series::other_cluster(&finished).or_else(|| series::emptied(&finished)))?;
    Backup::open(&newest.dir)
}

/// Applies `--keep` after the backup in `newest` was taken from `source`. Fails unless that backup
/// can be read back.
pub(crate) fn prune(root: &Path, newest: &Path, source: &Source, keep: u32) -> anyhow::Result<()> {
    let warn = |text: &dyn std::fmt::Display| term::note(format_args!("warning: {text:#}"));
    let pruned = retention::prune(root, source, keep)?;
    if pruned.deleted > 0 {
        term::note(format_args!("deleted {}", term::count(pruned.deleted, "old backup")));
    }
    for failure in &pruned.failures {
        warn(failure);
    }
    for (dir, error) in &pruned.damaged {
        let (name, cause) = (dir.display(), error.root_cause());
        anyhow::ensure!(dir != newest, "the new backup {name} cannot be read back: {cause}");
        warn(&format!("{name} does not count toward --keep, and --delete removes it: {cause}"));
    }
    if pruned.foreign > 0 {
        warn(&format!(
            "kept {} that may be from another cluster; see --list and --delete-before",
            term::count(pruned.foreign, "backup")
        ));
    }
    Ok(())
}

/// `backup --list`.
pub(crate) fn list(root: &Path, output: Output) -> anyhow::Result<()> {
    let backups = catalog::list(root)?;
    anyhow::ensure!(!backups.is_empty(), "no subdirectory of {} holds a backup", root.display());
    let newest = series::newest_cluster(&backups);
    let rows = backups.iter().map(|stored| Row {
        name: &stored.name,
        state: match stored.state {
            BackupState::Finished(_) => "finished",
            BackupState::Unfinished(_) => "unfinished",
            BackupState::Unreadable(_) => "unreadable",
        },
        cluster: match (&newest, stored.source()) {
            (Some(newest), Some(source)) => newest.relation(source),
            _ => Relation::Unknown,
        },
        backup: stored.manifest().map(Summary::of),
    });
    let rows: Vec<Row> = rows.collect();
    if output == Output::Json {
        return term::json(&serde_json::json!({ "backups": rows }));
    }
    let mut table =
        term::table(&["NAME", "STATE", "KEYS", "REGISTERS", "STORED BYTES", "CLUSTER", "WHOLE"]);
    for (row, stored) in rows.iter().zip(&backups) {
        let sizes = stored
            .manifest()
            .map(|it| [it.totals.keys, it.totals.registers, it.stored_bytes()].map(term::grouped));
        let [keys, registers, bytes] = sizes.unwrap_or_else(|| ["-"; 3].map(String::from));
        let cluster = match row.cluster {
            Relation::Same => "same as newest",
            Relation::Other => "other",
            Relation::Unknown => "unknown",
        };
        let whole = match &stored.state {
            BackupState::Finished(manifest) => Flaws::of(manifest).label().unwrap_or("yes"),
            BackupState::Unfinished(_) | BackupState::Unreadable(_) => "-",
        };
        table.add_row([row.name, row.state, &keys, &registers, &bytes, cluster, whole]);
    }
    Ok(term::line(table.trim_fmt())?)
}

/// `backup --delete` and `--delete-before`.
pub(crate) fn delete(backups: &[Stored], output: Output) -> anyhow::Result<()> {
    let mut deleted: Vec<&str> = Vec::new();
    for stored in backups {
        retention::delete(stored)?;
        deleted.push(&stored.name);
        if output == Output::Text {
            term::note(format_args!("deleted {}", stored.dir.display()));
        }
    }
    exit::told(match output {
        Output::Json => term::json(&serde_json::json!({ "deleted": deleted })),
        Output::Text => {
            let count = term::count(deleted.len() as u64, "backup");
            term::line(format_args!("deleted {count}")).map_err(Into::into)
        }
    })
}
