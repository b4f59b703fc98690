//! The load generator's connections to one set of servers, and what it knows about them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use coterie_cli::harness::bench::clients;
use coterie_cli::harness::bench::clients::{Clients, Shape};
use coterie_cli::harness::bench::link::Endpoints;
use coterie_cli::harness::bench::request::{Data, Workload};
use coterie_cli::harness::load::{Done, Measured, Operation};
use coterie_client::Client;
use coterie_proto::Consistency;
use futures_util::future::BoxFuture;

use super::link::StoreLink;
use crate::usage::{Nodes, cpu_time};

/// The most scans in one run.
const SCANS_MAX: u64 = 10;
/// Keys that differ only in their last digit.
const KEYS_PER_PREFIX: usize = 10;

/// Servers under load.
#[derive(Clone)]
pub struct Target {
    pub clients: Clients<StoreLink>,
    processes: Vec<u32>,
    pub nodes: Nodes,
    /// The directory of all servers, if they are those of a row.
    pub dir: PathBuf,
}

/// A client that makes any request, for the rows that [`Workload`] does not describe.
#[derive(Clone)]
pub struct Call(Arc<dyn Fn() -> BoxFuture<'static, anyhow::Result<Done>> + Send + Sync>);

impl Call {
    /// Each request gets a copy of `state`.
    pub fn new<T, F>(state: T, request: impl Fn(T) -> F + Send + Sync + 'static) -> Self
    where
        T: Clone + Send + Sync + 'static,
        F: Future<Output = anyhow::Result<Done>> + Send + 'static,
    {
        Self(Arc::new(move || Box::pin(request(state.clone()))))
    }
}

impl Operation for Call {
    type Output = Done;

    async fn request(&mut self) -> Result<Done, String> {
        self.0().await.map_err(|error| format!("{error:#}"))
    }
}

impl Target {
    /// A target whose clients share these links. `processes` are the servers, if they are children.
    pub fn new(links: Vec<StoreLink>, processes: Vec<u32>, shape: &Shape) -> Self {
        let clients = Clients::new(links, shape);
        Self { clients, processes, nodes: Nodes::default(), dir: PathBuf::new() }
    }

    /// Connects to nodes or echo servers.
    pub async fn connect(
        servers: &Endpoints,
        processes: Vec<u32>,
        shape: &Shape,
    ) -> anyhow::Result<Self> {
        let connections = servers.connect(shape.connections).await?;
        Ok(Self::new(connections.into_iter().map(StoreLink::grpc).collect(), processes, shape))
    }

    /// The same servers and keys, through one Rust client.
    #[must_use]
    pub fn through(&self, client: Client) -> Self {
        Self { clients: self.clients.through(StoreLink::Client(client)), ..self.clone() }
    }

    /// The keys and values.
    pub fn data(&self) -> &Data {
        self.clients.data()
    }

    /// The process IDs of the servers, if they are children.
    pub fn processes(&self) -> &[u32] {
        &self.processes
    }

    /// Makes requests as the shape says, and measures them. Fails if none succeeds.
    pub async fn drive(
        &self,
        shape: &Shape,
        workload: Workload,
        consistency: Consistency,
    ) -> anyhow::Result<Measured> {
        Ok(self.drive_while(shape, workload, consistency, shape.wait()).await?.0)
    }

    /// Like [`Target::drive`], but after the warm-up it runs `work` and measures until that ends.
    pub async fn drive_while<T>(
        &self,
        shape: &Shape,
        workload: Workload,
        consistency: Consistency,
        work: impl Future<Output = T>,
    ) -> anyhow::Result<(Measured, T)> {
        let requests = self.clients.requests(workload, consistency, shape.batch);
        clients::measure(shape, requests, || cpu_time(&self.processes), work).await
    }

    /// Like [`Target::drive`], for a request that is no [`Workload`].
    pub async fn call(&self, shape: &Shape, call: Call) -> anyhow::Result<Measured> {
        self.call_in_turn(shape, vec![call]).await
    }

    /// Like [`Target::drive_while`], for a request that is no [`Workload`].
    pub async fn call_while<T>(
        &self,
        shape: &Shape,
        call: Call,
        work: impl Future<Output = T>,
    ) -> anyhow::Result<(Measured, T)> {
        clients::measure(shape, move || call.clone(), || cpu_time(&self.processes), work).await
    }

    /// Like [`Target::call`], but each client takes the next of `calls`, which must not be empty.
    pub async fn call_in_turn(&self, shape: &Shape, calls: Vec<Call>) -> anyhow::Result<Measured> {
        let mut calls = calls.into_iter().cycle();
        let client = move || calls.next().expect("there is a call");
        Ok(clients::measure(shape, client, || cpu_time(&self.processes), shape.wait()).await?.0)
    }

    /// Reads the ten records of a few random prefixes, one at a time. Only the first scan may start after `within`.
    pub async fn scan(&self, within: Duration) -> anyhow::Result<Measured> {
        let (began, cpu_before) = (Instant::now(), cpu_time(&self.processes));
        let prefixes = (self.data().key_count() / KEYS_PER_PREFIX).max(1);
        let mut measured = Measured::default();
        for client in 0.. {
            let key = self.data().key(rand::random_range(0..prefixes) * KEYS_PER_PREFIX);
            let started = Instant::now();
            let found = self.clients.link(client).scan(key.slice(..key.len() - 1)).await;
            let found = found.context("a prefix scan failed")?;
            ensure!(found == KEYS_PER_PREFIX, "a scan found {found} of {KEYS_PER_PREFIX} keys");
            measured.reads.record(started.elapsed());
            (measured.keys, measured.span) = (measured.keys + 1, began.elapsed());
            if measured.keys == SCANS_MAX || measured.span >= within {
                break;
            }
        }
        let cpu = cpu_before.zip(cpu_time(&self.processes));
        Ok(Measured { cpu: cpu.map(|(from, to)| to.saturating_sub(from)), ..measured })
    }
}
