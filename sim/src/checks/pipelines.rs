//! Checks that the commands of all pipelines have one order across their keys (strict serializability).
//!
//! That order must contain each connection's order, each key's order of versions, and real time. It
//! exists unless these three form a cycle. A write with an unknown outcome counts only if a read has seen it.
//!
//! An MGET shows one instant, so whatever precedes one of its reads precedes them all.

use crate::model::pipeline::{Command, Outcome, Pipeline};
use crate::model::program::Verb;

/// A command that has, or may have, taken effect.
struct Event<'a> {
    pipeline: &'a Pipeline,
    command: &'a Command,
}

/// Describes the first violation.
pub(crate) fn judge(pipelines: &[Pipeline]) -> Option<String> {
    let all = pipelines.iter().flat_map(|pipeline| {
        pipeline.commands.iter().map(move |command| Event { pipeline, command })
    });
    let events: Vec<Event<'_>> = all.filter(|it| it.rank().is_some() || it.is_unknown()).collect();
    if let Some(read) = events.iter().find(|it| !it.has_right_value(&events)) {
        return Some(format!("a pipeline has read a wrong value: {:?}", read.command));
    }
    // Kahn's algorithm removes every event that no cycle leads to.
    let before = |later: &Event<'_>| events.iter().filter(|it| it.precedes(later)).count();
    let mut waiting: Vec<usize> = events.iter().map(before).collect();
    let mut free: Vec<usize> = (0..events.len()).filter(|&at| waiting[at] == 0).collect();
    while let Some(done) = free.pop() {
        for at in (0..events.len()).filter(|&at| events[done].precedes(&events[at])) {
            waiting[at] -= 1;
            free.extend((waiting[at] == 0).then_some(at));
        }
    }
    // Walking backwards through the others ends in a cycle.
    let mut path = vec![waiting.iter().position(|it| *it > 0)?];
    loop {
        let last = &events[path[path.len() - 1]];
        let next = (0..events.len()).find(|&at| waiting[at] > 0 && events[at].precedes(last))?;
        if let Some(start) = path.iter().position(|it| *it == next) {
            let cycle: Vec<_> = path[start..].iter().rev().map(|&at| events[at].command).collect();
            return Some(format!("commands of pipelines took effect out of order: {cycle:?}"));
        }
        path.push(next);
    }
}

impl Event<'_> {
    fn is_unknown(&self) -> bool {
        self.command.outcome == Some(Outcome::Unknown)
    }

    /// The position of an answered command in its key's order. Requests that only read have equal ones.
    fn rank(&self) -> Option<(u64, u32)> {
        match (self.command.outcome?, self.command.end) {
            // The connection broke, and would perhaps have repeated this read.
            (_, None) if self.command.verb == Verb::Get => None,
            // The version of a key that was never written depends on the proposer.
            (Outcome::Done { value: 0, has_written: false, .. }, _) => Some((0, u32::MAX)),
            (Outcome::Done { version, has_written, .. }, _) => {
                Some((version, if has_written { self.command.number } else { u32::MAX }))
            }
            _ => None,
        }
    }

    fn value(&self) -> Option<u32> {
        if let Outcome::Done { value, .. } = self.command.outcome? { Some(value) } else { None }
    }

    fn precedes(&self, later: &Self) -> bool {
        let pipeline = later.pipeline;
        if pipeline.multi_read.is_none() || std::ptr::eq(self.pipeline, pipeline) {
            return self.precedes_command(later);
        }
        pipeline.commands.iter().any(|command| self.precedes_command(&Self { pipeline, command }))
    }

    fn precedes_command(&self, later: &Self) -> bool {
        let (own, other) = (self.command, later.command);
        if self.is_unknown() {
            return later.value() == Some(own.number);
        }
        std::ptr::eq(self.pipeline, later.pipeline) && own.number < other.number
            || own.end.is_some_and(|end| end < later.pipeline.begin)
            || self.rank() < later.rank() && own.key == other.key
    }

    /// Whether it shows the last answered write before it, or a write with an unknown outcome.
    fn has_right_value(&self, events: &[Self]) -> bool {
        let Some(value) = self.value().filter(|_| self.command.verb == Verb::Get) else {
            return true;
        };
        let writes = events
            .iter()
            .filter(|it| it.command.verb != Verb::Get && it.command.key == self.command.key);
        let earlier = writes.clone().filter(|it| !it.is_unknown() && it.rank() < self.rank());
        value == earlier.max_by_key(|it| it.rank()).map_or(0, |it| it.command.number)
            || writes.into_iter().any(|it| it.is_unknown() && it.command.number == value)
    }
}
