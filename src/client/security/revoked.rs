//! The set of revoked certificates.
//!
//! A serial number is unique only among the certificates of one issuer (RFC 5280, 4.1.2.2).

use coterie_base::SmallSet;

use super::certificate::Certificate;

/// Serial numbers, each with its issuer, or with `None` for every issuer.
#[derive(Clone, Debug, Default)]
pub struct Revoked(SmallSet<(String, Option<Issuer>)>);

/// A distinguished name, in a form that ignores case, spaces, quoting and order. Tools differ in
/// those, and an entry that did not match would leave its certificate valid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Issuer(SmallSet<String>);

impl Revoked {
    /// `serial` is in the form of `normal_serial`.
    pub fn insert(&mut self, serial: String, issuer: Option<Issuer>) {
        self.0.insert((serial, issuer));
    }

    pub fn contains(&self, certificate: &Certificate) -> bool {
        let mut issuers = [None, Some(Issuer::new(&certificate.issuer))].into_iter();
        issuers.any(|issuer| self.0.contains(&(certificate.serial.clone(), issuer)))
    }
}

impl Issuer {
    /// Also accepts the output of `openssl x509 -noout -issuer`.
    pub fn new(name: &str) -> Self {
        let name = unescape(name)
            .to_lowercase()
            .replace(|c: char| c.is_whitespace() || "\"\\".contains(c), "");
        let name = name.trim_start_matches("issuer=").replace("emailaddress=", "email=");
        Self(
            name.split([',', '/', '+'])
                .filter(|part| !part.is_empty())
                .map(str::to_owned)
                .collect(),
        )
    }
}

/// Decodes the `\XX` escapes in which OpenSSL prints each byte of a character beyond ASCII.
fn unescape(name: &str) -> String {
    let mut parts = name.split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let byte = part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        let byte = byte.filter(|byte| !byte.is_ascii());
        bytes.extend(byte);
        bytes.extend(part[if byte.is_some() { 2 } else { 0 }..].bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
