//! Arguments that several commands share.

use std::sync::OnceLock;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::{Arg, Args, Command, ValueEnum};
use coterie_client as client;
use coterie_node::config::units;
use coterie_proto as proto;

pub use super::address_book::address;
use super::address_book::{AddressBook, Cluster};
use super::credentials::Credentials;
use super::exit::{Coded, Exit};
use crate::support::term::Output;

/// Which nodes to talk to.
#[derive(Args, Clone, Debug, Default)]
pub struct Target {
    /// Client addresses of nodes, comma-separated or repeated; any node can serve any request
    ///
    /// If neither --addr nor --context is given, the first of these that is set is used:
    /// `COTERIE_ADDR`, the context named by `COTERIE_CONTEXT`, the current context, 127.0.0.1:7400.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = address)]
    addr: Vec<String>,
    /// Use a named cluster from the client configuration (see `coterie config contexts`)
    #[arg(long, value_name = "NAME", conflicts_with = "addr")]
    context: Option<String>,
    /// Connect only to the given addresses; do not discover other nodes
    #[arg(long)]
    pub pinned: bool,
    #[command(flatten)]
    credentials: Credentials,
    /// Shared by the clients of one command: a file may be a pipe that can be read only once.
    #[arg(skip)]
    dialer: OnceLock<client::Dialer>,
}

/// Which nodes to ask, and how to show what they say.
#[derive(Args, Clone, Debug)]
pub struct Show {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Output,
    /// Which nodes.
    #[command(flatten)]
    pub target: Target,
}

impl Target {
    /// A client of these nodes.
    ///
    /// # Errors
    /// If there is no such cluster, or an address or a credential is invalid.
    pub fn client(&self, options: client::Options) -> anyhow::Result<client::Client> {
        let pinned = self.pinned || options.pinned;
        let options = client::Options { pinned, ..options };
        Ok(client::Client::dial(self.dialer()?, self.addresses()?, options)?)
    }

    /// The flags that were given, with their values, for a command that is to reach the same cluster.
    pub(crate) fn flags(&self) -> Vec<(&'static str, Option<Vec<u8>>)> {
        let mut flags = Vec::new();
        if !self.addr.is_empty() {
            flags.push(("--addr", Some(self.addr.join(",").into())));
        }
        if let Some(context) = &self.context {
            flags.push(("--context", Some(context.clone().into())));
        }
        if self.pinned {
            flags.push(("--pinned", None));
        }
        flags.extend(self.credentials.flags());
        flags
    }

    /// The loaded credentials.
    pub(crate) fn dialer(&self) -> anyhow::Result<client::Dialer> {
        if let Some(dialer) = self.dialer.get() {
            return Ok(dialer.clone());
        }
        let dialer = self.builder()?.dialer(&self.addresses()?)?;
        Ok(self.dialer.get_or_init(|| dialer).clone())
    }

    /// Flags come first, then a context that --context names, the environment, and any other
    /// context. A context's credentials are used only with its addresses.
    pub(crate) fn builder(&self) -> anyhow::Result<client::ClientBuilder> {
        let (context, environment) = (self.cluster()?, Credentials::of_environment(variable)?);
        let others = match self.context {
            Some(_) => context.credentials.or(environment),
            None => environment.or(context.credentials),
        };
        self.credentials.clone().or(others).builder()
    }

    /// Where to go. What a flag says comes before what the environment says.
    ///
    /// # Errors
    /// If there is no such context, an address is none, or the client's configuration cannot be used.
    pub fn addresses(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.cluster()?.addr)
    }

    fn cluster(&self) -> anyhow::Result<Cluster> {
        if !self.addr.is_empty() {
            return Ok(Cluster::at(self.addr.clone()));
        }
        if self.context.is_none()
            && let Some(listed) = variable("COTERIE_ADDR")
        {
            let addresses: Result<Vec<String>, String> = listed.split(',').map(address).collect();
            let wrong = |why| Coded::error(Exit::Usage, format!("COTERIE_ADDR: {why}"));
            return addresses.map(Cluster::at).map_err(wrong);
        }
        let named = self.context.clone().or_else(|| variable("COTERIE_CONTEXT"));
        AddressBook::load()?.cluster(named.as_deref())
    }
}

/// A variable of the environment; an empty one counts as none.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// How many of the N replicas must take part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Consistency {
    /// One replica.
    One,
    /// A majority of the replicas.
    Quorum,
    /// All replicas.
    All,
}

impl From<Consistency> for proto::Consistency {
    fn from(consistency: Consistency) -> Self {
        match consistency {
            Consistency::One => Self::One,
            Consistency::Quorum => Self::Quorum,
            Consistency::All => Self::All,
        }
    }
}

impl From<Consistency> for client::Consistency {
    fn from(consistency: Consistency) -> Self {
        match consistency {
            Consistency::One => Self::One,
            Consistency::Quorum => Self::Quorum,
            Consistency::All => Self::All,
        }
    }
}

/// Makes every argument that has a list of possible values accept them in any case.
pub fn ignoring_case(command: Command) -> Command {
    let relaxed = |arg: Arg| {
        let is_enum = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        arg.ignore_case(is_enum)
    };
    command.mut_args(relaxed).mut_subcommands(ignoring_case)
}

/// A duration such as `250ms`, `1.5s` or `1h30m`, as in the configuration.
///
/// # Errors
/// A sentence, if it is none.
pub fn duration(text: &str) -> Result<Duration, String> {
    units::duration(text)
        .ok_or_else(|| format!("`{text}` is not a duration (such as 250ms, 10s, 5m, 2h, 7d)"))
}

/// A size such as `4096` or `4KiB`, as in the configuration, from `LOW` to `HIGH` bytes.
///
/// # Errors
/// A sentence, if it is not a size or is out of range.
pub fn size_within<const LOW: u32, const HIGH: u32>(text: &str) -> Result<u32, String> {
    let bytes = units::size(text);
    let bytes = bytes.ok_or_else(|| format!("`{text}` is not a size (such as 128, 4KiB, 1MB)"))?;
    let within = u32::try_from(bytes).ok().filter(|bytes| (LOW..=HIGH).contains(bytes));
    within.ok_or_else(|| format!("the size must be from {LOW} to {HIGH} bytes, but is {bytes}"))
}

/// Base64, as `-o json` prints contexts.
///
/// # Errors
/// A sentence, if it is not.
pub fn base64(text: &str) -> Result<Bytes, String> {
    let bytes = STANDARD.decode(text.trim());
    bytes.map(Bytes::from).map_err(|error| format!("invalid base64: {error}"))
}

/// The context of a read, which is never empty.
///
/// # Errors
/// A sentence, if it is none.
pub fn context(text: &str) -> Result<Bytes, String> {
    if text.trim().is_empty() {
        return Err("the context is empty; omit the flag to overwrite the key".to_owned());
    }
    base64(text)
}

/// A duration that is more than nothing.
///
/// # Errors
/// A sentence, if it is none.
pub fn some_time(text: &str) -> Result<Duration, String> {
    let span = duration(text)?;
    if span.is_zero() { Err("the duration must be greater than zero".to_owned()) } else { Ok(span) }
}

/// The inverse of [`base64()`].
#[must_use]
pub fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2h"), Ok(Duration::from_secs(7200)));
        for wrong in ["", "10", "s", "-1s", "1 fortnight", "1e999s", "99999999999999999999999d"] {
            assert!(duration(wrong).is_err(), "accepted {wrong}");
        }
    }

    #[test]
    fn sizes_are_checked_against_their_range() {
        assert_eq!(size_within::<16, 4096>("4KiB"), Ok(4096));
        for wrong in ["15", "4097", "4GiB", "large"] {
            assert!(size_within::<16, 4096>(wrong).is_err(), "accepted {wrong}");
        }
    }
}
