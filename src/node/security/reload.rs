//! Loads a node's security files, and keeps track of which versions are in effect.

use std::path::PathBuf;
use std::sync::Arc;

use coterie_base::metrics::{Kind, Page};
use coterie_base::text::hex;
use coterie_client::security::{
    Chain, Error, Hash, Identity, Paths, Result, Revoked, Roots, Trust, files, sha256,
};
use rustls::pki_types::UnixTime;

use super::access::Access;
use super::keyring::Keyring;
use super::snapshot::Material;

/// Enough of a hash to tell two versions of a file apart.
const SHOWN_HASH_BYTES: usize = 6;

#[derive(PartialEq)]
struct File {
    path: PathBuf,
    bytes: Vec<u8>,
}

/// The files as they were read, by the parts that are reloaded independently.
#[derive(PartialEq)]
pub(super) struct Contents {
    /// The CA bundle, the certificate and the key.
    tls: Result<[File; 3]>,
    keyring: Result<[File; 1]>,
    access: Result<[File; 1]>,
}

/// What is in effect, and what was rejected.
#[derive(Debug)]
pub(super) struct Loader {
    node: String,
    domain: String,
    tls: Part,
    keyring: Part,
    access: Part,
}

#[derive(Debug)]
struct Part {
    name: &'static str,
    /// Of the files in effect.
    hashes: Vec<Hash>,
    /// Why the files on disk are not in effect.
    rejected: Option<Error>,
    reloads: u64,
    failures: u64,
}

impl File {
    fn read(path: PathBuf) -> Result<Self> {
        Ok(Self { bytes: files::read(&path)?, path })
    }

    fn parse<T>(&self, parse: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        parse(&self.bytes).map_err(|error| error.in_file(&self.path))
    }
}

impl Contents {
    pub(super) fn read(paths: Paths) -> Self {
        let Paths { ca, certificate, key, keyring, access } = paths;
        let tls =
            File::read(ca).and_then(|ca| Ok([ca, File::read(certificate)?, File::read(key)?]));
        Self {
            tls,
            keyring: File::read(keyring).map(|file| [file]),
            access: File::read(access).map(|file| [file]),
        }
    }
}

impl Loader {
    /// The first load, in which every file must be usable.
    pub(super) fn start(contents: Contents, node: &str, domain: &str) -> Result<(Self, Material)> {
        let (tls, keyring, access) = (contents.tls?, contents.keyring?, contents.access?);
        let rules = access[0].parse(Access::parse)?;
        let (roots, identity, chain) = load_tls(&tls, node, domain, rules.revoked.clone())?;
        let keys = Arc::new(keyring[0].parse(Keyring::parse)?);
        let loader = Self {
            node: node.to_owned(),
            domain: domain.to_owned(),
            tls: Part::new("tls", &tls),
            keyring: Part::new("gossip_keys", &keyring),
            access: Part::new("access", &access),
        };
        Ok((loader, Material { roots, identity, chain, keyring: keys, access: Arc::new(rules) }))
    }

    /// `old` with the parts that have changed and are usable, if there are any.
    pub(super) fn update(&mut self, contents: &Contents, old: &Material) -> Option<Material> {
        // The access file comes first, because a new certificate is checked against the newest revocations.
        let access = self.access.update(&contents.access, |[file]| file.parse(Access::parse));
        let keyring = self.keyring.update(&contents.keyring, |[file]| file.parse(Keyring::parse));
        let revoked = &access.as_ref().unwrap_or(&old.access).revoked;
        let tls = self.tls.update(&contents.tls, |files| {
            load_tls(files, &self.node, &self.domain, revoked.clone())
        });
        if access.is_none() && keyring.is_none() && tls.is_none() {
            return None;
        }
        let (roots, identity, chain) =
            tls.unwrap_or_else(|| (old.roots.clone(), old.identity.clone(), old.chain.clone()));
        Some(Material {
            roots,
            identity,
            chain,
            keyring: keyring.map_or_else(|| old.keyring.clone(), Arc::new),
            access: access.map_or_else(|| old.access.clone(), Arc::new),
        })
    }

    /// Why the files on disk are not in effect.
    pub(super) fn rejection(&self) -> Option<String> {
        let parts = [&self.tls, &self.keyring, &self.access];
        let errors = parts.iter().filter_map(|part| part.rejected.as_ref());
        let errors: Vec<String> = errors.map(Error::to_string).collect();
        (!errors.is_empty()).then(|| errors.join("; "))
    }

    pub(super) fn write_metrics(&self, page: &mut Page) {
        let parts = [&self.tls, &self.keyring, &self.access];
        let help = "Changes to the security files that were applied or rejected.";
        let family = page.family("coterie_security_reloads_total", Kind::Counter, help);
        for part in parts {
            family.sample(&[("part", part.name), ("result", "ok")], part.reloads);
            family.sample(&[("part", part.name), ("result", "failed")], part.failures);
        }
        let help = "1 while a security file is rejected and its previous version stays in effect.";
        let family = page.family("coterie_security_reload_failing", Kind::Gauge, help);
        for part in parts {
            family.sample(&[("part", part.name)], u8::from(part.rejected.is_some()));
        }
        let help = "The start of the SHA-256 of each security file that is in effect.";
        let family = page.family("coterie_security_file_info", Kind::Gauge, help);
        for (file, hash) in [
            ("ca", &self.tls.hashes[0]),
            ("certificate", &self.tls.hashes[1]),
            ("gossip_keys", &self.keyring.hashes[0]),
            ("access", &self.access.hashes[0]),
        ] {
            family.sample(&[("file", file), ("sha256", &hex(&hash[..SHOWN_HASH_BYTES]))], 1_u8);
        }
    }
}

impl Part {
    fn new(name: &'static str, files: &[File]) -> Self {
        Self { name, hashes: hashes(files), rejected: None, reloads: 0, failures: 0 }
    }

    /// Rejected files are tried again each time, because a certificate may become valid. Each
    /// reason is logged once.
    fn update<T, const N: usize>(
        &mut self,
        files: &Result<[File; N]>,
        load: impl FnOnce(&[File; N]) -> Result<T>,
    ) -> Option<T> {
        let loaded = match files {
            Ok(files) if hashes(files) == self.hashes => {
                if self.rejected.take().is_some() {
                    tracing::info!(part = self.name, "the security files are valid again");
                }
                return None;
            }
            Ok(files) => load(files).map(|loaded| (hashes(files), loaded)),
            Err(error) => Err(error.clone()),
        };
        match loaded {
            Ok((hashes, loaded)) => {
                (self.hashes, self.rejected) = (hashes, None);
                self.reloads += 1;
                tracing::info!(part = self.name, "reloaded the security files");
                Some(loaded)
            }
            Err(error) => {
                if self.rejected.as_ref() != Some(&error) {
                    self.failures += 1;
                    tracing::error!(
                        part = self.name,
                        "cannot reload a security file, so the previous settings stay: {error}"
                    );
                }
                self.rejected = Some(error);
                None
            }
        }
    }
}

fn hashes(files: &[File]) -> Vec<Hash> {
    files.iter().map(|file| sha256(&file.bytes)).collect()
}

/// Applies the check that the peers will apply, so that a node never uses a certificate that cuts
/// it off.
fn load_tls(
    [ca, certificate, key]: &[File; 3],
    node: &str,
    domain: &str,
    revoked: Revoked,
) -> Result<(Roots, Identity, Chain)> {
    let roots = ca.parse(Roots::from_pem)?;
    let identity =
        Identity::from_contents((&certificate.path, &certificate.bytes), (&key.path, &key.bytes))?;
    let trust = Trust::new(roots.clone(), domain, revoked);
    let chain = trust.peer(identity.chain(), node, UnixTime::now()).map_err(|error| {
        Error::new(format!(
            "{error}; it must be for {node}.{domain} and issued by a CA in {}",
            ca.path.display()
        ))
        .in_file(&certificate.path)
    })?;
    Ok((roots, identity, chain))
}
