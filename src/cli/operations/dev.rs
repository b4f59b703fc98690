//! The settings of `serve --dev`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use coterie_node::config::{Config, SecurityMode};

use crate::diagnosis::settings::Layers;
use crate::support::exit::{Coded, Exit};

/// What `--dev` changes from the built-in defaults.
const SETTINGS: [(&str, &str); 7] = [
    ("node.name", "node-0"),
    ("node.data", "coterie-dev-data"),
    ("cluster.name", "dev"),
    ("listen.redis", "auto"),
    ("bootstrap.expect", "1"),
    ("bootstrap.automatic", "true"),
    ("replication.replicas", "1"),
];

/// A published port does not reach a container's loopback interface, so the image sets this.
const HOST_VARIABLE: &str = "COTERIE_DEV_HOST";

/// The ports that listen on that host. The Redis port follows the client port, and a single node
/// has no peer that needs the internal port.
const PORTS: [(&str, &str, u16); 2] =
    [("listen.client", "advertise.client", 7400), ("listen.admin", "advertise.admin", 7402)];

/// The host that the environment asks for, if any.
pub(crate) fn host() -> anyhow::Result<Option<IpAddr>> {
    let Some(text) = std::env::var_os(HOST_VARIABLE).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let invalid = || Coded::error(Exit::Usage, format!("{HOST_VARIABLE} must be an IP address"));
    text.to_string_lossy().parse().map(Some).map_err(|_| invalid())
}

/// Adds the settings of `--dev` below those that the user gave.
pub(crate) fn layers(given: &Layers, host: Option<IpAddr>) -> Layers {
    let mut layers = given.with_defaults(&SETTINGS);
    let Some(host) = host else { return layers };
    for (listen, advertise, port) in PORTS.into_iter().filter(|it| !given.overrides(it.0)) {
        let address = SocketAddr::new(host, port);
        layers = layers.with_defaults(&[
            (listen, &address.to_string()),
            (advertise, &reachable(address).to_string()),
            ("listen.insecure", "true"),
        ]);
    }
    layers
}

/// Where a client on this machine reaches a listener.
pub(crate) fn reachable(mut address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }
    address
}

/// A warning if other machines may be able to use the node without credentials.
pub(crate) fn exposure(settings: &Config) -> Option<String> {
    let ports = [settings.listen.client, settings.listen.admin];
    let open = ports.into_iter().find(|address| !address.ip().to_canonical().is_loopback())?;
    (settings.security.mode != SecurityMode::Enforced)
        .then(|| format!("Warning: this node listens on {} without authentication.", open.ip()))
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn settings(host: Option<&str>, flags: &[&str]) -> Config {
        let command = Layers::augment_args(clap::Command::new("serve").no_binary_name(true));
        let given = Layers::from_arg_matches(&command.get_matches_from(flags)).unwrap();
        layers(&given, host.map(|host| host.parse().unwrap())).settings().unwrap()
    }

    fn listening(settings: &Config) -> String {
        let listen = &settings.listen;
        format!("{} {} {}", listen.client, listen.internal, listen.admin)
    }

    #[test]
    fn without_a_host_every_port_is_on_loopback() {
        let settings = settings(None, &[]);
        assert_eq!(listening(&settings), "127.0.0.1:7400 127.0.0.1:7401 127.0.0.1:7402");
        assert_eq!((settings.listen.insecure, exposure(&settings)), (false, None));
    }

    #[test]
    fn the_host_of_the_image_opens_the_ports_that_can_be_published() {
        let mut lines = include_str!("../../../Dockerfile").lines();
        let host = lines.find_map(|line| line.strip_prefix(&format!("ENV {HOST_VARIABLE}=")));
        let settings = settings(host, &[]);
        assert_eq!(listening(&settings), "0.0.0.0:7400 127.0.0.1:7401 0.0.0.0:7402");
        assert_eq!(settings.advertise.client.to_string(), "127.0.0.1:7400");
        assert!(exposure(&settings).unwrap().contains("0.0.0.0 without authentication"));
    }

    #[test]
    fn a_port_that_the_user_sets_is_advertised_as_it_is() {
        let settings = settings(Some("::"), &["--set", "listen.client=127.0.0.9:9000"]);
        assert_eq!(listening(&settings), "127.0.0.9:9000 127.0.0.1:7401 [::]:7402");
        assert_eq!(settings.advertise.client.to_string(), "127.0.0.9:9000");
    }
}
