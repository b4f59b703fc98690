//! The kinds of files in a data directory, and what can happen to them.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rand::RngExt as _;
use rand::rngs::StdRng;

/// Which writes a directory must still yield, whatever has happened to a kind of file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivors {
    All,
    /// Those in tables.
    Flushed,
    /// Those in the journal.
    Unflushed,
    /// Those in the journal, and those whose value is not separated.
    UnflushedOrSmall,
    None,
}

/// Some files of a data directory.
#[derive(Debug)]
pub struct Kind {
    /// A relative path. `*` stands for any text.
    pub pattern: &'static str,
    pub survivors: Survivors,
}

const fn kind(pattern: &'static str, survivors: Survivors) -> Kind {
    Kind { pattern, survivors }
}

/// The keyspaces are the engine's own (0), records (1), hints (2), metadata (3) and separated values (4).
pub const KINDS: [Kind; 28] = [
    kind("CLUSTER", Survivors::All),
    kind("FORMAT", Survivors::All),
    kind("GENERATION", Survivors::All),
    kind("IDENTITY", Survivors::All),
    kind("LOCK", Survivors::All),
    kind("MARK", Survivors::All),
    kind("engine/ballast", Survivors::All),
    kind("engine/lock", Survivors::All),
    kind("engine/version", Survivors::All),
    kind("engine/*.jnl", Survivors::Flushed),
    kind("engine/keyspaces/0/*", Survivors::All),
    kind("engine/keyspaces/1/current", Survivors::All),
    kind("engine/keyspaces/1/v*", Survivors::All),
    kind("engine/keyspaces/1/tables/*", Survivors::Unflushed),
    kind("engine/keyspaces/1/*", Survivors::Unflushed),
    kind("engine/keyspaces/2/*", Survivors::All),
    kind("engine/keyspaces/3/current", Survivors::All),
    kind("engine/keyspaces/3/v*", Survivors::All),
    kind("engine/keyspaces/3/tables/*", Survivors::All),
    kind("engine/keyspaces/3/*", Survivors::All),
    kind("engine/keyspaces/4/current", Survivors::All),
    kind("engine/keyspaces/4/v*", Survivors::All),
    kind("engine/keyspaces/4/tables/*", Survivors::All),
    kind("engine/keyspaces/4/blobs/*", Survivors::UnflushedOrSmall),
    kind("engine/keyspaces/4/*", Survivors::UnflushedOrSmall),
    kind("engine/keyspaces/*", Survivors::Unflushed),
    kind("engine/*", Survivors::None),
    kind(EVERYTHING, Survivors::None),
];

pub const EVERYTHING: &str = "*";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    Deleted,
    /// The largest file ends early.
    Truncated,
    /// Eight bytes of the largest file are wrong.
    Corrupt,
    /// The files of an older copy take the place of the present ones.
    Older,
    /// Files that only an older copy has are still there, as after two passes of rsync.
    LeftOver,
    /// An older copy is put back over the present files.
    Overwritten,
}

pub const HARMS: [Harm; 6] =
    [Harm::Deleted, Harm::Truncated, Harm::Corrupt, Harm::Older, Harm::LeftOver, Harm::Overwritten];

impl Kind {
    pub fn matches(&self, file: &Path) -> bool {
        let file = file.to_str().unwrap();
        match self.pattern.split_once('*') {
            Some((start, end)) => file.starts_with(start) && file.ends_with(end),
            None => file == self.pattern,
        }
    }

    fn files(&self, directory: &Path) -> Vec<PathBuf> {
        files(directory).into_iter().filter(|file| self.matches(file)).collect()
    }
}

impl Harm {
    /// Whether it changes anything that another case does not.
    pub fn applies(self, kind: &Kind, present: &Path, old: &Path) -> bool {
        let is_one_file = !kind.pattern.contains('*');
        let is_several_kinds = kind.survivors == Survivors::None || kind.pattern.ends_with("es/*");
        let differs =
            |file: &PathBuf| fs::read(present.join(file)).ok() != fs::read(old.join(file)).ok();
        match self {
            // An empty directory has no past.
            Self::Deleted => kind.pattern != EVERYTHING,
            Self::Truncated | Self::Corrupt => {
                !is_several_kinds
                    && kind.files(present).iter().any(|it| size(&present.join(it)) > 0)
            }
            Self::Older => kind.files(present).iter().any(differs),
            Self::LeftOver => kind.files(old).iter().any(|file| !present.join(file).exists()),
            Self::Overwritten => !is_one_file && kind.files(old).iter().any(differs),
        }
    }

    pub fn apply(self, kind: &Kind, directory: &Path, old: &Path, rng: &mut StdRng) {
        let present = kind.files(directory);
        if matches!(self, Self::Deleted | Self::Older) {
            present.iter().for_each(|file| fs::remove_file(directory.join(file)).unwrap());
        }
        match self {
            Self::Deleted => {}
            Self::Truncated | Self::Corrupt => {
                let paths = present.iter().map(|file| directory.join(file));
                let path = paths.max_by_key(|path| size(path)).unwrap();
                // The zeros at the end of a journal, the ballast and the mark mean nothing.
                let end = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap_or(0);
                let at = rng.random_range(0..=end) as u64;
                let file = fs::File::options().write(true).open(path).unwrap();
                match self {
                    Self::Truncated => file.set_len(at).unwrap(),
                    _ => file.write_all_at(b"XXXXXXXX", at).unwrap(),
                }
            }
            Self::Older | Self::Overwritten => copy(&kind.files(old), old, directory),
            Self::LeftOver => {
                let mut left = kind.files(old);
                left.retain(|file| !present.contains(file));
                copy(&left, old, directory);
            }
        }
    }
}

/// The relative paths of all files below a directory.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|file| name.join(file)));
        } else {
            found.push(name);
        }
    }
    found.sort();
    found
}

/// Copies files, and keeps the zeros at their ends sparse.
pub fn copy(files: &[PathBuf], from: &Path, to: &Path) {
    const BLOCK: [u8; 4096] = [0; 4096];
    for file in files {
        let source = fs::File::open(from.join(file)).unwrap();
        let target = to.join(file);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        let target = fs::File::create(target).unwrap();
        target.set_len(source.metadata().unwrap().len()).unwrap();
        let mut block = BLOCK;
        for at in (0..).step_by(BLOCK.len()) {
            let read = source.read_at(&mut block, at).unwrap();
            if read == 0 {
                break;
            }
            if block[..read] != BLOCK[..read] {
                target.write_all_at(&block[..read], at).unwrap();
            }
        }
    }
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).unwrap().len()
}
