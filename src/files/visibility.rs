//! Who may read newly created files. The data of a secured cluster is for its owner only.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The permissions that new files and directories are created with. Existing directories keep theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// Whatever the umask allows.
    Umask,
    /// Mode 0600 for files and 0700 for directories.
    Owner,
}

impl Visibility {
    pub(crate) fn owner_if(is_secured: bool) -> Self {
        if is_secured { Self::Owner } else { Self::Umask }
    }

    /// Creates a directory and its missing parents.
    pub(crate) fn create_dir_all(self, path: &Path) -> io::Result<()> {
        let mode = match self {
            Self::Umask => 0o777,
            Self::Owner => 0o700,
        };
        DirBuilder::new().recursive(true).mode(mode).create(path)
    }

    /// Creates an empty file, in place of any that has its name.
    pub(crate) fn create_file(self, path: &Path) -> io::Result<File> {
        match self {
            Self::Umask => File::create(path),
            Self::Owner => {
                // A leftover file would keep its mode, and another user may already have it open.
                let _ = fs::remove_file(path);
                File::options().write(true).create_new(true).mode(0o600).open(path)
            }
        }
    }
}
