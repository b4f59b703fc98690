//! Decides which commands of a pipeline may share a round without *reservations*, which are claims of places.
//!
//! By default, such a round has one command or transaction, or consecutive commands on one key.
//!
//! With `redis.ordered_pipelines = false`, it can also have part of a *run*:
//! consecutive commands of one [`Class`]. A run's first key is read before the others, and its last key
//! is written after them. A flag that is read first or set last therefore keeps its place.
//!
//! Runs need no reservations, so they stay fast when many connections write the same keys. But only a
//! reservation or a round of its own keeps a script's messages in the order of commits. A script therefore
//! joins runs only until its proposer reports that it publishes.

use bytes::Bytes;
use coterie_redis::program::Block;
use coterie_redis::{Run, is};
use rustc_hash::FxHashSet;
use xxhash_rust::xxh3::xxh3_64;

use super::plan::{Plan, Shape, Task};
use super::target::Target;
use crate::config::PipelineOrder;

/// The publishing scripts that a connection remembers. A forgotten one is undone once more.
const PUBLISHERS_MAX: usize = 256;

pub(super) struct Order {
    pub(super) setting: PipelineOrder,
    /// The number of the latest run.
    run: u64,
    /// What may join that run. `None` once it has ended.
    class: Option<Class>,
    /// The keys of the latest command, if it had one task.
    target: Target,
    /// The hashes of the scripts that have published.
    publishers: FxHashSet<u64>,
}

/// Where a plan stands among the runs.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    pub(super) run: u64,
    is_read: bool,
    is_first: bool,
}

#[derive(PartialEq, Eq)]
enum Class {
    Read,
    Store,
    /// A SET, and whether it has NX, XX and GET.
    Set([bool; 3]),
    Script(Bytes),
    Other(&'static str),
}

impl Order {
    pub(super) fn new(setting: PipelineOrder) -> Self {
        Self {
            setting,
            run: 0,
            class: None,
            target: Target::Node,
            publishers: FxHashSet::default(),
        }
    }

    /// Adds the next plan to the latest run, or starts a new run with it.
    pub(super) fn place(&mut self, plan: &Plan) -> Position {
        if plan.tasks.is_empty() && !plan.publishes {
            return Position::default();
        }
        let class =
            Class::of(plan).filter(|_| !plan.commits_messages() || self.assumes_silent(plan));
        let target = only_task(plan).map_or(&Target::Node, |task| &task.target);
        let is_same_key = *target != Target::Node && *target == self.target;
        let is_read = class == Some(Class::Read);
        // An EXPIRE of the key just written stays in the run, or a pipeline of such pairs would have no runs.
        let expires_written_key = is_same_key
            && self.class.as_ref().is_some_and(|it| *it != Class::Read)
            && matches!(class, Some(Class::Other("expire" | "pexpire" | "expireat" | "pexpireat")));
        let joins = expires_written_key || class.is_some() && class == self.class;
        if !joins {
            self.run += 1;
            // Such a read shares the previous round, so the next read counts as the first.
            self.class = if is_read && is_same_key { None } else { class };
        }
        self.target = target.clone();
        Position { run: self.run, is_read, is_first: !joins }
    }

    /// Call it when no command waits, so that the next pipeline starts its own run.
    pub(super) fn end_run(&mut self) {
        self.class = None;
        self.target = Target::Node;
    }

    /// Whether the plan is a script that may run out of order, because its proposer would report a message.
    pub(super) fn assumes_silent(&self, plan: &Plan) -> bool {
        self.setting == PipelineOrder::Runs
            && script_hash(plan).is_some_and(|hash| !self.publishers.contains(&hash))
    }

    /// The plan's script has published. Returns whether that is news.
    pub(super) fn note_publisher(&mut self, plan: &Plan) -> bool {
        if self.publishers.len() >= PUBLISHERS_MAX {
            self.publishers.clear();
        }
        script_hash(plan).is_some_and(|hash| self.publishers.insert(hash))
    }

    /// The index of the first plan that must wait for a later round, given the unfinished plans
    /// and their indexes.
    pub(super) fn round_end<'a>(
        &self,
        mut open: impl Iterator<Item = (usize, &'a Plan, Position)>,
    ) -> usize {
        let Some((first, mut previous, start)) = open.next() else { return 0 };
        // A run's first read must end before the others start, so only commands on the same key join it.
        let mut is_one_run = match self.setting {
            PipelineOrder::Strict => false,
            PipelineOrder::Runs => !(start.is_read && start.is_first),
            PipelineOrder::Concurrent => return usize::MAX,
        };
        let (mut end, mut is_one_key) = (first + 1, true);
        for (at, plan, position) in open {
            let tasks = only_task(previous).zip(only_task(plan));
            let is_same_key = tasks.is_some_and(|(before, task)| before.target == task.target);
            is_one_key &= is_same_key;
            is_one_run &= position.run == start.run;
            if previous.publishes || !(is_one_key || is_one_run) {
                break;
            }
            // In a run of writes, the round stops before the latest key, which may be the last one and must follow.
            if is_one_key || start.is_read {
                end = at + 1;
            } else if !is_same_key {
                end = at;
            }
            previous = plan;
        }
        end
    }
}

impl Class {
    /// `None` for a transaction and for PUBLISH, which join no run.
    fn of(plan: &Plan) -> Option<Self> {
        let task = plan.tasks.first().filter(|_| !matches!(plan.shape, Shape::Transaction(_)))?;
        let Block::Commands { commands, .. } = &task.block else { return None };
        let args = commands.first()?;
        let has = |option: &str| args.iter().skip(3).any(|it| is(it, option));
        Some(match task.command.name {
            _ if !task.writes => Self::Read,
            _ if matches!(task.command.run, Run::Script) => Self::Script(args[1].clone()),
            "set" => match ["nx", "xx", "get"].map(has) {
                [false, false, false] => Self::Store,
                options => Self::Set(options),
            },
            "setex" | "psetex" | "hset" | "hmset" => Self::Store,
            name => Self::Other(name),
        })
    }
}

/// The hash of the source, if the plan is a call of a script that may publish.
fn script_hash(plan: &Plan) -> Option<u64> {
    let task = only_task(plan).filter(|_| !matches!(plan.shape, Shape::Transaction(_)))?;
    let Block::Commands { commands, channels: Some(_), .. } = &task.block else { return None };
    Some(xxh3_64(commands.first()?.get(1)?))
}

fn only_task(plan: &Plan) -> Option<&Task> {
    plan.tasks.first().filter(|_| plan.tasks.len() == 1)
}
