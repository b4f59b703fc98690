//! Runs the procedures of the manual, with the commands and settings on their pages. Each runs with the node
//! concerned up, down, and already healed.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use coterie::client::{Consistency, Options};
use serde_json::Value;

use crate::cluster::{Cluster, Threads};
use crate::common::{PATIENCE, eventually, wait_until};
use crate::process::{Said, copy_directory, coterie};

const REPLACE: &str = include_str!("../../docs/replace-a-node.md");
const KUBERNETES: &str = include_str!("../../docs/kubernetes.md");
const UPGRADES: &str = include_str!("../../docs/upgrades.md");
const RECOVERY: &str = include_str!("../../docs/disaster-recovery.md");

/// The node concerned, as in the pages' examples.
const NODE: usize = 2;
const NODES: usize = 4;
const KEYS: usize = 20;

#[derive(Clone, Copy, PartialEq)]
enum State {
    Up,
    Down,
    Healed,
}

/// The text under a heading, without its subsections.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("## {heading}\n")).expect("the page has the heading");
    rest.split("\n##").next().unwrap()
}

/// The code in a text, inline or in blocks, that starts with `start`.
fn code<'a>(text: &'a str, start: &str) -> Vec<&'a str> {
    let lines = text.split('`').skip(1).step_by(2).flat_map(str::lines);
    let lines = lines.map(|line| line.trim().trim_end_matches(" &&"));
    lines.filter(|line| line.starts_with(start)).collect()
}

/// Runs a `coterie` command against node 0.
async fn run(cluster: &Cluster, line: &str) -> Said {
    let address = cluster.address(0);
    coterie(&line.split(' ').skip(1).chain(["--addr", &address]).collect::<Vec<_>>()).await
}

/// Four nodes with data.
async fn prepare(state: State) -> Cluster {
    let delay = if state == State::Healed { "heal_after = \"5s\"\n" } else { "" };
    let mut cluster = Cluster::start_part(4, 4, Threads::One, delay).await;
    write(&cluster, "old").await;
    run(&cluster, "coterie status --exit-when-healthy").await.exits(0);
    if state != State::Up {
        cluster.kill(NODE);
        until_status(&cluster, |status| status["fine"] == false).await;
    }
    if state == State::Down {
        // The others compare their replicas for a moment.
        let is_settled = async || run(&cluster, "coterie can-restart node-2").await.code == Some(0);
        wait_until(PATIENCE, "the other nodes are not in sync", is_settled).await;
    }
    if state == State::Healed {
        until_members(&cluster, NODES - 1).await;
    }
    cluster
}

async fn write(cluster: &Cluster, prefix: &str) {
    let client = cluster.client(Options { consistency: Consistency::All, ..Options::default() });
    for key in 0..KEYS {
        eventually(PATIENCE, async || Ok(client.set(format!("{prefix}/{key}"), "v").await?)).await;
    }
}

async fn until_status(cluster: &Cluster, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(PATIENCE, async || {
        let status: Value =
            serde_json::from_str(&run(cluster, "coterie status -o json").await.out)?;
        ensure!(holds(&status), "`status` shows {status}");
        Ok(status)
    })
    .await
}

async fn until_members(cluster: &Cluster, count: usize) {
    until_status(cluster, |it| {
        it["fine"] == true && it["members"].as_array().unwrap().len() == count
    })
    .await;
}

/// The way out of this kind, once `status` offers it.
async fn advised(cluster: &Cluster, act: &str) -> Value {
    let find = |status: &Value| {
        let advice = status["advice"].as_array().into_iter().flatten();
        advice
            .flat_map(|it| it["ways_out"].as_array().unwrap())
            .find(|way| way["act"] == act)
            .cloned()
    };
    find(&until_status(cluster, |status| find(status).is_some()).await).unwrap()
}

/// The cluster is healthy with so many members, and has the data.
async fn assert_whole(cluster: &mut Cluster, members: usize) {
    until_members(cluster, members).await;
    let client = cluster.client(Options { consistency: Consistency::All, ..Options::default() });
    for key in (0..KEYS).map(|key| format!("old/{key}")) {
        let found = eventually(PATIENCE, async || Ok(client.get(key.clone()).await?)).await;
        assert!(found.is_some(), "{key} is lost");
    }
    cluster.assert_running();
}

fn start_empty(cluster: &mut Cluster, state: State) {
    if state == State::Up {
        cluster.kill(NODE);
    }
    std::fs::remove_dir_all(&cluster.place(NODE).data).unwrap();
    cluster.spawn(NODE);
}

async fn replace_the_node(state: State) {
    let commands = code(section(REPLACE, "Replace the node under the same name"), "coterie status");
    let mut cluster = prepare(state).await;
    start_empty(&mut cluster, state);
    run(&cluster, commands[0]).await.exits(0);
    assert_whole(&mut cluster, NODES).await;
}

/// The test plays the part of Kubernetes.
async fn replace_the_volume(state: State) {
    let commands = code(section(KUBERNETES, "Replace a pod or its volume"), "kubectl -n coterie ");
    let (mut cluster, mut is_replaced) = (prepare(state).await, false);
    for command in commands.iter().map(|it| it.replace("coterie-1", "node-2")) {
        match command.split_once(" -- ") {
            Some((_, inner)) => _ = run(&cluster, inner).await.exits(0),
            None if command.ends_with("delete pod node-2") => {
                start_empty(&mut cluster, state);
                is_replaced = true;
            }
            None => assert!(command.contains("delete pvc data-node-2"), "{command}"),
        }
    }
    assert!(is_replaced);
    assert_whole(&mut cluster, NODES).await;
}

/// This build also plays the old one.
async fn upgrade(state: State) {
    let page = section(UPGRADES, "Upgrade a cluster");
    let [can_restart, _check, status, ..] = code(page, "coterie ")[..] else { panic!("{page}") };
    let mut cluster = prepare(state).await;
    if state == State::Down {
        for command in code(section(REPLACE, "Remove the node"), "coterie ")
            .iter()
            .filter(|it| **it != "coterie status")
        {
            run(&cluster, command).await.exits(0);
        }
    }
    let nodes = (0..NODES).filter(|node| *node != NODE || state != State::Down);
    for node in nodes.clone() {
        run(&cluster, &can_restart.replace("NAME", &format!("node-{node}"))).await.exits(0);
        if node != NODE || state == State::Up {
            cluster.kill(node);
        }
        cluster.spawn(node);
        run(&cluster, status).await.exits(0);
    }
    assert_whole(&mut cluster, nodes.count()).await;
}

/// Nodes 0 and 1 are put back to snapshots.
async fn recover(state: State) {
    let page = section(RECOVERY, "Resume from snapshots");
    let mut cluster = prepare(if state == State::Down { State::Up } else { state }).await;
    let snapshot = |cluster: &Cluster, node: usize| cluster.dir().join(format!("snapshot-{node}"));
    for node in [0, 1] {
        cluster.kill(node);
        copy_directory(&cluster.place(node).data, &snapshot(&cluster, node));
        cluster.start_nodes([node]).await;
    }
    write(&cluster, "new").await;
    cluster.kill_at_once(if state == State::Down { &[0, 1, NODE] } else { &[0, 1] });
    for node in [0, 1] {
        put_back(&snapshot(&cluster, node), &cluster.place(node).data);
        cluster.spawn(node);
    }
    if state == State::Down {
        cluster.spawn(NODE);
    }

    let flags = code(page, "--set recovery.accept_rollback")[0];
    assert_eq!(advised(&cluster, "accept_rollback").await["flags"], flags);
    let (table, setting) = flags.trim_start_matches("--set ").split_once('.').unwrap();
    let members: Vec<usize> =
        (0..NODES).filter(|node| *node != NODE || state != State::Healed).collect();
    for &node in &members {
        cluster.kill(node);
        let more = &mut cluster.place_mut(node).more;
        *more = format!("{more}[{table}]\n{setting}\n");
        cluster.spawn(node);
    }
    run(&cluster, code(page, "coterie status --")[0]).await.exits(0);
    assert_whole(&mut cluster, members.len()).await;
}

fn put_back(snapshot: &Path, directory: &Path) {
    std::fs::remove_dir_all(directory).unwrap();
    std::fs::rename(snapshot, directory).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_down_is_replaced() {
    replace_the_node(State::Down).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: five clusters, two of which wait for healing and a join"]
async fn a_node_or_its_volume_is_replaced_in_any_state() {
    for state in [State::Up, State::Healed] {
        replace_the_node(state).await;
    }
    for state in [State::Up, State::Down, State::Healed] {
        replace_the_volume(state).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: three rolling upgrades"]
async fn a_cluster_is_upgraded_with_a_node_in_any_state() {
    for state in [State::Up, State::Down, State::Healed] {
        upgrade(state).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: three recoveries"]
async fn a_cluster_resumes_from_snapshots_with_a_node_in_any_state() {
    for state in [State::Up, State::Down, State::Healed] {
        recover(state).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: two clusters"]
async fn the_advised_salvage_saves_the_data_of_a_lost_majority() {
    let mut cluster = prepare(State::Down).await;
    cluster.kill(3);
    let way = advised(&cluster, "salvage").await;
    cluster.kill_at_once(&[0, 1]);
    let backup: PathBuf = cluster.dir().join("rescue");
    let directories =
        format!("{} {}", cluster.place(0).data.display(), cluster.place(1).data.display());
    let command = way["command"].as_str().unwrap().replace("DIRECTORY...", &directories);
    let command = command.replace("BACKUP", backup.to_str().unwrap());
    coterie(&command.split(' ').skip(1).collect::<Vec<_>>()).await;

    let mut new = Cluster::plan(None, 1).run().await;
    run(&new, &format!("coterie restore {} --accept-loss", backup.display())).await.exits(0);
    assert_whole(&mut new, 1).await;
}
