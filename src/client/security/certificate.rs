//! What a certificate says about itself. Nothing here is verified.

use std::net::IpAddr;
use std::time::Duration;

use coterie_base::text::hex;
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_parser::prelude::{ASN1Time, GeneralName, X509Certificate, X509Name, X509Version};

#[derive(Clone, Debug)]
pub struct Certificate {
    pub common_name: Option<String>,
    pub issuer_name: Option<String>,
    /// Distinguished names, such as `O=Example, CN=my-ca`.
    pub subject: String,
    pub issuer: String,
    /// In the form of [`normal_serial`].
    pub serial: String,
    /// The DNS names and IP addresses among its subject alternative names.
    pub hosts: Vec<String>,
    /// Unix seconds.
    pub not_before: u64,
    pub not_after: u64,
    /// The DER of its `SubjectPublicKeyInfo`.
    pub(crate) public_key: Vec<u8>,
    pub(crate) is_version_1: bool,
    pub is_ca: bool,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, rustls::Error> {
        let certificate = x509(der)?;
        let seconds = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names);
        Ok(Self {
            common_name: common_name(certificate.subject()),
            issuer_name: common_name(certificate.issuer()),
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            serial: normal_serial(&hex(certificate.raw_serial())).unwrap_or_default(),
            hosts: names.filter_map(host).collect(),
            not_before: seconds(certificate.validity().not_before),
            not_after: seconds(certificate.validity().not_after),
            public_key: certificate.public_key().raw.to_vec(),
            is_version_1: certificate.version() == X509Version::V1,
            is_ca: certificate.is_ca(),
        })
    }

    /// What to call it in a message.
    pub fn name(&self) -> &str {
        self.common_name.as_deref().unwrap_or(&self.subject)
    }

    pub fn check_dates(&self, time: UnixTime) -> Result<(), rustls::Error> {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let (not_before, not_after) = (at(self.not_before), at(self.not_after));
        if time < not_before {
            Err(CertificateError::NotValidYetContext { time, not_before }.into())
        } else if time > not_after {
            Err(CertificateError::ExpiredContext { time, not_after }.into())
        } else {
            Ok(())
        }
    }
}

pub fn x509(der: &[u8]) -> Result<X509Certificate<'_>, rustls::Error> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) | Err(_) => Err(CertificateError::BadEncoding.into()),
    }
}

/// A serial number as `openssl x509 -serial` prints it: whole bytes in upper-case hexadecimal.
pub fn normal_serial(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_uppercase().replace(':', "");
    let digits = text.trim_start_matches("SERIAL=").trim_start_matches("0X");
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let digits = digits.trim_start_matches('0');
    Some(format!("{digits:0>width$}", width = digits.len().max(1).next_multiple_of(2)))
}

/// None if there are several: such a name would be ambiguous.
fn common_name(name: &X509Name<'_>) -> Option<String> {
    let mut names = name.iter_common_name();
    let only = names.next().filter(|_| names.next().is_none())?;
    str::from_utf8(only.as_slice()).ok().map(str::to_owned)
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}
