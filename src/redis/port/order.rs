//! Decides which commands of a pipeline may share a round without reservations.
//!
//! Such a round has one command or transaction, consecutive commands on one key, or part of a *run*:
//! consecutive commands of one [`Class`]. A run's first key is read before the others, and its last key
//! is written after them. A flag that is read first or set last therefore keeps its place.
//!
//! Runs need no reservations, so they stay fast when many connections write the same keys.

use bytes::Bytes;

use super::plan::{Plan, Shape, Task};
use crate::config::PipelineOrder;
use crate::protocol::register::RegisterKey;
use crate::redis::program::Block;
use crate::redis::reply::is;
use crate::redis::table::Run;

pub(super) struct Order {
    pub(super) setting: PipelineOrder,
    /// Whether the cluster is known to have feature level 5.
    pub(super) can_reserve: bool,
    /// The number of the latest run.
    run: u64,
    /// What may join that run. `None` once it has ended.
    class: Option<Class>,
    /// The key of the latest command, if it had exactly one.
    key: Option<RegisterKey>,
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
        Self { setting, can_reserve: false, run: 0, class: None, key: None }
    }

    /// Adds the next plan to the latest run, or starts a new run with it.
    pub(super) fn place(&mut self, plan: &Plan) -> Position {
        if plan.tasks.is_empty() && !plan.publishes {
            return Position::default();
        }
        // Only a reservation or a round of its own keeps a script's messages in the order of commits.
        let class = Class::of(plan).filter(|_| !(self.can_reserve && names_publish(plan)));
        let key = only_task(plan).and_then(|task| task.key.as_ref());
        let is_same_key = key.is_some() && key == self.key.as_ref();
        let is_read = class == Some(Class::Read);
        let expires_written_key = is_same_key
            && self.class.as_ref().is_some_and(|it| *it != Class::Read)
            && matches!(class, Some(Class::Other("expire" | "pexpire" | "expireat" | "pexpireat")));
        let joins = expires_written_key || class.is_some() && class == self.class;
        if !joins {
            self.run += 1;
            // Such a read shares the previous round, so the next read counts as the first.
            self.class = if is_read && is_same_key { None } else { class };
        }
        self.key = key.cloned();
        Position { run: self.run, is_read, is_first: !joins }
    }

    /// Call it when no command waits, so that the next pipeline starts its own run.
    pub(super) fn end_run(&mut self) {
        (self.class, self.key) = (None, None);
    }

    /// The index of the first plan that must wait for a later round, given the unfinished plans
    /// and their indexes.
    pub(super) fn round_end<'a>(
        &self,
        mut open: impl Iterator<Item = (usize, &'a Plan, Position)>,
    ) -> usize {
        let Some((first, mut previous, start)) = open.next() else { return 0 };
        let mut is_one_run = match self.setting {
            PipelineOrder::Strict => false,
            PipelineOrder::Runs => !(start.is_read && start.is_first),
            PipelineOrder::Concurrent => return usize::MAX,
        };
        let (mut end, mut is_one_key) = (first + 1, true);
        for (at, plan, position) in open {
            let tasks = only_task(previous).zip(only_task(plan));
            let is_same_key = tasks.is_some_and(|(before, task)| before.key == task.key);
            is_one_key &= is_same_key;
            is_one_run &= position.run == start.run;
            if previous.publishes || !(is_one_key || is_one_run) {
                break;
            }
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

/// Whether the source of its script, or an argument, names PUBLISH.
fn names_publish(plan: &Plan) -> bool {
    let Some(Block::Commands { commands, channels: Some(_), .. }) =
        only_task(plan).map(|it| &it.block)
    else {
        return false;
    };
    commands.iter().any(|args| {
        let mut in_source =
            args.get(1).into_iter().flat_map(|source| source.windows("publish".len()));
        in_source.any(|it| is(it, "publish")) || args.iter().any(|it| is(it, "publish"))
    })
}

fn only_task(plan: &Plan) -> Option<&Task> {
    plan.tasks.first().filter(|_| plan.tasks.len() == 1)
}
