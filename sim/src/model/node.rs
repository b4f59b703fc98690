//! The state of a simulated node and of its process.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Boot, CommitNumber, NodeId, NodeName, SmallMap, SmallSet, Stamp};
use coterie_protocol::control::{Control, ControlInput};
use coterie_protocol::model::Record;
use coterie_protocol::ring::{Progresses, View};
use coterie_protocol::step::{Space, Stats};
use coterie_protocol::worker::{Worker, WorkerInput};
use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::brain::Brain;
use super::clock::{NodeClock, Time};
use super::disk::{Applied, Disk, Source};
use super::event::Event;
use super::place::Place;

/// A node's place in the world.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) name: NodeName,
    pub(crate) id: NodeId,
    pub(crate) address: SocketAddr,
}

/// A node, running or not.
pub(crate) struct SimNode {
    pub(crate) name: NodeName,
    pub(crate) id: NodeId,
    /// Where gossip and streams reach it.
    pub(crate) address: SocketAddr,
    pub(crate) clock: NodeClock,
    pub(crate) disk: Disk,
    /// Counts the committers that this disk has had: steps of an earlier one are void.
    pub(crate) disk_life: u64,
    pub(crate) process: Option<Process>,
    pub(crate) paused: bool,
    /// When its last pause began.
    pub(crate) paused_at: Time,
    /// What arrived while it was paused.
    pub(crate) held: VecDeque<Event>,
    /// While its disk answers no reads: the answers that are held back.
    pub(crate) hung_reads: Option<Vec<Event>>,
    /// How often it was started.
    pub(crate) starts: u64,
    /// How often its present disk was.
    pub(crate) generation: u64,
    pub(crate) snapshot: Option<Snapshot>,
    /// An old snapshot was put back, and its process has not found out yet.
    pub(crate) is_rolled_back: bool,
    pub(crate) audience: Option<Audience>,
}

/// A running process.
pub(crate) struct Process {
    /// Which start of the node this is.
    pub(crate) number: u64,
    pub(crate) boot: Boot,
    pub(crate) workers: Vec<Worker>,
    pub(crate) brain: Brain,
    pub(crate) view: Option<Arc<View>>,
    /// The clock that was found on disk.
    pub(crate) recovered: Stamp,
    pub(crate) armed: Option<Time>,
    pub(crate) todo: VecDeque<Todo>,
    /// How far its workers have come in a change of the ring.
    pub(crate) progress: Progresses,
    pub(crate) reports: Reports,
    /// The nodes that it finds slow.
    pub(crate) slow: Vec<NodeId>,
}

pub(crate) enum Todo {
    Worker(usize, WorkerInput),
    Control(ControlInput),
    Reachable(NodeId, bool),
}

/// What a disk, and what is beside it, held at some time.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) disk: Disk,
    pub(crate) id: NodeId,
    pub(crate) generation: u64,
}

/// Who could hear of the commits that a node has made since its last snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audience {
    /// The last commit in the snapshot.
    pub(crate) after: CommitNumber,
    /// The nodes of which it knew that they were away.
    pub(crate) absent: SmallSet<usize>,
    /// When each process, by node ID and generation, first heard of one.
    pub(crate) heard: SmallMap<(NodeId, u64), Time>,
    /// The node IDs that have had time to store that.
    pub(crate) informed: SmallSet<NodeId>,
    /// When the snapshot was put back.
    pub(crate) restored: Option<Time>,
}

/// What a process has not been told of its disk.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    pub(crate) waiting: VecDeque<Vec<(Source, bool)>>,
    /// What has changed on disk since all was told.
    pub(crate) applied: Vec<Applied>,
    /// What reads have returned since then.
    pub(crate) shown: BTreeMap<Bytes, Bytes>,
    /// Whether trees were recovered since then.
    pub(crate) has_new_trees: bool,
}

impl Member {
    /// Members with random ids.
    pub(crate) fn make(count: usize, rng: &mut ChaCha8Rng) -> Vec<Self> {
        let names = (0..count).filter_map(|at| NodeName::new(&format!("node-{at}")).ok());
        let member = |(name, number): (NodeName, u16)| {
            let [high, low] = number.to_be_bytes();
            let address = SocketAddr::from(([10, 0, high, low], 7401));
            Self { name, id: NodeId(rng.random()), address }
        };
        names.zip(1..).map(member).collect()
    }
}

impl SimNode {
    /// The control core of its running process.
    pub(crate) fn control(&self) -> Option<&Control> {
        Some(&self.process.as_ref()?.brain.mind()?.control)
    }

    pub(crate) fn control_mut(&mut self) -> Option<&mut Control> {
        Some(&mut self.process.as_mut()?.brain.mind_mut()?.control)
    }

    pub(crate) fn new(member: Member, pace: u64) -> Self {
        Self {
            name: member.name,
            id: member.id,
            address: member.address,
            clock: NodeClock::new(0, pace),
            disk: Disk::new(),
            disk_life: 0,
            process: None,
            paused: false,
            paused_at: 0,
            held: VecDeque::new(),
            hung_reads: None,
            starts: 0,
            generation: 0,
            snapshot: None,
            is_rolled_back: false,
            audience: None,
        }
    }

    /// Whether it runs and is not stopped.
    pub(crate) fn is_live(&self) -> bool {
        self.process.is_some() && !self.paused
    }

    /// What its workers have done since they started.
    pub(crate) fn stats(&self) -> Stats {
        let mut sum = Stats::default();
        for worker in self.process.iter().flat_map(|process| &process.workers) {
            sum.add(&worker.stats());
        }
        sum
    }
}

impl Reports {
    /// Whether the process knows of all that is durable.
    pub(crate) fn are_told(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A read of a record has returned this.
    pub(crate) fn shown(&mut self, stored_key: &Bytes, stored: &Bytes) {
        if !self.are_told() {
            self.shown.insert(stored_key.clone(), stored.clone());
        }
    }
}

/// What a node durably holds at a place: its own record, or a hint.
pub(crate) fn held_at(node: &SimNode, place: &Place) -> Option<Record> {
    let space = if place.hint_for.is_some() { Space::Hints } else { Space::Records };
    place.open(&node.disk.read(space, &place.stored_key())?)
}
