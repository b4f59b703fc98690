//! Where to look for other nodes: names and addresses, resolved anew each time.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::LOG_TARGET;
use crate::peers::quiet::Quiet;

/// Between two resolutions while nodes are still missing.
pub(super) const RESOLVE_EVERY: Duration = Duration::from_secs(2);
/// Between two resolutions once the node is ready: what a name means may change at any time, and
/// a cluster that was cut down to single nodes must find itself again.
pub(super) const RESOLVE_EVERY_SETTLED: Duration = Duration::from_secs(30);
/// A resolver that does not answer must not hold up the other seeds for long.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Addresses taken from one name; a name of more is probably not one of ours.
const ADDRESSES_MAX: usize = 1024;

/// A place to look for other nodes: `host:port`, or a name with an address for every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    host: String,
    port: u16,
    /// Whether every address of the name is a node, not only one.
    all: bool,
}

impl Seed {
    /// The first address that `host` has.
    #[must_use]
    pub fn one(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port, all: false }
    }

    /// Every address that `host` has.
    #[must_use]
    pub fn all(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port, all: true }
    }

    /// The addresses that it has now, and that a socket bound to `own` can reach.
    ///
    /// # Errors
    /// If there is none.
    pub async fn resolve(&self, own: SocketAddr) -> Result<Vec<SocketAddr>, SeedError> {
        let looking = tokio::net::lookup_host((self.host.as_str(), self.port));
        let found = tokio::time::timeout(RESOLVE_TIMEOUT, looking).await;
        let mut found = reachable(found.map_err(std::io::Error::from)??.collect(), own)?;
        found.truncate(if self.all { ADDRESSES_MAX } else { 1 });
        Ok(found)
    }
}

/// Why a seed cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// This may change, as when its node starts.
    #[error("its name does not resolve")]
    Unresolved(#[from] std::io::Error),
    /// It has only addresses of the other IP version than this listener.
    #[error(
        "it has no IPv{} address, which a node that listens on {own} needs; to use both IP \
         versions, set listen.internal to [::]:{}",
        if own.is_ipv6() { 6 } else { 4 },
        own.port()
    )]
    OtherVersion {
        /// The value of `listen.internal`.
        own: SocketAddr,
    },
}

/// The addresses of the socket's own IP version. If there are none, a socket on `[::]` uses those of IPv4.
/// It never uses both, because a node would then appear under two addresses.
fn reachable(mut found: Vec<SocketAddr>, own: SocketAddr) -> Result<Vec<SocketAddr>, SeedError> {
    let is_own_version = |address: &SocketAddr| address.is_ipv6() == own.is_ipv6();
    if found.iter().any(is_own_version) {
        found.retain(is_own_version);
    } else if own.ip() != Ipv6Addr::UNSPECIFIED {
        return Err(SeedError::OtherVersion { own });
    }
    Ok(found)
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.all { "dns:///" } else { "" };
        if self.host.contains(':') {
            write!(f, "{scheme}[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}{}:{}", self.host, self.port)
        }
    }
}

/// Resolves seeds.
#[derive(Debug)]
pub(super) struct Resolver {
    seeds: Vec<Seed>,
    own: SocketAddr,
    quiet: Quiet,
}

impl Resolver {
    pub(super) fn new(seeds: Vec<Seed>, own: SocketAddr) -> Self {
        Self { seeds, own, quiet: Quiet::default() }
    }

    /// The addresses that the seeds have now. A seed that cannot be resolved is left out.
    pub(super) async fn resolve(&self) -> Vec<SocketAddr> {
        let mut addresses = BTreeSet::new();
        for seed in &self.seeds {
            match seed.resolve(self.own).await {
                Ok(found) => addresses.extend(found),
                Err(error) => {
                    if let Some(others) = self.quiet.allow() {
                        let error = format!("{:#}", anyhow::Error::new(error));
                        tracing::warn!(target: LOG_TARGET, %seed, %error, others, "cannot use a seed");
                    }
                }
            }
        }
        addresses.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_resolves_is_found_and_what_does_not_is_left_out() {
        let seeds = vec![
            Seed::one("127.0.0.1", 7401),
            Seed::all("no-such-host.invalid", 1),
            Seed::one("::1", 7401),
            Seed::all("127.0.0.1", 7401),
        ];
        let resolver = Resolver::new(seeds, "127.0.0.1:1".parse().unwrap());
        assert_eq!(resolver.resolve().await, ["127.0.0.1:7401".parse().unwrap()]);
    }

    #[test]
    fn only_a_listener_on_all_ipv6_addresses_reaches_the_other_ip_version() {
        let [v4, v6] = ["10.0.0.1:1", "[fd00::1]:1"].map(|it| it.parse().unwrap());
        let from = |own: &str, found: &[_]| reachable(found.to_vec(), own.parse().unwrap()).ok();
        assert_eq!(from("[::]:2", &[v4]), Some(vec![v4]));
        assert_eq!(from("[::]:2", &[v4, v6]), Some(vec![v6]));
        assert_eq!(from("0.0.0.0:2", &[v6, v4]), Some(vec![v4]));
        assert_eq!([from("0.0.0.0:2", &[v6]), from("[fd00::2]:2", &[v4])], [None, None]);
    }
}
