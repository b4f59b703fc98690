use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::{CommitNumber, NodeId, NodeName};
use coterie_protocol::codec::DecodeError;
use coterie_protocol::control::{ConnId, ControlInput};
use coterie_protocol::wire::{Body, Header, Packet, PlacementTag};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::free_ports::free_address;
use super::*;
use crate::security::Security;

/// Accepts every hello that is sixteen bytes of node id, as a control core would.
pub(super) struct Toy {
    pub(super) me: NodeId,
    pub(super) peers: Peers,
    pub(super) address: SocketAddr,
    received: mpsc::UnboundedSender<(NodeId, Bytes)>,
    news: Mutex<Vec<(Instant, ControlInput)>>,
    accepted: AtomicUsize,
    /// Peers whose names were asked for: once for each line of the log.
    named: Mutex<Vec<NodeId>>,
    /// The microseconds for which its links were reported as busy.
    busy: AtomicU64,
    /// Takes nothing in while this is set.
    stand_still: AtomicBool,
}

pub(super) type Received = mpsc::UnboundedReceiver<(NodeId, Bytes)>;

impl Inbox for Toy {
    fn packets(&self, from: NodeId, batch: &mut Vec<Packet>) {
        while self.stand_still.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        for packet in batch.drain(..) {
            let Body::Control(bytes) = packet.body else { panic!("not sent here") };
            let _ = self.received.send((from, bytes));
        }
    }

    fn link_busy(&self, _: NodeId, micros: u64) {
        self.busy.fetch_add(micros, Ordering::SeqCst);
    }

    fn control(&self, input: ControlInput) {
        if let ControlInput::Hello(conn, _, hello) = &input {
            match <[u8; 16]>::try_from(&hello[..]) {
                Ok(id) => {
                    self.peers.accept(*conn, NodeId(u128::from_le_bytes(id)));
                    self.accepted.fetch_add(1, Ordering::SeqCst);
                }
                Err(_) => self.peers.reject(*conn, "a hello has sixteen bytes".into()),
            }
        }
        self.news.lock().unwrap().push((Instant::now(), input));
    }

    fn hello(&self) -> Bytes {
        Bytes::copy_from_slice(&self.me.0.to_le_bytes())
    }

    fn name(&self, peer: NodeId) -> String {
        self.named.lock().unwrap().push(peer);
        format!("node-{}", peer.0)
    }

    fn sender(&self, hello: Bytes) -> Result<(NodeName, SocketAddr), DecodeError> {
        let name = NodeName::new(&format!("node-{}", hello[0])).unwrap();
        Ok((name, Self::advertised(NodeId(u16::from_le_bytes([hello[0], hello[1]]).into()))))
    }
}

impl Toy {
    /// Stands for the gossip address in a hello. Nothing is sent to it.
    pub(super) fn advertised(id: NodeId) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], u16::try_from(id.0).unwrap()))
    }

    pub(super) async fn start(id: u128, bind: &str) -> (Arc<Self>, Received) {
        Self::start_with(id, bind, None).await
    }

    pub(super) async fn start_with(
        id: u128,
        bind: &str,
        security: Option<Security>,
    ) -> (Arc<Self>, Received) {
        let listener = TcpListener::bind(bind).await.unwrap();
        let peers = Peers::new(
            Limits { queue_bytes_max: 32 << 20, ..Limits::default() },
            96 << 20,
            tokio::runtime::Handle::current(),
            security,
        );
        let (received, receiver) = mpsc::unbounded_channel();
        let toy = Arc::new(Self {
            me: NodeId(id),
            peers: peers.clone(),
            address: listener.local_addr().unwrap(),
            received,
            news: Mutex::default(),
            accepted: AtomicUsize::new(0),
            named: Mutex::default(),
            busy: AtomicU64::new(0),
            stand_still: AtomicBool::new(false),
        });
        let inbox: Arc<dyn Inbox> = toy.clone();
        peers.start(listener, Arc::downgrade(&inbox));
        (toy, receiver)
    }

    pub(super) fn dial(&self, others: &[&Self]) {
        self.peers.connect(&others.iter().map(|other| other.address).collect());
    }

    pub(super) fn send(&self, to: u128, bytes: impl Into<Bytes>) {
        if let Some(wake) = self.peers.send(NodeId(to), &packet(self.me, bytes.into())) {
            wake.wake();
        }
    }

    pub(super) fn has_news(&self, is: impl Fn(&ControlInput) -> bool) -> Option<Instant> {
        self.news.lock().unwrap().iter().find(|(_, news)| is(news)).map(|(at, _)| *at)
    }
}

fn packet(from: NodeId, bytes: Bytes) -> Packet {
    let (placement, synced) = (PlacementTag::default(), CommitNumber(0));
    let header = Header { from, placement, synced, confirmed: false, trace: None };
    Packet { header, body: Body::Control(bytes) }
}

pub(super) async fn until(what: &str, done: impl Fn() -> bool) {
    let start = Instant::now();
    while !done() {
        assert!(start.elapsed() < Duration::from_secs(20), "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

pub(super) async fn next(received: &mut Received) -> (NodeId, Bytes) {
    tokio::time::timeout(Duration::from_secs(20), received.recv()).await.unwrap().unwrap()
}

pub(super) fn routes(toy: &Toy) -> usize {
    toy.peers.report().peers
}

#[tokio::test]
async fn messages_of_one_byte_to_twenty_megabytes_arrive_in_order_both_ways() {
    let (a, mut at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (b, mut at_b) = Toy::start(2, "127.0.0.1:0").await;
    a.dial(&[&b]);
    b.dial(&[&a]);
    until("two streams each", || a.peers.report().streams == 2 && b.peers.report().streams == 2)
        .await;
    let lengths = [1, 100, 65_536, (1 << 20) - 50, 1 << 20, 20 << 20, 3];
    for (i, length) in (0u8..).zip(lengths) {
        a.send(2, vec![i; length]);
        b.send(1, vec![i; length]);
    }
    for (i, length) in (0u8..).zip(lengths) {
        for (from, received) in [(1, &mut at_b), (2, &mut at_a)] {
            let (peer, bytes) = next(received).await;
            assert_eq!((peer, bytes.len()), (NodeId(from), length));
            assert!(bytes.iter().all(|byte| *byte == i));
        }
    }
    assert_eq!(a.peers.report().dropped_full, 0);
}

#[tokio::test]
async fn both_ends_learn_that_a_message_is_still_arriving() {
    let (a, _at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (b, mut at_b) = Toy::start(2, "127.0.0.1:0").await;
    let (relay, target) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), b.address);
    a.peers.connect(&BTreeSet::from([relay.local_addr().unwrap()]));
    // It passes 100 KB a second on to `b`, and everything back at once.
    tokio::spawn(async move {
        let (mut from_a, mut to_a) = relay.accept().await.unwrap().0.into_split();
        let (mut from_b, mut to_b) = TcpStream::connect(target).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_b, &mut to_a).await });
        let mut part = [0; 1_000];
        while let Ok(length @ 1..) = from_a.read(&mut part).await {
            to_b.write_all(&part[..length]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    until("the stream", || routes(&a) == 1 && routes(&b) == 1).await;
    let busy = |toy: &Toy| toy.busy.load(Ordering::SeqCst);
    a.send(2, vec![7; 1_000_000]);
    until("reports at both ends", || busy(&a).min(busy(&b)) >= 300_000).await;
    assert!(at_b.try_recv().is_err(), "the message takes ten seconds");
}

#[tokio::test]
async fn one_stream_serves_both_ways_while_the_other_side_has_not_dialled() {
    let (a, mut at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (b, mut at_b) = Toy::start(2, "127.0.0.1:0").await;
    a.dial(&[&b]);
    until("the stream", || routes(&a) == 1 && routes(&b) == 1).await;
    a.send(2, "to b");
    b.send(1, "to a");
    assert_eq!(next(&mut at_b).await, (NodeId(1), "to b".into()));
    assert_eq!(next(&mut at_a).await, (NodeId(2), "to a".into()));
}

#[tokio::test]
async fn a_stopped_peer_is_reported_at_once_and_found_again_when_it_returns() {
    let (a, mut at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (b, _at_b) = Toy::start(2, &free_address().to_string()).await;
    a.dial(&[&b]);
    until("the stream", || routes(&a) == 1 && routes(&b) == 1).await;

    let stopped = Instant::now();
    b.peers.stop();
    until("the end", || a.has_news(|news| matches!(news, ControlInput::Broken(_))).is_some()).await;
    let noticed = a.has_news(|news| matches!(news, ControlInput::Broken(_))).unwrap();
    // Silence alone would end the stream 8 s after a message.
    assert!(noticed - stopped < Duration::from_secs(7), "it waited for the silence timeout");
    assert_eq!(routes(&a), 0);
    let refused = ControlInput::DialFailed(b.address);
    let refused = |news: &ControlInput| format!("{news:?}") == format!("{refused:?}");
    until("a refusal", || a.has_news(refused).is_some()).await;
    a.send(2, "lost");
    assert_eq!(a.peers.report().dropped_no_stream, 1);

    let (b, mut at_b) = Toy::start(2, &b.address.to_string()).await;
    until("the return", || routes(&a) == 1 && routes(&b) == 1).await;
    a.send(2, "again");
    b.send(1, "hello again");
    assert_eq!(next(&mut at_b).await, (NodeId(1), "again".into()));
    assert_eq!(next(&mut at_a).await, (NodeId(2), "hello again".into()));
}

#[tokio::test]
async fn a_peer_that_calls_is_dialled_back_before_the_backoff_ends() {
    let failures = |toy: &Toy| -> Vec<Instant> {
        let news = toy.news.lock().unwrap();
        news.iter()
            .filter(|it| matches!(it.1, ControlInput::DialFailed(_)))
            .map(|it| it.0)
            .collect()
    };
    // A busy machine can spoil an attempt, but none can beat the backoff.
    for _ in 0..10 {
        let ((a, _at_a), address) = (Toy::start(1, "127.0.0.1:0").await, free_address());
        a.peers.connect(&[address].into());
        until("a backoff of 400 ms or more", || failures(&a).len() >= 5).await;
        let (b, _at_b) = Toy::start(address.port().into(), &address.to_string()).await;
        b.dial(&[&a]);
        until("both streams", || a.peers.report().streams == 2).await;
        if failures(&a).last().unwrap().elapsed() < Duration::from_millis(400) {
            return;
        }
    }
    panic!("it always waited for the backoff");
}

#[tokio::test]
async fn every_accepted_stream_is_reported_broken_exactly_once() {
    let (a, _at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (b, _at_b) = Toy::start(2, "127.0.0.1:0").await;
    for _ in 0..3 {
        a.dial(&[&b]);
        until("the stream", || routes(&a) == 1 && routes(&b) == 1).await;
        a.peers.connect(&BTreeSet::new());
        until("its end", || routes(&a) == 0 && routes(&b) == 0).await;
    }
    for toy in [&a, &b] {
        let news = toy.news.lock().unwrap();
        let count = |is: fn(&ControlInput) -> Option<ConnId>| {
            let mut all: Vec<_> = news.iter().filter_map(|(_, news)| is(news)).collect();
            all.sort();
            all
        };
        let broken = count(|n| if let ControlInput::Broken(c) = n { Some(*c) } else { None });
        let hellos = count(|n| if let ControlInput::Hello(c, ..) = n { Some(*c) } else { None });
        assert_eq!(broken, hellos);
        assert!(broken.len() >= 3);
    }
}

/// The node's reply to a foreign caller's bytes. It is empty if the node only closed the stream.
pub(super) async fn say(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stranger = TcpStream::connect(address).await.unwrap();
    let _ = stranger.write_all(bytes).await;
    let mut answer = Vec::new();
    let reading = stranger.read_to_end(&mut answer);
    let _ = tokio::time::timeout(Duration::from_secs(3), reading).await.expect("not closed");
    answer
}

#[tokio::test]
async fn a_stream_of_garbage_is_closed_and_counted_without_affecting_peers() {
    let (a, _at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (b, mut at_b) = Toy::start(2, "127.0.0.1:0").await;
    a.dial(&[&b]);
    until("the stream", || routes(&a) == 1 && routes(&b) == 1).await;

    assert_eq!(say(b.address, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await, b"");
    assert_eq!(say(b.address, b"GET / HTTP/1.1\r\n\r\n").await, b"");
    assert_eq!(say(b.address, &vec![0xff; 100_000]).await, b"");
    let oversize = [&frame::PREAMBLE[..], &[0xff; 13]].concat();
    let answer = say(b.address, &oversize).await;
    assert!(String::from_utf8_lossy(&answer).contains("exceeds the limit"));
    let mut short_hello = bytes::BytesMut::new();
    frame::encode_hello(&mut short_hello, b"who");
    let answer = say(b.address, &short_hello).await;
    assert!(String::from_utf8_lossy(&answer).contains("sixteen bytes"));

    until("the counts", || b.peers.report().refused == 5).await;
    assert_eq!(b.peers.report().streams, 1);
    a.send(2, "still here");
    assert_eq!(next(&mut at_b).await.1, "still here");
}

#[tokio::test]
async fn the_reason_of_a_refusal_reaches_the_control_core_of_whoever_dialled() {
    let (a, _at_a) = Toy::start(1, "127.0.0.1:0").await;
    let stern = TcpListener::bind("127.0.0.1:0").await.unwrap();
    a.peers.connect(&BTreeSet::from([stern.local_addr().unwrap()]));
    let (mut stream, _) = stern.accept().await.unwrap();
    let mut refusal = bytes::BytesMut::new();
    frame::encode_first_reject(&mut refusal, "later: another\nprocess");
    stream.write_all(&refusal).await.unwrap();
    let broken = |news: &ControlInput| matches!(news, ControlInput::Broken(_));
    until("the end", || a.has_news(broken).is_some()).await;
    let news: Vec<_> = a.news.lock().unwrap().iter().take(3).map(|(_, n)| n.clone()).collect();
    let [ControlInput::Dialled(c, _), ControlInput::Rejected(d, why), ControlInput::Broken(e)] =
        &news[..]
    else {
        panic!("{news:?}")
    };
    assert!(c == d && d == e && why == "later: anotherprocess", "{news:?}");
}

#[tokio::test]
async fn a_peer_that_names_another_sender_is_disconnected() {
    let (a, mut at_a) = Toy::start(1, "127.0.0.1:0").await;
    let mut bytes = bytes::BytesMut::new();
    frame::encode_hello(&mut bytes, &7u128.to_le_bytes());
    for from in [7, 8] {
        let packet = packet(NodeId(from), "x".into());
        frame::encode_message(&mut bytes, |out| packet.encode(out)).unwrap();
    }
    say(a.address, &bytes).await;
    assert_eq!(next(&mut at_a).await, (NodeId(7), "x".into()));
    until("the end", || a.has_news(|n| matches!(n, ControlInput::Broken(_))).is_some()).await;
    assert!(at_a.try_recv().is_err(), "the impostor's message was handed over");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_slow_reader_does_not_hold_up_the_others_and_its_queue_is_bounded() {
    let (a, _at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (slow, mut at_slow) = Toy::start(2, "127.0.0.1:0").await;
    let (quick, mut at_quick) = Toy::start(3, "127.0.0.1:0").await;
    a.dial(&[&slow, &quick]);
    until("the streams", || routes(&a) == 2 && routes(&slow) + routes(&quick) == 2).await;

    slow.stand_still.store(true, Ordering::SeqCst);
    let megabyte = Bytes::from(vec![1; 1 << 20]);
    for _ in 0..100 {
        a.send(2, megabyte.clone());
    }
    for i in 0..1000u32 {
        a.send(3, i.to_le_bytes().to_vec());
    }
    for i in 0..1000u32 {
        assert_eq!(next(&mut at_quick).await.1, i.to_le_bytes()[..]);
    }
    let dropped = a.peers.report().dropped_full;
    assert!(dropped > 0, "a hundred megabytes went into a bounded queue");
    slow.stand_still.store(false, Ordering::SeqCst);
    for _ in dropped..100 {
        assert_eq!(next(&mut at_slow).await.1.len(), 1 << 20);
    }
}

#[tokio::test]
async fn messages_of_an_unknown_format_are_counted_logged_once_and_leave_the_stream_open() {
    let (a, mut at_a) = Toy::start(1, "127.0.0.1:0").await;
    let mut bytes = bytes::BytesMut::new();
    frame::encode_hello(&mut bytes, &7u128.to_le_bytes());
    for _ in 0..3 {
        frame::encode_message(&mut bytes, |out| out.extend_from_slice(&[0xff; 64])).unwrap();
    }
    let from = NodeId(7);
    let packet = packet(from, "x".into());
    frame::encode_message(&mut bytes, |out| packet.encode(out)).unwrap();
    let mut stream = TcpStream::connect(a.address).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    assert_eq!(next(&mut at_a).await, (from, "x".into()));
    assert_eq!(a.peers.report().unreadable, 3);
    assert_eq!(*a.named.lock().unwrap(), [from]);
}

/// A node with two streams from a peer that has sent its hello and one ping, and then freezes.
async fn with_frozen_peer() -> (Arc<Toy>, [TcpStream; 2]) {
    let (toy, _) = Toy::start(1, "127.0.0.1:0").await;
    let connect = async || {
        let (mut stream, mut bytes) =
            (TcpStream::connect(toy.address).await.unwrap(), bytes::BytesMut::new());
        frame::encode_hello(&mut bytes, &2u128.to_le_bytes());
        stream.write_all(&bytes).await.unwrap();
        stream.read_exact(&mut bytes).await.unwrap();
        bytes.clear();
        frame::encode_ping(&mut bytes);
        stream.write_all(&bytes).await.unwrap();
        stream
    };
    let streams = [connect().await, connect().await];
    (toy, streams)
}

#[tokio::test]
async fn an_idle_stream_stays_open_and_silent() {
    let (toy, _streams) = with_frozen_peer().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let before = toy.peers.report().bytes_out;
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!((toy.peers.report().streams, toy.peers.report().bytes_out), (2, before));
}

#[tokio::test]
async fn one_unanswered_message_closes_all_idle_streams_of_its_peer() {
    let (toy, _streams) = with_frozen_peer().await;
    until("both pings", || toy.peers.report().bytes_in == 18).await;
    toy.send(2, "anybody there?");
    until("the end of both streams", || toy.peers.report().streams == 0).await;
}

#[tokio::test]
async fn messages_that_get_no_reply_are_acknowledged() {
    let (a, _at_a) = Toy::start(1, "127.0.0.1:0").await;
    let (b, _at_b) = Toy::start(2, "127.0.0.1:0").await;
    a.dial(&[&b]);
    until("the first ping", || b.peers.report().bytes_in > 0).await;
    a.send(2, "no reply");
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(a.has_news(|news| matches!(news, ControlInput::Broken(_))), None);
}
