//! Draining: a member confirms that, outside its own replica, it holds nothing older than a round.
//!
//! A drain is a barrier, not a snapshot. Older data is refused from the moment the drain starts,
//! and stays refused if it succeeds. The drain scans the store for hints instead of trusting a
//! counter. Drains that start together share one listing of the nodes for which hints are stored.
//! Usually there are none, so one scan serves them all.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_base::{NodeId, Partition, RoundNumber};

use super::local_data::LocalData;
use crate::step::{Page, ReadFailed, Space};
use crate::worker::continuation::{Reading, Timer};
use crate::worker::services::Context;

/// The running drains. Each has raised its partition's drain floor.
#[derive(Debug, Default)]
pub struct Drains {
    running: BTreeMap<Partition, Drain>,
    /// The drains that wait for the next listing. A listing that began before their barrier could miss a hint.
    queued: Vec<Partition>,
    listing: Option<Listing>,
}

/// A scan that skips from each target of the stored hints to the next.
#[derive(Debug)]
struct Listing {
    drains: Vec<Partition>,
    /// The key prefix of each target so far.
    targets: Vec<Bytes>,
}

#[derive(Debug)]
struct Drain {
    driver: NodeId,
    number: RoundNumber,
    /// The key prefixes of the targets whose hints have yet to be checked.
    targets: Vec<Bytes>,
}

/// A drain that found nothing. Its barrier stays up until [`Drains::end`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drained {
    pub driver: NodeId,
    pub number: RoundNumber,
}

impl Drains {
    pub fn is_running(&self, partition: Partition) -> bool {
        self.running.contains_key(&partition)
    }

    /// Starts a drain, unless something older is in memory.
    pub fn start(
        &mut self,
        driver: NodeId,
        partition: Partition,
        number: RoundNumber,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        if holds_older(partition, number, data, cx) {
            return;
        }
        self.running.insert(partition, Drain { driver, number, targets: Vec::new() });
        // The barrier goes up before the scan. Otherwise an older hint could be stored behind the scan's position.
        cx.gc.set_draining(partition, Some(number));
        if self.queued.is_empty() {
            cx.env.arm(cx.env.now.mono, Timer::GcHintTargets);
        }
        self.queued.push(partition);
    }

    /// Starts a listing for the queued drains, unless one is running.
    pub fn list_targets(&mut self, cx: &mut Context) {
        if self.listing.is_none() && !self.queued.is_empty() {
            let drains = std::mem::take(&mut self.queued);
            self.listing = Some(Listing { drains, targets: Vec::new() });
            find_target(Bytes::new(), cx);
        }
    }

    /// Continues the listing. At its end, returns the drains that have no target to check.
    pub fn on_target_page(
        &mut self,
        result: Result<Page, ReadFailed>,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Vec<(Partition, Drained)> {
        let Some(mut listing) = self.listing.take() else { return Vec::new() };
        if let Some((key, _)) = result.as_ref().ok().and_then(|page| page.entries.first()) {
            let length = key.first().map_or(0, |name| 1 + usize::from(*name));
            let target = key.slice(..length.min(key.len()));
            // No partition number starts with 0xFF, so this skips the target's remaining hints.
            find_target(Bytes::from([&target[..], &[u8::MAX]].concat()).max(key.clone()), cx);
            listing.targets.push(target);
            self.listing = Some(listing);
            return Vec::new();
        }
        let mut drained = Vec::new();
        for partition in listing.drains {
            let Some(drain) = self.running.get_mut(&partition).filter(|_| result.is_ok()) else {
                self.end(partition, cx);
                continue;
            };
            drain.targets.clone_from(&listing.targets);
            drained.extend(self.advance(partition, data, cx).map(|it| (partition, it)));
        }
        self.list_targets(cx);
        drained
    }

    pub fn on_page(
        &mut self,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Option<Drained> {
        // A stored hint has no round number of its own, so any hint may be older. A failed read proves nothing.
        if result.is_ok_and(|page| page.entries.is_empty()) {
            return self.advance(partition, data, cx);
        }
        self.end(partition, cx);
        None
    }

    pub fn end(&mut self, partition: Partition, cx: &mut Context) {
        self.running.remove(&partition);
        cx.gc.set_draining(partition, None);
    }

    fn advance(
        &mut self,
        partition: Partition,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Option<Drained> {
        let Drain { driver, number, targets } = self.running.get_mut(&partition)?;
        if let Some(target) = targets.pop() {
            let prefix = [&target[..], &partition.0.to_be_bytes()].concat().into();
            let reading = Reading::GcDrain(partition);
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

/// Reads the first hint after a key.
fn find_target(after: Bytes, cx: &mut Context) {
    cx.store.scan(Space::Hints, Bytes::new(), after, 1, Reading::GcHintTargets, &mut cx.env);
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
    use std::collections::BTreeSet;
    use std::ops::Range;

    use coterie_base::Key;

    use super::super::local_data::Idle;
    use super::*;
    use crate::worker::WorkerEffect;
    use crate::worker::continuation::RecordId;
    use crate::worker::services::testing::node_name;

    const ROUND: RoundNumber = RoundNumber(2);

    fn hint(target: usize, partition: u16) -> Bytes {
        RecordId::hint(&node_name(target), Partition(partition), &Key::new("k").unwrap())
            .store_key()
    }

    /// Answers the scans from a store with these hints. Returns the drained partitions and the number
    /// of scans.
    fn run(drains: &mut Drains, hints: &BTreeSet<Bytes>, cx: &mut Context) -> (Vec<u16>, usize) {
        let (mut drained, mut scans, mut effects) = (Vec::new(), 0, cx.env.take_effects());
        while let Some(WorkerEffect::Scan { token, prefix, after, .. }) = effects.pop() {
            let first = hints.iter().find(|key| key.starts_with(&prefix) && **key > after);
            let entries = first.map(|key| (key.clone(), Bytes::new())).into_iter().collect();
            let page = Ok(Page { entries, done: first.is_none() });
            if let Some(Reading::GcDrain(partition)) = cx.store.finish_read(token, &cx.env) {
                drained.extend(drains.on_page(partition, page, &Idle, cx).map(|_| partition.0));
            } else {
                drained.extend(drains.on_target_page(page, &Idle, cx).iter().map(|it| it.0.0));
            }
            effects.extend(cx.env.take_effects());
            scans += 1;
        }
        drained.sort_unstable();
        (drained, scans)
    }

    fn start(partitions: Range<u16>, drains: &mut Drains, cx: &mut Context) {
        partitions.for_each(|it| drains.start(NodeId(1), Partition(it), ROUND, &Idle, cx));
        drains.list_targets(cx);
    }

    #[test]
    fn older_data_is_refused_from_the_start_of_a_drain_until_it_finds_a_hint() {
        let (mut drains, cx) = (Drains::default(), &mut Context::for_test(3));
        start(1..2, &mut drains, cx);
        assert!(cx.is_below_drained(Partition(1), RoundNumber(1)));
        assert!(run(&mut drains, &[hint(2, 1)].into(), cx).0.is_empty());
        assert!(!drains.is_running(Partition(1)));
        assert!(!cx.is_below_drained(Partition(1), RoundNumber(1)));
    }

    #[test]
    fn a_drain_checks_the_hints_for_every_target_even_if_it_is_no_member() {
        let (mut drains, cx) = (Drains::default(), &mut Context::for_test(3));
        start(0..5, &mut drains, cx);
        let hints = [hint(1, 0), hint(1, 0x8000), hint(2, 0), hint(2, 2), hint(77, 3)].into();
        assert_eq!(run(&mut drains, &hints, cx).0, [1, 4]);
    }

    #[test]
    fn drains_share_one_scan_but_none_that_began_before_them() {
        let (mut drains, cx) = (Drains::default(), &mut Context::for_test(48));
        start(0..10, &mut drains, cx);
        start(10..20, &mut drains, cx);
        assert_eq!(run(&mut drains, &BTreeSet::new(), cx), ((0..20).collect(), 2));
    }
}
