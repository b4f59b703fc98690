//! When disks were rolled back, and when that excuses a wrong answer.

use coterie_base::{Dot, Key, SmallSet};
use coterie_protocol::model::Record;
use coterie_protocol::model::register::RegisterState;
use coterie_protocol::step::Change;

use crate::model::clock::Time;
use crate::model::place::Place;

/// A node runs on an old copy of its disk, under the node ID of the original.
#[derive(Clone, Debug)]
struct Spell {
    node: usize,
    began: Time,
    /// Since when it has been confirmed, if no node could know better or an operator has consented.
    excused: Option<Time>,
    ended: Option<Time>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Rollbacks {
    spells: Vec<Spell>,
    /// The register states that rolled-back disks have returned to. Their TTL can differ from the original's.
    returned: SmallSet<(Key, Dot)>,
}

impl Rollbacks {
    pub(crate) fn begin(&mut self, time: Time, node: usize) {
        self.spells.push(Spell { node, began: time, excused: None, ended: None });
    }

    pub(crate) fn excuse(&mut self, time: Time, node: usize) {
        self.open(node).for_each(|spell| _ = spell.excused.get_or_insert(time));
    }

    /// The node has got a new ID.
    pub(crate) fn end(&mut self, time: Time, node: usize) {
        self.open(node).for_each(|spell| spell.ended = Some(time));
    }

    /// Whether a request that needs no confirmed replicas can have read an old copy.
    pub(super) fn had_old_copy(&self, begun: Time, ended: Time) -> bool {
        self.spells.iter().any(|it| it.began <= ended && it.ended.is_none_or(|to| begun <= to))
    }

    /// Whether an old copy was confirmed, with an excuse, at some time from `begun` to `ended`.
    pub(crate) fn excuses(&self, begun: Time, ended: Time) -> bool {
        self.first_excused(begun, ended).is_some()
    }

    /// The first such time.
    pub(crate) fn first_excused(&self, begun: Time, ended: Time) -> Option<Time> {
        let open = self.spells.iter().filter(|it| it.ended.is_none_or(|to| begun <= to));
        open.filter_map(|it| it.excused)
            .filter(|from| *from <= ended)
            .min()
            .map(|from| from.max(begun))
    }

    /// Takes a commit that a worker has formed before it serves.
    pub(crate) fn note_startup(&mut self, changes: &[Change]) {
        for change in changes {
            let place = Place::of(change.space, &change.key);
            let Some(place) = place.filter(|it| it.partition.holds_registers()) else { continue };
            let Some(record) = change.value.as_ref().and_then(|it| place.open(it)) else {
                continue;
            };
            self.returned.extend(record.siblings().iter().map(|it| (place.key.clone(), it.dot)));
        }
    }

    pub(super) fn has_returned_to(&self, key: &Key, dot: Dot) -> bool {
        self.returned.contains(&(key.clone(), dot))
    }

    /// Whether a register has only gone back to the stamp of its last change, at a node's startup.
    pub(super) fn undoes_restamp(&self, key: &Key, before: &Record, after: &Record) -> bool {
        let bytes = |state: RegisterState| state.value.map(|it| it.bytes);
        let (old, new) = (RegisterState::of(before), RegisterState::of(after));
        matches!(after.siblings(), [only] if self.has_returned_to(key, only.dot))
            && (new.stamp, new.changed) == (old.changed, old.changed)
            && bytes(new) == bytes(old)
    }

    fn open(&mut self, node: usize) -> impl Iterator<Item = &mut Spell> {
        self.spells.iter_mut().filter(move |spell| spell.node == node && spell.ended.is_none())
    }
}
