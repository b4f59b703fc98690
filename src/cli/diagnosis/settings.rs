//! `config`: what a node would run with, and the clusters that commands know by name.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use coterie_client::security::secrets::redact_setting;
use coterie_node::config::{Config, ConfigError, Effective};
use serde::Serialize;

use crate::support::address_book::AddressBook;
use crate::support::credentials::Credentials;
use crate::support::exit::{Coded, Exit};
use crate::support::term;
use crate::support::term::{Output, table};

/// How long a starting node waits for DNS. Kubernetes caches a pod's record for up to 30 s.
const DNS_WAIT: Duration = Duration::from_secs(30);

/// Show a node's settings, or the named clusters in the client configuration
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  coterie config show --config coterie-data/node-0.toml --origin
  coterie config contexts")]
pub struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Subcommand, Debug)]
enum ConfigCommand {
    Show(ShowArgs),
    Contexts(ContextsArgs),
}

/// The layers that a node's settings come from.
#[derive(Args, Clone, Debug)]
pub struct Layers {
    /// Configuration file; may be repeated
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// Override one setting; may be repeated
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

/// Show the effective value of every node setting
#[derive(Args, Debug)]
#[command(after_help = "\
Settings are applied as in `coterie serve`, and later ones override earlier ones: the built-in
defaults, each --config FILE, environment variables (COTERIE__SECTION__KEY), each --set. The text
output is a valid configuration file, except that credentials in a URL are hidden.

Exit codes: 0 the configuration is valid, 2 it is invalid.

Examples:
  coterie config show --config coterie-data/node-0.toml
  coterie config show --config node-0.toml --origin | grep -v default     only changed settings
  coterie config show --config node-0.toml -o json | jq '.[] | select(.key == \"storage.durability\")'")]
struct ShowArgs {
    #[command(flatten)]
    layers: Layers,
    /// Show where each value comes from
    #[arg(long)]
    origin: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

/// List the named clusters that --context can select
#[derive(Args, Debug)]
#[command(after_help = "\
The client configuration is read from $COTERIE_CLIENT_CONFIG if that is set, and otherwise from
coterie/client.toml in $XDG_CONFIG_HOME or ~/.config. Its format is:

  current = \"dev\"

  [contexts.dev]
  addr = [\"127.0.0.1:7400\", \"127.0.0.1:7410\", \"127.0.0.1:7420\"]

  [contexts.prod]
  addr = [\"coterie.example.com:7400\"]
  ca_file = \"prod/ca.crt\"
  token_file = \"prod/admin.token\"

A context takes every credential flag, with underscores in its name. Paths are relative to the
file. This command never shows a token.

Examples:
  coterie config contexts
  coterie status --context dev")]
struct ContextsArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Serialize)]
struct SettingDocument<'a> {
    key: &'a str,
    value: serde_json::Value,
    origin: String,
}

#[derive(Serialize)]
struct ClusterDocument<'a> {
    name: &'a str,
    current: bool,
    addr: &'a [String],
    #[serde(flatten)]
    credentials: &'a Credentials,
}

/// Runs the command.
///
/// # Errors
/// If the settings or the client's configuration cannot be used, or standard output is closed.
pub fn config(args: &ConfigArgs) -> anyhow::Result<Exit> {
    match &args.command {
        ConfigCommand::Show(args) => show(args),
        ConfigCommand::Contexts(args) => contexts(args),
    }
}

impl Layers {
    /// The settings that they make.
    ///
    /// # Errors
    /// Everything that is wrong with them.
    pub fn settings(&self) -> anyhow::Result<Config> {
        Config::load_here(&self.config, &self.set).map_err(|error| refused(&error))
    }

    /// Like [`Layers::settings`], but waits for host names whose DNS records lag behind.
    pub(crate) fn await_settings(&self) -> anyhow::Result<Config> {
        let seconds = DNS_WAIT.as_secs();
        let note = |why: &str| term::note(format_args!("waiting up to {seconds} s for DNS: {why}"));
        Config::await_here(&self.config, &self.set, DNS_WAIT, note).map_err(|error| refused(&error))
    }

    /// Adds `defaults` for the settings that neither the environment nor a flag sets.
    #[must_use]
    pub fn with_defaults(&self, defaults: &[(&str, &str)]) -> Self {
        // The defaults become the first `--set` flags, which the user's own then override. Flags would also override
        // the environment, so a setting that it has is left out.
        let defaults = defaults.iter().filter(|(key, _)| !is_in_environment(key));
        let defaults = defaults.map(|(key, value)| format!("{key}={value}"));
        Self { config: self.config.clone(), set: defaults.chain(self.set.clone()).collect() }
    }

    /// Whether the environment or a flag sets `key`.
    pub(crate) fn overrides(&self, key: &str) -> bool {
        let mut keys = self.set.iter().filter_map(|flag| Some(flag.split_once('=')?.0.trim()));
        is_in_environment(key) || keys.any(|set| set == key)
    }

    /// Whether there is no file, no flag and no node name in the environment.
    #[must_use]
    pub fn is_unconfigured(&self) -> bool {
        self.config.is_empty() && self.set.is_empty() && !is_in_environment("node.name")
    }
}

fn is_in_environment(key: &str) -> bool {
    let variable = format!("COTERIE__{}", key.to_ascii_uppercase().replace('.', "__"));
    std::env::var_os(variable).is_some()
}

fn refused(error: &ConfigError) -> anyhow::Error {
    Coded::error(Exit::Usage, error.to_string())
}

fn show(args: &ShowArgs) -> anyhow::Result<Exit> {
    let effective = Config::effective_here(&args.layers.config, &args.layers.set);
    let effective = effective.map_err(|error| refused(&error))?;
    if args.output == Output::Json {
        let told = effective.iter().map(|one| SettingDocument {
            key: one.key,
            value: json_of(&one.value),
            origin: one.origin.to_string(),
        });
        let told: Vec<_> = told.collect();
        term::json(&told)?;
        return Ok(Exit::Ok);
    }
    let line = |one: &Effective| {
        let name = one.key.split_once('.').map_or(one.key, |parts| parts.1);
        format!("{name} = {}", one.value)
    };
    let width = effective.iter().map(|one| line(one).chars().count()).max().unwrap_or(0);
    let mut section = "";
    for one in &effective {
        let own = one.key.split_once('.').map_or("", |parts| parts.0);
        if own != section {
            let gap = if section.is_empty() { "" } else { "\n" };
            term::line(format_args!("{gap}[{own}]"))?;
            section = own;
        }
        if args.origin {
            term::line(format_args!("{:width$}  # {}", line(one), one.origin))?;
        } else {
            term::line(line(one))?;
        }
    }
    Ok(Exit::Ok)
}

/// What TOML writes of a text, a number, a flag or a list of texts is JSON, too.
fn json_of(literal: &str) -> serde_json::Value {
    serde_json::from_str(literal).unwrap_or_else(|_| literal.into())
}

fn contexts(args: &ContextsArgs) -> anyhow::Result<Exit> {
    let clusters = AddressBook::load()?;
    let is_current = |name: &str| clusters.current.as_deref() == Some(name);
    if args.output == Output::Json {
        let each = clusters.all.iter();
        let each = each.map(|(name, cluster)| ClusterDocument {
            name,
            current: is_current(name),
            addr: &cluster.addr,
            credentials: &cluster.credentials,
        });
        term::line(redact_setting(&serde_json::to_string_pretty(&each.collect::<Vec<_>>())?))?;
        return Ok(Exit::Ok);
    }
    let place = clusters.path.as_ref().map(|path| path.display().to_string());
    let place = place.unwrap_or_else(|| "neither HOME nor XDG_CONFIG_HOME is set".to_owned());
    if clusters.all.is_empty() {
        term::note(format_args!("no clusters are configured ({place})"));
        return Ok(Exit::Ok);
    }
    let has_credentials = clusters.all.values().any(|it| it.credentials != Credentials::default());
    let columns = if has_credentials { 4 } else { 3 };
    let mut rows = table(&["CLUSTER", "CURRENT", "ADDRESSES", "CREDENTIALS"][..columns]);
    for (name, cluster) in &clusters.all {
        let current = if is_current(name) { "yes" } else { "-" };
        let (addresses, credentials) = (cluster.addr.join(", "), cluster.credentials.summary());
        rows.add_row(
            [name.clone(), current.to_owned(), addresses, credentials][..columns].to_vec(),
        );
    }
    term::line(rows)?;
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_literal_of_a_setting_is_json() {
        let text = "[node]\nname = \"node-0\"\ndata = \"/a\\\"\\\\\\u0001\\n\\tü\"\n[bootstrap]\n\
                    seeds = [\"127.0.0.1:1\", \"dns:///x:1\"]\n[telemetry]\nsample_ratio = 1.0\n";
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, text).unwrap();
        let all = Config::effective_here(&[file], &[]).unwrap();
        for one in &all {
            let parsed = serde_json::from_str::<serde_json::Value>(&one.value);
            assert!(parsed.is_ok(), "{} = {}", one.key, one.value);
        }
        let of = |key: &str| json_of(&all.iter().find(|one| one.key == key).unwrap().value);
        assert_eq!(of("node.data"), "/a\"\\\u{1}\n\tü");
        assert_eq!(of("bootstrap.seeds"), serde_json::json!(["127.0.0.1:1", "dns:///x:1"]));
        assert_eq!(of("replication.replicas"), 3);
        assert_eq!(of("listen.insecure"), false);
    }
}
