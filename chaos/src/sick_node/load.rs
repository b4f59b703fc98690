//! An open-loop load that is the same for every cluster.
//!
//! Request `n` always has the same kind, key and node. Its key was written once before the fault, and
//! no other request uses it. Only ordinary writes create their keys, as their checker requires.
//!
//! With a few hot keys, the baseline would finish its takeovers before the measurement, and a fault
//! that takes longer to detect would not. These keys spread over the partitions, so takeovers remain
//! well above 1% of the register calls in both cases.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::way::SICK;
use crate::caller::{Called, Caller, Nodes, Subject};
use crate::history::registers::{Group, Protocol, Purpose, Request, Response, Workload};
use crate::history::{Header, Recorder};
use crate::registers::{self, Redis, Route, Settings};
use crate::scenario::WorkloadKind;
use crate::stock::Change;

/// The kinds of requests, which take turns. Each API has a read and then a write.
pub const KINDS: [&str; 6] = ["Get", "Set", "Register Get", "Increment", "Redis GET", "Redis INCR"];
/// Requests per second: 100 of each kind.
pub const RATE: u32 = 600;
/// Requests in flight while the keys are prepared.
const SWEEP_CALLS: usize = 128;

#[derive(Clone, Debug)]
pub struct Load {
    pub grpc: registers::Caller,
    pub redis: registers::Caller,
    requests: u32,
}

impl Load {
    pub fn new(
        nodes: Arc<Nodes>,
        recorder: Arc<Recorder>,
        redis_addresses: Vec<String>,
        seconds: u32,
    ) -> Self {
        let grpc = registers::Caller::grpc(nodes, recorder);
        let client = Redis::new(redis_addresses, None, Settings::default().timeout);
        let redis = registers::Caller {
            group: Group::Redis,
            redis: Some(Arc::new(client)),
            ..grpc.clone()
        };
        Self { grpc, redis, requests: seconds * RATE }
    }

    /// Writes the keys, which also gives each of their partitions a proposer.
    pub async fn write_keys(&self) -> anyhow::Result<()> {
        self.sweep(|load, number| async move { kind(number) == 1 || load.send(number, true).await })
            .await
    }

    /// Lets a restarted node take its partitions back, without reading any key into its caches.
    pub async fn restore_proposers(&self) -> anyhow::Result<()> {
        self.sweep(|load, number| async move {
            let key = format!("absent/{number}");
            let response = registers::send(load.grpc.nodes.stock(0), &key, Request::Get).await;
            matches!(response, Response::Answer(_))
        })
        .await
    }

    /// Starts each request on schedule, however many are waiting. Returns how late each one started.
    pub async fn run(self, start: Instant) -> Vec<(u32, Duration)> {
        let mut running = JoinSet::new();
        for number in 0..self.requests {
            let (load, due) = (self.clone(), start + Duration::from_secs(number.into()) / RATE);
            sleep_until(due).await;
            running.spawn(async move {
                let lag = due.elapsed();
                Box::pin(load.send(number, !number.is_multiple_of(2))).await;
                (number, lag)
            });
        }
        running.join_all().await
    }

    async fn sweep<F>(&self, call: impl Fn(Self, u32) -> F) -> anyhow::Result<()>
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let mut calls = (0..self.requests).map(|number| call(self.clone(), number));
        let mut running: JoinSet<bool> = calls.by_ref().take(SWEEP_CALLS).collect();
        while let Some(succeeded) = running.join_next().await {
            ensure!(succeeded?, "a request failed before the fault");
            if let Some(next) = calls.next() {
                running.spawn(next);
            }
        }
        Ok(())
    }

    /// Records a request in the history, and returns whether it succeeded.
    async fn send(&self, number: u32, is_write: bool) -> bool {
        let node = number as usize / KINDS.len() % SICK;
        let (caller, key) = match kind(number) / 2 {
            0 => return Box::pin(self.send_ordinary(number, node, is_write)).await,
            1 => (&self.grpc, format!("grpc/{number}")),
            _ => (&self.redis, format!("redis/{number}")),
        };
        let route = Route { workload: Workload::Counter, key, node };
        let request = if is_write { Request::Increment } else { Request::Get };
        matches!(caller.call(&route, Purpose::Load, request).await.1, Response::Answer(_))
    }

    async fn send_ordinary(&self, number: u32, turn: usize, is_write: bool) -> bool {
        let (nodes, recorder) = (self.grpc.nodes.clone(), self.grpc.recorder.clone());
        let mut caller = Caller::new(nodes, recorder, number).strictly_in_turn();
        caller.set_turn(turn);
        let key = format!("set/{number}");
        let subject = Subject { workload: WorkloadKind::Set, key: &key };
        if !is_write {
            return matches!(caller.read(&subject).await, Called::Ok(_));
        }
        let (value, request_id) = (Some(format!("1@{key}")), rand::random());
        let change = Change { value, request_id, ..Change::default() };
        matches!(caller.write(&subject, &change).await, Called::Ok(_))
    }
}

/// The index of a request in [`KINDS`].
fn kind(number: u32) -> usize {
    number as usize % KINDS.len()
}

/// The number of the request that uses a key, and its index in [`KINDS`].
pub fn request_of(key: &str) -> Option<(u32, usize)> {
    let number = key.rsplit('/').next()?.parse().ok()?;
    Some((number, kind(number)))
}

/// Tells the register checkers about the gRPC and Redis clients.
pub fn describe_clients(header: &mut Header) {
    let setup = |protocol| {
        // Requests may fail in the first seconds of a fault. The table judges the later ones.
        let (workloads, failed_percent) = ([(Workload::Counter, 1)].into(), 100.0);
        Settings { protocol, workloads, failed_percent, ..Settings::default() }.setup()
    };
    header.registers = Some(setup(Protocol::Grpc));
    header.groups = vec![(Group::Redis, setup(Protocol::Redis))];
}
