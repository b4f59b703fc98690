//! Whatever happens to the files of one node, a majority or all nodes, a quorum read is right or an
//! error, and `recovery.accept_rollback` ends every wait.
//!
//! The soak tests run a seeded sample of the cases. `DAMAGE_CASES` selects those whose names contain
//! its text instead, and `.ci/run damage` runs them all.

mod grown;
mod history;
mod table;

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use self::history::{Age, History, Key, SETTINGS};
use self::table::{EVERYTHING, HARMS, Harm, KINDS, Kind, Survivors, files};
use crate::cluster::Cluster;
use crate::common::PATIENCE;
use crate::process::coterie;

/// The cases of each cluster size that are drawn, besides [`ALWAYS`].
const SAMPLE: usize = 3;
/// What operators have done.
const ALWAYS: [&str; 7] = [
    "1/1 Corrupt engine/*.jnl",
    "1/1 Deleted engine/keyspaces/3/*",
    "1/1 Deleted engine/keyspaces/4/blobs/*",
    "1/1 Older engine/keyspaces/4/*",
    "3/3 LeftOver *",
    "3/3 Overwritten *",
    "1/3 Older engine/keyspaces/1/*",
];
const ADVICE: &str = "recovery.accept_rollback=true";
/// A node gives the advice until it has found its peers, so it counts only once it has lasted.
const ADVICE_LASTS: Duration = Duration::from_secs(2);
/// Reads are expected to fail before the recovery.
const BRIEF_READ: Duration = Duration::from_millis(500);

struct Case {
    kind: &'static Kind,
    harm: Harm,
    damaged: usize,
    nodes: usize,
}

impl Case {
    fn name(&self) -> String {
        format!("{}/{} {:?} {}", self.damaged, self.nodes, self.harm, self.kind.pattern)
    }

    /// A whole old directory is a snapshot, which only a peer can tell from a current one.
    fn is_snapshot(&self) -> bool {
        self.kind.pattern == EVERYTHING && self.harm == Harm::Older
    }

    /// Whether the cluster must become healthy without an operator.
    fn must_heal(&self) -> bool {
        self.harm == Harm::LeftOver
    }

    /// Whether some directory still has a key.
    fn keeps(&self, key: &Key) -> bool {
        let is_on_an_intact_node = self.damaged < self.nodes;
        let is_in_the_old_copy = self.harm == Harm::Older && key.age == Age::Early;
        let only_adds_files = self.harm == Harm::LeftOver;
        let is_in_other_files = match self.kind.survivors {
            Survivors::All => true,
            Survivors::Flushed => key.age != Age::Unflushed,
            Survivors::Unflushed => key.age == Age::Unflushed,
            Survivors::UnflushedOrSmall => key.age == Age::Unflushed || !key.is_large(),
            Survivors::None => false,
        };
        is_on_an_intact_node
            || is_in_the_old_copy
            || only_adds_files
            || self.harm == Harm::Overwritten
            || is_in_other_files
    }

    async fn run(&self, history: &mut History) -> anyhow::Result<&'static str> {
        history.reset();
        let mut rng = StdRng::seed_from_u64(xxh3_64(self.name().as_bytes()));
        for node in 0..self.damaged {
            let data = &history.cluster.place(node).data;
            self.harm.apply(self.kind, data, &history.copy("old", node), &mut rng);
        }
        (0..self.nodes).for_each(|node| history.cluster.spawn(node));
        if self.watch(history).await? {
            return Ok("healthy");
        }
        ensure!(!self.must_heal(), "it needs an operator");
        kill_running(&mut history.cluster);
        history.cluster.tell_all(&format!("{SETTINGS}[recovery]\naccept_rollback = true\n"));
        (0..self.nodes).for_each(|node| history.cluster.spawn(node));
        self.check_recovery(history).await?;
        Ok("recovered")
    }

    /// Reads until the cluster is healthy and serves every key (true), or needs an operator (false).
    async fn watch(&self, history: &mut History) -> anyhow::Result<bool> {
        let began = Instant::now();
        let mut advised_since = None;
        loop {
            let status = status(history).await;
            let mut has_failed = false;
            let mut has_refused = false;
            for node in 0..self.nodes {
                if history.cluster.process(node).ended().is_some() {
                    let log = history.cluster.place(node).log_text();
                    ensure!(log.contains(ADVICE), "node-{node} has exited without advice");
                    has_refused = true;
                    continue;
                }
                for (key, read) in history.read_all(node, BRIEF_READ).await {
                    has_failed |= read.is_none();
                    let is_excused = self.is_snapshot() && read.as_ref() == Some(&key.old);
                    let is_right = read.is_none_or(|read| read == key.present) || is_excused;
                    ensure!(is_right, "{} is wrong through node-{node}", describe(key));
                }
            }
            if has_healed(&status) && !has_failed {
                return Ok(true);
            }
            // One damaged node of three is rebuilt, unless it refuses to start or keeps running.
            let text = status.to_string();
            let has_majority = self.damaged * 2 < self.nodes;
            let is_advised =
                text.contains("could not read its disk") || !has_majority && text.contains(ADVICE);
            advised_since = advised_since.or(Some(Instant::now())).filter(|_| is_advised);
            if has_refused || advised_since.is_some_and(|since| since.elapsed() > ADVICE_LASTS) {
                return Ok(false);
            }
            ensure!(
                began.elapsed() < PATIENCE,
                "neither healthy nor advised: {}",
                status["summary"]
            );
        }
    }

    async fn check_recovery(&self, history: &mut History) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let status = status(history).await;
            if status["fine"] == true {
                break;
            }
            if let Some(exit) = history.cluster.unexpected_exit() {
                bail!("{exit}");
            }
            ensure!(began.elapsed() < PATIENCE, "the wait does not end: {}", status["summary"]);
            tokio::time::sleep(BRIEF_READ).await;
        }
        let logs: String = history.cluster.places().map(|(place, _)| place.log_text()).collect();
        let reports =
            ["Writes may be missing: ", "recovered nothing", "acknowledged writes are missing"];
        let is_reported = reports.iter().any(|report| logs.contains(report));
        for node in 0..self.nodes {
            let mut wrong = 0;
            for (key, read) in history.read_all(node, PATIENCE).await {
                let read = read.with_context(|| format!("{} is unreadable", describe(key)))?;
                if read != key.present {
                    wrong += 1;
                    ensure!(!self.keeps(key), "{} was not recovered", describe(key));
                    ensure!(read.is_none() || read == key.old, "{} is garbage", describe(key));
                    ensure!(is_reported, "the loss of {} is not reported", describe(key));
                }
            }
            ensure!(self.harm != Harm::Corrupt || wrong <= 2, "eight bytes have cost {wrong} keys");
        }
        ensure!(!logs.contains("panicked"), "a node has panicked");
        let client = history.cluster.client_of(0);
        client.set("after", "the recovery").await?;
        client.registers().increment("after", 1).await?;
        Ok(())
    }
}

/// Whether every copy is complete. A node that has rebuilt a corrupt record still warns about its disk.
fn has_healed(status: &Value) -> bool {
    let members = status["members"].as_array().into_iter().flatten();
    let mut warnings = members.filter_map(|it| it["troubles"].as_array()).flatten().peekable();
    let only_blames_a_disk = warnings.peek().is_some()
        && warnings.all(|it| it.as_str().is_some_and(|it| it.contains("damaged record")));
    status["fine"] == true || (only_blames_a_disk && status["can_lose_another"] == true)
}

fn describe(key: &Key) -> String {
    format!("the {} {}", if key.is_register { "register" } else { "key" }, key.name)
}

/// The status through the last node, or null.
async fn status(history: &History) -> Value {
    let address = history.cluster.address(history.cluster.size() - 1);
    let said = coterie(&["status", "-o", "json", "--addr", &address]).await;
    serde_json::from_str(&said.out).unwrap_or_default()
}

fn kill_running(cluster: &mut Cluster) {
    let running: Vec<usize> = cluster.running().collect();
    running.into_iter().for_each(|node| cluster.kill(node));
}

/// The cases to run, among those that change something.
fn select(history: &History) -> Vec<Case> {
    let nodes = history.cluster.size();
    let present = history.copy("present", 0);
    let narrow_kinds = KINDS.iter().filter(|kind| kind.survivors != Survivors::None);
    for file in files(&present) {
        let is_known = narrow_kinds.clone().any(|kind| kind.matches(&file));
        assert!(is_known, "{} is of no known kind", file.display());
    }
    let mut cases = Vec::new();
    for kind in &KINDS {
        for harm in HARMS {
            let applies = |node| {
                harm.applies(kind, &history.copy("present", node), &history.copy("old", node))
            };
            if (0..nodes).all(applies) {
                cases.extend((1..=nodes).map(|damaged| Case { kind, harm, damaged, nodes }));
            }
        }
    }
    if let Ok(text) = std::env::var("DAMAGE_CASES") {
        cases.retain(|case| text.split(',').any(|text| case.name().contains(text)));
        return cases;
    }
    cases.shuffle(&mut StdRng::seed_from_u64(1));
    let (mut selected, others): (Vec<_>, Vec<_>) =
        cases.into_iter().partition(|case| ALWAYS.contains(&case.name().as_str()));
    let expected = ALWAYS.iter().filter(|name| name[1..].starts_with(&format!("/{nodes}")));
    assert_eq!(selected.len(), expected.count());
    selected.extend(others.into_iter().take(SAMPLE));
    selected
}

async fn run_cases(nodes: u16) {
    let mut history = History::make(nodes).await;
    let mut failed = Vec::new();
    for case in select(&history) {
        let began = Instant::now();
        match case.run(&mut history).await {
            Ok(outcome) => println!("{}: {outcome} after {:.0?}", case.name(), began.elapsed()),
            Err(error) => {
                println!("{}: FAILED: {error:#}", case.name());
                history
                    .cluster
                    .places()
                    .for_each(|(it, _)| println!("{}:\n{}", it.name, it.log_tail(15)));
                failed.push(case.name());
            }
        }
        kill_running(&mut history.cluster);
    }
    assert!(failed.is_empty(), "failed: {failed:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: restarts a node for each case"]
async fn a_single_node_never_mistakes_damage_for_emptiness() {
    run_cases(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: restarts a cluster for each case"]
async fn three_nodes_never_mistake_damage_for_emptiness() {
    run_cases(3).await;
}
