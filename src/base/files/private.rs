//! Keeps files that hold users' data from the other users of the host.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// The permissions of the group and of others.
const NOT_OWNER: u32 = 0o077;

/// Makes every file that this process or its children create private, including the storage engine's.
pub fn set_umask() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}

/// Creates a directory and its missing parents. Existing directories keep their modes.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates an empty file, in place of any that has its name.
pub fn create_file(path: &Path) -> io::Result<File> {
    // A leftover file would keep its mode, and another user may already have it open.
    let _ = fs::remove_file(path);
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Makes `path` and everything below it private. Links below it are not followed.
///
/// It skips what this user may not change, such as the root of a Kubernetes volume, which belongs
/// to root and is writable through `fsGroup`.
pub fn restrict_tree(path: &Path) {
    let _ = restrict(path);
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
            restrict_tree(&entry.path());
        }
    }
}

fn restrict(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & NOT_OWNER == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !NOT_OWNER))
}
