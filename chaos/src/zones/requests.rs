//! The requests that are measured. None is retried, and a wrong reply counts as an error.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

use super::etcd;
use crate::caller::Nodes;
use crate::registers::resp::{Value, ask};

const REPLY_WITHIN: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Set,
    Get,
    FirstSet,
    RedisSet,
    RedisGet,
    GetAbsent,
    SetNx,
}

/// In the order in which they run, because later ones use the keys of earlier ones.
pub const KINDS: [(Kind, &str); 7] = [
    (Kind::Set, "Set"),
    (Kind::Get, "Get"),
    (Kind::FirstSet, "Redis SET, unused partition"),
    (Kind::RedisSet, "Redis SET"),
    (Kind::RedisGet, "Redis GET"),
    (Kind::GetAbsent, "Redis GET, absent key"),
    (Kind::SetNx, "Redis SET NX"),
];

/// A request's latency or error.
pub type Sample = (Kind, anyhow::Result<Duration>);

#[derive(Clone)]
pub enum System {
    Coterie { nodes: Arc<Nodes>, redis: Vec<String> },
    Etcd(Vec<Channel>),
}

impl System {
    /// Sends every kind of request for these keys, one at a time, each to the next node.
    pub async fn measure(self, keys: Range<usize>) -> Vec<Sample> {
        let kinds = if matches!(self, Self::Etcd(_)) { 2 } else { KINDS.len() };
        let mut samples = Vec::new();
        for (kind, _) in KINDS.into_iter().take(kinds) {
            for number in keys.clone() {
                samples.push((kind, self.time(kind, number, number + kind as usize).await));
            }
        }
        samples
    }

    /// Sends one request for the key `number` to the node whose `turn` it is.
    pub async fn time(&self, kind: Kind, number: usize, turn: usize) -> anyhow::Result<Duration> {
        // Registers with one hash tag share a partition. The tags 0 to 560 all have different ones.
        let suffix = if matches!(kind, Kind::GetAbsent | Kind::SetNx) { kind as u8 } else { 0 };
        let key = format!("{{{number:03}/}}{suffix:010}");
        let began = Instant::now();
        timeout(REPLY_WITHIN, Box::pin(self.send(kind, key, turn))).await??;
        Ok(began.elapsed())
    }

    async fn send(&self, kind: Kind, key: String, turn: usize) -> anyhow::Result<()> {
        let value = key.repeat(8);
        match (self, kind) {
            (Self::Etcd(members), Kind::Get) => {
                let count =
                    etcd::call(&members[turn % members.len()], etcd::RANGE, &key, "").await?;
                ensure!(count == 1, "{key} is missing");
            }
            (Self::Etcd(members), _) => {
                etcd::call(&members[turn % members.len()], etcd::PUT, &key, &value).await?;
            }
            (Self::Coterie { nodes, .. }, Kind::Set) => {
                nodes.client(turn % nodes.len()).0.set(key, value).await?;
            }
            (Self::Coterie { nodes, .. }, Kind::Get) => {
                let got = nodes.client(turn % nodes.len()).0.get(key.clone()).await?;
                ensure!(got.is_some_and(|got| got.value == value), "{key} is missing or wrong");
            }
            (Self::Coterie { redis, .. }, _) => {
                let (key, value, ok) = (&*key, &*value, Value::Status("OK".to_owned()));
                let (command, expected) = match kind {
                    Kind::RedisGet => (vec!["GET", key], Value::Bulk(value.to_owned())),
                    Kind::GetAbsent => (vec!["GET", key], Value::Null),
                    Kind::SetNx => (vec!["SET", key, value, "NX"], ok),
                    _ => (vec!["SET", key, value], ok),
                };
                let reply = ask(&redis[turn % redis.len()], &command, REPLY_WITHIN).await;
                ensure!(reply == Some(expected), "the reply for {key} was {reply:?}");
            }
        }
        Ok(())
    }
}
