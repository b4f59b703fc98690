//! A temporary security directory for tests.

use coterie_base::NodeName;
use coterie_client::security::{Mode, Result, SecuritySettings};
use tempfile::TempDir;

use super::authority::CertificateOptions;
use super::directory::Directory;
use super::handle::Security;
use super::revocation::{Revocation, Target};

pub(crate) struct Fixture {
    pub(crate) directory: Directory,
    _temporary: TempDir,
}

impl Fixture {
    pub(crate) fn new(nodes: &[&str]) -> Self {
        let temporary = TempDir::new().unwrap();
        let directory = Directory::at(temporary.path());
        directory.init(nodes, &CertificateOptions::default()).unwrap();
        Self { directory, _temporary: temporary }
    }

    pub(crate) fn load(&self, node: &str, mode: Mode) -> Security {
        let settings = SecuritySettings::in_dir(mode, self.directory.path());
        Security::load(&settings, &NodeName::new(node).unwrap()).unwrap().unwrap()
    }
}

impl Directory {
    pub(crate) fn revoke_user(&self, user: &str) -> Result<()> {
        Revocation::plan(self, Target::User(user))?.apply()
    }

    pub(crate) fn revoke_node(&self, node: &str) -> Result<()> {
        Revocation::plan(self, Target::Node(node))?.apply()
    }
}
