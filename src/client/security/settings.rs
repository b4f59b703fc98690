//! The `[security]` section, and the files that it names.

use std::path::PathBuf;

use rustls::pki_types::{DnsName, ServerName};

use super::error::{Error, Result};

/// The default of `security.node_domain`.
pub const NODE_DOMAIN: &str = "node.coterie";

pub const CA_FILE: &str = "ca.crt";
pub const KEYRING_FILE: &str = "gossip.keys";
pub const ACCESS_FILE: &str = "access.toml";
/// The certificate and key of a node that has none under its own name, as Kubernetes names them.
pub const SHARED_STEM: &str = "tls";

/// Whether a node requires encryption and credentials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Everything is plaintext, and anyone may do anything.
    #[default]
    Off,
    /// TLS and credentials are accepted but not required: the stage between the other two.
    Permissive,
    /// TLS and credentials are required.
    Enforced,
}

/// Encryption and access control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecuritySettings {
    /// Whether encryption and credentials are required.
    pub mode: Mode,
    /// The directory of the files that are not named below.
    pub dir: Option<PathBuf>,
    /// The trusted CA certificates.
    pub ca_file: Option<PathBuf>,
    /// This node's certificate chain.
    pub cert_file: Option<PathBuf>,
    /// This node's private key.
    pub key_file: Option<PathBuf>,
    /// The gossip keyring.
    pub gossip_keys_file: Option<PathBuf>,
    /// The users and their roles.
    pub access_file: Option<PathBuf>,
    /// A node's certificate has the DNS name `<node name>.<node_domain>`.
    pub node_domain: String,
    /// The hosts to which an unsecured admin port on loopback answers, besides loopback.
    pub admin_hosts: Vec<String>,
}

/// The files of one node.
#[derive(Debug)]
pub struct Paths {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub keyring: PathBuf,
    pub access: PathBuf,
}

impl Mode {
    /// The value of `security.mode`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Permissive => "permissive",
            Self::Enforced => "enforced",
        }
    }
}

impl Default for SecuritySettings {
    fn default() -> Self {
        Self {
            mode: Mode::Off,
            dir: None,
            ca_file: None,
            cert_file: None,
            key_file: None,
            gossip_keys_file: None,
            access_file: None,
            node_domain: NODE_DOMAIN.to_owned(),
            admin_hosts: Vec::new(),
        }
    }
}

impl SecuritySettings {
    /// Takes every file from `dir`.
    pub fn in_dir(mode: Mode, dir: impl Into<PathBuf>) -> Self {
        Self { mode, dir: Some(dir.into()), ..Self::default() }
    }

    /// The settings that name single files, with their keys.
    pub fn files(&self) -> [(&'static str, Option<&PathBuf>); 5] {
        [
            ("security.ca_file", self.ca_file.as_ref()),
            ("security.cert_file", self.cert_file.as_ref()),
            ("security.key_file", self.key_file.as_ref()),
            ("security.gossip_keys_file", self.gossip_keys_file.as_ref()),
            ("security.access_file", self.access_file.as_ref()),
        ]
    }

    pub fn names_files(&self) -> bool {
        self.dir.is_some() || self.files().iter().any(|(_, path)| path.is_some())
    }

    /// Why the mode and the files do not fit together.
    pub fn conflict(&self) -> Option<String> {
        let unset = self.files().into_iter().filter(|(_, path)| path.is_none());
        let unset: Vec<&str> = unset.map(|(key, _)| key).collect();
        match self.mode {
            Mode::Off if self.names_files() => Some(
                "security files are configured, but they would not be used: choose \"permissive\" \
                 or \"enforced\", or remove security.dir and the file settings"
                    .to_owned(),
            ),
            Mode::Permissive | Mode::Enforced if self.dir.is_none() && !unset.is_empty() => {
                Some(format!(
                    "set security.dir to a directory from `coterie security init`, or set {}",
                    unset.join(", ")
                ))
            }
            Mode::Off | Mode::Permissive | Mode::Enforced => None,
        }
    }

    /// Looks in the directory to decide between the node's own certificate and a shared one.
    pub fn paths(&self, node: &str) -> Paths {
        let dir = self.dir.clone().unwrap_or_default();
        let exists = |stem: &str| dir.join(format!("{stem}.crt")).exists();
        let stem = if !exists(node) && exists(SHARED_STEM) { SHARED_STEM } else { node };
        let path = |given: &Option<PathBuf>, name: &str| given.clone().unwrap_or(dir.join(name));
        Paths {
            ca: path(&self.ca_file, CA_FILE),
            certificate: path(&self.cert_file, &format!("{stem}.crt")),
            key: path(&self.key_file, &format!("{stem}.key")),
            keyring: path(&self.gossip_keys_file, KEYRING_FILE),
            access: path(&self.access_file, ACCESS_FILE),
        }
    }
}

/// The DNS name in the certificate of `node`.
pub fn node_server_name(node: &str, domain: &str) -> Result<ServerName<'static>> {
    let name = format!("{node}.{domain}");
    let invalid = Error::new(format!(
        "{name:?} is not a valid DNS name, so a certificate cannot name the node {node:?}"
    ));
    DnsName::try_from(name).map(ServerName::DnsName).map_err(|_| invalid)
}
