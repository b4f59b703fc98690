//! A private mount namespace, so that no mount outlives the harness.
//!
//! A helper process keeps the namespace alive while the nodes are down. Nodes enter it with `nsenter`,
//! and the harness reaches its files through `/proc/PID/root`. The helper exits when its standard
//! input closes, which also happens if the harness is killed. The kernel then unmounts everything.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, bail};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::command::{run, words};

/// Reports with one byte that it is inside the namespace, and waits.
const HELPER: &str = "echo && exec cat";

/// It disappears once this is dropped and all processes in it have exited.
#[derive(Debug)]
pub struct MountNamespace {
    _helper: Child,
    root: PathBuf,
    enter: Vec<String>,
}

impl MountNamespace {
    /// With `as_user`, it is inside a new user namespace, and does not require root.
    pub async fn create(as_user: bool) -> anyhow::Result<Self> {
        let (create, join): (&[&str], &[&str]) = if as_user {
            (&["--user", "--map-root-user"], &["--user", "--preserve-credentials"])
        } else {
            (&[], &[])
        };
        let mut command = Command::new("unshare");
        command.args(create).args(["--mount", "sh", "-c", HELPER]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let helper = command.kill_on_drop(true).process_group(0).spawn();
        let mut helper = helper.context("cannot run `unshare`")?;
        let id = helper.id().context("`unshare` has no process ID")?.to_string();
        if helper.stdout.as_mut().context("`unshare` has no output")?.read_u8().await.is_err() {
            bail!("{}", String::from_utf8_lossy(&helper.wait_with_output().await?.stderr).trim());
        }
        let enter = [&["nsenter", "--target", &id, "--mount"], join].concat();
        Ok(Self {
            _helper: helper,
            root: Path::new("/proc").join(&id).join("root"),
            enter: enter.into_iter().map(str::to_owned).collect(),
        })
    }

    /// The words that run the command after them inside the namespace.
    pub fn enter(&self) -> &[String] {
        &self.enter
    }

    /// Runs a command inside the namespace.
    pub async fn run(&self, command: &[&str]) -> anyhow::Result<()> {
        run(&words(&self.enter, command)).await.map(drop)
    }

    /// Translates an absolute path inside the namespace for processes outside it.
    pub fn outside(&self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }
}
