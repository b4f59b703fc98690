//! A small volume for one node: a tmpfs in a private mount namespace.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::namespace::MountNamespace;

/// Stands for the data of another program on the same volume.
const FOREIGN_FILE: &str = "another-program";

/// A mounted volume. It disappears once this is dropped and its node has exited.
#[derive(Debug)]
pub struct Volume {
    namespace: MountNamespace,
    /// The mount point, inside the namespace.
    directory: PathBuf,
    /// The same directory, for processes outside the namespace.
    outside: PathBuf,
    size_mib: u32,
}

impl Volume {
    /// Mounts a volume over an existing directory with an absolute path.
    ///
    /// # Errors
    /// If the system does not allow it.
    pub async fn mount(directory: &Path, size_mib: u32) -> anyhow::Result<Self> {
        // Root avoids a user namespace if it can, because it could not read other users' files there.
        if let Ok(volume) = Self::mount_in(directory, size_mib, false).await {
            return Ok(volume);
        }
        Self::mount_in(directory, size_mib, true).await.context(
            "cannot mount a tmpfs in a private mount namespace; this requires util-linux, and \
             either root or unprivileged user namespaces (check with `unshare -Urm true`)",
        )
    }

    async fn mount_in(directory: &Path, size_mib: u32, as_user: bool) -> anyhow::Result<Self> {
        let namespace = MountNamespace::create(as_user).await?;
        let size = format!("size={size_mib}m");
        let mount = ["mount", "-t", "tmpfs", "-o", &size, "none", &directory.to_string_lossy()];
        namespace.run(&mount).await?;
        let outside = namespace.outside(directory);
        Ok(Self { namespace, directory: directory.to_owned(), outside, size_mib })
    }

    /// The words that run the command after them inside the namespace.
    pub fn enter(&self) -> &[String] {
        self.namespace.enter()
    }

    /// Writes a file until no byte is free. Returns its size.
    pub async fn take_last_byte(&self) -> anyhow::Result<u64> {
        let path = self.outside.join(FOREIGN_FILE);
        let written = tokio::task::spawn_blocking(move || write_until_full(&path)).await?;
        written.with_context(|| format!("cannot fill {}", self.directory.display()))
    }

    /// Removes the file that [`Volume::take_last_byte`] wrote.
    pub fn give_back(&self) -> anyhow::Result<()> {
        let removed = fs::remove_file(self.outside.join(FOREIGN_FILE));
        removed.context("cannot remove the file that fills the volume")
    }

    /// Makes the volume three times as large, which leaves room to rewrite all that it holds.
    pub async fn enlarge(&self) -> anyhow::Result<()> {
        let options = format!("remount,size={}m", 3 * self.size_mib);
        let directory = self.directory.to_string_lossy();
        // Otherwise `mount` repeats the old options, whose user ID is invalid in a user namespace.
        let mount = ["mount", "--options-mode=ignore", "-o", &options, &directory];
        self.namespace.run(&mount).await
    }
}

fn write_until_full(path: &Path) -> io::Result<u64> {
    let (mut file, chunk) = (File::create(path)?, vec![0; 1 << 20]);
    loop {
        match file.write_all(&chunk) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                return Ok(file.metadata()?.len());
            }
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "long soak: needs a private mount namespace"]
    async fn a_volume_is_private_fills_up_and_can_be_enlarged() {
        let directory = tempfile::tempdir().unwrap();
        let volume = Volume::mount(directory.path(), 2).await.unwrap();
        assert_eq!(volume.take_last_byte().await.unwrap(), 2 << 20);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        volume.give_back().unwrap();
        volume.enlarge().await.unwrap();
        assert_eq!(volume.take_last_byte().await.unwrap(), 6 << 20);
    }

    #[tokio::test]
    async fn a_volume_that_cannot_be_mounted_names_the_requirements() {
        let error = Volume::mount(Path::new("/no/such/directory"), 1).await.unwrap_err();
        assert!(error.to_string().contains("user namespaces"), "{error:#}");
    }
}
