//! When the load has ended: waits until the cluster is at rest, looks at what every disk holds of
//! every key, and then reads it back. All of it goes into the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coterie_client::ReadOptions;
use coterie_proto::stored_copy::State;
use tokio::task::JoinSet;

use crate::caller::{Nodes, all_siblings};
use crate::history::{
    Copies, Copy, DAMAGED, Event, Final, History, NodeState, Recorder, Settled, say,
};
use crate::nemesis::{Health, Watch};
use crate::registers;
use crate::scenario::WorkloadKind;
use crate::stock::Shown;
use crate::workload::TTL_MS;

/// How long hints may take to be delivered, and then copies to become equal once they were compared.
const REST_WITHIN: Duration = Duration::from_secs(120);
/// How often replicas must have compared their copies before those are found to differ: what one comparison has
/// missed, because it was under way or broke off, the next one has not.
const COMPARISONS: u32 = 2;
/// How often it is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A read ends after this.
const READ_WITHIN: Duration = Duration::from_secs(5);
/// How often a key is tried to be read.
const READS: u32 = 4;
/// How long after the first time, and twice as long after each further one: ways to nodes that broke come back.
const READ_AGAIN: Duration = Duration::from_millis(500);
/// Reads under way at a time.
const READERS: usize = 32;
/// Up to this many nodes, every one is asked for every key.
const ASKED_MAX: usize = 10;
/// In a larger cluster, one key in this many is. That finds a node which wrongly takes itself for a replica.
const FULL_CHECK_EVERY: u32 = 32;

/// What is needed to look at everything.
#[derive(Clone)]
pub struct Settle {
    /// The nodes.
    pub nodes: Arc<Nodes>,
    /// For what nodes say of themselves.
    pub watch: Watch,
    /// Where it is written down.
    pub recorder: Arc<Recorder>,
    /// One for each group of register clients, to read its keys as they do.
    pub registers: Vec<registers::Caller>,
    /// How many replicas each key has.
    pub replicas: usize,
    /// How often these compare what they hold.
    pub compares_every: Duration,
}

impl Settle {
    /// Does all of it. Answers with what is not as it should be.
    pub async fn run(&self, history: &History) -> Settled {
        let mut unsettled = Vec::new();
        let began = Instant::now();
        if let Err(error) = self.watch.well(&self.nodes.members(), Health::Whole).await {
            unsettled.push(error.to_string());
        }
        let hints_deadline = Instant::now() + REST_WITHIN;
        // Every TTL must have expired, so that a value hidden behind one would surface. Meanwhile,
        // a slow replica times out on the last writes, and their hints are stored.
        tokio::time::sleep_until((began + Duration::from_millis(2 * TTL_MS)).into()).await;
        let states = poll(|| self.states(), are_at_rest, hints_deadline).await;
        unsettled.extend(states.iter().filter_map(not_at_rest));
        let keys = written_keys(history);
        // A write that failed may have reached one replica only. Nobody has read it since: what makes
        // its copies equal is the store's own anti-entropy, and no repair of a read of ours.
        for copies in self.equal_copies(&keys).await.into_values() {
            self.recorder.record(&Event::Copies(copies));
        }
        self.read_back(history, Event::Final).await;
        for caller in &self.registers {
            registers::read_back(caller, history).await;
        }
        // A strict read's write-back can leave a hint too. The same deadline applies to it.
        for state in poll(|| self.states(), are_final, hints_deadline).await {
            self.recorder.record(&Event::Node(state));
        }
        let after_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Settled { after_ms, unsettled, unknown: None }
    }

    /// Reads every key that a client wrote, and records each result as `event`.
    pub async fn read_back(&self, history: &History, event: fn(Final) -> Event) {
        let read = |this: Self, key| async move {
            let read = this.read(key).await;
            this.recorder.record(&event(read));
        };
        self.each(&written_keys(history), read).await;
    }

    async fn states(&self) -> Vec<NodeState> {
        let mut states = Vec::new();
        for node in self.nodes.members() {
            states.push(self.state(node).await);
        }
        states
    }

    async fn state(&self, node: usize) -> NodeState {
        let name = self.nodes.name(node).to_owned();
        match self.watch.status(node).await {
            Ok(status) => {
                let counters = status.counters.unwrap_or_default();
                NodeState {
                    node: name,
                    ready: status.ready,
                    state: if status.ready { "ready".into() } else { status.not_ready_because },
                    hints: counters.hints_held,
                    records_lost: counters.records_lost,
                    uptime_ms: status.uptime_ms,
                }
            }
            Err(error) => {
                NodeState { node: name, state: error.to_string(), ..NodeState::default() }
            }
        }
    }

    /// Runs something for every key, a few at a time; node by node in turn.
    async fn each<F, Done>(&self, keys: &BTreeSet<String>, work: F) -> Vec<Done::Output>
    where
        F: Fn(Self, String) -> Done,
        Done: Future + Send + 'static,
        Done::Output: Send + 'static,
    {
        let mut done = Vec::new();
        let mut running = JoinSet::new();
        for key in keys {
            if running.len() >= READERS {
                done.extend(running.join_next().await.and_then(Result::ok));
            }
            running.spawn(work(self.clone(), key.clone()));
        }
        done.extend(running.join_all().await);
        done
    }

    async fn read(&self, key: String) -> Final {
        let (members, first) = (self.nodes.members(), key.bytes().map(usize::from).sum::<usize>());
        let mut read = Final { t_us: self.recorder.now_us(), key, values: None, conflict: None };
        for attempt in 0..READS {
            let node = members[(first + attempt as usize) % members.len()];
            read.t_us = self.recorder.now_us();
            if let Some(shown) = self.read_through(node, &read.key).await {
                (read.values, read.conflict) = (Some(shown.values), shown.conflict);
                break;
            }
            if attempt + 1 < READS {
                tokio::time::sleep(READ_AGAIN * 2_u32.pow(attempt)).await;
            }
        }
        read
    }

    /// Reads a key as its workload does, but never with a sloppy quorum.
    async fn read_through(&self, node: usize, key: &str) -> Option<Shown> {
        let workload = WorkloadKind::of_key(key);
        if workload == Some(WorkloadKind::Mixed) {
            return self.nodes.stock(node).read(key, false, READ_WITHIN).await.ok();
        }
        let options = ReadOptions {
            all_siblings: true,
            strict: Some(workload.is_some_and(WorkloadKind::is_strict)),
            timeout: Some(READ_WITHIN),
            ..ReadOptions::default()
        };
        self.nodes.client(node).0.get_with(key.to_owned(), &options).await.ok().map(all_siblings)
    }

    /// Looks at every disk, until all copies are equal or time is up.
    async fn equal_copies(&self, keys: &BTreeSet<String>) -> BTreeMap<String, Copies> {
        let (mut began, mut found) = (Instant::now(), BTreeMap::new());
        let within = equal_within(self.compares_every);
        let mut open = keys.clone();
        loop {
            let is_first = found.is_empty();
            let seen = self.each(&open, |this, key| async move { this.inspect(key).await }).await;
            open.clear();
            for copies in seen {
                if !copies.are_equal(self.replicas) {
                    open.insert(copies.key.clone());
                }
                found.insert(copies.key.clone(), copies);
            }
            if open.is_empty() || (!is_first && began.elapsed() > within) {
                return found;
            }
            if is_first {
                // To look at very many keys may take longer than that, while rounds of collection go on.
                began = Instant::now();
                let what =
                    format!("replicas differ for {} keys; waiting up to {within:?}", open.len());
                say(self.recorder.now_us(), &what);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// The nodes to ask for their copy of a key. A large cluster is first asked where it is. Those nodes
    /// must still confirm that they are its replicas.
    async fn holders(&self, key: &str) -> Vec<usize> {
        let mut members = self.nodes.members();
        if members.len() > ASKED_MAX && !rand::random_ratio(1, FULL_CHECK_EVERY) {
            let (client, address) =
                self.nodes.client(members[rand::random_range(0..members.len())]);
            if let Ok(found) = client.locate(address, key.to_owned()).await {
                members.retain(|&at| found.homes.iter().any(|it| it.name == self.nodes.name(at)));
            }
        }
        members
    }

    async fn inspect(self, key: String) -> Copies {
        let mut told = Copies { key, homes: Vec::new(), unanswered: Vec::new() };
        for node in self.holders(&told.key).await {
            let (client, address) = self.nodes.client(node);
            let name = self.nodes.name(node).to_owned();
            let Ok(seen) = client.inspect(address, told.key.clone()).await else {
                told.unanswered.push(name);
                continue;
            };
            if !seen.home {
                continue;
            }
            let own = seen.own.unwrap_or_default();
            let hash = match own.state() {
                State::Record => own.hash,
                State::Damaged => DAMAGED.to_owned(),
                State::Absent | State::Unspecified => String::new(),
            };
            let dot =
                |actor: u64, stamp: u64| format!("{actor:016x}@{}.{}", stamp >> 16, stamp & 0xffff);
            let dots = own.siblings.iter().map(|one| dot(one.actor, one.stamp)).collect();
            told.homes.push(Copy { node: name, hash, dots });
        }
        told
    }
}

/// Samples the nodes until `done` accepts a sample or `deadline` has passed. Returns the last sample.
async fn poll<Sample: Future<Output = Vec<NodeState>>>(
    mut sample: impl FnMut() -> Sample,
    done: fn(&[NodeState]) -> bool,
    deadline: Instant,
) -> Vec<NodeState> {
    loop {
        let states = sample().await;
        if done(&states) || Instant::now() > deadline {
            return states;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Why the harness is still waiting for this node, if it is.
fn not_at_rest(state: &NodeState) -> Option<String> {
    if state.hints > 0 {
        Some(format!("{} still holds {} hints", state.node, state.hints))
    } else if !state.ready {
        Some(format!("{} does not report its hints: {}", state.node, state.state))
    } else {
        None
    }
}

fn are_at_rest(states: &[NodeState]) -> bool {
    states.iter().all(|state| not_at_rest(state).is_none())
}

/// Whether C6 can judge this sample. Only hints get more time: a node that is not ready ends the wait.
fn are_final(states: &[NodeState]) -> bool {
    states.iter().all(|state| state.hints == 0) || states.iter().any(|state| !state.ready)
}

fn written_keys(history: &History) -> BTreeSet<String> {
    history.ops.iter().filter(|op| op.writes()).map(|op| op.invoke.key.clone()).collect()
}

/// How long copies may differ, if replicas compare them so often.
fn equal_within(compares_every: Duration) -> Duration {
    REST_WITHIN + COMPARISONS * compares_every
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample of two nodes, of which the first is ready and holds no hints.
    fn sample(ready: bool, hints: u64) -> Vec<NodeState> {
        let healthy = NodeState { ready: true, ..NodeState::default() };
        vec![healthy, NodeState { ready, hints, ..NodeState::default() }]
    }

    /// The sample that C6 judges if the nodes report `samples` in turn, again and again.
    async fn judged(samples: &[Vec<NodeState>], within: Duration) -> Vec<NodeState> {
        let mut samples = samples.iter().cycle();
        let next = || std::future::ready(samples.next().unwrap().clone());
        let polling = poll(next, are_final, Instant::now() + within);
        tokio::time::timeout(within + REST_WITHIN, polling).await.expect("the deadline was ignored")
    }

    #[tokio::test]
    async fn a_late_hint_may_be_delivered_until_the_deadline() {
        let samples = [sample(true, 1), sample(true, 0)];
        assert_eq!(judged(&samples, REST_WITHIN).await, sample(true, 0));
    }

    #[tokio::test]
    async fn a_hint_that_is_held_at_the_deadline_is_judged() {
        assert_eq!(judged(&[sample(true, 1)], 2 * LOOK_EVERY).await, sample(true, 1));
    }

    #[tokio::test]
    async fn a_node_that_stops_being_ready_gets_no_time_to_recover() {
        for hints in [0, 1] {
            let samples = [sample(false, hints), sample(true, 0)];
            assert_eq!(judged(&samples, REST_WITHIN).await, sample(false, hints));
        }
    }

    #[test]
    fn copies_that_were_not_compared_yet_are_not_found_to_differ() {
        for seconds in [2, 600, 86_400] {
            let every = Duration::from_secs(seconds);
            assert!(equal_within(every) > 2 * every);
        }
    }
}
