//! The commands of a connection that have no reply yet, and their states.
//!
//! ```text
//!   Waiting ──────────────▶ Publishing ─▶ Done
//!      └─▶ Reserved ─────────▲
//! ```
//!
//! A command without messages skips `Publishing`. One whose round must be repeated goes back to `Waiting`.

use std::collections::VecDeque;

use super::node::Failure;
use super::order::Position;
use super::plan::{Outgoing, Plan, Task};
use crate::ports::admission::memory::SMALL_BYTES;

pub(super) type Queue = VecDeque<Queued>;

/// A command or a transaction.
pub(super) struct Queued {
    pub(super) plan: Plan,
    pub(super) position: Position,
    /// Its memory when it was queued.
    pub(super) bytes: usize,
    /// The size of the replies that it holds.
    pub(super) reply_bytes: usize,
    state: CommandState,
}

enum CommandState {
    /// The tasks from this one on may lack a result.
    Waiting {
        next: usize,
    },
    /// The same, and they run in the places of their keys.
    Reserved {
        next: usize,
    },
    /// All tasks have a result. If it `holds_places`, they block its keys until the messages are sent.
    Publishing {
        messages: Vec<Outgoing>,
        holds_places: bool,
    },
    Done,
}

/// Where a task is in the queue. It is valid during one round.
#[derive(Clone, Copy)]
pub(super) struct TaskId {
    pub(super) command: usize,
    pub(super) task: usize,
}

impl Queued {
    pub(super) fn new(plan: Plan, position: Position) -> Self {
        // The program of a large command copies its arguments.
        let program = if plan.bytes > SMALL_BYTES { plan.bytes } else { 0 };
        let bytes = size_of::<Self>() + plan.size() + program;
        let mut queued = Self {
            plan,
            position,
            bytes,
            reply_bytes: 0,
            state: CommandState::Waiting { next: 0 },
        };
        queued.advance();
        queued
    }

    pub(super) fn has_run(&self) -> bool {
        matches!(self.state, CommandState::Publishing { .. } | CommandState::Done)
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, CommandState::Done)
    }

    pub(super) fn is_reserved(&self) -> bool {
        matches!(self.state, CommandState::Reserved { .. })
    }

    pub(super) fn publishes_in_places(&self) -> bool {
        matches!(self.state, CommandState::Publishing { holds_places: true, .. })
    }

    /// The tasks that have no result, with their indexes.
    pub(super) fn open_tasks(&self) -> impl Iterator<Item = (usize, &Task)> {
        let tasks = self.plan.tasks.iter().enumerate().skip(self.next_task());
        tasks.filter(|(_, task)| task.result.is_none())
    }

    /// What it still has to publish.
    pub(super) fn messages(&self) -> &[Outgoing] {
        if let CommandState::Publishing { messages, .. } = &self.state { messages } else { &[] }
    }

    pub(super) fn messages_mut(&mut self) -> &mut [Outgoing] {
        if let CommandState::Publishing { messages, .. } = &mut self.state {
            messages
        } else {
            &mut []
        }
    }

    pub(super) fn reserve(&mut self) {
        if let CommandState::Waiting { next } = self.state {
            self.state = CommandState::Reserved { next };
        }
    }

    /// Gives this result to the tasks that have none.
    pub(super) fn fail(&mut self, failure: &Failure) {
        let next = self.next_task();
        for task in &mut self.plan.tasks[next..] {
            task.result.get_or_insert_with(|| Err(failure.clone()));
        }
    }

    /// Discards the results of these tasks, so that they run again without places.
    pub(super) fn repeat(&mut self, is_affected: impl Fn(&Task) -> bool) {
        if self.plan.tasks.is_empty() {
            return;
        }
        for task in self.plan.tasks.iter_mut().filter(|task| is_affected(task)) {
            task.result = None;
        }
        self.reply_bytes = 0;
        self.state = CommandState::Waiting { next: 0 };
    }

    /// Moves on to the next state, if all its tasks have a result.
    pub(super) fn advance(&mut self) {
        let holds_places = self.is_reserved();
        let (CommandState::Waiting { next } | CommandState::Reserved { next }) = &mut self.state
        else {
            return;
        };
        *next += self.plan.tasks[*next..].iter().take_while(|task| task.result.is_some()).count();
        if *next == self.plan.tasks.len() {
            let messages = self.plan.messages();
            self.state = if messages.is_empty() {
                CommandState::Done
            } else {
                CommandState::Publishing { messages, holds_places }
            };
        }
    }

    /// Takes the number of receivers of each of its messages.
    pub(super) fn end_messages(
        &mut self,
        receivers: &mut impl Iterator<Item = Result<usize, Failure>>,
    ) {
        if let CommandState::Publishing { messages, .. } = &self.state {
            for (message, receivers) in messages.iter().zip(receivers) {
                self.plan.end_message(message, receivers);
            }
            self.state = CommandState::Done;
        }
    }

    fn next_task(&self) -> usize {
        match self.state {
            CommandState::Waiting { next } | CommandState::Reserved { next } => next,
            CommandState::Publishing { .. } | CommandState::Done => self.plan.tasks.len(),
        }
    }
}

impl TaskId {
    pub(super) fn of(self, queue: &Queue) -> &Task {
        &queue[self.command].plan.tasks[self.task]
    }
}
