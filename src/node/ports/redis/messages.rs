//! Keeps a connection's messages in the order of its commands, and a key's in the order of its commits.
//!
//! The first row that fits decides. A *run* is a series of commands that may overtake each other (see `order`).
//!
//! | The request | Its publisher |
//! |---|---|
//! | fills a place | this node, while the place blocks the key |
//! | is alone in its round, and no earlier message waits here | the proposer |
//! | has scripts of a run, which have not published before | nobody: such a script is undone and repeated |
//! | is any other | this node, after the round |

use coterie_protocol::broadcast::publish::{Message, Position};
use coterie_redis::program::Messages;

use super::node::{Failure, unconfirmed};
use super::order::Order;
use super::plan::Plan;
use super::queue::{Queue, Queued};
use super::request::{Publisher, Request};

pub(super) struct MessageOrder {
    /// The position of the next messages. They can leave from different nodes.
    sent: Position,
}

/// What the proposer has reported of a request whose messages keep the order of commits.
pub(super) struct Commit {
    pub(super) version: u64,
    /// For each message that it has published, if most nodes have confirmed them.
    pub(super) receivers: Vec<usize>,
}

impl MessageOrder {
    pub(super) fn new() -> Self {
        Self { sent: Position { sequence: rand::random(), number: 1 } }
    }

    pub(super) fn sent(&self) -> Position {
        self.sent
    }

    /// The messages to publish before the next round.
    pub(super) fn due(&self, queue: &Queue) -> Vec<Message> {
        let due = queue.iter().take_while(|it| it.has_run()).flat_map(Queued::messages);
        due.map(|it| Message { sent: self.sent, ..it.message.clone() }).collect()
    }

    /// Takes the number of receivers of each due message.
    pub(super) fn end_due(&mut self, queue: &mut Queue, results: Vec<Result<usize, Failure>>) {
        self.sent.number += 1;
        let results = &mut results.into_iter();
        queue.iter_mut().take_while(|it| it.has_run()).for_each(|it| it.end_messages(results));
    }

    /// Ends the messages that the proposer has published, or marks those that this node will publish.
    pub(super) fn on_commit(&mut self, queue: &mut Queue, request: &Request, commit: Commit) {
        self.sent.number += 1;
        let committed = Position::of_commit(request.target.keys()[0].stored(), commit.version);
        let mut counts = commit.receivers.into_iter();
        let receivers = &mut std::iter::repeat_with(|| counts.next().ok_or_else(unconfirmed));
        for id in &request.tasks {
            let queued = &mut queue[id.command];
            if request.publisher == Publisher::PlaceHolder {
                queued.messages_mut().iter_mut().for_each(|it| it.message.committed = committed);
            } else if queued.plan.commits_messages() {
                queued.end_messages(receivers);
            }
        }
    }
}

/// `is_alone` if it is the only request of its round.
pub(super) fn choose_publisher(
    request: &Request,
    is_alone: bool,
    queue: &Queue,
    order: &Order,
) -> Publisher {
    let plans = || request.tasks.iter().map(|id| &queue[id.command].plan);
    if !plans().any(Plan::commits_messages) {
        Publisher::Coordinator
    } else if request.place.is_some() {
        Publisher::PlaceHolder
    } else if is_alone && is_first_to_publish(request, queue) {
        Publisher::Proposer
    } else if plans().all(|plan| !plan.commits_messages() || order.assumes_silent(plan)) {
        Publisher::Nobody
    } else {
        Publisher::Coordinator
    }
}

/// What the proposer must do with the messages of a plan's task.
pub(super) fn instructions(plan: &Plan, publisher: Publisher) -> Messages {
    match publisher {
        _ if !plan.commits_messages() => Messages::Deferred,
        Publisher::Proposer | Publisher::PlaceHolder => Messages::Ordered(plan.publishes()),
        Publisher::Nobody => Messages::Forbidden,
        Publisher::Coordinator => Messages::Deferred,
    }
}

/// Whether this node has no message to send before those of the request.
fn is_first_to_publish(request: &Request, queue: &Queue) -> bool {
    let mut earlier = queue.iter().take(request.tasks.last().map_or(0, |id| id.command));
    earlier.all(|it| it.is_done() || !it.plan.publishes && it.messages().is_empty())
}
