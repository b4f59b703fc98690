//! Starts that fail: clearly, and before anything is written to disk.

use std::net::{TcpListener, UdpSocket};

use crate::cluster::{refuses, single_node};
use crate::common::assert_says;
use crate::process::coterie;

/// What holds a port.
#[expect(dead_code, reason = "held, not used")]
enum Holder {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_in_use_is_named_with_its_setting_and_nothing_is_written() {
    let (_turn, _dir, place) = single_node().await;
    // The node binds in the opposite order, so a holder that lingers in a child hides no case.
    let cases = [
        (place.admin, "TCP", "listen.admin"),
        (place.internal, "UDP", "listen.internal"),
        (place.internal, "TCP", "listen.internal"),
        (place.client, "TCP", "listen.client"),
    ];
    for (at, protocol, setting) in cases {
        let holder = match protocol {
            "UDP" => Holder::Udp(UdpSocket::bind(at).unwrap()),
            _ => Holder::Tcp(TcpListener::bind(at).unwrap()),
        };
        let parts = [&at.to_string(), protocol, setting, "another process is using this port"];
        let said = refuses(&place, 1, &parts).await;
        assert!(!place.data.exists(), "something was written: {said}");
        drop(holder);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistyped_setting_is_led_to_the_nearest_one_and_nothing_is_written() {
    let (_turn, dir, mut place) = single_node().await;
    let cases = [
        ("[storage]\ndurabilty = \"fsync\"\n", ["storage.durabilty", "`storage.durability`"]),
        ("[storage]\ndurability = \"often\"\n", ["storage.durability", "often"]),
        ("[limits]\nvalue_bytes = \"1 GiB\"\n", ["limits.value_bytes", "1 GiB"]),
        ("[storage]\n= 7\n", ["node-0.toml", "not valid TOML"]),
    ];
    for (more, parts) in cases {
        more.clone_into(&mut place.more);
        let said = refuses(&place, 2, &parts).await;
        assert_says(&said, &["invalid configuration"]);
        assert!(!place.data.exists(), "something was written: {said}");
    }
    place.more.clear();
    place.config = dir.path().join("absent.toml");
    let said =
        crate::process::coterie(&["serve", "--config", "/nowhere/absent.toml"]).await.exits(2);
    assert_says(&said.err, &["/nowhere/absent.toml"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bind_beyond_loopback_is_refused_until_the_network_is_said_to_be_trusted() {
    let (_turn, _dir, mut place) = single_node().await;
    place.admin.set_ip([0, 0, 0, 0].into());
    refuses(&place, 2, &["listen.admin", "listen.insecure"]).await;
    assert!(!place.data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_check_names_each_unusable_seed_and_fails_if_no_other_is_left() {
    let (_turn, _dir, place) = single_node().await;
    let settings = [
        "node.name=node-0".to_owned(),
        format!("node.data={}", place.data.display()),
        format!("listen.client={}", place.client),
        format!("listen.internal={}", place.internal),
        format!("listen.admin={}", place.admin),
    ];
    for (seeds, code) in [("[::1]:7401,127.0.0.1:7401", 0), ("[::1]:7401", 2)] {
        let seeds = format!("bootstrap.seeds={seeds}");
        let flags = settings.iter().chain([&seeds]).flat_map(|it| ["--set", it]);
        let words: Vec<&str> = ["serve", "--check"].into_iter().chain(flags).collect();
        let said = coterie(&words).await.exits(code);
        assert_says(&said.err, &["cannot use the seed [::1]:7401: it has no IPv4 address"]);
        assert_eq!(said.err.matches("cannot use").count(), 1, "{said:?}");
    }
}
