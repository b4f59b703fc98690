//! Tombstone garbage collection (GC) on real nodes.

use anyhow::ensure;
use coterie::client::{Consistency, Options};
use coterie::proto::stored_copy::State;

use crate::cluster::Cluster;
use crate::common::{PATIENCE, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_that_a_node_missed_is_collected_everywhere_once_it_is_back() {
    let mut cluster = Cluster::start_with(3, "[collection]\ninterval = \"1s\"\n").await;
    let all = cluster.client(Options { consistency: Consistency::All, ..Options::default() });
    for key in ["deleted", "kept"] {
        all.set(key, "value").await.unwrap();
    }
    cluster.kill(2);
    cluster.client_of(0).delete("deleted").await.unwrap();
    cluster.start_nodes([2]).await;

    eventually(PATIENCE, async || {
        for address in cluster.addresses() {
            let own = all.inspect(&address, "deleted").await?.own.unwrap();
            ensure!(own.state() == State::Absent, "{address} stores {own:?}");
        }
        Ok(())
    })
    .await;
    assert_eq!(all.get("deleted").await.unwrap(), None);
    assert_eq!(all.get("kept").await.unwrap().unwrap().value, "value");
    cluster.assert_running();
}
