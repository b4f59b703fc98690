//! A cluster that an older release left with unfinished work opens whole, and finishes that work.
//! `tests/fixtures/write-interrupted.sh` describes each state.

use anyhow::ensure;
use coterie::proto::StoredSibling;
use coterie::proto::stored_copy::State;
use coterie::proto::stored_sibling::Kind;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::common::{PATIENCE, assert_says, eventually};
use crate::process::{Said, coterie};
use crate::stored_data::Fixture;

/// The fixtures hold the same keys twice: written before the work began, and while it ran.
const PREFIXES: [&str; 2] = ["before", "during"];
/// The directory format of feature level 0. Each level has the next one.
const FIRST_FORMAT: u32 = 4;
/// Fixtures from this feature level on have registers.
const REGISTERS_LEVEL: u32 = 3;
const NEWEST_LEVEL: u32 = 9;
/// The values that slow a transfer down.
const FILLER_KEYS: usize = 64;
const FILLER_BYTES: usize = 128 << 10;
/// The quarantined engine of node-2.
const QUARANTINE: &str = "forgotten-3";

/// A fixture, and the nodes that run on a copy of it.
struct OldCluster {
    fixture: Fixture,
    level: u32,
    nodes: Cluster,
}

impl OldCluster {
    /// Unpacks the directories of the first `nodes` nodes, of which none runs yet.
    async fn unpack(state: &str, level: u32, nodes: u16, initial_members: usize) -> Self {
        let fixture = Fixture::with_prefixes(&format!("{state}-{level}"), &PREFIXES);
        let mut nodes =
            fixture.unpack_nodes(nodes, FIRST_FORMAT + level, "partitions = 16\n").await;
        (0..nodes.size()).for_each(|node| nodes.place_mut(node).expect = initial_members);
        Self { fixture, level, nodes }
    }

    /// Runs a command against node-0.
    async fn run(&self, line: &str) -> Said {
        let address = self.nodes.address(0);
        coterie(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>()).await
    }

    async fn json(&self, line: &str) -> Value {
        let said = self.run(&format!("{line} -o json")).await;
        serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{line}: {said:?}"))
    }

    /// Waits until a metric, summed over the running nodes, satisfies `holds`.
    async fn until_metric(&self, name: &str, holds: impl Fn(f64) -> bool) {
        eventually(PATIENCE, async || {
            let mut sum = 0.0;
            for node in self.nodes.running() {
                sum += self.nodes.metric(node, name).await?;
            }
            ensure!(holds(sum), "{name} is {sum}");
            Ok(())
        })
        .await;
    }

    /// Nodes that start together wait 5 s for a member that is down, before they confirm each other.
    async fn until_confirmed(&self) {
        eventually(PATIENCE, async || {
            let status = self.json("status").await;
            let is_waiting = status.to_string().contains("until a majority has confirmed it");
            ensure!(status["unavailable_partitions"] == 0 && !is_waiting, "{status}");
            Ok(())
        })
        .await;
    }

    async fn until_healthy(&mut self, members: usize) {
        let status = self.json("status --exit-when-healthy --timeout 50s").await;
        assert_eq!(status["fine"], true, "{status}");
        assert_eq!(status["members"].as_array().unwrap().len(), members, "{status}");
        self.nodes.wait_without_hints().await;
    }

    /// The cluster reaches `level`, and accepts writes of both key spaces.
    async fn assert_accepts_writes(&self, node: usize, level: u32) {
        eventually(PATIENCE, async || {
            let status = self.json("status").await;
            ensure!(status["feature_level"] == level, "{status}");
            Ok(())
        })
        .await;
        let client = self.nodes.client_of(node);
        client.set("new", "key").await.unwrap();
        client.registers().set("new", "register").await.unwrap();
        assert_eq!(client.get("new").await.unwrap().unwrap().value, "key");
        assert_eq!(client.registers().get("new").await.unwrap().unwrap().value, "register");
        client.delete("new").await.unwrap();
        client.registers().delete("new").await.unwrap();
    }

    /// Every replica has the recorded data, and the cluster serves it through `node`. Changes that data.
    async fn assert_complete(&mut self, node: usize) {
        self.fixture.assert_served_by(&self.nodes, node).await;
        if self.level >= REGISTERS_LEVEL {
            self.fixture.assert_registers_work(&self.nodes, node).await;
        }
        self.fixture.assert_contexts_work(&self.nodes).await;
        self.assert_accepts_writes(node, NEWEST_LEVEL).await;
        self.nodes.assert_running();
    }

    /// All replicas of each key agree. Call it before a read can repair one.
    async fn assert_replicated(&self) {
        for (key, _) in self.fixture.reads() {
            let replicas = self.json(&format!("explain {key}")).await;
            assert_eq!(replicas["agree"], true, "{replicas}");
        }
    }

    /// Three nodes store each of the large values.
    async fn assert_filler_replicated(&self) {
        let client = self.nodes.client_of(0);
        for key in (0..FILLER_KEYS).map(|number| format!("filler/{number}")) {
            let mut copies = 0;
            for address in self.nodes.addresses() {
                let own = client.inspect(&address, key.clone()).await.unwrap().own;
                copies += usize::from(own.is_some_and(|own| !own.siblings.is_empty()));
            }
            // A former replica may not have dropped its copy yet.
            assert!(copies >= 3, "{key} has {copies} copies");
            let value = client.get(key.clone()).await.unwrap().unwrap().value;
            let intact = value.iter().take_while(|byte| **byte == b'x').count();
            assert_eq!((value.len(), intact), (FILLER_BYTES, FILLER_BYTES), "{key}");
        }
    }
}

async fn remove_the_dead_member(level: u32) {
    let mut old = OldCluster::unpack("dead-member", level, 3, 4).await;
    old.nodes.start_nodes(0..3).await;
    old.until_metric("coterie_hints_held", |held| held > 0.0).await;
    old.until_confirmed().await;
    old.fixture.assert_served_by(&old.nodes, 1).await;
    // The dead member holds the level back.
    old.assert_accepts_writes(1, NEWEST_LEVEL - 1).await;

    old.run("remove node-3 --force --wait --timeout 50s").await.exits(0);
    old.until_healthy(3).await;
    old.assert_replicated().await;
    old.assert_complete(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_level_0_opens_without_its_dead_member_and_removes_it() {
    remove_the_dead_member(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_level_6_opens_without_its_dead_member_and_removes_it() {
    remove_the_dead_member(6).await;
}

async fn finish_the_join(level: u32) {
    let mut old = OldCluster::unpack("ring-change", level, 4, 3).await;
    // The change cannot end without the joining node.
    old.nodes.start_nodes(0..3).await;
    let status = old.json("status").await;
    assert!(status["change"].is_object(), "{status}");
    old.fixture.assert_served_by(&old.nodes, 1).await;

    old.nodes.start_nodes([3]).await;
    old.until_healthy(4).await;
    old.assert_replicated().await;
    old.assert_filler_replicated().await;
    old.assert_complete(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ring_change_that_began_at_level_1_completes() {
    finish_the_join(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ring_change_that_began_at_level_5_completes() {
    finish_the_join(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_that_began_at_level_3_completes() {
    let mut old = OldCluster::unpack("rebuild", 3, 3, 3).await;
    old.nodes.start_nodes(0..3).await;
    old.until_metric("coterie_partitions_rebuilt_total", |rebuilt| rebuilt > 0.0).await;
    old.nodes.until_rebuilt(2).await;
    old.until_healthy(3).await;
    old.assert_replicated().await;
    old.assert_filler_replicated().await;
    // Each quorum now needs the rebuilt node.
    old.nodes.kill(1);
    old.assert_complete(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gc_round_that_opened_at_level_4_closes_and_revives_nothing() {
    // GC is disabled, so the stored round is the only one. It waits for node-3, whose hint has the deleted value.
    let mut old = OldCluster::unpack("gc-round", 4, 4, 4).await;
    old.nodes.start_nodes(0..3).await;
    old.until_metric("coterie_collection_rounds_open", |open| open > 0.0).await;
    let client = old.nodes.client_of(0);
    for node in 0..3 {
        let own = client.inspect(&old.nodes.address(node), "collected").await.unwrap().own.unwrap();
        let kinds: Vec<Kind> = own.siblings.iter().map(StoredSibling::kind).collect();
        assert_eq!(kinds, [Kind::Tombstone], "node-{node}");
    }

    old.nodes.start_nodes([3]).await;
    old.until_metric("coterie_collection_rounds_over_total", |over| over > 0.0).await;
    old.until_healthy(4).await;
    assert!(old.nodes.metric(3, "coterie_hints_replayed_total").await.unwrap() > 0.0);
    for node in 0..3 {
        let own = client.inspect(&old.nodes.address(node), "collected").await.unwrap().own.unwrap();
        assert_eq!(own.state(), State::Absent, "node-{node} stores {own:?}");
    }
    old.run("get collected --consistency all").await.exits(3);
    old.assert_replicated().await;
    old.assert_complete(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_that_was_quarantined_at_level_2_is_reported_and_can_be_salvaged() {
    let mut old = OldCluster::unpack("quarantine", 2, 3, 3).await;
    old.nodes.start_nodes(0..3).await;
    old.until_healthy(3).await;
    eventually(PATIENCE, async || {
        let status = old.run("status").await.out;
        ensure!(status.contains("quarantined") && status.contains(QUARANTINE), "{status}");
        Ok(())
    })
    .await;
    old.assert_replicated().await;
    old.assert_complete(2).await;
    old.run("get last-copy").await.exits(3);

    let engine = old.nodes.place(2).data.join(QUARANTINE);
    let rescue = old.nodes.dir().join("rescue");
    let (engine, rescue) = (engine.to_str().unwrap(), rescue.to_str().unwrap());
    coterie(&["salvage", engine, "--to", rescue, "--accept-loss"]).await.exits(0);
    let address = old.nodes.address(0);
    coterie(&["restore", rescue, "--missing-only", "--accept-loss", "--addr", &address])
        .await
        .exits(0);
    assert_says(&old.run("get last-copy").await.exits(0).out, &["only in the quarantine"]);
}
