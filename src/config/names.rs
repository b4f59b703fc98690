//! Host names in `listen.*` and `advertise.internal`. Sockets and peers need IP addresses, so each
//! name is resolved while the settings are read.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::{Duration, Instant};

use super::layers::Layers;
use super::values::{HostPort, Parse, Raw};
use super::{ConfigError, Settings};

/// The pause between two attempts to resolve a name.
const RETRY_EVERY: Duration = Duration::from_millis(250);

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
    named: BTreeSet<&'static str>,
    /// How many of the configuration's problems are names that did not resolve.
    unresolved: usize,
    /// What a later attempt may fix, one sentence for each setting.
    pending: Vec<String>,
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
            named: BTreeSet::new(),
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

impl Address {
    /// The IP address for the setting `key`. An advertised name must suit the socket at `listen`.
    pub(super) fn resolve(
        self,
        layers: &mut Layers,
        key: &'static str,
        listen: Option<SocketAddr>,
    ) -> SocketAddr {
        let name = match self {
            Self::Ip(address) => return address,
            Self::Name(name) => name,
        };
        let names = &mut layers.names;
        names.named.insert(key);
        match names.choose(&name, listen) {
            Ok(address) => {
                // After a restart, DNS may still have the node's previous address.
                if !(names.is_local)(address) {
                    let (host, ip) = (name.host(), address.ip());
                    let why = format!("{host} resolves to {ip}, which is not a local address");
                    names.pending.push(format!("{key}: {why}"));
                }
                address
            }
            Err(why) => {
                names.unresolved += 1;
                names.pending.push(format!("{key}: {why}"));
                layers.refuse(key, format!("{why}; check the name, or use an IP address"));
                // A stand-in, so that the other problems are found too.
                (Ipv4Addr::LOCALHOST, name.port()).into()
            }
        }
    }
}

/// Reads the settings until every name resolves to a local address, or `limit` has passed. `note`
/// is told once what is being waited for. Any other problem ends the wait at once.
pub(super) fn await_settings(
    mut read: impl FnMut() -> Layers,
    limit: Duration,
    note: impl FnOnce(&str),
) -> Result<Settings, ConfigError> {
    let (start, mut note) = (Instant::now(), Some(note));
    loop {
        let mut layers = read();
        let settings = Settings::of(&mut layers);
        let Names { pending, unresolved, .. } = layers.names;
        let is_invalid = settings.as_ref().is_err_and(|error| error.problems.len() > unresolved);
        if pending.is_empty() || is_invalid || start.elapsed() >= limit {
            return settings;
        }
        if let Some(note) = note.take() {
            note(&pending.join("; "));
        }
        std::thread::sleep(RETRY_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// Layers on a host with the addresses 10.0.0.1, `fd00::1` and loopback.
    fn layers(flags: &[&str]) -> Layers {
        let mut layers = Layers::defaults();
        layers.add_flag("node.name=node-0");
        for flag in flags {
            layers.add_flag(flag);
        }
        layers.names.lookup = |name| {
            let ips: &[&str] = match name.host() {
                "localhost" => &["::1", "127.0.0.1"],
                "pod" => &["fd00::1", "10.0.0.0", "127.0.1.1", "10.0.0.1"],
                "six" => &["fd00::1"],
                "stale" => &["10.0.0.9"],
                _ => return Err(io::Error::other("no such host")),
            };
            Ok(ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), name.port())).collect())
        };
        layers.names.is_local = |address| {
            address.ip().is_loopback()
                || ["10.0.0.1", "fd00::1"].contains(&&*address.ip().to_string())
        };
        layers
    }

    fn advertised(listen: &str, name: &str) -> Result<String, String> {
        let flags = [format!("listen.internal={listen}:1"), format!("advertise.internal={name}:2")];
        let settings = Settings::of(&mut layers(&["listen.insecure=true", &flags[0], &flags[1]]));
        settings.map(|it| it.advertise.internal.to_string()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_listen_name_prefers_ipv4_and_needs_insecure_beyond_loopback() {
        let settings = Settings::of(&mut layers(&["listen.client=localhost:7400"])).unwrap();
        assert_eq!(settings.listen.client.to_string(), "127.0.0.1:7400");
        let error = Settings::of(&mut layers(&["listen.admin=pod:7402"])).unwrap_err().to_string();
        assert!(error.contains("listen.admin") && error.contains("listen.insecure"), "{error}");
    }

    #[test]
    fn an_advertised_name_resolves_to_an_address_that_reaches_the_socket() {
        for (listen, name, expected) in [
            ("127.0.0.1", "localhost", "127.0.0.1:2"),
            ("[::1]", "localhost", "[::1]:2"),
            ("0.0.0.0", "pod", "10.0.0.1:2"),
            ("[::]", "pod", "[fd00::1]:2"),
            ("127.0.1.1", "pod", "127.0.1.1:2"),
            ("[::]", "stale", "10.0.0.9:2"),
        ] {
            assert_eq!(advertised(listen, name).as_deref(), Ok(expected), "{listen} {name}");
        }
        let error = advertised("0.0.0.0", "six").unwrap_err();
        assert!(error.contains("six has no address that can reach listen.internal"), "{error}");
    }

    #[test]
    fn startup_waits_for_a_missing_or_stale_record() {
        let mut answers = ["missing", "stale", "pod"].into_iter();
        let read = || layers(&[&format!("advertise.internal={}:1", answers.next().unwrap())]);
        let mut noted = String::new();
        let settings = await_settings(read, LONG, |why| noted.push_str(why)).unwrap();
        assert_eq!(settings.advertise.internal.to_string(), "10.0.0.1:1");
        assert_eq!(noted, "advertise.internal: cannot resolve missing: no such host");
    }

    #[test]
    fn after_the_wait_a_missing_name_is_an_error_and_a_remote_address_is_used() {
        let load = |flag| await_settings(|| layers(&[flag]), RETRY_EVERY, |_| ());
        let error = load("listen.client=missing:1").unwrap_err().to_string();
        assert!(error.contains("listen.client = \"missing:1\""), "{error}");
        assert!(error.contains("cannot resolve missing: no such host"), "{error}");
        let behind_nat = load("advertise.internal=stale:1").unwrap();
        assert_eq!(behind_nat.advertise.internal.to_string(), "10.0.0.9:1");
    }

    #[test]
    fn another_problem_is_reported_without_waiting() {
        let read = || layers(&["listen.client=missing:1", "node.weight=0"]);
        let error = await_settings(read, LONG, |why| panic!("waits for {why}")).unwrap_err();
        assert_eq!(error.problems.len(), 2, "{error}");
    }

    #[test]
    fn effective_settings_show_the_name_instead_of_its_address() {
        let variable = ("COTERIE__ADVERTISE__INTERNAL".to_owned(), "localhost:7401".to_owned());
        let flags = ["node.name=node-0".to_owned(), "listen.client=localhost:7400".to_owned()];
        let all = Settings::effective(&[], [variable], &flags).unwrap();
        let value = |key| all.iter().find(|it| it.key == key).unwrap().value.as_str();
        assert_eq!(value("listen.client"), "\"localhost:7400\"");
        assert_eq!(value("advertise.internal"), "\"localhost:7401\"");
    }
}
