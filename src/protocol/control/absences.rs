//! The state that follows from the notes in the membership log: the healing policy, and the absent members.
//!
//! Healing first takes a dead member *out*, so that new placement versions omit it, and removes it later. A *seat* is
//! the zone and weight that a member gets back if it returns. Healing limits how far the ring shrinks below the
//! *baseline*.

use std::ops::Range;

use coterie_base::{NodeName, SmallMap, SmallSet, Wall};

use super::wire::admission::Admission;
use super::wire::note::{Note, Policy, Seat};

/// How a node ID left the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It had delivered everything.
    HandedOff,
    /// The cluster removed it after restoring all copies.
    Healed { last_contact: Wall },
    /// An operator removed it.
    Forced,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Absences {
    policy: Option<Policy>,
    /// The members that new placement versions omit, and that have not been removed yet.
    out: SmallSet<NodeName>,
    /// The zone and weight of each name that was taken out or force-removed.
    seats: SmallMap<NodeName, KeptSeat>,
    /// The names that healing has removed, and that have not returned.
    healed: SmallMap<NodeName, Healed>,
    /// The number of the last entry with a policy.
    policy_entry: u64,
    /// The most members since an operator last removed one or accepted the ring.
    baseline: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct Healed {
    at: Wall,
    /// Whether an operator has accepted the removal.
    is_accepted: bool,
}

#[derive(Clone, Debug)]
struct KeptSeat {
    seat: Seat,
    /// Whether healing took the name out, so that it rejoins without `membership.auto_join`.
    is_invited: bool,
}

impl Departure {
    pub(crate) fn of(removal: &Admission) -> Self {
        match removal.note {
            Some(Note::HandedOff) => Self::HandedOff,
            Some(Note::Healed { last_contact, .. }) => Self::Healed { last_contact },
            Some(Note::Forced(_) | Note::Policy(_) | Note::Out(_)) | None => Self::Forced,
        }
    }
}

impl Absences {
    pub(crate) fn new(members: usize) -> Self {
        Self { baseline: members, ..Self::default() }
    }

    /// `None` in a cluster that has never had one.
    pub(crate) fn policy(&self) -> Option<Policy> {
        self.policy
    }

    pub(crate) fn is_out(&self, name: &NodeName) -> bool {
        self.out.contains(name)
    }

    pub(crate) fn out(&self) -> impl Iterator<Item = &NodeName> {
        self.out.iter()
    }

    pub(crate) fn seat(&self, name: &NodeName) -> Option<&Seat> {
        self.seats.get(name).map(|it| &it.seat)
    }

    pub(crate) fn is_invited(&self, name: &NodeName) -> bool {
        self.seats.get(name).is_some_and(|it| it.is_invited)
    }

    pub(crate) fn baseline(&self) -> usize {
        self.baseline
    }

    pub(crate) fn policy_entry(&self) -> u64 {
        self.policy_entry
    }

    /// The members that healing has removed, and when, until they return or an operator accepts it.
    pub(crate) fn unaccepted(&self) -> impl Iterator<Item = (&NodeName, Wall)> {
        self.healed.iter().filter(|(_, it)| !it.is_accepted).map(|(name, it)| (name, it.at))
    }

    /// The latest pause of tombstone GC. A removal during a pause does not extend it.
    pub(crate) fn gc_pause(&self, length_ms: u64) -> Range<Wall> {
        let removals: SmallSet<Wall> = self.healed.values().map(|it| it.at).collect();
        removals.into_iter().fold(Range::default(), |pause, at| {
            if at < pause.end { pause } else { at..Wall(at.0.saturating_add(length_ms)) }
        })
    }

    /// Whether an entry's note suits its kind.
    pub(crate) fn allows(&self, admission: &Admission) -> bool {
        match admission.note {
            None => true,
            Some(Note::Policy(_)) => admission.reaffirms(),
            Some(Note::Out(_)) => admission.reaffirms() && !self.is_out(&admission.name),
            Some(Note::Forced(_) | Note::HandedOff) => admission.removes(),
            Some(Note::Healed { .. }) => admission.removes() && self.is_out(&admission.name),
        }
    }

    /// Applies the next log entry. `members` is the size of the cluster after it.
    pub(crate) fn apply(&mut self, admission: &Admission, members: usize) {
        let name = &admission.name;
        // Any removal ends the state of being out. A member that was out keeps the seat that it got then, and its
        // removal leaves the baseline alone unless an operator has forced it.
        let was_out = admission.removes() && self.out.remove(name);
        match &admission.note {
            Some(Note::Policy(policy)) => {
                // The first policy and `coterie heal --resume` both accept the ring as it is now.
                if self.policy.is_none_or(|before| policy.resumes(before)) {
                    self.baseline = members;
                    self.healed.values_mut().for_each(|it| it.is_accepted = true);
                }
                (self.policy, self.policy_entry) = (Some(*policy), admission.number);
            }
            Some(Note::Out(seat)) => {
                self.out.insert(name.clone());
                self.set_seat(name, seat.as_ref(), true);
            }
            Some(Note::Healed { at, .. }) => {
                self.healed.insert(name.clone(), Healed { at: *at, is_accepted: false });
            }
            Some(Note::Forced(seat)) => {
                self.set_seat(name, Some(seat), false);
                self.baseline = members;
            }
            Some(Note::HandedOff) if !was_out => {
                self.set_seat(name, None, false);
                self.baseline = members;
            }
            None if admission.enters() => {
                self.healed.remove(name);
                self.baseline = self.baseline.max(members);
            }
            // It died while it was leaving, or outside the ring. A seat from an earlier absence would let it return.
            None if admission.removes() && !was_out => self.set_seat(name, None, false),
            Some(Note::HandedOff) | None => {}
        }
    }

    /// Keeps the seat of a name, or forgets it if there is none. `is_invited` is true only if healing took the name
    /// out.
    fn set_seat(&mut self, name: &NodeName, seat: Option<&Seat>, is_invited: bool) {
        match seat {
            Some(seat) => {
                self.seats.insert(name.clone(), KeptSeat { seat: seat.clone(), is_invited })
            }
            None => self.seats.remove(name),
        };
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::NodeId;

    use super::*;
    use crate::control::tests::fixtures::{name, removal};
    use crate::ring::Member;

    fn heal(absences: &mut Absences, node: u128, at: u64, members: usize) {
        let seat = Seat::new(&Member { name: name(node), zone: String::new(), weight: 2 }, None);
        let note = Some(Note::Healed { at: Wall(at), last_contact: Wall(0) });
        let healed = Admission { note, ..removal(node) };
        assert!(!absences.allows(&healed), "it is not out yet");
        let out =
            Admission { id: NodeId(node), note: Some(Note::Out(Some(seat))), ..removal(node) };
        for (admission, members) in [(out, members + 1), (healed, members)] {
            assert!(absences.allows(&admission));
            absences.apply(&admission, members);
        }
    }

    #[test]
    fn further_removals_do_not_extend_the_gc_pause_and_a_return_ends_it() {
        let mut absences = Absences::new(9);
        heal(&mut absences, 1, 1000, 8);
        heal(&mut absences, 2, 1050, 7);
        assert_eq!((absences.gc_pause(100), absences.baseline()), (Wall(1000)..Wall(1100), 9));
        for node in [1, 2] {
            let entry = Admission { id: NodeId(9), predecessor: NodeId(0), ..removal(node) };
            absences.apply(&entry, 8);
        }
        assert!(absences.gc_pause(100).is_empty());
        assert_eq!(absences.baseline(), 9);
    }

    #[test]
    fn only_a_resume_accepts_what_healing_has_done() {
        let mut absences = Absences::new(4);
        let set = |absences: &mut Absences, after_ms, hold_until, members| {
            let note = Some(Note::Policy(Policy { after_ms, hold_until: Wall(hold_until) }));
            absences.apply(&Admission { id: NodeId(2), note, ..removal(2) }, members);
            (absences.baseline(), absences.unaccepted().count())
        };
        set(&mut absences, 10, 0, 4);
        heal(&mut absences, 1, 1000, 3);
        assert_eq!(set(&mut absences, 20, 0, 3), (4, 1), "another delay");
        assert_eq!(set(&mut absences, 20, 5000, 3), (4, 1), "a hold");
        assert_eq!(set(&mut absences, 20, 0, 3), (3, 0));
        assert!(!absences.gc_pause(100).is_empty(), "the member may still return");
    }

    #[test]
    fn a_decommission_ends_the_invitation_of_a_member_that_was_once_healed() {
        // Without a note, the node died before it could ask for its own removal.
        for note in [Some(Note::HandedOff), None] {
            let mut absences = Absences::new(4);
            heal(&mut absences, 1, 0, 3);
            assert!(absences.is_invited(&name(1)) && absences.seat(&name(1)).is_some());
            absences.apply(&Admission { note, ..removal(1) }, 3);
            assert!(!absences.is_invited(&name(1)) && absences.seat(&name(1)).is_none());
        }
    }
}
