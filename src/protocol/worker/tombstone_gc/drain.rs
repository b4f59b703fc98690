//! Draining: a member confirms that, outside its own replica, it holds nothing older than a round.
//!
//! A drain is a barrier, not a snapshot. Older data is refused from the moment the drain starts,
//! and stays refused if it succeeds. The drain scans the store for hints instead of trusting a
//! counter.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::local_data::{LocalData, possible_hint_targets};
use super::stored::data_prefix;
use crate::protocol::step::{Page, ReadFailed, Space};
use crate::protocol::worker::continuation::Reading;
use crate::protocol::worker::services::Context;
use crate::types::{NodeId, NodeName, Partition, RoundNumber};

/// The running drains. Each has raised its partition's drain floor.
#[derive(Debug, Default)]
pub struct Drains(BTreeMap<Partition, Drain>);

#[derive(Debug)]
struct Drain {
    driver: NodeId,
    number: RoundNumber,
    /// The nodes whose hints have yet to be checked.
    targets: VecDeque<NodeName>,
}

/// A drain that found nothing. Its barrier stays up until [`Drains::end`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drained {
    pub driver: NodeId,
    pub number: RoundNumber,
}

impl Drains {
    pub fn is_running(&self, partition: Partition) -> bool {
        self.0.contains_key(&partition)
    }

    /// Starts a drain, unless something older is in memory.
    pub fn start(
        &mut self,
        driver: NodeId,
        partition: Partition,
        number: RoundNumber,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Option<Drained> {
        if holds_older(partition, number, data, cx) {
            return None;
        }
        let targets = possible_hint_targets(data, cx).into_iter().collect();
        self.0.insert(partition, Drain { driver, number, targets });
        cx.gc.set_draining(partition, Some(number));
        self.advance(partition, data, cx)
    }

    pub fn on_page(
        &mut self,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Option<Drained> {
        if result.is_ok_and(|page| page.entries.is_empty()) {
            return self.advance(partition, data, cx);
        }
        self.end(partition, cx);
        None
    }

    pub fn end(&mut self, partition: Partition, cx: &mut Context) {
        self.0.remove(&partition);
        cx.gc.set_draining(partition, None);
    }

    fn advance(
        &mut self,
        partition: Partition,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Option<Drained> {
        let Drain { driver, number, targets } = self.0.get_mut(&partition)?;
        if let Some(target) = targets.pop_front() {
            let (prefix, reading) =
                (data_prefix(partition, Some(&target)), Reading::GcDrain(partition));
            cx.store.scan(Space::Hints, prefix, Bytes::new(), 1, reading, &mut cx.env);
            return None;
        }
        // A newer hint that has reached the disk since is harmless. One that is in use fails the
        // drain, and the driver asks again.
        if holds_older(partition, *number, data, cx) {
            self.end(partition, cx);
            return None;
        }
        Some(Drained { driver: *driver, number: *number })
    }
}

/// Whether anything in memory is, or may become, a copy from before `round`.
fn holds_older(
    partition: Partition,
    round: RoundNumber,
    data: &impl LocalData,
    cx: &Context,
) -> bool {
    cx.store.in_use().any(|id| id.hint_for.is_some() && id.partition == partition)
        || data.is_replaying(partition)
        || data.holds_older(partition, round)
}

#[cfg(test)]
mod tests {
    use super::super::local_data::Idle;
    use super::*;

    const PARTITION: Partition = Partition(1);

    #[test]
    fn older_data_is_refused_from_the_start_of_a_drain_until_it_finds_a_hint() {
        let (mut drains, cx) = (Drains::default(), &mut Context::for_test(3));
        assert_eq!(drains.start(NodeId(1), PARTITION, RoundNumber(2), &Idle, cx), None);
        assert!(cx.is_below_drained(PARTITION, RoundNumber(1)));
        let hint = Page { entries: vec![(Bytes::new(), Bytes::new())], done: false };
        assert_eq!(drains.on_page(PARTITION, Ok(hint), &Idle, cx), None);
        assert!(!drains.is_running(PARTITION) && !cx.is_below_drained(PARTITION, RoundNumber(1)));
    }

    #[test]
    fn a_drain_checks_the_hints_of_every_member() {
        let (mut drains, cx) = (Drains::default(), &mut Context::for_test(3));
        let (driver, number) = (NodeId(1), RoundNumber(2));
        drains.start(driver, PARTITION, number, &Idle, cx);
        let empty = || Ok(Page { entries: vec![], done: true });
        let results = [(); 3].map(|()| drains.on_page(PARTITION, empty(), &Idle, cx));
        assert_eq!(results, [None, None, Some(Drained { driver, number })]);
    }
}
