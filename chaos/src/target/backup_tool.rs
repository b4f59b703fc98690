//! Runs `coterie backup` and `coterie restore` as an operator would.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::process::Command;

use crate::credentials::Credentials;

/// Far longer than either command takes on the data of a run.
const FINISH_WITHIN: Duration = Duration::from_secs(600);

/// The user's own credentials, which are for another cluster.
const CREDENTIAL_VARIABLES: [&str; 6] = [
    "COTERIE_CA_FILE",
    "COTERIE_TOKEN",
    "COTERIE_TOKEN_FILE",
    "COTERIE_CERT_FILE",
    "COTERIE_KEY_FILE",
    "COTERIE_SERVER_NAME",
];

/// The binary under test, and the directory of the run's backup.
#[derive(Clone, Debug)]
pub struct BackupTool {
    program: PathBuf,
    backup: PathBuf,
}

impl BackupTool {
    /// The backup goes into a new directory inside `dir`.
    pub fn new(program: &Path, dir: &Path) -> Self {
        Self { program: program.to_owned(), backup: dir.join("backup") }
    }

    /// Whether the backup has created a data file.
    pub fn has_started(&self) -> bool {
        let files = std::fs::read_dir(&self.backup).into_iter().flatten().flatten();
        files.map(|file| file.file_name()).any(|name| name.to_string_lossy().starts_with("data-"))
    }

    /// Whether the backup has its manifest, which is written last.
    pub fn has_finished(&self) -> bool {
        self.backup.join("manifest.json").exists()
    }

    /// Runs `backup` or `restore`. Dropping the future kills the command.
    ///
    /// # Errors
    /// If the command fails or hangs.
    pub async fn run(
        &self,
        verb: &str,
        addresses: &[&str],
        credentials: Option<&Credentials>,
    ) -> anyhow::Result<()> {
        let mut command = Command::new(&self.program);
        command.arg(verb).arg(&self.backup).args(["--addr", &addresses.join(",")]);
        // Faults leave hints undelivered. The checkers then judge what the backup really lacks.
        command.arg("--accept-loss");
        for name in CREDENTIAL_VARIABLES {
            command.env_remove(name);
        }
        if let Some(Credentials { ca_file, token_file, .. }) = credentials {
            command.arg("--ca-file").arg(ca_file).arg("--token-file").arg(token_file);
        }
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(FINISH_WITHIN, output).await;
        let output = output.with_context(|| format!("`coterie {verb}` timed out"))?;
        let output = output.with_context(|| format!("cannot run `coterie {verb}`"))?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            bail!("`coterie {verb}` failed ({}): {}", output.status, said.trim());
        }
        Ok(())
    }
}
