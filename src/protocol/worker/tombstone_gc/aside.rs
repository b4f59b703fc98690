//! Setting a copy aside that has missed a round of which no home knows any more what it cut.
//!
//! It may hold what a record now collected had superseded, and that would come back. So its records and its hints of the
//! partition are moved out of the way, under names that nothing reads. The partition is marked first: a copy of which a part
//! is gone must never count as whole.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use super::super::cells::{Waiter, put_hint_prefix, stored_name};
use super::super::{Reading, Worker};
use super::Durable;
use super::late::Stage;
use crate::protocol::lost::Mark;
use crate::protocol::step::{Change, Effect, Event, Page, ReadFailed, Space};
use crate::protocol::worker::signals::Signal;
use crate::types::{NodeName, Now, Partition, RoundNumber};

/// Keys of [`Space::Meta`] under which lies what was set aside: `prefix ‖ round (8, big-endian) ‖ r or h ‖
/// its key`.
const ASIDE_PREFIX: &[u8] = b"aside/";
/// Bytes that are moved in one commit.
const PAGE_BYTES: usize = 1 << 20;

/// A copy on its way out.
#[derive(Debug)]
pub(super) struct Moving {
    /// What is still to be looked at: the records (none), then the hints for each target.
    places: VecDeque<Option<NodeName>>,
    is_marked: bool,
    /// Whether a page is being read or committed.
    is_busy: bool,
}

impl Worker {
    /// Nobody knows any more what this copy must not bring back.
    pub(super) fn set_aside(&mut self, now: Now, partition: Partition, out: &mut Vec<Effect>) {
        let members = self.view.iter().flat_map(|view| view.members());
        let mut targets = self.hint_targets();
        targets.extend(members.cloned());
        let places = std::iter::once(None).chain(targets.into_iter().map(Some)).collect();
        let Some(late) = self.collect.late.get_mut(&partition) else { return };
        late.stage = Stage::SettingAside(Moving { places, is_marked: false, is_busy: false });
        out.push(Effect::Event(Event::SetAside(partition)));
        self.signals.push_back(Signal::Quarantined(partition));
        self.set_aside_more(now, partition, out);
    }

    fn moving(&mut self, partition: Partition) -> Option<(RoundNumber, &mut Moving)> {
        let late = self.collect.late.get_mut(&partition)?;
        let Stage::SettingAside(moving) = &mut late.stage else { return None };
        Some((late.closed, moving))
    }

    /// Marks the copy, and then reads the next page of what is to be moved.
    pub(super) fn set_aside_more(&mut self, now: Now, partition: Partition, out: &mut Vec<Effect>) {
        let Some((closed, moving)) = self.moving(partition) else { return };
        if std::mem::replace(&mut moving.is_busy, true) {
            return;
        }
        if !moving.is_marked {
            let waiter = Waiter::Round(partition, Box::new(Durable::Aside));
            let mark = Mark::Moving(closed).set(partition);
            return self.commit_changes_for(vec![mark], waiter, out);
        }
        let Some(place) = moving.places.front() else {
            // Not before hints are delivered that were read before they were moved: they go out as what they were.
            return self.all_is_aside(now, partition);
        };
        let mut prefix = BytesMut::new();
        if let Some(target) = place {
            put_hint_prefix(&mut prefix, target);
        }
        prefix.put_u16(partition.0);
        let space = if place.is_some() { Space::Hints } else { Space::Records };
        let (prefix, after) = (prefix.freeze(), Bytes::new());
        let token = self.next_token();
        self.reads.insert(token, Reading::Aside(partition));
        out.push(Effect::Scan { token, space, prefix, after, bytes_max: PAGE_BYTES });
    }

    pub(in crate::protocol::worker) fn aside_scanned(
        &mut self,
        now: Now,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        out: &mut Vec<Effect>,
    ) {
        let Some((closed, moving)) = self.moving(partition) else { return };
        let Ok(page) = result else {
            moving.is_busy = false;
            return self.late_later(now, partition);
        };
        if page.entries.is_empty() {
            moving.is_busy = false;
            moving.places.pop_front();
            return self.set_aside_more(now, partition, out);
        }
        let hint = moving.places.front().is_some_and(Option::is_some);
        let mut changes = Vec::with_capacity(2 * page.entries.len());
        for (key, value) in page.entries {
            if let (false, Some(name)) = (hint, stored_name(&key)) {
                self.recent.forget(&name);
            }
            let space = if hint { Space::Hints } else { Space::Records };
            let aside = aside_key(closed, hint, &key);
            changes.push(Change { space, key, value: None });
            changes.push(Change { space: Space::Meta, key: aside, value: Some(value) });
        }
        let waiter = Waiter::Round(partition, Box::new(Durable::Aside));
        self.commit_changes_for(changes, waiter, out);
    }

    fn all_is_aside(&mut self, now: Now, partition: Partition) {
        if let Some(late) = self.collect.late.get_mut(&partition) {
            late.stage = Stage::Ending(false);
            self.late_at(partition, now.mono);
        }
    }

    /// The mark is made, or a page has been moved; or that was refused.
    pub(super) fn aside_moved(
        &mut self,
        now: Now,
        partition: Partition,
        durable: bool,
        out: &mut Vec<Effect>,
    ) {
        let Some((_, moving)) = self.moving(partition) else { return };
        moving.is_busy = false;
        moving.is_marked |= durable;
        if durable {
            self.set_aside_more(now, partition, out);
        } else {
            self.late_later(now, partition);
        }
    }
}

fn aside_key(number: RoundNumber, hint: bool, key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(ASIDE_PREFIX.len() + 9 + key.len());
    out.put_slice(ASIDE_PREFIX);
    out.put_u64(number.0);
    out.put_u8(if hint { b'h' } else { b'r' });
    out.put_slice(key);
    out.freeze()
}
