//! Calls that time out do not affect other calls on the same channel.

use std::time::Duration;

use coterie::proto::kv_client::KvClient;
use coterie::proto::{GetRequest, SetRequest};
use tokio::task::JoinSet;

use crate::cluster::{Cluster, Threads};
use crate::process::Signal;

/// Together, more cancelled calls than any of the server's HTTP/2 bounds.
const ROUNDS: usize = 25;
const CALLS_PER_ROUND: usize = 1000;

#[tokio::test]
async fn writes_survive_thousands_of_timeouts_during_a_stall() {
    for threads in [Threads::One, Threads::Several] {
        let mut cluster = Cluster::start_on(threads, 1).await;
        let mut kv = KvClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
        let set = SetRequest { key: "k".into(), value: "v".into(), ..SetRequest::default() };
        kv.set(set.clone()).await.unwrap();

        cluster.signal(0, Signal::STOP);
        let mut writes = JoinSet::new();
        for _ in 0..ROUNDS {
            let mut reads = JoinSet::new();
            for _ in 0..CALLS_PER_ROUND {
                let mut kv = kv.clone();
                let get = GetRequest { key: "k".into(), ..GetRequest::default() };
                reads.spawn(async move { kv.get(get).await });
            }
            tokio::time::sleep(Duration::from_millis(150)).await;
            reads.shutdown().await;
        }
        // These queue behind the cancelled calls.
        for _ in 0..10 {
            let (mut kv, set) = (kv.clone(), set.clone());
            writes.spawn(async move { kv.set(set).await });
        }
        tokio::time::sleep(Duration::from_millis(150)).await;
        cluster.signal(0, Signal::CONT);
        for write in writes.join_all().await {
            write.unwrap_or_else(|status| panic!("{threads:?}: {status:?}"));
        }
    }
}
