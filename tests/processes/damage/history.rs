//! A cluster with a past: an old copy of each directory, and a present one whose first journal is gone.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use coterie::client::{Client, Consistency, Options, WriteOptions};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::table::{copy, files};
use crate::cluster::Cluster;
use crate::common::{PATIENCE, wait_until};

/// With this budget, a memtable holds 16 MiB.
pub const SETTINGS: &str = "partitions = 8\n[memory]\nbudget = \"232MiB\"\n";
/// Keys of each age, in each key space.
const KEYS: usize = 4;
/// The engine begins a new journal after 64 MB.
const FILLER_BYTES: usize = 1_000_000;
/// Just too few to be separated from the records.
const INLINE_BYTES: usize = 16_000;

/// When a key was last written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// Before the old copy was taken.
    Early,
    /// After the old copy, and now only in tables. It overwrote or deleted an early value.
    Flushed,
    /// Only in the journal.
    Unflushed,
}

#[derive(Clone, Debug)]
pub struct Key {
    pub name: String,
    pub is_register: bool,
    pub age: Age,
    /// In the old copy.
    pub old: Option<Bytes>,
    pub present: Option<Bytes>,
}

pub struct History {
    pub cluster: Cluster,
    pub keys: Vec<Key>,
}

impl Key {
    pub fn is_large(&self) -> bool {
        self.present.as_ref().is_some_and(|value| value.len() > INLINE_BYTES)
    }

    /// A quorum read. `None` is an error.
    pub async fn read(&self, client: &Client) -> Option<Option<Bytes>> {
        let name = self.name.clone();
        if self.is_register {
            client.registers().get(name).await.ok().map(|it| it.map(|it| it.value))
        } else {
            client.get(name).await.ok().map(|it| it.map(|it| it.value))
        }
    }

    async fn write(&self, client: &Client, value: Option<Bytes>) {
        let name = self.name.clone();
        match (self.is_register, value) {
            (true, Some(value)) => drop(client.registers().set(name, value).await.unwrap()),
            (true, None) => drop(client.registers().delete(name).await.unwrap()),
            (false, Some(value)) => drop(client.set_with(name, value, &all()).await.unwrap()),
            (false, None) => drop(client.delete_with(name, &all()).await.unwrap()),
        }
    }
}

impl History {
    /// Leaves the cluster stopped.
    pub async fn make(nodes: u16) -> Self {
        let cluster = Cluster::start_with(nodes, SETTINGS).await;
        let mut history = Self { cluster, keys: keys() };
        history.wait_until_healthy().await;
        let client = history.client();
        for key in history.keys.iter().filter(|key| key.old.is_some()) {
            key.write(&client, key.old.clone()).await;
        }
        for (bytes, keyspace) in
            [(INLINE_BYTES, "engine/keyspaces/1"), (FILLER_BYTES, "engine/keyspaces/4")]
        {
            history.fill_until(bytes, |data| files(&data.join(keyspace)).len() > 3).await;
        }
        history.stop_and_copy("old").await;

        history.cluster.start_nodes(0..nodes.into()).await;
        history.wait_until_healthy().await;
        history.write(Age::Flushed).await;
        history.fill_until(FILLER_BYTES, |data| data.join("engine/1.jnl").exists()).await;
        // A quiet node flushes everything, and deletes the sealed journal.
        let is_gone = |node| !history.cluster.place(node).data.join("engine/0.jnl").exists();
        wait_until(PATIENCE, "the first journal stays", async || (0..nodes.into()).all(is_gone))
            .await;
        history.write(Age::Unflushed).await;
        history.stop_and_copy("present").await;
        history
    }

    /// The copy of a node's directory with this name.
    pub fn copy(&self, name: &str, node: usize) -> PathBuf {
        self.cluster.dir().join(format!("{name}-{node}"))
    }

    /// Gives every stopped node its present directory, and an empty log.
    pub fn reset(&mut self) {
        self.cluster.tell_all(SETTINGS);
        for node in 0..self.cluster.size() {
            let place = self.cluster.place(node);
            let present = self.copy("present", node);
            std::fs::remove_dir_all(&place.data).unwrap();
            copy(&files(&present), &present, &place.data);
            std::fs::write(&place.log, "").unwrap();
        }
    }

    /// Reads every key through one node. A read that takes longer than `timeout` is an error.
    pub async fn read_all(
        &self,
        node: usize,
        timeout: Duration,
    ) -> Vec<(&Key, Option<Option<Bytes>>)> {
        let options = Options { timeout, pinned: true, ..Options::default() };
        let client = Client::connect([self.cluster.address(node)], options).unwrap();
        join_all(self.keys.iter().map(async |key| (key, key.read(&client).await))).await
    }

    fn client(&self) -> Client {
        self.cluster.client(Options { timeout: PATIENCE, ..Options::default() })
    }

    async fn wait_until_healthy(&self) {
        let address = self.cluster.address(0);
        crate::process::coterie(&["status", "--exit-when-healthy", "--addr", &address])
            .await
            .exits(0);
    }

    async fn write(&self, age: Age) {
        let client = self.client();
        for key in self.keys.iter().filter(|key| key.age == age) {
            key.write(&client, key.present.clone()).await;
        }
    }

    async fn fill_until(&self, bytes: usize, is_full: impl Fn(&std::path::Path) -> bool) {
        let client = self.client();
        let filler = Bytes::from(vec![7; bytes]);
        while !self.cluster.places().all(|(place, _)| is_full(&place.data)) {
            client.set_with("filler", filler.clone(), &all()).await.unwrap();
        }
    }

    async fn stop_and_copy(&mut self, name: &str) {
        self.wait_until_healthy().await;
        let has_name =
            async || self.cluster.places().all(|(it, _)| it.data.join("CLUSTER").exists());
        wait_until(PATIENCE, "no CLUSTER file", has_name).await;
        assert_eq!(self.cluster.stop().await, Vec::<String>::new());
        for node in 0..self.cluster.size() {
            let data = &self.cluster.place(node).data;
            copy(&files(data), data, &self.copy(name, node));
        }
    }
}

fn all() -> WriteOptions {
    WriteOptions { consistency: Some(Consistency::All), ..WriteOptions::default() }
}

/// Values fill a block each, so that one corrupt block takes few of them. One key in four has a large value.
fn keys() -> Vec<Key> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut value = |bytes| Some((0..bytes).map(|_| rng.random::<u8>()).collect::<Bytes>());
    let mut keys = Vec::new();
    for is_register in [false, true] {
        for age in [Age::Early, Age::Flushed, Age::Unflushed] {
            for number in 0..KEYS {
                let bytes = if number == 1 { 100_000 } else { 4096 };
                let first = value(bytes);
                let (old, present) = match (age, number) {
                    (Age::Early, _) => (first.clone(), first),
                    (_, 0) => (first, None),
                    (_, 1) => (first, value(bytes)),
                    _ => (None, first),
                };
                keys.push(Key {
                    name: format!("{age:?}/{number}"),
                    is_register,
                    age,
                    old,
                    present,
                });
            }
        }
    }
    keys
}
