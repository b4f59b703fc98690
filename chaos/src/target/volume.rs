//! A small volume for one node: a tmpfs in a private mount namespace.
//!
//! A helper process keeps the namespace alive while the node is down. The node enters it with
//! `nsenter`, and the harness reaches its files through `/proc/PID/root`. The helper exits when its
//! standard input closes, so no mount outlives the harness.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, bail};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::command::{run, words};

/// Mounts `$1` MiB at `$2`, reports success with one byte, and waits.
const HELPER: &str = r#"mount -t tmpfs -o "size=$1m" none "$2" && echo && exec cat"#;
/// Stands for the data of another program on the same volume.
const FOREIGN_FILE: &str = "another-program";

/// A mounted volume. It disappears once this is dropped and its node has exited.
#[derive(Debug)]
pub struct Volume {
    _helper: Child,
    /// The mount point, inside the namespace.
    directory: PathBuf,
    /// The same directory, for processes outside the namespace.
    outside: PathBuf,
    size_mib: u32,
    enter: Vec<String>,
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
        let (create, join): (&[&str], &[&str]) = if as_user {
            (&["--user", "--map-root-user"], &["--user", "--preserve-credentials"])
        } else {
            (&[], &[])
        };
        let mut command = Command::new("unshare");
        command.args(create).args(["--mount", "sh", "-c", HELPER, "sh", &size_mib.to_string()]);
        command.arg(directory).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let helper = command.kill_on_drop(true).process_group(0).spawn();
        let mut helper = helper.context("cannot run `unshare`")?;
        let id = helper.id().context("`unshare` has no process ID")?.to_string();
        if helper.stdout.as_mut().context("`unshare` has no output")?.read_u8().await.is_err() {
            bail!("{}", String::from_utf8_lossy(&helper.wait_with_output().await?.stderr).trim());
        }
        let enter = [&["nsenter", "--target", &id, "--mount"], join].concat();
        Ok(Self {
            _helper: helper,
            directory: directory.to_owned(),
            outside: Path::new("/proc").join(&id).join("root").join(directory.strip_prefix("/")?),
            size_mib,
            enter: enter.into_iter().map(str::to_owned).collect(),
        })
    }

    /// The words that run the command after them inside the namespace.
    pub fn enter(&self) -> &[String] {
        &self.enter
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
        run(&words(&self.enter, &mount)).await.map(drop)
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
    #[ignore = "soak: needs a private mount namespace"]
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
