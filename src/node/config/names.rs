//! Host names in `listen.*` and `advertise.internal`. Sockets and peers need IP addresses, so each
//! name is resolved while the settings are read.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use coterie_base::SmallSet;

use super::values::{HostPort, Parse, Raw};

/// The value of an address setting.
pub(super) enum Address {
    Ip(SocketAddr),
    Name(HostPort),
}

/// How names are resolved, and what came of it.
#[derive(Debug)]
pub(super) struct Names {
    lookup: fn(&HostPort) -> io::Result<Vec<SocketAddr>>,
    is_local: fn(SocketAddr) -> bool,
    /// The settings whose value is a name.
    named: SmallSet<&'static str>,
    /// How many of the configuration's problems are names that did not resolve.
    pub(super) unresolved: usize,
    /// What a later attempt may fix, one sentence for each setting.
    pub(super) pending: Vec<String>,
}

impl Parse for Address {
    const ALLOWED: &'static str = "a host name or an IP address and a port from 1 to 65535, such as \
                                   \"localhost:7400\", \"127.0.0.1:7400\" or \"[::1]:7400\"";
    fn parse(raw: &Raw) -> Option<Self> {
        SocketAddr::parse(raw).map(Self::Ip).or_else(|| HostPort::parse(raw).map(Self::Name))
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl Default for Names {
    fn default() -> Self {
        Self {
            lookup: |name| Ok((name.host(), name.port()).to_socket_addrs()?.collect()),
            is_local: |mut address| {
                address.set_port(0);
                UdpSocket::bind(address).is_ok()
            },
            named: SmallSet::new(),
            unresolved: 0,
            pending: Vec::new(),
        }
    }
}

impl Names {
    /// Whether the value of a setting is a host name.
    pub(super) fn is_named(&self, key: &str) -> bool {
        self.named.contains(key)
    }

    /// Resolves the name in the setting `key`, and records what a later attempt may fix.
    pub(super) fn resolve(
        &mut self,
        name: &HostPort,
        key: &'static str,
        listen: Option<SocketAddr>,
    ) -> Result<SocketAddr, String> {
        self.named.insert(key);
        let address = self.choose(name, listen).inspect_err(|why| {
            self.unresolved += 1;
            self.pending.push(format!("{key}: {why}"));
        })?;
        // After a restart, DNS may still have the node's previous address.
        if !(self.is_local)(address) {
            let (host, ip) = (name.host(), address.ip());
            let why = format!("{host} resolves to {ip}, which is not a local address");
            self.pending.push(format!("{key}: {why}"));
        }
        Ok(address)
    }

    /// The best address of a name, whatever the order of the resolver's answer.
    fn choose(&self, name: &HostPort, listen: Option<SocketAddr>) -> Result<SocketAddr, String> {
        let host = name.host();
        let found = (self.lookup)(name).map_err(|why| format!("cannot resolve {host}: {why}"))?;
        // `[::]` also accepts IPv4.
        let fits = |address: &SocketAddr| {
            listen.is_none_or(|listen| {
                listen.is_ipv4() == address.is_ipv4()
                    || (listen.is_ipv6() && listen.ip().is_unspecified())
            })
        };
        // In order, it prefers the listener's own address, a local one, the listener's IP version (or else IPv4), and
        // one that is not loopback.
        let rank = |address: &SocketAddr| {
            (
                listen.is_some_and(|listen| listen.ip() != address.ip()),
                !(self.is_local)(*address),
                address.is_ipv6() != listen.is_some_and(|listen| listen.is_ipv6()),
                address.ip().is_loopback(),
                *address,
            )
        };
        let usable = found.into_iter().filter(|it| fits(it) && !it.ip().is_unspecified());
        usable.min_by_key(rank).ok_or_else(|| match listen {
            Some(listen) => {
                format!("{host} has no address that can reach listen.internal ({listen})")
            }
            None => format!("{host} has no usable address"),
        })
    }
}

#[cfg(test)]
#[path = "names_tests.rs"]
mod tests;
