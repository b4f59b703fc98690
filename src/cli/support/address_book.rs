//! The client's configuration: clusters by name.
//!
//! ```toml
//! current = "dev"                       # used unless another one is named
//!
//! [contexts.dev]
//! addr = ["127.0.0.1:7400", "127.0.0.1:7410", "127.0.0.1:7420"]
//!
//! [contexts.prod]
//! addr = ["coterie.example.com:7400"]
//! ca_file = "prod/ca.crt"               # relative to this file
//! token_file = "prod/admin.token"
//! ```
//!
//! The file is `$COTERIE_CLIENT_CONFIG`, else `coterie/client.toml` in `$XDG_CONFIG_HOME` or
//! `~/.config`. One that is not there has no clusters; one that is wrong is an error, since
//! commands would otherwise go to another cluster than the one that was meant.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use config::{Config, File, FileFormat};
use coterie_base::SmallMap;
use serde::Deserialize;

use super::credentials::{Credentials, REDACTED, Secret};
use super::exit::{Coded, Exit};

/// Where commands go if nobody says anything.
pub const ADDRESS: &str = "127.0.0.1:7400";

/// The client's configuration, and where it was read from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressBook {
    /// The file; none if there is no place for one.
    pub path: Option<PathBuf>,
    /// The cluster that is used unless another one is named.
    pub current: Option<String>,
    /// Each cluster by its name.
    pub all: SmallMap<String, Cluster>,
}

/// How to connect to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Client addresses of its nodes.
    pub addr: Vec<String>,
    /// The credentials for these addresses.
    pub credentials: Credentials,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    current: Option<String>,
    #[serde(default, rename = "contexts")]
    clusters: SmallMap<String, ContextEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ContextEntry {
    addr: Vec<String>,
    ca_file: Option<PathBuf>,
    token_file: Option<PathBuf>,
    token: Option<Secret>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    server_name: Option<String>,
    node_domain: Option<String>,
    #[serde(default)]
    allow_plaintext: bool,
}

impl Cluster {
    /// A cluster without credentials.
    #[must_use]
    pub fn at(addr: Vec<String>) -> Self {
        Self { addr, credentials: Credentials::default() }
    }
}

impl ContextEntry {
    /// Paths are relative to the directory of `file`, or start with `~/`.
    fn credentials(self, file: &Path) -> Credentials {
        let resolve = |path: PathBuf| match (path.strip_prefix("~"), std::env::home_dir()) {
            (Ok(rest), Some(home)) => home.join(rest),
            _ => file.with_file_name(&path),
        };
        Credentials {
            ca_file: self.ca_file.map(resolve),
            token_file: self.token_file.map(resolve),
            token: self.token,
            cert_file: self.cert_file.map(resolve),
            key_file: self.key_file.map(resolve),
            server_name: self.server_name,
            node_domain: self.node_domain,
            allow_plaintext: self.allow_plaintext,
        }
    }
}

impl AddressBook {
    /// Reads the file of whoever runs this process.
    ///
    /// # Errors
    /// If it cannot be read, or says something that cannot be meant.
    pub fn load() -> anyhow::Result<Self> {
        let Some(path) = path(|name| std::env::var_os(name)) else { return Ok(Self::default()) };
        match coterie_node::config::file::read(&path) {
            Ok(text) => Self::read(&path, &text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Ok(Self { path: Some(path), ..Self::default() })
            }
            Err(error) => Err(wrong(&path, error.to_string())),
        }
    }

    fn read(path: &Path, text: &str) -> anyhow::Result<Self> {
        let built = Config::builder().add_source(File::from_str(text, FileFormat::Toml)).build();
        let document = built.and_then(Config::try_deserialize::<Document>);
        let document = document.map_err(|error| {
            wrong(path, without_tokens(coterie_node::config::file::describe(&error, text), text))
        })?;
        let mut all = SmallMap::new();
        for (name, cluster) in document.clusters {
            if cluster.addr.is_empty() {
                return Err(wrong(path, format!("contexts.{name}.addr is empty")));
            }
            let addresses: Result<Vec<String>, String> =
                cluster.addr.iter().map(|text| address(text)).collect();
            let addresses =
                addresses.map_err(|why| wrong(path, format!("contexts.{name}.addr: {why}")))?;
            if cluster.token.is_some() && cluster.token_file.is_some() {
                return Err(wrong(path, format!("contexts.{name} has both token and token_file")));
            }
            all.insert(name, Cluster { addr: addresses, credentials: cluster.credentials(path) });
        }
        let clusters = Self { path: Some(path.to_owned()), current: document.current, all };
        if let Some(current) = &clusters.current {
            clusters.named(current)?;
        }
        Ok(clusters)
    }

    /// The cluster of this name.
    ///
    /// # Errors
    /// If there is none of this name: the error names those that there are.
    pub fn named(&self, name: &str) -> anyhow::Result<&Cluster> {
        if let Some(cluster) = self.all.get(name) {
            return Ok(cluster);
        }
        let place = self
            .path
            .as_ref()
            .map_or("the client configuration".to_owned(), |path| path.display().to_string());
        let known: Vec<&str> = self.all.keys().map(String::as_str).collect();
        let known = match &known[..] {
            [] => "no clusters are configured".to_owned(),
            known => format!("the configured clusters are {}", known.join(", ")),
        };
        let message = format!("there is no cluster `{name}` in {place}: {known}");
        Err(Coded::error(Exit::Usage, message))
    }

    /// The cluster that was asked for, else the current one, else the default.
    ///
    /// # Errors
    /// If no cluster has the name.
    pub fn cluster(&self, asked: Option<&str>) -> anyhow::Result<Cluster> {
        match asked.or(self.current.as_deref()) {
            Some(name) => Ok(self.named(name)?.clone()),
            None => Ok(Cluster::at(vec![ADDRESS.to_owned()])),
        }
    }
}

/// Where the file is; an empty variable counts as none.
fn path(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let directory = |name| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    directory("COTERIE_CLIENT_CONFIG").or_else(|| {
        let base =
            directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
        Some(base.join("coterie").join("client.toml"))
    })
}

fn wrong(path: &Path, why: String) -> anyhow::Error {
    let message = format!("cannot load the client configuration {}", path.display());
    Coded { exit: Exit::Usage, message, source: Some(why.into()) }.into()
}

/// The parser's errors quote the file, so remove whatever is assigned to a `token` in `text`.
fn without_tokens(message: String, text: &str) -> String {
    let rests = text.split("token").skip(1).map(|rest| rest.trim_start_matches(['"', ' ', '\t']));
    let values = rests.filter_map(|rest| rest.strip_prefix(['=', ':'])?.split_whitespace().next());
    let values = values.map(|value| value.trim_matches(['"', '\'', ',', '}']));
    values.filter(|value| !value.is_empty()).fold(message, |it, value| it.replace(value, REDACTED))
}

/// `HOST:PORT`, with or without a scheme. `https://` is kept, because it asks for TLS.
///
/// # Errors
/// A sentence, if it is neither.
pub fn address(text: &str) -> Result<String, String> {
    let kept = text.trim().trim_start_matches("http://").trim_end_matches('/');
    let bare = kept.trim_prefix("https://");
    let wrong = || format!("`{text}` is not HOST:PORT (such as 127.0.0.1:7400 or [::1]:7400)");
    let (host, port) = bare.rsplit_once(':').ok_or_else(wrong)?;
    let host_is_plain = !host.is_empty() && !host.contains(['/', '@', ' ', '?', '#']);
    let host_is_whole = !host.contains(':') || (host.starts_with('[') && host.ends_with(']'));
    if !host_is_plain || !host_is_whole || port.parse::<u16>().is_ok_and(|port| port == 0) {
        return Err(wrong());
    }
    port.parse::<u16>().map_err(|_| wrong())?;
    Ok(kept.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "current = \"dev\"\n[contexts.dev]\naddr = [\"127.0.0.1:7400\", \"b:1\"]\n\
                        [contexts.Prod]\naddr = [\"http://node-0.prod:7400/\"]\n";

    fn read(text: &str) -> anyhow::Result<AddressBook> {
        AddressBook::read(Path::new("client.toml"), text)
    }

    #[test]
    fn a_named_cluster_goes_before_the_current_one_and_that_before_the_default() {
        let clusters = read(FILE).unwrap();
        assert_eq!(clusters.cluster(None).unwrap().addr, ["127.0.0.1:7400", "b:1"]);
        assert_eq!(clusters.cluster(Some("Prod")).unwrap().addr, ["node-0.prod:7400"]);
        assert_eq!(AddressBook::default().cluster(None).unwrap().addr, [ADDRESS]);
    }

    #[test]
    fn an_unknown_cluster_is_told_the_known_ones() {
        let error = read(FILE).unwrap().cluster(Some("test")).unwrap_err();
        assert_eq!(super::super::exit::of_error(&error), Exit::Usage);
        assert!(error.to_string().contains("clusters are Prod, dev"), "{error}");
        let error = AddressBook::default().cluster(Some("dev")).unwrap_err().to_string();
        assert!(error.contains("no clusters"), "{error}");
    }

    #[test]
    fn a_file_that_is_wrong_is_never_half_used() {
        for (text, told) in [
            ("current = \"gone\"\n[contexts.dev]\naddr = [\"a:1\"]\n", "no cluster `gone`"),
            ("[contexts.dev]\naddr = [\"nowhere\"]\n", "HOST:PORT"),
            ("[contexts.dev]\naddr = []\n", "empty"),
            ("[contexts.dev]\naddress = [\"a:1\"]\n", "address"),
            ("[cluster.dev]\naddr = [\"a:1\"]\n", "cluster"),
            ("current = \n", "client.toml"),
        ] {
            let error = super::super::failure::text(&read(text).unwrap_err());
            assert!(error.contains(told), "{text}: {error}");
        }
    }

    #[test]
    fn paths_of_credentials_are_relative_to_the_file() {
        let text = "[contexts.a]\naddr = [\"a:1\"]\nca_file = \"a/ca.crt\"\ntoken_file = \"/t\"\n";
        let book = AddressBook::read(Path::new("/etc/coterie/client.toml"), text).unwrap();
        let credentials = book.cluster(Some("a")).unwrap().credentials;
        assert_eq!(credentials.ca_file, Some("/etc/coterie/a/ca.crt".into()));
        assert_eq!(credentials.token_file, Some("/t".into()));
    }

    #[test]
    fn an_error_in_the_file_does_not_quote_a_token() {
        for text in [
            "[contexts.a]\ntoken = hunter2\n",
            "[contexts.a]\ntoken = \"hunter2\n",
            "[contexts]\ntoken = \"hunter2\"\n",
            "[contexts]\na = { token = 'hunter2', addr = }\n",
        ] {
            let error = super::super::failure::text(&read(text).unwrap_err());
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn the_file_is_the_one_that_the_environment_names() {
        let of = |pairs: &'static [(&str, &str)]| {
            path(move |name| {
                pairs.iter().find(|pair| pair.0 == name).map(|pair| OsString::from(pair.1))
            })
        };
        assert_eq!(of(&[("COTERIE_CLIENT_CONFIG", "/c"), ("HOME", "/h")]), Some("/c".into()));
        let xdg = of(&[("COTERIE_CLIENT_CONFIG", ""), ("XDG_CONFIG_HOME", "/x"), ("HOME", "/h")]);
        assert_eq!(xdg, Some("/x/coterie/client.toml".into()));
        assert_eq!(of(&[("HOME", "/h")]), Some("/h/.config/coterie/client.toml".into()));
        assert_eq!(of(&[]), None);
    }

    #[test]
    fn addresses_are_host_and_port_with_or_without_scheme() {
        assert_eq!(address("127.0.0.1:7400").unwrap(), "127.0.0.1:7400");
        assert_eq!(address("http://node-0.coterie:7400/").unwrap(), "node-0.coterie:7400");
        assert_eq!(address("https://coterie:443/").unwrap(), "https://coterie:443");
        assert_eq!(address("[::1]:1").unwrap(), "[::1]:1");
        for wrong in ["", "7400", ":7400", "host", "host:", "host:0", "host:99999", "::1:7400"] {
            assert!(address(wrong).is_err(), "accepted {wrong}");
        }
    }
}
