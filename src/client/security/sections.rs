//! Splits PEM text into its certificates and keys. A file is read whole or rejected.
//!
//! The parser of rustls skips whatever it does not recognise, so a damaged or indented certificate
//! would silently be missing from a bundle. Comments and other prose may stand between sections.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate::x509;
use super::error::{Error, Result};

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
/// A line of a section's body has 64 characters. No line of prose has this many without a space.
const BODY_LINE_MIN: usize = 60;

/// The contents of a PEM text, in order.
#[derive(Default)]
pub(crate) struct Sections {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) keys: Vec<PrivateKeyDer<'static>>,
    pub(crate) has_encrypted_key: bool,
}

/// One section, from its first line on.
struct Section<'a> {
    line: usize,
    label: &'a str,
    body: String,
}

impl Sections {
    /// An error names a line but does not quote it, because it may be part of a key.
    pub(crate) fn parse(pem: &[u8]) -> Result<Self> {
        let text = String::from_utf8_lossy(pem).replace('\u{feff}', "").replace("\r\n", "\n");
        if text.contains('\0') {
            return Err(Error::new("the file has binary data: expected PEM (-----BEGIN ...)"));
        }
        let (mut sections, mut open) = (Self::default(), None::<Section<'_>>);
        for (number, line) in lines(&text) {
            match open.take() {
                Some(section) if label(line, "-----END ") == Some(section.label) => {
                    sections.add(&section)?;
                }
                Some(section) if line.contains(DASHES) => return Err(section.truncated()),
                Some(mut section) => {
                    section.body.push_str(line);
                    open = Some(section);
                }
                None => match label(line, BEGIN) {
                    Some(label) => {
                        open = Some(Section { line: number, label, body: String::new() });
                    }
                    None if is_fragment(line) => return Err(damaged(number)),
                    None => {}
                },
            }
        }
        // A file can also be cut off inside a BEGIN line, before any section is open.
        match (open, lines(&text).last()) {
            (Some(section), _) => Err(section.truncated()),
            (None, Some((number, last))) if !last.is_empty() && BEGIN.starts_with(last) => {
                Err(damaged(number))
            }
            (None, _) => Ok(sections),
        }
    }

    fn add(&mut self, section: &Section<'_>) -> Result<()> {
        match section.label {
            "CERTIFICATE" => {
                let der: CertificateDer<'static> = section.decode()?;
                x509(&der).map_err(|_| section.error("is not a valid X.509 certificate"))?;
                self.certificates.push(der);
            }
            "ENCRYPTED PRIVATE KEY" => self.has_encrypted_key = true,
            _ if section.body.starts_with("Proc-Type: 4,ENCRYPTED") => {
                self.has_encrypted_key = true;
            }
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                self.keys.push(section.decode()?);
            }
            // Tools write these beside a key or a certificate. They affect neither.
            "EC PARAMETERS"
            | "DH PARAMETERS"
            | "PUBLIC KEY"
            | "RSA PUBLIC KEY"
            | "CERTIFICATE REQUEST"
            | "NEW CERTIFICATE REQUEST" => {}
            "X509 CRL" => {
                return Err(section.error("is a CRL, which is not supported: remove it"));
            }
            _ => {
                return Err(section.error(
                    "is of an unsupported kind: convert it with `openssl x509` or `openssl pkey`",
                ));
            }
        }
        Ok(())
    }
}

impl Section<'_> {
    fn decode<T: PemObject>(&self) -> Result<T> {
        let Self { label, body, .. } = self;
        let text = format!("{BEGIN}{label}{DASHES}\n{body}\n-----END {label}{DASHES}\n");
        T::from_pem_slice(text.as_bytes()).map_err(|_| self.error("is not valid base64"))
    }

    fn truncated(&self) -> Error {
        self.error("is truncated: it has no -----END line")
    }

    fn error(&self, problem: &str) -> Error {
        Error::new(format!("the PEM section at line {} {problem}", self.line))
    }
}

/// The trimmed lines and their numbers. `cat` joins an END line that has no line break with the
/// next file's BEGIN line, so such a line counts as two.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.split(['\n', '\r'])).flat_map(|(number, line)| {
        let line = line.trim();
        let joint = line.find(BEGIN).filter(|_| line.starts_with("-----END "));
        let (first, second) = line.split_at(joint.unwrap_or(line.len()));
        [Some(first.trim_end()), joint.map(|_| second)]
            .into_iter()
            .flatten()
            .map(move |it| (number, it))
    })
}

fn label<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.strip_prefix(prefix)?.strip_suffix(DASHES).filter(|label| !label.contains(DASHES))
}

/// Whether a line outside any section is what is left of one.
fn is_fragment(line: &str) -> bool {
    let is_boundary = ["-BEGIN", "-END", "CERTIFICATE-", "KEY-"].iter().any(|it| line.contains(it));
    let is_body = line.len() >= BODY_LINE_MIN
        && line
            .trim_end_matches('=')
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte))
        && line.bytes().any(|byte| byte.is_ascii_alphabetic() && !byte.is_ascii_hexdigit());
    !line.starts_with('#') && (is_body || (is_boundary && line.contains("--")))
}

fn damaged(line: usize) -> Error {
    Error::new(format!("line {line} is part of a damaged or truncated PEM section"))
}
