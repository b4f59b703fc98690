//! C1 for freed values: one wrong clock never frees a live value.

use coterie_base::{Dot, Key, SmallMap};
use coterie_protocol::model::Record;

use crate::model::clock::Time;
use crate::model::describe;
use crate::model::node::SimNode;

/// When each value was first freed on any disk, and the record that it was freed from.
#[derive(Debug, Default)]
pub(crate) struct Freed(SmallMap<Key, SmallMap<Dot, (Time, Record)>>);

impl Freed {
    /// If values of the key were first freed at `time` or later, its record before that.
    pub(crate) fn since(&self, key: &Key, time: Time) -> Option<&Record> {
        let later = self.0.get(key)?.values().filter(|(first, _)| *first >= time);
        later.min_by_key(|(first, _)| *first).map(|(_, before)| before)
    }

    pub(crate) fn first(&self, key: &Key, dot: Dot) -> Option<Time> {
        Some(self.0.get(key)?.get(&dot)?.0)
    }

    /// Notes a durable record. Returns the violation if one of its values was freed too early.
    pub(super) fn note(
        &mut self,
        time: Time,
        nodes: &[SimNode],
        key: &Key,
        before: Option<&Record>,
        record: &Record,
    ) -> Option<String> {
        for sibling in record.siblings().iter().filter(|it| record.is_freed(it.dot)) {
            let first = || (time, before.unwrap_or(record).clone());
            self.0.entry(key.clone()).or_default().entry(sibling.dot).or_insert_with(first);
            // Only control cores compare clocks. Without them, each node has to trust its own.
            let compares =
                nodes.iter().flat_map(|it| &it.process).any(|it| it.brain.mind().is_some());
            let passed = nodes.iter().filter(|it| Some(it.clock.wall_max(time)) >= sibling.expiry);
            if passed.count() <= usize::from(compares) {
                let (dot, key) = (describe::dot(sibling.dot), describe::key(key));
                return Some(format!("{dot} of {key} was freed before it expired"));
            }
        }
        None
    }
}
