//! Streams of secured nodes. The toy with ID `n` says in its hello that it is `node-n`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use coterie_base::NodeId;
use coterie_client::security;
use coterie_client::security::{Identity, Mode, NODE_DOMAIN, Roots};
use coterie_protocol::control::ControlInput;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::frame;
use super::tests::{Received, Toy, next, routes, say, until};
use crate::security::testing::Fixture;
use crate::security::{Security, Step};

fn fixture() -> Fixture {
    Fixture::new(&["node-1", "node-2", "node-3"])
}

async fn start(id: u128, security: &Security) -> (Arc<Toy>, Received) {
    Toy::start_with(id, "127.0.0.1:0", Some(security.clone())).await
}

async fn connect(a: &Toy, b: &Toy) {
    a.dial(&[b]);
    b.dial(&[a]);
    until("two streams each", || [a, b].iter().all(|toy| toy.peers.report().streams == 2)).await;
}

fn has_heard_a_hello(toy: &Toy) -> bool {
    toy.has_news(|news| matches!(news, ControlInput::Hello(..))).is_some()
}

fn hello(id: u128) -> BytesMut {
    let mut bytes = BytesMut::new();
    frame::encode_hello(&mut bytes, &id.to_le_bytes());
    bytes
}

/// Whether the second toy accepts a datagram of the first.
fn gossips(from: &Toy, to: &Toy) -> bool {
    let (sender, receiver) = (from.peers.sessions().unwrap(), to.peers.sessions().unwrap());
    let datagram = sender.seal(Toy::advertised(to.me), "ping".into());
    datagram.is_some_and(|datagram| receiver.open(from.address, &datagram).is_some())
}

#[tokio::test]
async fn small_and_large_messages_and_datagrams_pass_between_secured_nodes() {
    let fixture = fixture();
    let (a, _at_a) = start(1, &fixture.load("node-1", Mode::Enforced)).await;
    let (b, mut at_b) = start(2, &fixture.load("node-2", Mode::Permissive)).await;
    connect(&a, &b).await;
    assert!(a.peers.is_encrypted(b.me) && b.peers.is_encrypted(a.me));
    for length in [1, 70_000, 12 << 20, 3] {
        a.send(2, vec![7; length]);
        assert!(next(&mut at_b).await == (NodeId(1), vec![7; length].into()), "{length}");
    }
    assert!(gossips(&a, &b) && gossips(&b, &a));
}

#[tokio::test]
async fn a_certificate_of_another_name_or_ca_is_refused_in_both_directions() {
    let (ours, foreign) = (fixture(), fixture());
    for (fixture, name) in [(&ours, "node-3"), (&foreign, "node-2")] {
        let (a, _at_a) = start(1, &ours.load("node-1", Mode::Permissive)).await;
        let (b, _at_b) = start(2, &fixture.load(name, Mode::Permissive)).await;
        for (from, to) in [(&a, &b), (&b, &a)] {
            let before = a.peers.report().refused;
            from.dial(&[to]);
            until("two refusals", || a.peers.report().refused >= before + 2).await;
            from.dial(&[]);
        }
        assert!(!has_heard_a_hello(&a), "{name}");
    }
}

#[tokio::test]
async fn a_client_certificate_cannot_act_as_a_peer() {
    let fixture = fixture();
    let directory = &fixture.directory;
    directory.add_client("node-2", &["admin"], Duration::from_secs(3600)).unwrap();
    let (a, _at_a) = start(1, &fixture.load("node-1", Mode::Enforced)).await;
    let roots = Roots::from_file(&directory.ca_file()).unwrap();
    let identity = |(cert, key): (std::path::PathBuf, std::path::PathBuf)| {
        Some(Identity::from_files(&cert, &key).unwrap())
    };
    for (identity, is_peer) in [
        (None, false),
        (identity(directory.client_files("node-2")), false),
        (identity(directory.node_files("node-2")), true),
    ] {
        let config = security::client_config(&roots, identity.as_ref(), &[]);
        let name = security::node_server_name("node-1", NODE_DOMAIN).unwrap();
        let tcp = TcpStream::connect(a.address).await.unwrap();
        let mut stream = security::connect(tcp, config, name).await.unwrap();
        let _ = stream.write_all(&hello(2)).await;
        let _ = stream.flush().await;
        assert_eq!(stream.read_u8().await.is_ok(), is_peer);
        assert_eq!(has_heard_a_hello(&a), is_peer);
    }
}

#[tokio::test]
async fn an_enforced_node_tells_a_plaintext_caller_why_and_its_core_hears_nothing() {
    let (a, _at_a) = start(1, &fixture().load("node-1", Mode::Enforced)).await;
    let answer = say(a.address, &hello(2)).await;
    assert!(String::from_utf8_lossy(&answer).contains("security.mode is enforced"));
    let mut rejection = BytesMut::new();
    frame::encode_first_reject(&mut rejection, "later: wait");
    say(a.address, &rejection).await;
    until("both are counted", || a.peers.report().refused == 2).await;
    assert_eq!(a.has_news(|_| true), None);
}

#[tokio::test]
async fn only_a_permissive_node_connects_to_a_plaintext_node() {
    let fixture = fixture();
    let (plain, mut at_plain) = Toy::start(2, "127.0.0.1:0").await;
    let (enforced, _at_enforced) = start(3, &fixture.load("node-3", Mode::Enforced)).await;
    enforced.dial(&[&plain]);
    until("two failures", || enforced.peers.report().refused >= 2).await;
    assert!(!has_heard_a_hello(&plain));

    let (permissive, _at_permissive) = start(1, &fixture.load("node-1", Mode::Permissive)).await;
    connect(&permissive, &plain).await;
    assert!(!permissive.peers.is_encrypted(plain.me));
    permissive.send(2, "plain");
    assert_eq!(next(&mut at_plain).await, (NodeId(1), "plain".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotating_the_ca_loses_no_message() {
    let fixture = fixture();
    let security = ["node-1", "node-2"].map(|name| fixture.load(name, Mode::Enforced));
    let ((a, at_a), (b, at_b)) = (start(1, &security[0]).await, start(2, &security[1]).await);
    connect(&a, &b).await;
    let done = Arc::new(AtomicBool::new(false));
    let sending = tokio::spawn({
        let (a, b, done) = (a.clone(), b.clone(), done.clone());
        async move {
            let mut sent = 0;
            while !done.load(Ordering::Relaxed) {
                for _ in 0..20 {
                    a.send(2, Bytes::from_static(&[0; 1000]));
                    b.send(1, Bytes::from_static(&[0; 1000]));
                    sent += 1;
                    tokio::task::yield_now().await;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            sent
        }
    });
    for step in [Step::Add, Step::Use, Step::Remove] {
        fixture.directory.rotate_ca(step).unwrap();
        for (toy, security) in [&a, &b].into_iter().zip(&security) {
            security.reload();
            let is_renewed = || toy.peers.presents_only(security.current().certificate());
            until("new streams", || is_renewed() && toy.peers.report().streams == 2).await;
        }
    }
    for toy in [&a, &b] {
        toy.peers.sessions().unwrap().check_certificates().await;
    }
    done.store(true, Ordering::Relaxed);
    let sent = sending.await.unwrap();
    for mut received in [at_a, at_b] {
        for _ in 0..sent {
            next(&mut received).await;
        }
    }
    assert!(gossips(&a, &b) && gossips(&b, &a));
}

#[tokio::test]
async fn revoking_a_certificate_or_removing_its_ca_ends_its_streams_and_its_gossip() {
    for is_revoked in [true, false] {
        let fixture = fixture();
        let security = fixture.load("node-1", Mode::Enforced);
        let (a, _at_a) = start(1, &security).await;
        let (b, _at_b) = start(2, &fixture.load("node-2", Mode::Enforced)).await;
        connect(&a, &b).await;
        if is_revoked {
            fixture.directory.revoke_node("node-2").unwrap();
        } else {
            for step in [Step::Add, Step::Use, Step::Remove] {
                fixture.directory.rotate_ca(step).unwrap();
            }
        }
        security.reload();
        until("the end", || routes(&a) == 0 && routes(&b) == 0).await;
        assert!(!gossips(&b, &a));
    }
}

#[tokio::test]
async fn unfinished_handshakes_are_evicted_and_do_not_keep_a_peer_out() {
    let fixture = fixture();
    let (a, _at_a) = start(1, &fixture.load("node-1", Mode::Enforced)).await;
    let (b, _at_b) = start(2, &fixture.load("node-2", Mode::Enforced)).await;
    let mut held = Vec::new();
    for _ in 0..super::Limits::default().strangers_max {
        let mut stream = TcpStream::connect(a.address).await.unwrap();
        stream.write_all(&[0x16, 3, 1]).await.unwrap();
        held.push(stream);
    }
    b.dial(&[&a]);
    until("the stream", || routes(&b) == 1).await;
    assert_eq!(b.has_news(|news| matches!(news, ControlInput::DialFailed(_))), None);
    assert!(held[0].read_u8().await.is_err());
}
