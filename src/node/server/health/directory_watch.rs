//! Stops a node whose data directory is no longer the one that it opened.
//!
//! Open files stay writable after they are deleted, moved or hidden by a mount. Without this check,
//! the node would acknowledge writes that its next start cannot find.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::server::lifecycle::ending::Ending;

/// A check takes a few system calls, all answered from the kernel's caches.
const CHECK_EVERY: Duration = Duration::from_millis(250);
const IDENTITY: &str = "IDENTITY";
const ENGINE: &str = "engine";
/// What a running node never replaces, with parents first.
const FIXED: [&str; 4] = [IDENTITY, "MARK", ENGINE, "engine/keyspaces"];

/// Checks the directory on its own thread until it is stopped or dropped.
pub(crate) struct DirectoryWatch {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

/// The files that the node opened.
struct Directory {
    path: PathBuf,
    fixed: Vec<WatchedPath>,
    /// The newest journal that was seen, and its number.
    journal: (u64, WatchedPath),
    /// Holding the fixed entries open keeps their inode numbers from changing or being reused.
    _open: Vec<File>,
}

/// A path, and the device and inode numbers that it had.
struct WatchedPath {
    path: PathBuf,
    id: (u64, u64),
}

/// What happened to a file or directory.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Lost {
    #[error("{0} was deleted or moved")]
    Missing(PathBuf),
    #[error("{0} was replaced, or its file system was unmounted or mounted over")]
    Replaced(PathBuf),
}

impl DirectoryWatch {
    /// Call it after the store has opened `path`. A loss fails the node through `ending`.
    pub(crate) fn start(path: &Path, ending: Ending) -> io::Result<Self> {
        let mut directory = Directory::open(path)?;
        let (stop, stopped) = channel();
        let thread = std::thread::Builder::new().name("directory".into()).spawn(move || {
            while stopped.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                if let Err(lost) = directory.check() {
                    return report(&lost, &ending);
                }
            }
            // The store can fail on a lost directory before a check finds it, and names no cause.
            if ending.has_failed()
                && let Err(lost) = directory.check()
            {
                report(&lost, &ending);
            }
        })?;
        Ok(Self { stop, thread })
    }

    /// Waits for the last check, which may wait for the disk.
    pub(crate) fn stop(self) {
        drop(self.stop);
        let _ = self.thread.join();
    }
}

impl Directory {
    fn open(path: &Path) -> io::Result<Self> {
        // Symbolic links stay in the path, because the next start follows them again.
        let path = std::path::absolute(path)?;
        let paths = [path.clone()].into_iter().chain(FIXED.map(|name| path.join(name)));
        let open = paths.clone().map(File::open).collect::<io::Result<_>>()?;
        let fixed = paths.map(WatchedPath::at).collect::<io::Result<_>>()?;
        let journal = newest_journal(&path)?;
        Ok(Self { path, fixed, journal, _open: open })
    }

    fn check(&mut self) -> Result<(), Lost> {
        self.fixed.iter().try_for_each(WatchedPath::check)?;
        // The engine deletes a journal only after it has created the next one. So a journal that is
        // gone before the listing has a successor in it.
        let known = self.journal.1.check();
        match newest_journal(&self.path) {
            Ok(newest) if newest.0 > self.journal.0 => {
                self.journal = newest;
                Ok(())
            }
            Err(error) if !is_gone(&error) => Ok(()),
            Ok(_) | Err(_) => known,
        }
    }
}

impl WatchedPath {
    fn at(path: PathBuf) -> io::Result<Self> {
        Ok(Self { id: id_of(&path)?, path })
    }

    fn check(&self) -> Result<(), Lost> {
        match id_of(&self.path) {
            Ok(id) if id != self.id => Err(Lost::Replaced(self.path.clone())),
            Err(error) if is_gone(&error) => Err(Lost::Missing(self.path.clone())),
            // Other errors prove nothing. The store reports a disk that fails.
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

fn report(lost: &Lost, ending: &Ending) {
    let reason = format!(
        "the data directory is no longer intact: {lost} while the node was running. Put it back \
         and restart the node, or start the node with an empty directory to rebuild it from the \
         other replicas"
    );
    if ending.has_failed() {
        tracing::error!("{reason}");
    } else {
        ending.fail(reason);
    }
}

fn id_of(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::metadata(path).map(|found| (found.dev(), found.ino()))
}

fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle
    )
}

/// The active journal, which has the highest number.
fn newest_journal(directory: &Path) -> io::Result<(u64, WatchedPath)> {
    let mut newest = None;
    for entry in std::fs::read_dir(directory.join(ENGINE))? {
        let path = entry?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jnl"));
        newest = newest.max(number.and_then(|it| it.parse::<u64>().ok()).map(|it| (it, path)));
    }
    let (number, path) = newest.ok_or(ErrorKind::NotFound)?;
    // A journal that was listed and is already gone may have been rotated: the next check decides.
    let entry = WatchedPath::at(path).map_err(io::Error::other)?;
    Ok((number, entry))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs::{create_dir_all, remove_dir_all, remove_file, rename, write};

    use super::*;

    fn create(path: &Path) {
        create_dir_all(path.join("engine/keyspaces")).unwrap();
        for file in [IDENTITY, "MARK", "engine/8.jnl", "engine/9.jnl"] {
            write(path.join(file), "").unwrap();
        }
    }

    fn watched() -> (tempfile::TempDir, PathBuf, Directory) {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        create(&path);
        let mut directory = Directory::open(&path).unwrap();
        assert_eq!(directory.check(), Ok(()));
        (parent, path, directory)
    }

    #[test]
    fn each_part_is_missed_when_it_is_moved_and_told_from_a_copy() {
        let parts = FIXED.into_iter().chain(["engine/9.jnl"]).map(|name| format!("data/{name}"));
        for part in parts.chain(["data".to_owned()]) {
            let (parent, _, mut directory) = watched();
            let (part, copy) = (parent.path().join(&part), parent.path().join("copy").join(&part));
            create(&parent.path().join("copy/data"));
            rename(&part, parent.path().join("moved")).unwrap();
            assert_eq!(directory.check(), Err(Lost::Missing(part.clone())));
            rename(copy, &part).unwrap();
            assert_eq!(directory.check(), Err(Lost::Replaced(part)));
        }
    }

    #[test]
    fn a_directory_that_is_deleted_and_created_again_is_noticed() {
        let (_parent, path, mut directory) = watched();
        remove_dir_all(&path).unwrap();
        create(&path);
        assert_matches!(directory.check(), Err(Lost::Replaced(_)));
    }

    #[test]
    fn journals_may_rotate_and_the_newest_one_is_watched() {
        let (_parent, path, mut directory) = watched();
        let journal = |number: u64| path.join(format!("engine/{number}.jnl"));
        remove_file(journal(8)).unwrap();
        assert_eq!(directory.check(), Ok(()));
        write(journal(10), "").unwrap();
        remove_file(journal(9)).unwrap();
        assert_eq!(directory.check(), Ok(()));
        write(journal(11), "").unwrap();
        assert_eq!(directory.check(), Ok(()));
        remove_file(journal(11)).unwrap();
        assert_eq!(directory.check(), Err(Lost::Missing(journal(11))));
        remove_file(journal(10)).unwrap();
        assert_eq!(directory.check(), Err(Lost::Missing(journal(11))));
    }
}
