//! The access file: users, their credentials and their roles.

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::sync::Arc;

use coterie_base::SmallMap;
use coterie_base::text::hex;
use coterie_client::security::secrets::TOKEN_PREFIX;
use coterie_client::security::{
    Error, Hash, Issuer, Result, Revoked, files, normal_serial, sha256,
};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

const HASH_PREFIX: &str = "sha256:";
const HEADER: &str = "\
# Users and their roles. Nodes reload this file when it changes.
# Roles: admin, monitor, read, write, read:PREFIX and write:PREFIX.
# You can edit it by hand. `coterie security` commands rewrite it and do not keep comments.
";

/// The file as it is written.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct AccessFile {
    /// Revoked whatever their issuer.
    pub(super) revoked_serials: Vec<String>,
    /// Revoked only if they are from the given issuer.
    pub(super) revoked_certificates: Vec<RevokedCertificate>,
    pub(super) users: SmallMap<String, User>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RevokedCertificate {
    /// A distinguished name.
    pub(super) issuer: String,
    pub(super) serial: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct User {
    pub(super) roles: Vec<String>,
    /// In the form of [`hash_text`].
    pub(super) tokens: Vec<String>,
    pub(super) common_names: Vec<String>,
}

/// The file, validated and indexed.
#[derive(Default)]
pub(super) struct Access {
    /// By the first two bytes of the hash, so that a lookup does not slow down with many tokens.
    /// Its timing can reveal only those bytes, which do not help to find a token.
    tokens: HashMap<[u8; 2], Vec<(Hash, Arc<Principal>)>>,
    common_names: HashMap<String, Arc<Principal>>,
    pub(super) revoked: Revoked,
}

/// An authenticated user, and what it may do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Principal {
    name: String,
    admin: bool,
    monitor: bool,
    read: Vec<Vec<u8>>,
    write: Vec<Vec<u8>>,
}

impl AccessFile {
    /// Checks the syntax only; [`Access::of`] checks the rest.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        let text = files::text(bytes)?;
        // Most likely the file is being rewritten. Applying it would lock everybody out.
        if text.trim().is_empty() {
            return Err(Error::new("the access file is empty"));
        }
        toml::from_str(text).map_err(|error| {
            let start = error.span().map_or(0, |span| span.start);
            let line = text.bytes().take(start).filter(|byte| *byte == b'\n').count() + 1;
            Error::new(format!("line {line}: {}", redacted(error.message())))
        })
    }

    pub(super) fn to_toml(&self) -> String {
        let mut text = HEADER.to_owned();
        if !self.revoked_serials.is_empty() {
            let _ = writeln!(text, "\nrevoked_serials = {}", literal(&self.revoked_serials));
        }
        for RevokedCertificate { issuer, serial } in &self.revoked_certificates {
            let (issuer, serial) = (literal(issuer), literal(serial));
            let _ =
                writeln!(text, "\n[[revoked_certificates]]\nissuer = {issuer}\nserial = {serial}");
        }
        for (name, user) in &self.users {
            let is_bare = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
            let name = if is_bare { name.clone() } else { literal(name) };
            let _ = writeln!(text, "\n[users.{name}]\nroles = {}", literal(&user.roles));
            for (key, values) in [("tokens", &user.tokens), ("common_names", &user.common_names)] {
                if !values.is_empty() {
                    let _ = writeln!(text, "{key} = {}", literal(values));
                }
            }
        }
        text
    }
}

impl Access {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        Self::of(&AccessFile::parse(bytes)?)
    }

    pub(super) fn of(file: &AccessFile) -> Result<Self> {
        let mut access = Self::default();
        for (number, serial) in (1..).zip(&file.revoked_serials) {
            access.revoked.insert(
                normal_serial(serial).ok_or_else(|| {
                    Error::new(format!(
                        "entry {number} of revoked_serials is not a hexadecimal number"
                    ))
                })?,
                None,
            );
        }
        for (number, RevokedCertificate { issuer, serial }) in (1..).zip(&file.revoked_certificates)
        {
            let serial = normal_serial(serial).filter(|_| issuer.contains('=')).ok_or_else(|| {
                Error::new(format!(
                    "entry {number} of revoked_certificates needs a hexadecimal serial and an issuer \
                     such as \"CN=my-ca\""
                ))
            })?;
            access.revoked.insert(serial, Some(Issuer::new(issuer)));
        }
        for (name, user) in &file.users {
            access.add(name, user).map_err(|why| Error::new(format!("user {name:?}: {why}")))?;
        }
        Ok(access)
    }

    pub(super) fn by_token(&self, token: &[u8]) -> Option<&Arc<Principal>> {
        self.by_hash(&sha256(token))
    }

    pub(super) fn by_common_name(&self, name: &str) -> Option<&Arc<Principal>> {
        self.common_names.get(name)
    }

    fn by_hash(&self, hash: &Hash) -> Option<&Arc<Principal>> {
        let candidates = self.tokens.get(&[hash[0], hash[1]])?;
        candidates.iter().find(|(known, _)| known[..].ct_eq(&hash[..]).into()).map(|found| &found.1)
    }

    fn add(&mut self, name: &str, user: &User) -> Result<(), String> {
        if name.is_empty() || name.contains(char::is_control) {
            return Err("a name must not be empty or contain control characters".to_owned());
        }
        let mut principal = Principal { name: name.to_owned(), ..Principal::default() };
        user.roles.iter().try_for_each(|role| principal.grant(role))?;
        let principal = Arc::new(principal);
        for (number, text) in (1..).zip(&user.tokens) {
            let hash = parse_hash(text).ok_or_else(|| {
                format!(
                    "token {number} is not a hash: write \"{HASH_PREFIX}\" and the 64 hexadecimal \
                     digits of the token's SHA-256, never the token itself"
                )
            })?;
            if let Some(other) = self.by_hash(&hash).filter(|other| other.name != name) {
                return Err(format!("token {number} also belongs to user {:?}", other.name));
            }
            self.tokens.entry([hash[0], hash[1]]).or_default().push((hash, principal.clone()));
        }
        for common_name in &user.common_names {
            let other = self.common_names.insert(common_name.clone(), principal.clone());
            if let Some(other) = other.filter(|other| other.name != name) {
                let other = &other.name;
                return Err(format!("the common name {common_name:?} also belongs to {other:?}"));
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

impl Principal {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.admin
    }

    pub(crate) fn may_monitor(&self) -> bool {
        self.monitor
    }

    /// Given a prefix, whether the user may read every key that starts with it.
    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        self.read_prefixes().iter().any(|prefix| key.starts_with(prefix))
    }

    pub(crate) fn may_write(&self, key: &[u8]) -> bool {
        self.write_prefixes().iter().any(|prefix| key.starts_with(prefix))
    }

    /// The empty prefix stands for all keys.
    pub(crate) fn read_prefixes(&self) -> &[Vec<u8>] {
        &self.read
    }

    pub(crate) fn write_prefixes(&self) -> &[Vec<u8>] {
        &self.write
    }

    fn grant(&mut self, role: &str) -> Result<(), String> {
        let (kind, prefix) = role.split_once(':').unwrap_or((role, ""));
        match kind {
            "admin" if role == kind => {
                (self.admin, self.monitor) = (true, true);
                self.read.push(Vec::new());
                self.write.push(Vec::new());
            }
            "monitor" if role == kind => self.monitor = true,
            // An unset shell variable must not grant access to every key.
            "read" | "write" if role != kind && prefix.is_empty() => {
                return Err(format!(
                    "the role {role:?} has no prefix: write \"{kind}\" for all keys"
                ));
            }
            "read" | "write" if prefix.ends_with('*') => {
                return Err(format!("the role {role:?} ends in *, but a prefix is not a pattern"));
            }
            "read" => self.read.push(prefix.into()),
            "write" => self.write.push(prefix.into()),
            _ => {
                return Err(format!(
                    "unknown role `{}`: expected admin, monitor, read, write, read:PREFIX or \
                     write:PREFIX",
                    redacted(role).escape_debug()
                ));
            }
        }
        Ok(())
    }
}

/// A token's hash as the file has it.
pub(super) fn hash_text(hash: &Hash) -> String {
    format!("{HASH_PREFIX}{}", hex(hash))
}

fn parse_hash(text: &str) -> Option<Hash> {
    let digits = text.strip_prefix(HASH_PREFIX)?;
    if digits.len() != 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let bytes = (0..64).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).ok());
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
}

/// JSON strings and arrays are also TOML.
fn literal(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Removes what may be a token that was pasted in the wrong place.
fn redacted(message: &str) -> String {
    let message = match (message.find('"'), message.rfind('"')) {
        (Some(first), Some(last)) if first < last => {
            format!("{}<redacted>{}", &message[..first], &message[last + 1..])
        }
        _ => message.to_owned(),
    };
    match message.split_once(TOKEN_PREFIX) {
        Some((before, _)) => format!("{before}<redacted>"),
        None => message,
    }
}
