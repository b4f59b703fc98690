//! The certificates, keys and token of a secured local cluster, in `DIR/security`.

use std::path::PathBuf;

use anyhow::Context as _;
use coterie_client::{Client, ClientBuilder};
use coterie_node::security::{CertificateOptions, Directory};

/// The user that `Directory::init` creates.
const ADMIN: &str = "admin";

/// The security directory of a local cluster.
pub(crate) struct SecurityFiles(pub(super) Directory);

impl SecurityFiles {
    pub(crate) fn exist(&self) -> bool {
        self.0.is_initialized()
    }

    pub(crate) fn ca_file(&self) -> PathBuf {
        self.0.ca_file()
    }

    pub(crate) fn token_file(&self) -> PathBuf {
        self.0.token_file(ADMIN)
    }

    /// Creates whatever is missing, and keeps the rest.
    pub(super) fn create(&self, nodes: &[&str], host: String) -> anyhow::Result<()> {
        let options = CertificateOptions { hosts: vec![host], ..CertificateOptions::default() };
        let created = if self.exist() {
            let mut missing = nodes.iter().filter(|node| !self.0.has_node(node));
            missing.try_for_each(|node| self.0.add_node(node, &options).map(drop))
        } else {
            self.0.init(nodes, &options)
        };
        created.context("cannot create the security files")
    }

    /// The `[security]` section of every node.
    pub(super) fn settings(&self) -> String {
        // JSON string escapes are valid in TOML.
        let dir = serde_json::Value::from(self.0.path().to_string_lossy());
        format!("\n[security]\nmode = \"enforced\"\ndir = {dir}\n")
    }

    pub(super) fn admin(&self) -> ClientBuilder {
        Client::builder().ca_file(self.ca_file()).token_file(self.token_file())
    }
}
