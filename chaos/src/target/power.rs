//! A disk that can lose power: an ext4 image that holds the data directories of all nodes.
//!
//! A cut shuts the file system down without flushing, so the image keeps only what had been written
//! to it. Mounting it again replays the journal, as a boot does. All nodes share the file system, so
//! they lose power at the same instant.
//!
//! The mount is in a private namespace, and `mount -o loop` makes the kernel detach the loop device
//! with it. Both therefore go away however the harness ends.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::command::{run, run_with_input};
use super::namespace::MountNamespace;

/// Enough for a run of some minutes above the default `storage.min_free`. The image is sparse.
const BYTES_PER_NODE: u64 = 1 << 30;
/// Written just before a cut, and never synced.
const PROBE: &str = "unsynced";
const REQUIREMENTS: &str = "cannot set up a disk for power cuts; this requires root, loop devices, \
                            util-linux, mkfs.ext4 and a C compiler";

#[derive(Debug)]
pub struct PowerDisk {
    namespace: MountNamespace,
    image_path: PathBuf,
    /// Identifies the image that was created here, whatever its path names later.
    image: File,
    /// The mount point, inside the namespace.
    directory: PathBuf,
    /// The compiled `shut_down.c`.
    program: PathBuf,
}

impl PowerDisk {
    /// Creates and mounts a file system. `dir` is the run's directory, as an absolute path.
    pub async fn create(dir: &Path, nodes: usize) -> anyhow::Result<Self> {
        Self::try_create(dir, nodes).await.context(REQUIREMENTS)
    }

    async fn try_create(dir: &Path, nodes: usize) -> anyhow::Result<Self> {
        let program = dir.join("shut-down");
        let source = program.with_extension("c");
        fs::write(&source, include_str!("shut_down.c"))?;
        run(&["cc", "-o", &program.to_string_lossy(), &source.to_string_lossy()]).await?;

        let image_path = dir.join("disk.image");
        let image = File::create_new(&image_path)?;
        image.set_len(BYTES_PER_NODE * nodes as u64)?;
        run(&["mkfs.ext4", "-q", "-F", &image_path.to_string_lossy()]).await?;

        let directory = dir.join("disk");
        fs::create_dir(&directory)?;
        let namespace = MountNamespace::create(false).await?;
        let disk = Self { namespace, image_path, image, directory, program };
        disk.mount().await?;
        Ok(disk)
    }

    pub fn namespace(&self) -> &MountNamespace {
        &self.namespace
    }

    /// The mount point, inside the namespace.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Kills the processes with these IDs, and at once shuts the file system down. It refuses all further writes.
    ///
    /// # Errors
    /// If the directory is not on the image. Nothing is shut down then.
    pub async fn cut(&self, processes: &[u32]) -> anyhow::Result<()> {
        let root = File::open(self.namespace.outside(&self.directory))?;
        // The check and the shutdown use one descriptor, so no mount can change between them.
        let minor = loop_device(&root, &self.image).with_context(|| {
            format!("refusing to shut down the file system of {}", self.directory.display())
        })?;
        fs::write(self.probe(), PROBE).context("cannot write a probe file")?;
        let mut command = vec![self.program.to_string_lossy().into_owned(), minor.to_string()];
        command.extend(processes.iter().map(u32::to_string));
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        run_with_input(&command, root.into()).await.map(drop)
    }

    /// Mounts the file system again after a cut. No process may be using it.
    ///
    /// # Errors
    /// Also if the cut did not discard unsynced data.
    pub async fn restore(&self) -> anyhow::Result<()> {
        self.unmount().await?;
        self.mount().await?;
        let survived = fs::read(self.probe()).is_ok_and(|bytes| bytes == PROBE.as_bytes());
        // Overwriting a file would make ext4 flush it on close.
        let _ = fs::remove_file(self.probe());
        ensure!(!survived, "an unsynced probe write survived the power cut");
        Ok(())
    }

    /// Also releases the loop device.
    async fn unmount(&self) -> anyhow::Result<()> {
        self.namespace.run(&["umount", &self.directory.to_string_lossy()]).await
    }

    async fn mount(&self) -> anyhow::Result<()> {
        let image = self.image_path.to_string_lossy();
        let directory = self.directory.to_string_lossy();
        self.namespace.run(&["mount", "-t", "ext4", "-o", "loop", &image, &directory]).await
    }

    fn probe(&self) -> PathBuf {
        self.namespace.outside(&self.directory.join(PROBE))
    }
}

/// The minor number of the loop device that `file` is on.
///
/// # Errors
/// Unless `image` backs that device.
fn loop_device(file: &File, image: &File) -> anyhow::Result<u64> {
    // Linux's encoding of device numbers.
    let device = file.metadata()?.dev();
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    let backing = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file"));
    let backing = backing.context("it is not on a loop device")?;
    let backing = backing.trim_end_matches('\n');
    let own = image.metadata()?;
    let is_own =
        fs::metadata(backing).is_ok_and(|it| it.dev() == own.dev() && it.ino() == own.ino());
    ensure!(is_own, "its loop device holds {backing}, which is not this run's image");
    Ok(minor)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::super::loop_devices::can_test_power_cuts;
    use super::*;

    #[test]
    fn an_ordinary_directory_is_not_on_the_image() {
        let dir = tempfile::tempdir().unwrap();
        let image = File::create_new(dir.path().join("image")).unwrap();
        assert!(loop_device(&File::open(dir.path()).unwrap(), &image).is_err());
    }

    #[tokio::test]
    #[ignore = "long soak: needs root and loop devices"]
    async fn a_cut_discards_unsynced_data_and_reaches_only_its_own_image() {
        if !can_test_power_cuts() {
            return;
        }
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let disk = PowerDisk::create(dirs[0].path(), 1).await.unwrap();
        let path = |name: &str| disk.namespace.outside(&disk.directory.join(name));
        let write = |name: &str| {
            let mut file = File::create(path(name))?;
            file.write_all(b"data").map(|()| file)
        };
        write("synced").unwrap().sync_all().unwrap();
        write("buffered").unwrap();
        let mut user = std::process::Command::new("sleep").arg("30").spawn().unwrap();
        disk.cut(&[user.id()]).await.unwrap();
        assert!(!user.wait().unwrap().success(), "a process has outlived the cut");
        assert!(write("late").is_err());
        disk.restore().await.unwrap();
        assert_eq!(fs::read(path("synced")).unwrap(), b"data");
        assert_eq!(fs::read(path("buffered")).unwrap_or_default(), b"");

        // Each wrong file system belongs to this test, so a broken check harms nothing else.
        let other = PowerDisk::create(dirs[1].path(), 1).await.unwrap();
        other.unmount().await.unwrap();
        let image = other.image_path.to_string_lossy();
        let directory = disk.directory.to_string_lossy();
        for (mount, why) in [
            (["mount", "-o", "loop", &image, &directory], "not this run's image"),
            (["mount", "-t", "tmpfs", "none", &directory], "not on a loop device"),
        ] {
            disk.namespace.run(&mount).await.unwrap();
            let error = format!("{:#}", disk.cut(&[]).await.unwrap_err());
            assert!(error.contains("refusing") && error.contains(why), "{error}");
            write("alive").unwrap().sync_all().unwrap();
        }
        // The program makes a check of its own.
        let tmpfs = File::open(path("alive")).unwrap();
        let command = [&*disk.program.to_string_lossy(), "0"];
        let error = run_with_input(&command, tmpfs.into()).await.unwrap_err().to_string();
        assert!(error.contains("not on the given loop device"), "{error}");
    }
}
