//! A client's first attempt reaches a node after its retry has returned, and after a later write.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie::client::registers::Step;
use coterie::client::{BatchOptions, Client, Group, Options, Query, SetEntry, WriteOptions};
use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep_until};

use crate::cluster::Cluster;
use crate::process::coterie;

const LONG: Duration = Duration::from_secs(60);
/// Every name in these tests contains it, so it marks the requests that a relay counts.
const NAME: &str = "late/";

const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;

/// Two addresses of one node. It holds one request back, and drops what follows it on its connection.
struct Relay {
    addresses: Vec<String>,
    state: Arc<Mutex<State>>,
}

struct State {
    /// How many requests pass before the one that is held. `None` after that.
    passing: Option<usize>,
    held: Option<Held>,
    /// Whether it closes the client's connection when it holds the request, as a proxy may.
    hangs_up: bool,
}

struct Held {
    frames: Vec<u8>,
    stream: u32,
    node: OwnedWriteHalf,
    /// The streams whose responses have ended.
    answered: mpsc::UnboundedReceiver<u32>,
}

impl Relay {
    async fn holding_after(passing: usize, cluster: &Cluster) -> Self {
        let node: SocketAddr = cluster.address(0).parse().unwrap();
        let state =
            Arc::new(Mutex::new(State { passing: Some(passing), held: None, hangs_up: false }));
        let mut addresses = Vec::new();
        for _ in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            let state = state.clone();
            tokio::spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(relay_requests(client, node, state.clone()));
                }
            });
        }
        Self { addresses, state }
    }

    fn client(&self) -> Client {
        let options = Options { pinned: true, timeout: LONG, ..Options::default() };
        Client::connect(self.addresses.clone(), options).unwrap()
    }

    async fn run(&self, words: &[&str]) {
        coterie(&[words, &["--pinned", "--addr", &self.addresses.join(",")]].concat())
            .await
            .exits(0);
    }

    /// Delivers the request, and waits for the node's answer.
    async fn deliver(self) {
        let mut held = self.state.lock().await.held.take().expect("a request was held");
        held.node.write_all(&held.frames).await.unwrap();
        while held.answered.recv().await.expect("the node answers") != held.stream {}
    }
}

async fn relay_requests(
    client: TcpStream,
    node: SocketAddr,
    state: Arc<Mutex<State>>,
) -> io::Result<()> {
    let (mut requests, client) = client.into_split();
    let (responses, mut node) = TcpStream::connect(node).await?.into_split();
    let (ended, answered) = mpsc::unbounded_channel();
    let client = Arc::new(Mutex::new(client));
    tokio::spawn(relay_responses(responses, client.clone(), ended));
    let mut frames = vec![0; PREFACE_BYTES];
    requests.read_exact(&mut frames).await?;
    let mut awaits_data = false;
    loop {
        let frame = Frame::read(&mut requests).await?;
        frames.extend(&frame.bytes);
        awaits_data = frame.kind == HEADERS || awaits_data && frame.kind != DATA;
        if frame.kind == DATA && frame.bytes.windows(NAME.len()).any(|it| it == NAME.as_bytes()) {
            let mut state = state.lock().await;
            let is_held = state.passing == Some(0);
            state.passing = state.passing.and_then(|it| it.checked_sub(1));
            if is_held {
                let mut last = frame;
                while last.flags & END_STREAM == 0 || last.kind != DATA {
                    last = Frame::read(&mut requests).await?;
                    frames.extend(&last.bytes);
                }
                state.held = Some(Held { frames, stream: last.stream, node, answered });
                if state.hangs_up {
                    client.lock().await.shutdown().await?;
                }
                break;
            }
        }
        if !awaits_data {
            node.write_all(&std::mem::take(&mut frames)).await?;
        }
    }
    io::copy(&mut requests, &mut io::sink()).await.map(drop)
}

async fn relay_responses(
    mut node: OwnedReadHalf,
    client: Arc<Mutex<OwnedWriteHalf>>,
    ended: mpsc::UnboundedSender<u32>,
) {
    while let Ok(frame) = Frame::read(&mut node).await {
        if frame.kind == HEADERS && frame.flags & END_STREAM != 0 {
            let _ = ended.send(frame.stream);
        }
        // The client may have closed the connection of the held request.
        let _ = client.lock().await.write_all(&frame.bytes).await;
    }
}

/// An HTTP/2 frame.
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    bytes: Vec<u8>,
}

impl Frame {
    async fn read(socket: &mut OwnedReadHalf) -> io::Result<Self> {
        let mut head = [0; HEAD_BYTES];
        socket.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let mut bytes = head.to_vec();
        bytes.resize(HEAD_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize, 0);
        socket.read_exact(&mut bytes[HEAD_BYTES..]).await?;
        Ok(Self { kind, flags, stream: u32::from_be_bytes(stream), bytes })
    }
}

fn direct(cluster: &Cluster) -> Client {
    cluster.client(Options { timeout: LONG, ..Options::default() })
}

/// Makes `call` change a cart, and delays the request that follows `passing` others.
async fn assert_later_write_survives(
    cluster: &Cluster,
    case: &str,
    passing: usize,
    call: impl AsyncFnOnce(&Relay, Group, Bytes),
) {
    let name = format!("{NAME}{case}");
    let cart = direct(cluster).group(name.clone());
    let context = cart.set("milk", "old").await.unwrap().context;
    let relay = Relay::holding_after(passing, cluster).await;
    call(&relay, relay.client().group(name), context).await;
    let changed = cart.get("milk").await.unwrap();
    assert!(changed.is_none_or(|it| it.value != "old"), "{case} had no effect");

    // More writes than a key remembers request IDs.
    for _ in 0..12 {
        cart.set("milk", "new").await.unwrap();
    }
    relay.deliver().await;
    let found = cart.get("milk").await.unwrap().map(|it| (it.value, it.siblings));
    assert_eq!(found, Some(("new".into(), 0)), "after {case}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_attempt_of_a_range_delete_erases_no_later_write() {
    let cluster = Cluster::start(1).await;
    let empty = async |_: &Relay, cart: Group, _| {
        assert_eq!(cart.delete_range(Query::all()).await.unwrap(), 1);
    };
    tokio::join!(
        assert_later_write_survives(&cluster, "read", 0, empty),
        assert_later_write_survives(&cluster, "deletes", 1, empty),
        assert_later_write_survives(&cluster, "cli", 0, async |relay, _, _| {
            relay.run(&["delete-range", &format!("{NAME}cli"), "--all"]).await;
        }),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_attempt_of_a_set_or_delete_undoes_no_later_write() {
    let cluster = Cluster::start(1).await;
    let with = |context| WriteOptions { context, ..WriteOptions::default() };
    tokio::join!(
        assert_later_write_survives(&cluster, "set", 0, async |_, cart, _| {
            cart.set("milk", "late").await.unwrap();
        }),
        assert_later_write_survives(&cluster, "set-context", 0, async |_, cart, context| {
            cart.set_with("milk", "late", &with(context)).await.unwrap();
        }),
        assert_later_write_survives(&cluster, "delete", 0, async |_, cart, _| {
            cart.delete("milk").await.unwrap();
        }),
        assert_later_write_survives(&cluster, "delete-context", 0, async |_, cart, context| {
            cart.delete_with("milk", &with(context)).await.unwrap();
        }),
        assert_later_write_survives(&cluster, "batch", 0, async |_, cart, _| {
            let entries = [SetEntry::set("milk", "late")];
            cart.set_many(entries, &BatchOptions::default()).await.remove(0).unwrap();
        }),
        assert_later_write_survives(&cluster, "cli", 0, async |relay, _, _| {
            relay.run(&["set", &format!("{NAME}cli"), "--sort", "milk", "late"]).await;
        }),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_whose_connection_broke_cannot_start_once_the_write_has_returned() {
    let cluster = Cluster::start(1).await;
    let client = direct(&cluster);
    client.get(NAME).await.unwrap();
    let relay = Relay::holding_after(0, &cluster).await;
    relay.state.lock().await.hangs_up = true;
    relay.client().set(NAME, "late").await.unwrap();
    for _ in 0..12 {
        client.set(NAME, "new").await.unwrap();
    }
    relay.deliver().await;
    assert_eq!(client.get(NAME).await.unwrap().unwrap().value, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_register_write_does_not_start_after_its_calls_deadline() {
    let cluster = Cluster::start(1).await;
    let registers = direct(&cluster).registers();
    registers.get(NAME).await.unwrap();
    for is_transaction in [false, true] {
        let relay = Relay::holding_after(0, &cluster).await;
        let timeout = Duration::from_secs(4);
        let (delayed, began) = (relay.client().registers().with_timeout(timeout), Instant::now());
        let error = if is_transaction {
            delayed.group(NAME).transact([Step::set("item", "late")]).await.unwrap_err()
        } else {
            delayed.group(NAME).set("item", "late").await.unwrap_err()
        };
        assert!(!error.outcome_is_known(), "{error}");
        sleep_until(began + timeout).await;
        relay.deliver().await;
        assert_eq!(registers.group(NAME).get("item").await.unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_attempt_does_not_take_a_released_lock() {
    let cluster = Cluster::start(1).await;
    let registers = direct(&cluster).registers();
    registers.get(NAME).await.unwrap();
    let relay = Relay::holding_after(0, &cluster).await;
    let lock = relay.client().registers().lock(NAME, 10 * LONG, LONG).await.unwrap().unwrap();
    assert!(lock.release().await.unwrap());
    relay.deliver().await;
    assert_eq!(registers.get(NAME).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_attempt_of_an_import_does_not_overwrite_a_register() {
    let cluster = Cluster::start(1).await;
    let registers = direct(&cluster).registers();
    registers.get(NAME).await.unwrap();
    let file = cluster.dir().join("registers.ndjson");
    std::fs::write(&file, format!(r#"{{"register":"{NAME}","value":"imported"}}"#)).unwrap();
    let relay = Relay::holding_after(0, &cluster).await;
    relay.run(&["import", file.to_str().unwrap(), "--timeout", "9s"]).await;
    registers.set(NAME, "new").await.unwrap();
    relay.deliver().await;
    assert_eq!(registers.get(NAME).await.unwrap().unwrap().value, "new");
}
