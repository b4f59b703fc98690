//! Sets that many clients add to at a time, each with the context of what it has read, while the ring
//! changes: the scenario in which Riak lost additions (`riak_kv#1754`). A set that lacks an
//! acknowledged addition has lost it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use coterie::client::{Client, Consistency, ReadOptions, WriteOptions};
use coterie_cli::harness::load::Operation;

use crate::cluster::Cluster;
use crate::common::eventually;
use crate::load::{Running, progress};

const CLIENTS: usize = 40;
const KEYS: usize = 10;
/// What a client rests after an addition.
const REST: Duration = Duration::from_millis(40);
/// Every node shows every addition within this.
const SHOWN_WITHIN: Duration = Duration::from_secs(20);

/// An addition is what adds its name: client, and number.
type Addition = String;

/// Clients at work.
pub struct Additions(Running<Adder>);

struct Adder {
    client: Client,
    number: usize,
    turn: usize,
}

/// What clients were told.
#[derive(Default)]
pub struct Told {
    /// Key and addition.
    acknowledged: Vec<(String, Addition)>,
    failed: Vec<String>,
}

impl Additions {
    pub fn start(client: &Client) -> Self {
        let adder = |number| Adder { client: client.clone(), number, turn: 0 };
        Self(Running::closed((0..CLIENTS).map(adder)))
    }

    /// Waits until so many more additions have been acknowledged.
    pub async fn progress(&self, more: usize) {
        progress(|| self.0.recorder().iter().filter(|it| it.result.is_ok()).count(), more).await;
    }

    pub async fn stop(self) -> Told {
        let mut told = Told::default();
        for sample in self.0.stop().await.0 {
            match sample.result {
                Ok(added) => told.acknowledged.push(added),
                Err(why) => told.failed.push(why),
            }
        }
        told
    }
}

impl Told {
    pub fn assert_no_failure(&self) {
        assert!(self.failed.is_empty(), "{} failed: {:#?}", self.failed.len(), self.failed.first());
    }

    /// Each node that runs shows every acknowledged addition.
    pub async fn assert_nothing_lost(&self, cluster: &Cluster) {
        let count = self.acknowledged.len();
        assert!(count >= 500, "the clients were hardly there: {count} additions");
        for node in cluster.running() {
            let client = cluster.client_of(node);
            eventually(SHOWN_WITHIN, async || {
                let lost = self.missing(&client).await;
                ensure!(lost.is_empty(), "of {count} additions, node-{node} lacks {lost:?}");
                Ok(())
            })
            .await;
        }
    }

    async fn missing(&self, client: &Client) -> Vec<&(String, Addition)> {
        let mut sets = Vec::new();
        for number in 0..KEYS {
            let set = read(client, &key(number)).await.map(|(set, _)| set);
            sets.push((key(number), set.unwrap_or_default()));
        }
        let is_missing = |(at, addition): &&(String, Addition)| {
            sets.iter().any(|(key, set)| key == at && !set.contains(addition))
        };
        self.acknowledged.iter().filter(is_missing).collect()
    }
}

fn key(number: usize) -> String {
    format!("set/{number}")
}

/// All siblings' additions, and the context of the read.
async fn read(client: &Client, key: &str) -> Result<(BTreeSet<Addition>, bytes::Bytes), String> {
    let consistency = Some(Consistency::Quorum);
    let all = ReadOptions { consistency, all_siblings: true, ..ReadOptions::default() };
    let read = client.get_with(key.to_owned(), &all).await.map_err(|error| error.to_string())?;
    let siblings = read.all.iter().map(|sibling| String::from_utf8_lossy(&sibling.value));
    let set = siblings.flat_map(|text| text.split(' ').map(str::to_owned).collect::<Vec<_>>());
    Ok((set.filter(|addition| !addition.is_empty()).collect(), read.context))
}

impl Operation for Adder {
    type Output = (String, Addition);

    async fn request(&mut self) -> Result<Self::Output, String> {
        let Self { ref client, number, turn } = *self;
        let (key, addition) = (key((number * 7 + turn) % KEYS), format!("{number}.{turn}"));
        self.turn += 1;
        let failed = |why: String| format!("{key} {addition}: {why}");
        let (mut set, context) = read(client, &key).await.map_err(failed)?;
        set.insert(addition.clone());
        let value = set.into_iter().collect::<Vec<_>>().join(" ");
        let with = WriteOptions { context, ..WriteOptions::default() };
        client.set_with(key.clone(), value, &with).await.map_err(|e| failed(e.to_string()))?;
        Ok((key, addition))
    }

    fn think_time(&mut self) -> Duration {
        REST
    }
}
