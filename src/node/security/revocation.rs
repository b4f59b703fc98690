//! `coterie security revoke`: which certificates the operator means, and who is locked out.

use std::fs::File;
use std::path::Path;

use coterie_base::SmallSet;
use coterie_client::security::files::Batch;
use coterie_client::security::{
    Certificate, Error, Issuer, Result, Revoked, SHARED_STEM, certificates, files, leaf,
    normal_serial,
};
use rustls::pki_types::UnixTime;

use super::access::{Access, AccessFile, RevokedCertificate, User};
use super::directory::{Directory, check_node_name, check_user_name, client_stem, node_stem};

/// A serial number of this many digits is random, so no other CA has issued it. It is revoked
/// without its issuer.
const RANDOM_SERIAL_DIGITS: usize = 28;

/// What to revoke.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// A user, with its tokens and certificates.
    User(&'a str),
    /// The certificates of a user, who keeps its roles and tokens.
    Client(&'a str),
    Node(&'a str),
    /// The certificate in a file.
    File(&'a Path),
    /// `issuer` is the file of the CA's certificate.
    Serial {
        serial: &'a str,
        issuer: Option<&'a Path>,
    },
}

/// A revocation that is not written yet. It keeps the directory locked.
pub struct Revocation<'a> {
    directory: &'a Directory,
    _lock: File,
    access: AccessFile,
    /// The certificates in the directory, and the one that the operator has named.
    known: Vec<Known>,
    /// Each certificate that it revokes, for the operator.
    pub certificates: Vec<String>,
    /// Who loses access.
    pub warnings: Vec<String>,
}

struct Known {
    file: String,
    certificate: Certificate,
}

impl<'a> Revocation<'a> {
    pub fn plan(directory: &'a Directory, target: Target<'_>) -> Result<Self> {
        let (lock, access) = directory.open()?;
        let known = directory.stems().into_iter().filter_map(|stem| {
            Some(Known {
                certificate: directory.certificate(&stem).ok()?,
                file: format!("{stem}.crt"),
            })
        });
        let (known, certificates, warnings) = (known.collect(), Vec::new(), Vec::new());
        let mut plan = Self { directory, _lock: lock, access, known, certificates, warnings };
        if let Target::File(path) = target {
            plan.learn(path)?;
        }
        let before = Access::of(&plan.access)?.revoked;
        let had_admin = plan.has_admin(&before);
        plan.add(target)?;
        let after = Access::of(&plan.access)?.revoked;
        let hit = plan.known.iter();
        let hit =
            hit.filter(|it| after.contains(&it.certificate) && !before.contains(&it.certificate));
        plan.warnings = hit.filter_map(|known| plan.lockout(known)).collect();
        if had_admin && !plan.has_admin(&after) {
            plan.warnings.push(
                "this locks out the last admin: create another with `coterie security add-token \
                 USER --role admin`"
                    .to_owned(),
            );
        }
        Ok(plan)
    }

    pub fn apply(self) -> Result<()> {
        let mut batch = Batch::default();
        self.directory.put_access(&self.access, &mut batch)?;
        batch.commit()
    }

    fn add(&mut self, target: Target<'_>) -> Result<()> {
        match target {
            Target::User(user) => {
                self.access.users.remove(user).ok_or_else(|| self.directory.no_user(user))?;
                // A damaged certificate file must not keep the user in.
                let stem = client_stem(user);
                let current = self.directory.certificate(&stem).ok().filter(|it| !it.is_ca);
                self.add_issued(&stem, current)
            }
            Target::Client(user) => {
                check_user_name(user)?;
                self.add_all(&client_stem(user), &format!("the user {user}"))
            }
            Target::Node(node) => {
                check_node_name(node)?;
                self.add_all(node_stem(node), &format!("the node {node}"))
            }
            Target::File(path) => self.add_certificate(&files::parse(path, leaf)?),
            Target::Serial { serial, issuer } => {
                let invalid = || Error::new("a serial number must be hexadecimal");
                let serial = normal_serial(serial).ok_or_else(invalid)?;
                let Some(path) = issuer else { return self.add_serial(serial) };
                self.push(serial, Some(files::parse(path, only_subject)?));
                Ok(())
            }
        }
    }

    /// Adds a file from outside the directory to the known ones, unless the directory has the same
    /// certificate or its successor.
    fn learn(&mut self, path: &Path) -> Result<()> {
        let certificate = files::parse(path, leaf)?;
        if self.known.iter().all(|it| it.certificate.subject != certificate.subject) {
            self.known.push(Known { file: path.display().to_string(), certificate });
        }
        Ok(())
    }

    fn add_all(&mut self, stem: &str, owner: &str) -> Result<()> {
        let current =
            self.directory.pair(stem).0.exists().then(|| self.directory.certificate(stem));
        self.add_issued(stem, current.transpose()?)?;
        if !self.certificates.is_empty() {
            return Ok(());
        }
        Err(Error::new(format!(
            "{} has no certificate for {owner}: pass its file with --cert",
            self.directory.path().display()
        )))
    }

    /// Adds the current certificate of `stem` and the earlier ones.
    fn add_issued(&mut self, stem: &str, current: Option<Certificate>) -> Result<()> {
        for serial in self.directory.issued_serials(stem)? {
            self.push(serial, None);
        }
        current.map_or(Ok(()), |certificate| self.add_certificate(&certificate))
    }

    fn add_certificate(&mut self, certificate: &Certificate) -> Result<()> {
        if certificate.is_ca {
            return Err(not_a_leaf(certificate));
        }
        let Certificate { serial, issuer, .. } = certificate;
        let mut others = self.known.iter().map(|it| &it.certificate);
        let is_shared = others.any(|it| it.serial == *serial && it.issuer != *issuer);
        // With a single CA, the serial number suffices.
        let has_other_ca = self.issuers().iter().any(|other| other != issuer);
        // Otherwise the issuer is named if another CA has issued this number, or may have because it is short.
        let needs_issuer = is_shared || (has_other_ca && serial.len() < RANDOM_SERIAL_DIGITS);
        self.push(serial.clone(), needs_issuer.then(|| issuer.clone()));
        Ok(())
    }

    /// Finds the issuer of a serial number, and refuses to guess.
    fn add_serial(&mut self, serial: String) -> Result<()> {
        let (cas, issuers) = (self.cas(), self.issuers());
        let known = self.known.iter().map(|it| &it.certificate);
        let found: Vec<_> = known.filter(|it| it.serial == serial).cloned().collect();
        let is_random = serial.len() >= RANDOM_SERIAL_DIGITS;
        // A number is ambiguous if known certificates of two issuers have it. A match with a client certificate, which
        // has no hosts, settles it. Otherwise a short number is ambiguous if there are several CAs.
        let is_ambiguous = match &found[..] {
            [first, rest @ ..] if rest.iter().any(|it| it.issuer != first.issuer) => true,
            [first, ..] if first.hosts.is_empty() => false,
            // The directory may lack the client certificate that shares a node's number.
            _ => !is_random && issuers.len() > 1,
        };
        if is_ambiguous {
            return Err(Error::new(format!(
                "the serial number {serial} may be from any of the CAs {issuers:?}, and nothing was \
                 changed: pass the certificate with --cert, or its CA's certificate with --issuer"
            )));
        }
        match (found.first(), cas.iter().find(|ca| is_random && ca.serial == serial)) {
            (Some(certificate), _) => return self.add_certificate(certificate),
            (None, Some(ca)) => return Err(not_a_leaf(ca)),
            // An intermediate CA that is not known here may have issued it.
            (None, None) => self.push(serial, None),
        }
        Ok(())
    }

    fn cas(&self) -> Vec<Certificate> {
        let bundle = files::parse(&self.directory.ca_file(), certificates).unwrap_or_default();
        bundle.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
    }

    /// The names of the trusted CAs, and of those that have issued a known certificate.
    fn issuers(&self) -> SmallSet<String> {
        let known = self.known.iter().map(|it| it.certificate.issuer.clone());
        self.cas().into_iter().map(|ca| ca.subject).chain(known).collect()
    }

    fn push(&mut self, serial: String, issuer: Option<String>) {
        let text = match &issuer {
            Some(issuer) => format!("serial number {serial} from {issuer:?}"),
            None if serial.len() < RANDOM_SERIAL_DIGITS => {
                format!("serial number {serial} from every CA")
            }
            None => format!("serial number {serial}"),
        };
        if !self.certificates.contains(&text) {
            self.certificates.push(text);
        }
        let is_same = |other: &str| normal_serial(other).as_ref() == Some(&serial);
        let AccessFile { revoked_serials, revoked_certificates: listed, .. } = &mut self.access;
        if revoked_serials.iter().any(|other| is_same(other)) {
            return;
        }
        let Some(issuer) = issuer else { return revoked_serials.push(serial) };
        if !listed
            .iter()
            .any(|it| is_same(&it.serial) && Issuer::new(&it.issuer) == Issuer::new(&issuer))
        {
            listed.push(RevokedCertificate { issuer, serial });
        }
    }

    /// The warning about a certificate that this revokes, if it is in use.
    fn lockout(&self, Known { file, certificate }: &Known) -> Option<String> {
        if certificate.not_after < UnixTime::now().as_secs() {
            return None;
        }
        let name = certificate.common_name.as_ref();
        let mut users = self.access.users.iter();
        let user =
            users.find(|(_, user)| name.is_some_and(|name| user.common_names.contains(name)));
        let effect = match user {
            Some((user, _)) => {
                format!("the user {user} cannot use a certificate until it has a new one")
            }
            None if certificate.hosts.is_empty() => return None,
            None if *file == format!("{SHARED_STEM}.crt") => {
                "every node that uses it is cut off until it has a new one".to_owned()
            }
            None => "its node is cut off until it has a new one".to_owned(),
        };
        Some(format!("{file} is in use: {effect}"))
    }

    /// Whether an admin has a token or a certificate. A certificate that is not known here counts.
    fn has_admin(&self, revoked: &Revoked) -> bool {
        let now = UnixTime::now().as_secs();
        let has_certificate = |name: &String| {
            let all = self.known.iter().map(|it| &it.certificate);
            let mut own = all.filter(|it| it.common_name.as_ref() == Some(name)).peekable();
            own.peek().is_none() || own.any(|it| it.not_after >= now && !revoked.contains(it))
        };
        self.access.users.values().any(|User { roles, tokens, common_names }| {
            roles.iter().any(|role| role == "admin")
                && (!tokens.is_empty() || common_names.iter().any(has_certificate))
        })
    }
}

/// The name of the one CA in a file.
fn only_subject(pem: &[u8]) -> Result<String> {
    let [der] = &certificates(pem)?[..] else {
        return Err(Error::new("--issuer needs a file with only the issuing CA's certificate"));
    };
    let ca = Certificate::parse(der)?;
    if !ca.is_ca && ca.subject != ca.issuer {
        return Err(Error::new(
            "this is not a CA's certificate: to revoke it, pass it with --cert",
        ));
    }
    Ok(ca.subject)
}

fn not_a_leaf(ca: &Certificate) -> Error {
    Error::new(format!(
        "{:?} is a CA, which cannot be revoked: remove its root from ca.crt",
        ca.name()
    ))
}
