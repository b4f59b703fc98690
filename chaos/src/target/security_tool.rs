//! Runs `coterie security` as an operator would.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use super::command;
use crate::credentials::Credentials;

/// The user that `coterie security init` creates, with a token.
pub const TOKEN_USER: &str = "admin";
/// The user that has the client certificate.
pub const CERTIFICATE_USER: &str = "load";

/// The binary under test, and the security directory that all nodes and clients read.
#[derive(Clone, Debug)]
pub struct SecurityTool {
    program: PathBuf,
    dir: PathBuf,
}

impl SecurityTool {
    /// The files go into a new directory inside `dir`.
    pub fn new(program: &Path, dir: &Path) -> Self {
        Self { program: program.to_owned(), dir: dir.join("security") }
    }

    /// The nodes' `security.dir`.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Creates the files for nodes with these names and client addresses.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn init(&self, nodes: &[(String, String)]) -> anyhow::Result<Credentials> {
        let names: Vec<&str> = nodes.iter().map(|(name, _)| name.as_str()).collect();
        let hosts = nodes.iter().filter_map(|(_, address)| Some(address.rsplit_once(':')?.0));
        let hosts: Vec<&str> = hosts.collect();
        self.run(&["init", "--nodes", &names.join(","), "--host", &hosts.join(",")]).await?;
        self.run(&["add-client", CERTIFICATE_USER, "--role", "admin"]).await?;
        Ok(self.credentials(&self.dir.join("clients")))
    }

    /// Runs a subcommand of `coterie security`.
    ///
    /// # Errors
    /// If it fails.
    pub async fn run(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let mut words = vec![self.program.as_os_str(), OsStr::new("security")];
        words.extend(arguments.iter().map(OsStr::new));
        words.extend([OsStr::new("--dir"), self.dir.as_os_str()]);
        command::run(&words).await.map(drop)
    }

    /// Copies the token and the client certificate, so that a rotation does not replace them.
    ///
    /// # Errors
    /// If a file cannot be copied.
    pub fn copy_credentials(&self) -> std::io::Result<Credentials> {
        let copies = self.dir.with_file_name("old-credentials");
        std::fs::create_dir_all(&copies)?;
        for file in std::fs::read_dir(self.dir.join("clients"))? {
            let file = file?;
            std::fs::copy(file.path(), copies.join(file.file_name()))?;
        }
        Ok(self.credentials(&copies))
    }

    fn credentials(&self, clients: &Path) -> Credentials {
        let identity = |ending| clients.join(CERTIFICATE_USER).with_extension(ending);
        Credentials {
            ca_file: self.dir.join("ca.crt"),
            token_file: clients.join(TOKEN_USER).with_extension("token"),
            identity: Some((identity("crt"), identity("key"))),
        }
    }
}
