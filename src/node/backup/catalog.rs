//! Lists the backups in a directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;
use coterie_base::ColdSort as _;

use super::manifest::{self, CHECKPOINT, DataFile, MANIFEST, Manifest, Method, Source};

/// A backup in a subdirectory. Its data files have not been checked.
pub struct Stored {
    pub dir: PathBuf,
    pub name: String,
    /// The time that its name stands for. `None` if it is not part of the series.
    pub time: Option<SystemTime>,
    pub state: BackupState,
}

/// What the documents of a backup say.
pub enum BackupState {
    Finished(Manifest),
    Unfinished(Manifest),
    /// The manifest or checkpoint is missing, damaged or of a newer format.
    Unreadable(anyhow::Error),
}

impl Stored {
    pub fn manifest(&self) -> Option<&Manifest> {
        match &self.state {
            BackupState::Finished(manifest) | BackupState::Unfinished(manifest) => Some(manifest),
            BackupState::Unreadable(_) => None,
        }
    }

    pub fn source(&self) -> Option<&Source> {
        self.manifest().map(|manifest| &manifest.source)
    }

    pub(super) fn began_ms(&self) -> Option<u64> {
        self.manifest().map(|manifest| manifest.began_ms)
    }

    pub(super) fn is_salvage(&self) -> bool {
        self.source().is_some_and(|source| source.method == Method::Salvage)
    }

    /// Whether it was finished, even if its manifest has been damaged since.
    pub fn may_be_finished(&self) -> bool {
        self.dir.join(MANIFEST).exists() || !self.dir.join(CHECKPOINT).exists()
    }

    /// Returns `None` if `dir` is not a backup.
    fn read(dir: PathBuf, name: String) -> Option<Self> {
        let state = match manifest::load(&dir, MANIFEST).transpose() {
            Some(loaded) => loaded.map(BackupState::Finished),
            None => match manifest::load(&dir, CHECKPOINT).transpose() {
                Some(loaded) => loaded.map(BackupState::Unfinished),
                None if has_data(&dir) => Err(anyhow::anyhow!("{MANIFEST} is missing")),
                None => return None,
            },
        };
        let time = time_of(&name);
        // Other programs have files named manifest.json too.
        let is_backup = state.is_ok() || time.is_some() || has_data(&dir);
        is_backup.then(|| Self {
            dir,
            name,
            time,
            state: state.unwrap_or_else(BackupState::Unreadable),
        })
    }
}

/// The backups of the series in `root`, oldest first.
pub fn members(root: &Path) -> anyhow::Result<Vec<Stored>> {
    Ok(list(root)?.into_iter().filter(|stored| stored.time.is_some()).collect())
}

/// Every backup in a subdirectory of `root`, oldest first. The series is in the order of its names.
pub fn list(root: &Path) -> anyhow::Result<Vec<Stored>> {
    let unreadable = || format!("cannot read {}", root.display());
    let mut found: Vec<Stored> = Vec::new();
    if root.is_dir() {
        for entry in fs::read_dir(root).with_context(unreadable)? {
            let entry = entry.with_context(unreadable)?;
            if let Ok(name) = entry.file_name().into_string()
                && entry.file_type().with_context(unreadable)?.is_dir()
            {
                found.extend(Stored::read(entry.path(), name));
            }
        }
    }
    found.cold_sort_by(|a, b| a.name.cmp(&b.name));
    let (mut sorted, named): (Vec<Stored>, Vec<Stored>) =
        found.into_iter().partition(|stored| stored.time.is_some());
    // The other backups have no time in their names, so the start times in the manifests place them in the series.
    for stored in named.into_iter().rev() {
        let is_older = |it: &Stored| it.began_ms().is_some() && it.began_ms() < stored.began_ms();
        let at = sorted.iter().rposition(is_older).map_or(0, |older| older + 1);
        sorted.insert(at, stored);
    }
    Ok(sorted)
}

fn has_data(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(DataFile::is_name))
}

fn time_of(name: &str) -> Option<SystemTime> {
    let mut text = (name.len() == 16 && name.is_ascii()).then(|| name.to_owned())?;
    for (at, separator) in [(13, ':'), (11, ':'), (6, '-'), (4, '-')] {
        text.insert(at, separator);
    }
    humantime::parse_rfc3339(&text).ok()
}
