//! The sweep: finds what is ripe for a round, a page at a time, in the partitions whose rounds this node drives: dead records,
//! and living ones that have seen too many actors none of whose writes is left.
//!
//! A partition is looked through only if a record was left in it that is or may become ripe: what was
//! found with nothing of the kind is not read again until such a record is written.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::super::cells::{CellId, Task};
use super::super::replica::{page_as_stored, scan_effect};
use super::super::timers::Timer;
use super::super::{Reading, Worker};
use super::drive::DRIVES_MAX;
use crate::protocol::defect::Defect;
use crate::protocol::record::Record;
use crate::protocol::rounds::{CUT_BYTES_MAX, CUT_ENTRIES_MAX, Cut, Ripe};
use crate::protocol::step::{Effect, Page, ReadFailed};
use crate::types::{Key, Mono, Now, Partition, RecordHash, Stamp};

/// Bytes of records that are read at a time.
const PAGE_BYTES: u32 = 256 << 10;
/// Living records that one round makes forget what they have seen. If one of them is written meanwhile, the round is given up.
const LIVING_MAX: usize = 16;
/// One round in so many is about them although something is dead.
const LIVING_EVERY: u64 = 4;
/// How long a pass waits, in milliseconds, before it asks again whether a round can be begun.
const WAIT_MS: u64 = 1_000;
/// What a home keeps for each actor that a record has seen.
const SEEN_BYTES: usize = 16;

/// Where the sweep is.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// Partitions that may hold a record which is or will be ripe.
    suspects: BTreeSet<Partition>,
    /// Those that are still to be looked through in this pass.
    queue: VecDeque<Partition>,
    current: Option<Current>,
    /// Those that held more dead records than a round takes, while it is under way.
    unfinished: BTreeSet<Partition>,
    /// When it goes on; what goes off at another time no longer counts.
    due: Option<Mono>,
}

/// The partition that is being looked through.
#[derive(Debug)]
struct Current {
    partition: Partition,
    after: Bytes,
    found: Found,
}

/// What is ripe in a partition.
#[derive(Clone, Debug, Default)]
struct Found {
    dead: Vec<(Key, RecordHash)>,
    /// Bytes of the keys of the dead ones.
    bytes: usize,
    /// The living ones that have been at rest for longest, by when they were written last.
    living: BTreeMap<(Stamp, Key), RecordHash>,
}

impl Sweep {
    pub fn suspect(&mut self, partition: Partition) {
        self.suspects.insert(partition);
    }
}

/// What a pass does next.
enum Turn {
    /// It looks through a partition.
    Look,
    /// No round can be begun now.
    Wait,
    /// All has been looked through.
    Over,
}

impl Found {
    /// Whether a round takes no more.
    fn is_full(&self) -> bool {
        self.dead.len() >= CUT_ENTRIES_MAX || self.bytes >= CUT_BYTES_MAX
    }

    fn add_dead(&mut self, key: Key, record: &Record, hash: RecordHash) {
        self.bytes += key.bytes().len() + record.seen().entries().len() * SEEN_BYTES;
        self.dead.push((key, hash));
    }

    fn add_living(&mut self, key: Key, record: &Record, hash: RecordHash) {
        self.living.insert((record.seen().highest(), key), hash);
        if self.living.len() > LIVING_MAX {
            self.living.pop_last();
        }
    }

    /// What a round is to be about. The living, which may be written at any time, which ends the round, have only those rounds
    /// in which nothing is dead or `are_due`.
    fn into_entries(self, are_due: bool) -> Vec<(Key, RecordHash)> {
        if self.dead.is_empty() || are_due {
            self.living.into_iter().map(|((_, key), hash)| (key, hash)).collect()
        } else {
            self.dead
        }
    }
}

impl Worker {
    /// The worker begins to serve: goes on with what was open, and looks through everything once.
    pub(in crate::protocol::worker) fn start_collecting(
        &mut self,
        now: Now,
        out: &mut Vec<Effect>,
    ) {
        self.resume_late(now, out);
        self.resume_rounds(now, out);
        let partitions = self.view.as_ref().map_or(0, |view| view.partitions());
        let all = (0..partitions).map(Partition);
        let mine: Vec<_> = all.filter(|partition| self.is_mine(*partition)).collect();
        self.collect.sweep.suspects.extend(mine);
        self.sweep_next_pass(now);
    }

    fn sweep_next_pass(&mut self, now: Now) {
        if self.config.tuning.collect_interval > 0 {
            self.sweep_at(now.mono.after_micros(self.config.tuning.collect_interval));
        }
    }

    fn sweep_at(&mut self, due: Mono) {
        self.collect.sweep.due = Some(due);
        self.arm(due, Timer::Collect);
    }

    /// A round is over. If it could not take all that was dead, the next follows soon.
    pub(super) fn sweep_unfinished(&mut self, now: Now, partition: Partition) {
        if self.collect.sweep.unfinished.remove(&partition) {
            self.collect.sweep.queue.push_back(partition);
            let soon = now.mono.after_micros(self.config.tuning.collect_rest);
            if self.collect.sweep.due.is_some_and(|due| soon < due) {
                self.sweep_at(soon);
            }
        }
    }

    /// Goes on after a rest; a pass that has come to its end, after the interval: what is not dead
    /// yet is suspected again by the very pass that read it.
    fn sweep_after_rest(&mut self, now: Now) {
        if self.collect.sweep.current.is_none() && self.collect.sweep.queue.is_empty() {
            return self.sweep_next_pass(now);
        }
        self.sweep_at(now.mono.after_micros(self.config.tuning.collect_rest));
    }

    /// The time for the next page, or for the next pass, has come.
    pub(in crate::protocol::worker) fn sweep_due(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.collect.sweep.due.is_none_or(|due| now.mono < due) {
            return;
        }
        self.collect.sweep.due = None;
        if self.collect.sweep.current.is_none() {
            if self.collect.sweep.queue.is_empty() {
                let all = self.collect.sweep.suspects.iter().copied();
                let mine = all.filter(|&partition| self.is_driver(partition)).collect();
                self.collect.sweep.queue = mine;
            }
            match self.sweep_next() {
                Turn::Look => {}
                Turn::Wait => return self.sweep_at(now.mono.after_millis(WAIT_MS)),
                Turn::Over => return self.sweep_next_pass(now),
            }
        }
        self.sweep_read(out);
    }

    /// Takes the next partition.
    fn sweep_next(&mut self) -> Turn {
        let early = self.has(Defect::CollectEarly);
        if !early && (self.collect.drives.len() >= DRIVES_MAX || !self.can_ask_all()) {
            return Turn::Wait;
        }
        let changing = self.view.as_ref().is_some_and(|view| view.is_changing());
        while let Some(partition) = self.collect.sweep.queue.pop_front() {
            let spent = self.collect.spent.contains(&partition);
            let waits = (changing || self.is_any_rebuilding(partition)) && !spent;
            if waits
                || self.is_untold(partition)
                || self.is_driving(partition)
                || !self.is_driver(partition)
            {
                continue;
            }
            // What becomes mortal from now on makes it a suspect again.
            self.collect.sweep.suspects.remove(&partition);
            self.collect.sweep.unfinished.remove(&partition);
            let (after, found) = (Bytes::new(), Found::default());
            self.collect.sweep.current = Some(Current { partition, after, found });
            return Turn::Look;
        }
        Turn::Over
    }

    fn sweep_read(&mut self, out: &mut Vec<Effect>) {
        let token = self.next_token();
        let Some(current) = &self.collect.sweep.current else { return };
        let effect = scan_effect(token, current.partition, &current.after, PAGE_BYTES);
        self.reads.insert(token, Reading::Sweep);
        out.push(effect);
    }

    /// A page has been read.
    pub(in crate::protocol::worker) fn swept(
        &mut self,
        now: Now,
        result: Result<Page, ReadFailed>,
        out: &mut Vec<Effect>,
    ) {
        let Some(mut current) = self.collect.sweep.current.take() else { return };
        let Some((entries, done)) = result.ok().and_then(page_as_stored) else {
            self.collect.sweep.suspect(current.partition);
            return self.sweep_after_rest(now);
        };
        if let Some((key, _)) = entries.last() {
            current.after = key.bytes().clone();
        }
        for (key, sealed) in entries {
            // Damage is found and mended by whoever reads the key.
            let Ok(record) = sealed.open(current.partition, &key) else { continue };
            if self.may_ripen(&record) {
                self.collect.sweep.suspect(current.partition);
            }
            match self.ripe(now, &record).filter(|_| !current.found.is_full()) {
                Some(Ripe::Dead) => current.found.add_dead(key, &record, sealed.hash()),
                Some(Ripe::Bygone) => current.found.add_living(key, &record, sealed.hash()),
                None => {}
            }
        }
        if !done && !current.found.is_full() {
            self.collect.sweep.current = Some(current);
        } else {
            self.sweep_found(now, current, out);
        }
        self.sweep_after_rest(now);
    }

    fn sweep_found(&mut self, now: Now, current: Current, out: &mut Vec<Effect>) {
        let Current { partition, found, .. } = current;
        let is_full = found.is_full();
        // Where something is deleted all the time, the living would wait for ever.
        let is_mixed = !found.dead.is_empty() && !found.living.is_empty();
        let are_due = is_mixed && self.random().is_multiple_of(LIVING_EVERY);
        let ripe = found.into_entries(are_due);
        if self.has(Defect::CollectEarly) {
            for (key, hash) in ripe {
                self.with_cell(CellId::own(partition, &key), Task::Cut(hash));
            }
            return;
        }
        let spent = self.collect.spent.contains(&partition);
        let changing = self.view.as_ref().is_some_and(|view| view.is_changing());
        let ripe = if changing { vec![] } else { ripe };
        let cut = Cut::new(ripe).filter(|cut| !cut.is_empty() || spent);
        if let Some(cut) = cut.filter(|_| !self.is_driving(partition)) {
            self.start_round(now, partition, cut, out);
            if is_full {
                self.collect.sweep.unfinished.insert(partition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Actor, Dot};

    fn key(number: u64) -> Key {
        Key::new(format!("k{number}")).unwrap()
    }

    fn written(at: u64) -> Record {
        let mut seen = crate::protocol::record::VersionVector::default();
        seen.add(Dot::new(Actor(1), Stamp(at)));
        Record::only_seen(seen)
    }

    #[test]
    fn a_round_is_about_the_dead_before_the_living_and_of_those_about_the_longest_unwritten() {
        let mut found = Found::default();
        for at in (0..100).rev() {
            found.add_living(key(at), &written(at), RecordHash(0));
        }
        let keys = |found: Found, are_due| -> BTreeSet<Key> {
            found.into_entries(are_due).into_iter().map(|(key, _)| key).collect()
        };
        let unwritten: BTreeSet<Key> = (0..LIVING_MAX as u64).map(key).collect();
        assert_eq!(keys(found.clone(), false), unwritten);
        found.add_dead(key(200), &written(200), RecordHash(0));
        assert_eq!(keys(found.clone(), false), [key(200)].into());
        assert_eq!(keys(found, true), unwritten, "now and then, whatever is dead");
    }
}
