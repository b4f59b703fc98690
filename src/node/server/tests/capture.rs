//! What an observer of the network sees between real nodes. Each node advertises the address of a
//! relay that records its TCP and UDP traffic.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use coterie_client::security::Mode;
use coterie_proto::CollectRequest;
use coterie_protocol::model::Outcome;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_util::sync::CancellationToken;

use super::cluster::{get, set, start_node, until};
use crate::config::{Config, SecuritySettings};
use crate::peers::free_ports::free_address;
use crate::ports::node::Administration as _;
use crate::security::testing::Fixture;
use crate::server::handle::NodeHandle;
use crate::server::health::peer_answers;

const KEY: &str = "marker-key-5d41402a";
const VALUE: &str = "marker-value-7d793037";

#[derive(Default)]
struct Capture {
    /// One direction of one connection each.
    streams: Mutex<Vec<Vec<u8>>>,
    datagrams: Mutex<Vec<Vec<u8>>>,
}

impl Capture {
    fn contains(&self, text: &str) -> bool {
        let has = |bytes: &Vec<u8>| bytes.windows(text.len()).any(|it| it == text.as_bytes());
        lock(&self.streams).iter().any(has) || lock(&self.datagrams).iter().any(has)
    }

    async fn relay(self: Arc<Self>, at: SocketAddr, to: SocketAddr) {
        let (tcp, udp) = (TcpListener::bind(at).await.unwrap(), UdpSocket::bind(at).await.unwrap());
        let mut buffer = vec![0; 2048];
        loop {
            tokio::select! {
                Ok((length, _)) = udp.recv_from(&mut buffer) => {
                    let _ = udp.send_to(&buffer[..length], to).await;
                    lock(&self.datagrams).push(buffer[..length].to_vec());
                }
                Ok((near, _)) = tcp.accept() => {
                    let Ok(far) = TcpStream::connect(to).await else { continue };
                    let (near, far) = (near.into_split(), far.into_split());
                    tokio::spawn(self.clone().copy(near.0, far.1));
                    tokio::spawn(self.clone().copy(far.0, near.1));
                }
            }
        }
    }

    async fn copy(self: Arc<Self>, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let index = {
            let mut streams = lock(&self.streams);
            streams.push(Vec::new());
            streams.len() - 1
        };
        let mut buffer = vec![0; 16 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            lock(&self.streams)[index].extend_from_slice(&buffer[..length]);
            if to.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }
}

/// Runs two nodes, writes and inspects the marker, and returns the traffic and how many nodes the
/// first one flags as permissive. No client port is served, so reports can only use the streams.
async fn observe(modes: [Mode; 2]) -> (Arc<Capture>, usize) {
    let (data, fixture) = (tempfile::tempdir().unwrap(), Fixture::new(&["node-0", "node-1"]));
    let (capture, stop) = (Arc::<Capture>::default(), CancellationToken::new());
    let relays = [free_address(), free_address()];
    let nodes = [0, 1].map(|i| {
        let (data, [first, second]) = (data.path().join(i.to_string()), relays);
        let [client, internal, admin] = [(); 3].map(|()| free_address());
        let text = format!(
            "[node]\nname = \"node-{i}\"\ndata = {data:?}\n[listen]\nclient = \"{client}\"\n\
             internal = \"{internal}\"\nadmin = \"{admin}\"\n[advertise]\ninternal = \"{}\"\n\
             [bootstrap]\nseeds = [\"{first}\", \"{second}\"]\nfounders = [\"node-0\", \"node-1\"]\n\
             automatic = true\n\
             [runtime]\nthreads = 1\n[replication]\nreplicas = 2\npartitions = 64\n\
             [storage]\nmin_free = \"1MiB\"\n",
            relays[i]
        );
        let mut settings = Config::from_text(&text, "test").unwrap();
        if modes[i] != Mode::Off {
            settings.security = SecuritySettings::in_dir(modes[i], fixture.directory.path());
        }
        tokio::spawn(capture.clone().relay(relays[i], internal));
        let node = start_node(&settings);
        tokio::spawn(peer_answers::answer_peers(node.handle.clone(), stop.clone()));
        node
    });
    let handles = [&nodes[0].handle, &nodes[1].handle];
    let gossips =
        |handle: &NodeHandle| handle.gossip()["traffic"]["datagrams_in"].as_u64() > Some(0);
    until("gossip", &handles, gossips).await;
    until("streams", &handles, |handle| handle.gossip()["streams"]["streams"] == 2).await;
    until("ready", &handles, |handle| handle.not_ready().is_none()).await;
    let written = set(handles[0], KEY, VALUE).await;
    assert_matches!(written, Outcome::Written(_), "{written:?}");
    assert_eq!(get(handles[1], KEY).await, Some(VALUE.into()));
    let request = CollectRequest { key: KEY.into(), ..CollectRequest::default() };
    let view = handles[0].cluster_view(request, None).await;
    assert!(view.nodes.iter().all(|node| node.report.is_some() && !node.direct), "{view:?}");
    let permissive = view
        .reports()
        .filter(|(_, it)| it.security.as_ref().is_some_and(|it| it.is_permissive))
        .count();
    stop.cancel();
    for node in nodes {
        tokio::task::spawn_blocking(move || node.stop()).await.unwrap();
    }
    (capture, permissive)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_marker_is_visible_between_nodes_only_if_one_of_them_has_security_off() {
    for (modes, is_visible, permissive) in [
        ([Mode::Off, Mode::Off], true, 0),
        ([Mode::Off, Mode::Permissive], true, 1),
        ([Mode::Permissive, Mode::Permissive], false, 2),
        ([Mode::Enforced, Mode::Enforced], false, 0),
    ] {
        let (capture, flagged) = observe(modes).await;
        // The last two start a plaintext hello and a plaintext datagram.
        for text in [KEY, VALUE, "coth\x04", "cotg\x01"] {
            assert_eq!(capture.contains(text), is_visible, "{text:?} with {modes:?}");
        }
        assert_eq!(flagged, permissive, "{modes:?}");
    }
}
