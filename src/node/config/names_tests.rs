use std::time::Duration;

use super::*;
use crate::config::{Config, Layers, RETRY_EVERY, await_settings};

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
            "alias" => &["127.0.1.1"],
            "six" => &["fd00::1"],
            "stale" => &["10.0.0.9"],
            _ => return Err(io::Error::other("no such host")),
        };
        Ok(ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), name.port())).collect())
    };
    layers.names.is_local = |address| {
        address.ip().is_loopback() || ["10.0.0.1", "fd00::1"].contains(&&*address.ip().to_string())
    };
    layers
}

fn advertised(listen: &str, name: &str) -> Result<String, String> {
    let flags = [format!("listen.internal={listen}:1"), format!("advertise.internal={name}:2")];
    let settings = Config::of(&mut layers(&["listen.insecure=true", &flags[0], &flags[1]]));
    settings.map(|it| it.advertise.internal.to_string()).map_err(|error| error.to_string())
}

#[test]
fn a_listen_name_prefers_ipv4_and_needs_insecure_beyond_loopback() {
    let settings = Config::of(&mut layers(&["listen.client=localhost:7400"])).unwrap();
    assert_eq!(settings.listen.client.to_string(), "127.0.0.1:7400");
    let error = Config::of(&mut layers(&["listen.admin=pod:7402"])).unwrap_err().to_string();
    assert!(error.contains("listen.admin") && error.contains("listen.insecure"), "{error}");
}

#[test]
fn the_admin_port_answers_to_the_name_on_which_it_listens() {
    let settings = Config::of(&mut layers(&["listen.admin=alias:7402"])).unwrap();
    assert_eq!(settings.security.admin_hosts, ["alias"]);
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
    let all = Config::effective(&[], [variable], &flags).unwrap();
    let value = |key| all.iter().find(|it| it.key == key).unwrap().value.as_str();
    assert_eq!(value("listen.client"), "\"localhost:7400\"");
    assert_eq!(value("advertise.internal"), "\"localhost:7401\"");
}
