//! Real nodes, several in one process.

use std::assert_matches;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::Key;
use coterie_protocol::model::{Consistency, Op, Outcome};

use crate::config::Config;
use crate::peers::free_ports::free_address;
use crate::ports::node::{Administration as _, ClusterState as _, DataPath as _};
use crate::server::handle::NodeHandle;
use crate::server::lifecycle::ports::Reserved;
use crate::server::lifecycle::start::{Node, Prepared};
use crate::telemetry::Traces;

pub(super) fn all_settings(directory: &Path) -> Vec<Config> {
    let internal: [SocketAddr; 3] = std::array::from_fn(|_| free_address());
    let seeds = internal.map(|address| format!("\"{address}\""));
    let one = |(i, internal): (usize, &SocketAddr)| {
        let data = directory.join(format!("node-{i}"));
        let (client, admin, seeds) = (free_address(), free_address(), seeds.join(", "));
        let text = format!(
            "[node]\nname = \"node-{i}\"\ndata = {data:?}\n\
             [listen]\nclient = \"{client}\"\ninternal = \"{internal}\"\n\
             admin = \"{admin}\"\n[bootstrap]\nautomatic = true\nseeds = [{seeds}]\n\
             [runtime]\nthreads = 1\n[replication]\npartitions = 64\n[storage]\nmin_free = \"1MiB\"\n"
        );
        Config::from_text(&text, "test").unwrap()
    };
    internal.iter().enumerate().map(one).collect()
}

pub(super) fn start_node(settings: &Config) -> Node {
    let ports = Reserved::bind(&settings.listen, [None; 2]).unwrap();
    let (prepared, internal) =
        (Prepared::open(settings).unwrap(), ports.internal.listen().unwrap());
    Node::start(settings, prepared, internal, ports.gossip, Traces::default()).unwrap()
}

pub(super) async fn until(what: &str, handles: &[&NodeHandle], is: impl Fn(&NodeHandle) -> bool) {
    let start = Instant::now();
    while !handles.iter().all(|handle| is(handle)) {
        let states: Vec<_> = handles.iter().map(|handle| handle.gossip().to_string()).collect();
        assert!(start.elapsed() < Duration::from_secs(30), "{what}: {}", states.join("\n"));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(super) async fn set(handle: &NodeHandle, key: &str, value: &'static str) -> Outcome {
    let op = Op::set(Key::new(key.to_owned()).unwrap(), value.into(), Consistency::Quorum);
    handle.put(op, Duration::from_secs(5), None).await
}

pub(super) async fn get(handle: &NodeHandle, key: &str) -> Option<Bytes> {
    let op = Op::get(Key::new(key.to_owned()).unwrap(), Consistency::Quorum);
    match handle.get(op, Duration::from_secs(5), None).await {
        Outcome::Read(read) => read.visible.last().map(|sibling| sibling.value.clone()),
        other => panic!("{key}: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn three_nodes_find_each_other_serve_lose_one_and_take_it_back() {
    let directory = tempfile::tempdir().unwrap();
    let settings = all_settings(directory.path());
    let [a, b, c] = [0, 1, 2].map(|i| start_node(&settings[i]));
    let ready = |handle: &NodeHandle| handle.not_ready().is_none();
    until("ready", &[&a.handle, &b.handle, &c.handle], ready).await;
    for i in 0..50 {
        let written = set(&a.handle, &format!("key {i}"), "before").await;
        assert_matches!(written, Outcome::Written(_), "{written:?}");
    }
    for i in 0..50 {
        assert_eq!(get(&c.handle, &format!("key {i}")).await, Some("before".into()));
    }

    let lost = c.handle.status().name;
    tokio::task::spawn_blocking(move || c.stop()).await.unwrap();
    let unreachable = |handle: &NodeHandle| {
        let members = handle.status().members;
        members.iter().any(|member| member.name == lost && !member.reachable)
    };
    until("noticed", &[&a.handle, &b.handle], unreachable).await;
    for i in 0..50 {
        let written = set(&b.handle, &format!("key {i}"), "after").await;
        assert_matches!(written, Outcome::Written(_), "{written:?}");
    }
    until("hints", &[&b.handle], |handle| handle.status().counters.unwrap().hints_held > 0).await;

    let c = start_node(&settings[2]);
    until("ready again", &[&c.handle], ready).await;
    let no_hints = |handle: &NodeHandle| handle.status().counters.unwrap().hints_held == 0;
    until("hints replayed", &[&a.handle, &b.handle, &c.handle], no_hints).await;
    for i in 0..50 {
        assert_eq!(get(&c.handle, &format!("key {i}")).await, Some("after".into()));
    }
    for node in [a, b, c] {
        tokio::task::spawn_blocking(move || node.stop()).await.unwrap();
    }
}
