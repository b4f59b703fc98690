//! Reads secret files, and writes them atomically for their owner only.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use coterie_base::SmallMap;
use coterie_base::files::{AtomicFile, DirectorySync, Staged, parent, private, sync_parent};

use super::error::{Error, Result};

/// Far more than any CA bundle or access file. It keeps a wrong path from exhausting memory.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Files to write together. All are written in full before the first replaces its predecessor.
#[derive(Default)]
pub struct Batch(Vec<(PathBuf, String)>);

pub fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(failed("read", path))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Error::new("the file is larger than 16 MiB").in_file(path));
    }
    Ok(bytes)
}

/// Reads and parses a file. An error names the file.
pub fn parse<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
    parse(&read(path)?).map_err(|error| error.in_file(path))
}

/// The text of a file, without a byte order mark.
pub fn text(bytes: &[u8]) -> Result<&str> {
    let text = str::from_utf8(bytes).map_err(|_| Error::new("the file is not UTF-8 text"))?;
    Ok(text.trim_start_matches('\u{feff}'))
}

pub fn create_directory(path: &Path) -> Result<()> {
    private::create_dir_all(path).map_err(failed("create", path))
}

pub fn failed<'a>(verb: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Error + 'a {
    move |error| Error::new(format!("cannot {verb} {}: {error}", path.display()))
}

impl Batch {
    pub fn add(&mut self, path: PathBuf, text: String) {
        self.0.push((path, text));
    }

    /// The first of the files that exists already.
    pub fn existing(&self) -> Option<&Path> {
        self.0.iter().map(|(path, _)| path.as_path()).find(|path| path.symlink_metadata().is_ok())
    }

    /// Creates or replaces the files, in the order in which they were added.
    pub fn commit(self) -> Result<()> {
        let mut staged = Vec::new();
        for (path, text) in self.0 {
            // A symbolic link keeps pointing at the file.
            let path = path.canonicalize().unwrap_or(path);
            create_directory(parent(&path))?;
            let file = stage(&path, &text).map_err(failed("write", &path))?;
            staged.push((file, path));
        }
        // No sync comes between the renames, because a key is of no use without its certificate.
        let mut by_directory = SmallMap::new();
        for (file, path) in staged {
            file.rename(&path).map_err(failed("write", &path))?;
            by_directory.insert(parent(&path).to_owned(), path);
        }
        by_directory.values().try_for_each(|path| sync_name(path))
    }
}

/// Renames a file durably, within its directory.
pub fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(failed("rename", from))?;
    sync_name(to)
}

fn sync_name(path: &Path) -> Result<()> {
    sync_parent(path, DirectorySync::Required).map_err(failed("sync", parent(path)))
}

fn stage(path: &Path, text: &str) -> io::Result<Staged> {
    let temporary = parent(path).join(format!(".tmp{:x}", rand::random::<u64>()));
    let mut new = AtomicFile::create(temporary)?;
    // The node must still be able to read what root has updated. Only root may give files away.
    let owner = fs::metadata(path).or_else(|_| fs::metadata(parent(path)))?;
    let _ = fchown(&new.file, Some(owner.uid()), Some(owner.gid()));
    new.file.write_all(text.as_bytes())?;
    new.sync()
}
