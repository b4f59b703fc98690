//! The directory that `coterie security` creates and updates.
//!
//! ```text
//!   ca.crt  gossip.keys  access.toml  NODE.crt  NODE.key     what nodes read
//!   clients/USER.token  USER.crt  USER.key                   what clients read
//!   private/ca.key  issued.txt                               what only these commands read
//! ```
//!
//! A *stem* is the path of a certificate and its key in this directory, without `.crt` or `.key`.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coterie_base::{NodeName, SmallMap, SmallSet};
use coterie_client::security::files::{Batch, failed};
use coterie_client::security::{
    ACCESS_FILE, CA_FILE, Certificate, Chain, Error, KEYRING_FILE, Result, Roots, SHARED_STEM,
    Token, Usage, certificates, date, files, is_ca_expiry, leaf, leaf_first, normal_serial,
};
use rustls::pki_types::UnixTime;
use serde::Serialize;

use super::access::{Access, AccessFile, User, hash_text};
use super::authority::{Authority, CA_NAME_PREFIX, CertificateOptions, Request};
use super::keyring::{Keyring, generate_key, key_in};
use super::shared_names::SharedNames;

/// In place of a node's name: one certificate for all nodes.
pub const WILDCARD: &str = "*";

const CLIENTS: &str = "clients";
const CA_KEY: &str = "private/ca.key";
const NEXT_CA_KEY: &str = "private/next-ca.key";
/// The serial number and stem of every certificate, so that revocation covers earlier ones.
const ISSUED: &str = "private/issued.txt";
const KEYRING_HEADER: &str = "# The first key encrypts gossip. Every key decrypts it.\n";
/// Marks the gossip key that a rotation has added but does not use yet.
const NEXT_KEY: &str = "# next";
const USER_NAME_MAX: usize = 64;

/// A security directory. A change is staged in temporary files and then renamed into place, so a full disk changes
/// nothing. The renames of several files are not atomic.
#[derive(Clone, Debug)]
pub struct Directory(PathBuf);

/// A step of a rotation. Each must reach every node before the next begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Accept the new secret as well as the old one.
    Add,
    /// Switch to the new secret.
    Use,
    /// Stop accepting the old secret.
    Remove,
}

/// What a directory contains, without secrets.
#[derive(Debug, Serialize)]
pub struct Inventory {
    pub users: Vec<UserEntry>,
    pub certificates: Vec<CertificateEntry>,
}

#[derive(Debug, Serialize)]
pub struct UserEntry {
    pub name: String,
    pub roles: Vec<String>,
    pub tokens: usize,
    pub common_names: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct CertificateEntry {
    pub file: String,
    pub(crate) common_name: String,
    pub issuer: String,
    pub serial: String,
    pub expires: String,
    /// `valid`, `revoked`, or `expired` if it or a CA of its chain has expired.
    pub state: &'static str,
}

impl CertificateEntry {
    fn new(file: String, certificate: Certificate) -> Self {
        let has_expired = certificate.not_after < UnixTime::now().as_secs();
        Self {
            file,
            common_name: certificate.common_name.unwrap_or_default(),
            issuer: certificate.issuer,
            serial: certificate.serial,
            expires: date(certificate.not_after),
            state: if has_expired { "expired" } else { "valid" },
        }
    }
}

impl Directory {
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn is_initialized(&self) -> bool {
        self.0.join(ACCESS_FILE).exists()
    }

    pub fn ca_file(&self) -> PathBuf {
        self.0.join(CA_FILE)
    }

    pub fn token_file(&self, user: &str) -> PathBuf {
        self.0.join(format!("{}.token", client_stem(user)))
    }

    /// Where a rotation puts a user's new token until it is used.
    pub fn next_token_file(&self, user: &str) -> PathBuf {
        self.0.join(format!("{}.token.next", client_stem(user)))
    }

    /// The certificate and the key.
    pub fn node_files(&self, node: &str) -> (PathBuf, PathBuf) {
        self.pair(node_stem(node))
    }

    /// The certificate and the key.
    pub fn client_files(&self, user: &str) -> (PathBuf, PathBuf) {
        self.pair(&client_stem(user))
    }

    pub fn has_node(&self, node: &str) -> bool {
        self.node_files(node).0.exists()
    }

    /// Creates a CA, a certificate for each node, a gossip key, and the user `admin` with a token.
    pub fn init(&self, nodes: &[&str], options: &CertificateOptions) -> Result<()> {
        let (authority, token, mut batch) =
            (Authority::generate()?, Token::generate(), Batch::default());
        batch.add(self.ca_file(), authority.certificate_pem()?);
        batch.add(self.0.join(CA_KEY), authority.key_pem());
        let nodes: SmallSet<&str> = nodes.iter().copied().collect();
        let requests = nodes.into_iter().map(|node| node_request(node, options));
        self.issue(&authority, requests.collect::<Result<_>>()?, &mut batch)?;
        batch.add(self.0.join(KEYRING_FILE), format!("{KEYRING_HEADER}{}\n", generate_key()));
        batch.add(self.token_file("admin"), format!("{}\n", token.expose()));
        let mut access = AccessFile::default();
        enrol(&mut access, "admin", &["admin"])?.tokens.push(hash_text(&token.hash()));
        self.put_access(&access, &mut batch)?;
        files::create_directory(&self.0)?;
        let _lock = self.lock()?;
        if let Some(path) = batch.existing() {
            return Err(Error::new(format!(
                "{} already exists, and nothing was changed: choose another directory, or update \
                 this one with the other `coterie security` commands, such as `add-token`",
                path.display()
            )));
        }
        batch.commit()
    }

    /// The certificate also gets the names that the other nodes share. Returns all of its names.
    pub fn add_node(&self, node: &str, options: &CertificateOptions) -> Result<Vec<String>> {
        let (_lock, access) = self.open()?;
        let shared = self.shared_names(&access)?;
        let domain = options.domain.as_deref().or(shared.domain()).map(str::to_owned);
        let options = CertificateOptions { domain, ..options.clone() };
        let (stem, mut request) = node_request(node, &options)?;
        self.check_vacant(&stem, &access, &format!("--node {node}"))?;
        request.add_hosts(shared.hosts_for(&stem));
        let (names, mut batch) = (request.hosts.clone(), Batch::default());
        self.issue(&self.authority(CA_KEY)?, vec![(stem, request)], &mut batch)?;
        batch.commit().map(|()| names)
    }

    /// Creates the user unless it exists. With the operator's own CA, the first user also creates the
    /// access file.
    pub fn add_token(&self, user: &str, roles: &[&str]) -> Result<Token> {
        let (_lock, mut access) = (self.lock()?, self.access()?.unwrap_or_default());
        let (token, path) = (Token::generate(), self.token_file(user));
        let entry = enrol(&mut access, user, roles)?;
        // The file of a revoked user is useless, and may be replaced.
        if path.exists() && !entry.tokens.is_empty() {
            return Err(Error::new(format!(
                "{} already exists: replace the token with `coterie security rotate-token {user} \
                 add`",
                path.display()
            )));
        }
        entry.tokens.push(hash_text(&token.hash()));
        let mut batch = Batch::default();
        batch.add(path, format!("{}\n", token.expose()));
        self.put_access(&access, &mut batch)?;
        batch.commit().map(|()| token)
    }

    /// Creates the user unless it exists. The certificate's common name is the user's name.
    pub fn add_client(&self, user: &str, roles: &[&str], valid_for: Duration) -> Result<()> {
        let (_lock, mut access) = self.open()?;
        let (common_name, stem) = (user.to_owned(), client_stem(user));
        let names = &mut enrol(&mut access, user, roles)?.common_names;
        let is_new = !names.contains(&common_name);
        if is_new {
            names.push(common_name.clone());
        }
        let authority = self.authority(CA_KEY).map_err(|error| {
            Error::new(format!("{error}, and list the certificate's common name in {ACCESS_FILE}"))
        })?;
        // `renew` refuses the certificate of a removed user, so it must be replaceable here.
        if !(is_new && self.certificate(&stem).is_ok_and(|old| is_issued_here(&old))) {
            self.check_vacant(&stem, &access, &format!("--client {user}"))?;
        }
        let request = Request { common_name, hosts: Vec::new(), valid_for };
        let mut batch = Batch::default();
        self.issue(&authority, vec![(stem, request)], &mut batch)?;
        self.put_access(&access, &mut batch)?;
        batch.commit()
    }

    /// Replaces the keys and certificates of these nodes and clients or, if none is named, of every
    /// node that is not revoked. Returns the certificate files.
    pub fn renew(
        &self,
        nodes: &[&str],
        clients: &[&str],
        valid_for: Option<Duration>,
    ) -> Result<Vec<PathBuf>> {
        let (_lock, access) = self.open()?;
        nodes.iter().try_for_each(|node| check_node_name(node))?;
        clients.iter().try_for_each(|user| check_user_name(user))?;
        clients.iter().try_for_each(|user| self.check_has_user(user, &access))?;
        let nodes = nodes.iter().map(|node| node_stem(node).to_owned());
        let mut stems: SmallSet<String> =
            nodes.chain(clients.iter().map(|it| client_stem(it))).collect();
        if stems.is_empty() {
            stems.extend(self.in_use(&access)?.into_iter().filter(|stem| is_node(stem)));
        }
        let authority = self.authority(CA_KEY)?;
        self.reissue(&authority, &access, &stems, valid_for)?;
        Ok(stems.iter().map(|stem| self.pair(stem).0).collect())
    }

    pub fn rotate_gossip_key(&self, step: Step) -> Result<()> {
        let (_lock, path) = (self.lock()?, self.0.join(KEYRING_FILE));
        let text = files::parse(&path, |bytes| {
            Keyring::parse(bytes)?;
            files::text(bytes).map(str::to_owned)
        })?;
        let (next, mut keys): (Vec<&str>, Vec<&str>) = text
            .lines()
            .filter(|line| key_in(line).is_some())
            .partition(|line| line.trim_end().ends_with(NEXT_KEY));
        step.check("rotate-gossip-key", !next.is_empty(), keys.len() > 1)?;
        let new = format!("{} {NEXT_KEY}", generate_key());
        match step {
            Step::Add => keys.push(&new),
            Step::Use => keys = next.into_iter().filter_map(key_in).chain(keys).collect(),
            Step::Remove => keys.truncate(1),
        }
        let text = format!("{KEYRING_HEADER}{}\n", keys.join("\n"));
        Keyring::parse(text.as_bytes())?;
        let mut batch = Batch::default();
        batch.add(path, text);
        batch.commit()
    }

    /// CAs in the bundle that were not created here are left alone, and so are their certificates.
    pub fn rotate_ca(&self, step: Step) -> Result<()> {
        let (_lock, access) = self.open()?;
        let (bundle, next) =
            (files::parse(&self.ca_file(), certificates)?, self.0.join(NEXT_CA_KEY));
        let name = self.authority(CA_KEY)?.name();
        // A CA is old if it was created here and is not the one that signs now. A pending new one matches too, but
        // `check` refuses to remove anything while one is pending.
        let is_old = |der: &[u8]| {
            let found = Certificate::parse(der).ok().and_then(|ca| ca.common_name);
            found.is_some_and(|found| found.starts_with(CA_NAME_PREFIX) && found != name)
        };
        step.check("rotate-ca", next.exists(), bundle.iter().any(|der| is_old(der)))?;
        let mut batch = Batch::default();
        match step {
            Step::Add => {
                let new = Authority::generate()?;
                let old: String = bundle.iter().map(|der| certificate_pem(der)).collect();
                batch.add(self.ca_file(), old + &new.certificate_pem()?);
                batch.add(next, new.key_pem());
            }
            Step::Use => {
                let authority = self.authority(NEXT_CA_KEY)?;
                self.reissue(&authority, &access, &self.in_use(&access)?, None)?;
                // The key is renamed last, so the step still counts as pending and can be repeated after an
                // interruption.
                files::rename(&next, &self.0.join(CA_KEY))?;
            }
            Step::Remove => {
                let kept = bundle.iter().filter(|der| !is_old(der));
                batch.add(self.ca_file(), kept.map(|der| certificate_pem(der)).collect());
            }
        }
        batch.commit()
    }

    pub fn rotate_token(&self, user: &str, step: Step) -> Result<()> {
        let (_lock, mut access) = self.open()?;
        check_user_name(user)?;
        let (current, next) = (self.token_file(user), self.next_token_file(user));
        let hashes = &mut access.users.get_mut(user).ok_or_else(|| self.no_user(user))?.tokens;
        let listed = |path: &Path| {
            let hash = hash_text(&Token::from_file(path).ok()?.hash());
            hashes.iter().any(|known| known.eq_ignore_ascii_case(&hash)).then_some(hash)
        };
        let (is_pending, in_use) = (listed(&next).is_some(), listed(&current));
        step.check(&format!("rotate-token {user}"), is_pending, hashes.len() > 1)?;
        let mut batch = Batch::default();
        match step {
            Step::Add => {
                let token = Token::generate();
                hashes.push(hash_text(&token.hash()));
                batch.add(next, format!("{}\n", token.expose()));
            }
            Step::Use => return files::rename(&next, &current),
            Step::Remove => {
                let unknown = || Error::new("the token to keep is missing").in_file(&current);
                *hashes = vec![in_use.ok_or_else(unknown)?];
            }
        }
        self.put_access(&access, &mut batch)?;
        batch.commit()
    }

    pub fn inventory(&self) -> Result<Inventory> {
        let (_lock, access) = self.open()?;
        let revoked = Access::of(&access)?.revoked;
        let (mut entries, mut roots, now) = (Vec::new(), None, UnixTime::now());
        if self.ca_file().exists() {
            for der in files::parse(&self.ca_file(), certificates)? {
                entries.push(CertificateEntry::new(CA_FILE.to_owned(), Certificate::parse(&der)?));
            }
            roots = files::parse(&self.ca_file(), Roots::parse).ok();
        }
        for stem in self.stems() {
            let chain = files::parse(&self.pair(&stem).0, leaf_first)?;
            let certificate = Certificate::parse(&chain[0])?;
            let is_revoked = !certificate.is_ca && revoked.contains(&certificate);
            let usage = if certificate.hosts.is_empty() { Usage::Client } else { Usage::Server };
            let verified =
                roots.as_ref().map(|it| Chain::verify(it, &chain[0], &chain[1..], usage, now));
            let mut entry = CertificateEntry::new(format!("{stem}.crt"), certificate);
            if is_revoked {
                entry.state = "revoked";
            } else if matches!(verified, Some(Err(error)) if is_ca_expiry(&error)) {
                entry.state = "expired";
            }
            entries.push(entry);
        }
        let users = access.users.into_iter().map(|(name, User { roles, tokens, common_names })| {
            UserEntry { name, roles, tokens: tokens.len(), common_names }
        });
        Ok(Inventory { users: users.collect(), certificates: entries })
    }

    /// Keeps other commands out until the file is dropped.
    fn lock(&self) -> Result<File> {
        if !self.0.exists() {
            return Err(Error::new(format!(
                "{} does not exist: pass --dir, or create it with `coterie security init`",
                self.0.display()
            )));
        }
        let directory = File::open(&self.0).map_err(failed("open", &self.0))?;
        directory.lock().map_err(failed("lock", &self.0))?;
        Ok(directory)
    }

    /// Locks the directory and reads its access file.
    pub(super) fn open(&self) -> Result<(File, AccessFile)> {
        let lock = self.lock()?;
        let access = self.access()?.ok_or_else(|| {
            Error::new(format!(
                "{} does not exist: run `coterie security init`, or with your own CA `coterie \
                 security add-token admin --role admin`",
                self.0.join(ACCESS_FILE).display()
            ))
        })?;
        Ok((lock, access))
    }

    fn access(&self) -> Result<Option<AccessFile>> {
        let path = self.0.join(ACCESS_FILE);
        if path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return Ok(None);
        }
        files::parse(&path, |bytes| {
            let file = AccessFile::parse(bytes)?;
            Access::of(&file).map(|_| Some(file))
        })
    }

    /// Nodes would refuse the renewed certificate of a user that was removed.
    fn check_has_user(&self, user: &str, access: &AccessFile) -> Result<()> {
        let name = self.certificate(&client_stem(user))?.common_name.unwrap_or_default();
        if access.users.values().any(|it| it.common_names.contains(&name)) {
            return Ok(());
        }
        Err(Error::new(format!(
            "no user has the common name {name:?}, so nodes would refuse the certificate: create \
             the user again with `coterie security add-client {user} --role ROLE`"
        )))
    }

    /// Refuses to write what a node would reject.
    pub(super) fn put_access(&self, access: &AccessFile, batch: &mut Batch) -> Result<()> {
        let text = access.to_toml();
        Access::parse(text.as_bytes())?;
        batch.add(self.0.join(ACCESS_FILE), text);
        Ok(())
    }

    fn authority(&self, key_file: &str) -> Result<Authority> {
        let path = self.0.join(key_file);
        if !path.exists() {
            return Err(Error::new(format!(
                "{} does not exist: run this where `coterie security init` created the CA, or use \
                 the tool that manages your own CA",
                path.display()
            )));
        }
        let authority = files::parse(&path, Authority::from_pem)?;
        let bundle = files::parse(&self.ca_file(), certificates)?;
        let mut names = bundle.iter().filter_map(|der| Certificate::parse(der).ok()?.common_name);
        if !names.any(|name| name == authority.name()) {
            let why = format!("the CA of {} is not in this bundle", path.display());
            return Err(Error::new(why).in_file(&self.ca_file()));
        }
        Ok(authority)
    }

    /// Each request comes with its stem: the path of its files without `.crt` or `.key`.
    fn issue(
        &self,
        authority: &Authority,
        requests: Vec<(String, Request)>,
        batch: &mut Batch,
    ) -> Result<()> {
        let mut log = self.issued()?;
        for (stem, request) in requests {
            let (issued, (certificate, key)) = (authority.issue(&request)?, self.pair(&stem));
            let _ = writeln!(log, "{} {stem}", issued.serial);
            batch.add(key, issued.key);
            batch.add(certificate, issued.certificate);
        }
        batch.add(self.0.join(ISSUED), log);
        Ok(())
    }

    fn reissue(
        &self,
        authority: &Authority,
        access: &AccessFile,
        stems: &SmallSet<String>,
        valid_for: Option<Duration>,
    ) -> Result<()> {
        let (shared, mut requests) = (self.shared_names(access)?, Vec::new());
        for stem in stems {
            let mut request = Request::renewal(self.certificate(stem)?, valid_for);
            if is_node(stem) {
                request.add_hosts(shared.hosts_for(stem));
            }
            requests.push((stem.clone(), request));
        }
        let mut batch = Batch::default();
        self.issue(authority, requests, &mut batch)?;
        batch.commit()
    }

    /// Only a revoked certificate may be replaced without `renew`.
    fn check_vacant(&self, stem: &str, access: &AccessFile, flag: &str) -> Result<()> {
        let (revoked, (certificate, key)) = (Access::of(access)?.revoked, self.pair(stem));
        let is_revoked = self.certificate(stem).is_ok_and(|old| revoked.contains(&old));
        match [certificate, key].iter().find(|path| path.exists()) {
            Some(path) if !is_revoked => Err(Error::new(format!(
                "{} already exists: replace it with `coterie security renew {flag}`",
                path.display()
            ))),
            Some(_) | None => Ok(()),
        }
    }

    fn issued(&self) -> Result<String> {
        let path = self.0.join(ISSUED);
        if !path.exists() {
            return Ok(String::new());
        }
        files::parse(&path, |bytes| files::text(bytes).map(str::to_owned))
    }

    /// The serial numbers of the certificates that were issued here for `stem`.
    pub(super) fn issued_serials(&self, stem: &str) -> Result<Vec<String>> {
        let log = self.issued()?;
        let logged = log.lines().filter_map(|line| line.split_once(' '));
        Ok(logged.filter(|entry| entry.1 == stem).filter_map(|it| normal_serial(it.0)).collect())
    }

    /// The stems of the node and client certificates.
    pub(super) fn stems(&self) -> SmallSet<String> {
        let mut stems = SmallSet::new();
        for prefix in [String::new(), client_stem("")] {
            for entry in fs::read_dir(self.0.join(&prefix)).into_iter().flatten().flatten() {
                let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
                stems.extend(
                    name.strip_suffix(".crt").filter(|_| name != CA_FILE).map(str::to_owned),
                );
            }
        }
        stems
    }

    /// The stems of the certificates that were issued here and are not revoked.
    fn in_use(&self, access: &AccessFile) -> Result<SmallSet<String>> {
        let (revoked, mut stems) = (Access::of(access)?.revoked, SmallSet::new());
        for stem in self.stems() {
            let certificate = self.certificate(&stem)?;
            if is_issued_here(&certificate) && !revoked.contains(&certificate) {
                stems.insert(stem);
            }
        }
        Ok(stems)
    }

    /// A damaged certificate is left out, so that it does not block the other nodes.
    fn shared_names(&self, access: &AccessFile) -> Result<SharedNames> {
        let (revoked, mut nodes) = (Access::of(access)?.revoked, SmallMap::new());
        for stem in self.stems().into_iter().filter(|stem| is_node(stem)) {
            if let Ok(certificate) = self.certificate(&stem)
                && is_issued_here(&certificate)
                && !revoked.contains(&certificate)
            {
                nodes.insert(stem, certificate);
            }
        }
        Ok(SharedNames(nodes))
    }

    pub(super) fn certificate(&self, stem: &str) -> Result<Certificate> {
        files::parse(&self.pair(stem).0, leaf)
    }

    pub(super) fn pair(&self, stem: &str) -> (PathBuf, PathBuf) {
        (self.0.join(format!("{stem}.crt")), self.0.join(format!("{stem}.key")))
    }

    pub(super) fn no_user(&self, user: &str) -> Error {
        Error::new(format!("there is no user {user:?}")).in_file(&self.0.join(ACCESS_FILE))
    }
}

impl Step {
    /// Refuses a step out of order. `is_pending`: a new secret was added and is not used yet.
    fn check(self, command: &str, is_pending: bool, has_old: bool) -> Result<()> {
        let (problem, next) = match self {
            Self::Add | Self::Remove if is_pending => ("the new secret is not in use yet", "use"),
            Self::Use if !is_pending => ("no new secret has been added", "add"),
            Self::Remove if !has_old => ("there is no old secret to remove", "add"),
            Self::Add | Self::Use | Self::Remove => return Ok(()),
        };
        Err(Error::new(format!("{problem}: run `coterie security {command} {next}` first")))
    }
}

fn is_issued_here(certificate: &Certificate) -> bool {
    certificate.issuer_name.as_ref().is_some_and(|name| name.starts_with(CA_NAME_PREFIX))
}

fn is_node(stem: &str) -> bool {
    !stem.contains('/')
}

pub(super) fn node_stem(node: &str) -> &str {
    if node == WILDCARD { SHARED_STEM } else { node }
}

pub(super) fn client_stem(user: &str) -> String {
    format!("{CLIENTS}/{user}")
}

fn node_request(node: &str, options: &CertificateOptions) -> Result<(String, Request)> {
    check_node_name(node)?;
    Ok((node_stem(node).to_owned(), Request::node(node, options)?))
}

pub(super) fn check_node_name(node: &str) -> Result<()> {
    if node != WILDCARD && NodeName::new(node).is_err() {
        return Err(Error::new(format!(
            "{node:?} is not a node name: use 1 to 63 characters of a-z, 0-9, '-', '_' and '.'"
        )));
    }
    if ["ca", SHARED_STEM].contains(&node) {
        return Err(Error::new(format!("the name {node} is reserved for the file {node}.crt")));
    }
    Ok(())
}

/// The name becomes a file name and a common name.
pub(super) fn check_user_name(user: &str) -> Result<()> {
    let is_plain = user.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.@".contains(&b));
    if is_plain && (1..=USER_NAME_MAX).contains(&user.len()) && !user.starts_with('.') {
        return Ok(());
    }
    Err(Error::new(format!(
        "{user:?} is not a user name: use 1 to {USER_NAME_MAX} letters, digits, '-', '_', '.' and '@'"
    )))
}

/// The user's entry. A new credential never changes the roles of the existing ones.
fn enrol<'a>(access: &'a mut AccessFile, name: &str, roles: &[&str]) -> Result<&'a mut User> {
    check_user_name(name)?;
    let wanted: SmallSet<&str> = roles.iter().copied().collect();
    match access.users.get(name) {
        None if roles.is_empty() => {
            return Err(Error::new(format!("the new user {name} needs at least one --role")));
        }
        Some(user)
            if !roles.is_empty() && wanted != user.roles.iter().map(String::as_str).collect() =>
        {
            return Err(Error::new(format!(
                "the user {name} exists with the roles {:?}: omit --role, or change them in \
                 {ACCESS_FILE}",
                user.roles
            )));
        }
        Some(_) | None => {}
    }
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    Ok(access.users.entry(name.to_owned()).or_insert(User { roles, ..User::default() }))
}

fn certificate_pem(der: &[u8]) -> String {
    // 48 bytes make a line of 64 characters.
    let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}
