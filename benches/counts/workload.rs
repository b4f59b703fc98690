//! The fixed workload that instructions and allocations are counted over.
//!
//! Three node processes hold [`KEYS`] ordinary keys and as many registers, all cached. Requests go
//! out in waves of [`WAVE`], spread evenly over the nodes, through the real client and peer ports.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use coterie::client::registers::Step;
use coterie::client::{Client, Options};
use coterie::proto::kv_client::KvClient;
use coterie::proto::registers_client::RegistersClient;
use coterie::proto::{Consistency, GetRequest, RegisterGetRequest, RegisterSetRequest, SetRequest};
use coterie_cli::harness::cluster::{Cluster, Durability, Plan};
use futures_util::future::try_join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Channel;

/// A pass sends one request for each key.
pub const KEYS: usize = 2_400;
const WAVE: usize = 48;
const NODES: u16 = 3;
const VALUE: &[u8] = &[b'v'; 128];
/// Far longer than a start under Valgrind takes.
const START_LIMIT: Duration = Duration::from_secs(300);
/// Hedges and retries would make the counts depend on the machine's speed. So would the periodic work
/// on each partition, which gets fifty times its usual share when Valgrind slows the requests down.
const SETTINGS: [(&str, &str); 7] = [
    ("COTERIE__REPLICATION__PARTITIONS", "128"),
    ("COTERIE__TIMEOUTS__REQUEST", "120s"),
    ("COTERIE__TIMEOUTS__REPLICA", "20s"),
    ("COTERIE__TIMEOUTS__HEDGE", "10s"),
    ("COTERIE__RUNTIME__THREADS", "1"),
    ("COTERIE__MEMORY__BUDGET", "512MiB"),
    ("COTERIE__LISTEN__REDIS", "auto"),
];

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    Get,
    Set,
    RegisterGet,
    RegisterSet,
    RedisGet,
    RedisSet,
    /// Sets two items of a register group.
    Transaction,
}

impl Operation {
    pub const ALL: [Self; 7] = [
        Self::Get,
        Self::Set,
        Self::RegisterGet,
        Self::RegisterSet,
        Self::RedisGet,
        Self::RedisSet,
        Self::Transaction,
    ];
}

/// A loaded cluster and its clients.
pub struct Workload {
    cluster: Cluster,
    callers: Vec<Caller>,
}

/// Sends one request of each wave.
struct Caller {
    channel: Channel,
    /// Of the same node.
    client: Client,
    redis: TcpStream,
}

impl Workload {
    /// Starts the nodes with `program`, and loads them.
    pub async fn start(program: &Path, directory: &Path) -> anyhow::Result<Self> {
        let mut plan =
            Plan::new(NODES, directory.to_owned(), 27_400, Durability::Fsync)?.on_free_ports()?;
        program.clone_into(&mut plan.program);
        let mut cluster = Cluster::new(plan)?;
        for node in 0..cluster.size() {
            let settings = SETTINGS.map(|(name, value)| (name, value.into()));
            cluster.place_mut(node).environment.extend(settings);
            cluster.spawn(node)?;
        }
        cluster.wait_ready(START_LIMIT).await?;
        let mut nodes = Vec::new();
        for (place, _) in cluster.places() {
            let channel = Channel::from_shared(format!("http://{}", place.client))?;
            let client = Client::builder()
                .ring_aware(false)
                .options(Options { timeout: START_LIMIT, ..Options::default() })
                .connect([place.client.to_string()])?;
            nodes.push((
                channel.connect().await?,
                client,
                (place.client.ip(), place.client.port() + 3),
            ));
        }
        let mut callers = Vec::new();
        for (channel, client, redis) in nodes.iter().cycle().take(WAVE).cloned() {
            callers.push(Caller { channel, client, redis: TcpStream::connect(redis).await? });
        }
        let mut workload = Self { cluster, callers };
        workload.wait_for_registers().await?;
        for operation in
            [Operation::Set, Operation::RegisterSet, Operation::Transaction, Operation::Get]
        {
            workload.pass(operation).await?;
        }
        Ok(workload)
    }

    /// The process IDs of the nodes.
    pub fn processes(&self) -> Vec<u32> {
        self.cluster.places().filter_map(|(_, process)| process).collect()
    }

    /// Sends one request for each key.
    pub async fn pass(&mut self, operation: Operation) -> anyhow::Result<()> {
        for first in (0..KEYS).step_by(WAVE) {
            let callers = self.callers.iter_mut().zip(first..);
            let wave =
                callers.map(|(caller, key)| caller.send(operation, format!("key-{key:012}")));
            try_join_all(wave).await.with_context(|| format!("{operation:?} failed"))?;
        }
        Ok(())
    }

    /// Waits until every node serves transactions, which it does shortly after the bootstrap.
    async fn wait_for_registers(&mut self) -> anyhow::Result<()> {
        let wait = async {
            for caller in &mut self.callers {
                while caller.send(Operation::Transaction, "ready".into()).await.is_err() {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        };
        tokio::time::timeout(START_LIMIT, wait).await.context("registers did not become available")
    }
}

impl Caller {
    async fn send(&mut self, operation: Operation, name: String) -> anyhow::Result<()> {
        let (key, value) = (Bytes::from(name), Bytes::from_static(VALUE));
        let (mut kv, mut registers) =
            (KvClient::new(self.channel.clone()), RegistersClient::new(self.channel.clone()));
        let consistency = Consistency::Quorum.into();
        match operation {
            Operation::Get => {
                let got = kv.get(GetRequest { key, consistency, ..Default::default() }).await?;
                ensure!(got.get_ref().value == VALUE, "wrong value");
            }
            Operation::Set => {
                kv.set(SetRequest { key, value, consistency, ..Default::default() }).await?;
            }
            Operation::RegisterGet => {
                let got = registers.get(RegisterGetRequest { key }).await?;
                ensure!(got.get_ref().value == VALUE, "wrong value");
            }
            Operation::RegisterSet => {
                registers.set(RegisterSetRequest { key, value, ..Default::default() }).await?;
            }
            Operation::Transaction => {
                let steps = ["a", "b"].map(|sort| Step::set(sort, VALUE));
                let done = self.client.registers().group(key).transact(steps).await?;
                ensure!(done.succeeded, "the transaction failed");
            }
            Operation::RedisGet => self.command(&[b"GET", &key], &bulk(VALUE)).await?,
            Operation::RedisSet => self.command(&[b"SET", &key, VALUE], b"+OK\r\n").await?,
        }
        Ok(())
    }

    async fn command(&mut self, arguments: &[&[u8]], expected: &[u8]) -> anyhow::Result<()> {
        let mut request = format!("*{}\r\n", arguments.len()).into_bytes();
        request.extend(arguments.iter().flat_map(|argument| bulk(argument)));
        self.redis.write_all(&request).await?;
        let mut reply = Vec::new();
        while reply.len() < expected.len() && expected.starts_with(&reply) {
            ensure!(self.redis.read_buf(&mut reply).await? > 0, "the connection was closed");
        }
        ensure!(reply == expected, "wrong reply: {}", reply.escape_ascii());
        Ok(())
    }
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}
