//! The credentials of a command: from flags, the environment or a named context.

use std::fmt;
use std::path::PathBuf;

use clap::Args;
use coterie_client::{Client, ClientBuilder, security};
use serde::{Deserialize, Serialize, Serializer};

use super::exit::{Coded, Exit};

const HEADING: &str = "Credentials";

// Flags read no environment variables through clap, which would show their values in --help and
// could not rank them below --context.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Credentials {
    /// CA certificates to trust, instead of the system's (or `COTERIE_CA_FILE`)
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// File with a bearer token (or `COTERIE_TOKEN_FILE`)
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// Bearer token; other users can see it in the process list (or `COTERIE_TOKEN`)
    #[arg(long, value_parser = secret, allow_hyphen_values = true, conflicts_with = "token_file")]
    #[arg(help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
    /// Client certificate (or `COTERIE_CERT_FILE`)
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert_file: Option<PathBuf>,
    /// Private key of the client certificate (or `COTERIE_KEY_FILE`)
    #[arg(long, value_name = "FILE", requires = "cert_file", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// Name to verify instead of the host of the address (or `COTERIE_SERVER_NAME`)
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// The cluster's `security.node_domain`, to verify discovered nodes (or `COTERIE_NODE_DOMAIN`)
    #[arg(long, value_name = "DOMAIN", help_heading = HEADING)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_domain: Option<String>,
    /// Use plaintext, without credentials, for nodes that have no TLS yet (or
    /// `COTERIE_ALLOW_PLAINTEXT=true`)
    #[arg(long, help_heading = HEADING)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_plaintext: bool,
}

/// A token. Neither `Debug` nor JSON shows it.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

/// What is shown in place of a [`Secret`].
pub const REDACTED: &str = security::secrets::REDACTED;

impl Credentials {
    /// Reads the variables that `variable` returns.
    ///
    /// # Errors
    /// If `COTERIE_ALLOW_PLAINTEXT` is neither true nor false.
    pub fn of_environment(variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<Self> {
        let path = |name| variable(name).map(PathBuf::from);
        let allow_plaintext = variable("COTERIE_ALLOW_PLAINTEXT").map(|it| it.to_ascii_lowercase());
        let allow_plaintext = match allow_plaintext.as_deref() {
            Some("true" | "1") => true,
            Some("false" | "0") | None => false,
            Some(_) => return Err(usage("COTERIE_ALLOW_PLAINTEXT must be true or false")),
        };
        Ok(Self {
            ca_file: path("COTERIE_CA_FILE"),
            token_file: path("COTERIE_TOKEN_FILE"),
            token: variable("COTERIE_TOKEN").map(Secret),
            cert_file: path("COTERIE_CERT_FILE"),
            key_file: path("COTERIE_KEY_FILE"),
            server_name: variable("COTERIE_SERVER_NAME"),
            node_domain: variable("COTERIE_NODE_DOMAIN"),
            allow_plaintext,
        })
    }

    /// The flags that say the same, with their values. A token is a secret, and is left out.
    pub(crate) fn flags(&self) -> Vec<(&'static str, Option<Vec<u8>>)> {
        let path = |path: &PathBuf| path.as_os_str().as_encoded_bytes().to_vec();
        let values = [
            ("--ca-file", self.ca_file.as_ref().map(path)),
            ("--token-file", self.token_file.as_ref().map(path)),
            ("--cert-file", self.cert_file.as_ref().map(path)),
            ("--key-file", self.key_file.as_ref().map(path)),
            ("--server-name", self.server_name.clone().map(String::into_bytes)),
            ("--node-domain", self.node_domain.clone().map(String::into_bytes)),
        ];
        let mut flags: Vec<_> = values.into_iter().filter(|(_, value)| value.is_some()).collect();
        if self.allow_plaintext {
            flags.push(("--allow-plaintext", None));
        }
        flags
    }

    /// Fills in what is not set from `other`. The token and the certificate come from one side
    /// only, because a token from the other side would override the user of the certificate.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        let user = if self.names_user() { self.clone() } else { other.clone() };
        Self {
            ca_file: self.ca_file.or(other.ca_file),
            server_name: self.server_name.or(other.server_name),
            node_domain: self.node_domain.or(other.node_domain),
            allow_plaintext: self.allow_plaintext || other.allow_plaintext,
            ..user
        }
    }

    /// A builder of clients with these credentials.
    ///
    /// # Errors
    /// If there is a key without a certificate.
    pub fn builder(self) -> anyhow::Result<ClientBuilder> {
        let mut builder = Client::builder().allow_plaintext(self.allow_plaintext);
        if let Some(path) = self.ca_file {
            builder = builder.ca_file(path);
        }
        builder = match (self.token, self.token_file) {
            (Some(Secret(token)), _) => builder.token(token),
            (None, Some(path)) => builder.token_file(path),
            (None, None) => builder,
        };
        builder = match (self.cert_file, self.key_file) {
            (Some(cert), key) => builder.identity_files(&cert, key.as_ref().unwrap_or(&cert)),
            (None, Some(_)) => {
                return Err(usage(
                    "a key file is set without a certificate: also set COTERIE_CERT_FILE, or \
                     cert_file in the context",
                ));
            }
            (None, None) => builder,
        };
        if let Some(name) = self.server_name {
            builder = builder.server_name(name);
        }
        if let Some(domain) = self.node_domain {
            builder = builder.node_domain(domain);
        }
        Ok(builder)
    }

    /// Which kinds of credentials are set, for a table.
    #[must_use]
    pub fn summary(&self) -> String {
        let kinds = [
            (self.ca_file.is_some(), "CA"),
            (self.token.is_some() || self.token_file.is_some(), "token"),
            (self.cert_file.is_some(), "certificate"),
            (self.server_name.is_some(), "server name"),
            (self.allow_plaintext, "plaintext allowed"),
        ];
        let set: Vec<&str> = kinds.iter().filter(|kind| kind.0).map(|kind| kind.1).collect();
        if set.is_empty() { "-".to_owned() } else { set.join(", ") }
    }

    fn names_user(&self) -> bool {
        let files = [&self.token_file, &self.cert_file, &self.key_file];
        self.token.is_some() || files.iter().any(|file| file.is_some())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(REDACTED)
    }
}

#[expect(clippy::unnecessary_wraps, reason = "clap would quote a value that its parser rejects")]
fn secret(text: &str) -> Result<Secret, !> {
    Ok(Secret(text.to_owned()))
}

fn usage(message: &str) -> anyhow::Error {
    Coded::error(Exit::Usage, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(&str, &str)]) -> anyhow::Result<Credentials> {
        Credentials::of_environment(|name| {
            pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
        })
    }

    #[test]
    fn a_certificate_is_not_overridden_by_a_token_of_lower_rank() {
        let lower = of(&[("COTERIE_CA_FILE", "ca.crt"), ("COTERIE_TOKEN", "hunter2")]).unwrap();
        let merged = of(&[("COTERIE_CERT_FILE", "app.pem")]).unwrap().or(lower.clone());
        assert_eq!(merged.summary(), "CA, certificate");
        assert_eq!(Credentials::default().or(lower.clone()), lower);
    }

    #[test]
    fn a_token_is_never_shown() {
        let credentials = of(&[("COTERIE_TOKEN", "hunter2")]).unwrap();
        assert_eq!(serde_json::to_string(&credentials).unwrap(), r#"{"token":"<redacted>"}"#);
        assert!(!format!("{credentials:?}").contains("hunter2"));
    }

    #[test]
    fn incomplete_or_invalid_variables_are_refused() {
        assert!(of(&[("COTERIE_ALLOW_PLAINTEXT", "maybe")]).is_err());
        assert!(of(&[("COTERIE_ALLOW_PLAINTEXT", "TRUE")]).unwrap().allow_plaintext);
        assert!(of(&[("COTERIE_KEY_FILE", "app.key")]).unwrap().builder().is_err());
    }
}
