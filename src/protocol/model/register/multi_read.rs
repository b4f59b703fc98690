//! Reads registers of several slots as they were at one instant.
//!
//! A read makes *passes*. The instant of a pass lies after its claims and before its reads, and a value
//! is *proven* to be that of the instant in one of three ways:
//!
//! | Proof | Why it holds |
//! |---|---|
//! | The read has filled a [place](super::place) | The place has held back writes since before the instant. |
//! | An earlier pass saw the same version | Versions never repeat, not even those of absent registers. |
//! | The register is in the *pivot* | The pivot is one request, and its own moment is the instant. |
//!
//! The first pass in which all values are proven ends the read. With places, that is usually the first.
//! A register is *restless* once it has changed during the read. Places are denied for large values and in
//! slots with transactions, so restless registers that are all in one slot become the pivot.
//!
//! A place does not hold back expiry. An absent register is therefore proven by its place only if its
//! version precedes the grant.
//!
//! No claim waits, and places are filled before any other read is awaited, so readers cannot deadlock.
//! Only a late pivot is read while places are empty. A proposer drops such a place if it blocks a write.

use std::collections::VecDeque;
use std::time::Duration;

use super::key::RegisterKey;
use super::place::{Access, Claim, Place, Reservation};
use super::transaction::Transaction;
use crate::defect::{Defects, SeededDefect};

/// A longer read would block writers for many rounds, so at first it holds only restless registers.
const EAGER_HOLDS_MAX: usize = 1024;
/// From this pass on, it holds as many registers as it may.
const HOLDING_PASS: u32 = 3;
/// A quarter of the places that a node has by default.
const HOLDS_MAX: usize = 4096;
/// The claims of a pass for one register. A write behind another reader's place causes a denial, which
/// lasts for about one round trip.
const CLAIMS_MAX: u32 = 3;
/// From this pass on, a register that has never had a place is taken to be unable to get one.
const LATE_PASS: u32 = 6;
/// A long read needs this many passes to find and hold its restless registers, however slow they are.
const PASSES_MIN: u32 = 4;
const PASSES_MAX: u32 = 32;
/// The pause between passes doubles up to this. All pauses together take less than a second.
const PAUSE_MAX: Duration = Duration::from_millis(32);
/// Fetching a smaller value again costs no more than asking for its version.
const SMALL_BYTES: usize = 1024;

#[derive(Debug)]
pub struct MultiRead {
    entries: Vec<Entry>,
    /// How many leading entries must be read. Later ones are dropped if they get no place or no proof.
    required: usize,
    /// The passes that have ended.
    pass: u32,
    stage: PassStage,
    /// The entries that this pass claims places for.
    claimed: Vec<usize>,
    pivot: Vec<usize>,
    /// Whether a pivot has failed. It may be too large for one request.
    has_lost_pivot: bool,
    /// Whether a claim of this pass has got no place. Otherwise a pause would only let more registers expire.
    was_denied: bool,
    /// The entries that this pass has yet to read, in order.
    unread: VecDeque<usize>,
    spare: Vec<Place>,
    pub defects: Defects,
}

/// What the caller must do next. Entries are named by their indexes.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Send the claims, and pass each answer to [`MultiRead::on_claim`].
    Claim(Vec<(usize, Claim)>),
    /// Fetch these registers of one slot in one request, and call [`MultiRead::on_pivot`].
    Pivot(Vec<usize>),
    /// Send the reads together, and pass each result to [`MultiRead::on_read`].
    Read(Vec<Read>),
    /// The pass has failed. Wait for a random part of this time, so that competing readers drift apart.
    Pause(Duration),
    /// The latest values of this many leading entries show one instant. They include the required ones.
    Done(usize),
    GiveUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    pub entry: usize,
    pub place: Option<Place>,
    /// If false, the caller keeps the value that it has, and asks only for a sighting.
    pub fetches: bool,
}

/// What a read has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// Also nonzero for an absent register, so that a create and a delete between two reads change it.
    pub version: u64,
    pub exists: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With the size of the value, if it was fetched.
    Found(Sighting, Option<usize>),
    /// It has not run, and has kept its place.
    Postponed,
    /// It has not run, and cannot in this pass.
    Lost,
}

#[derive(Clone, Copy, Debug)]
enum PassStage {
    Starting,
    /// With the number of times that this pass has sent claims.
    Claiming(u32),
    Pivot,
    Reading,
}

#[derive(Debug)]
struct Entry {
    key: RegisterKey,
    seen: Option<Sighting>,
    /// The size of the value of `seen`, if the caller has it.
    bytes: Option<usize>,
    /// The answer to its latest claim, until the place is used.
    reservation: Option<Reservation>,
    is_proven: bool,
    is_restless: bool,
    has_had_place: bool,
}

impl MultiRead {
    /// The first `required` keys must be distinct, and of one database.
    pub fn new(keys: Vec<RegisterKey>, required: usize) -> Self {
        let entry = |key| Entry {
            key,
            seen: None,
            bytes: None,
            reservation: None,
            is_proven: false,
            is_restless: false,
            has_had_place: false,
        };
        Self {
            entries: keys.into_iter().map(entry).collect(),
            required,
            pass: 0,
            stage: PassStage::Starting,
            claimed: Vec::new(),
            pivot: Vec::new(),
            has_lost_pivot: false,
            was_denied: false,
            unread: VecDeque::new(),
            spare: Vec::new(),
            defects: Defects::default(),
        }
    }

    /// The previous action must have all its results. At most `width` reads are sent together.
    pub fn next(&mut self, width: usize, is_overdue: bool) -> Action {
        loop {
            match self.stage {
                PassStage::Starting => self.start_pass(),
                PassStage::Claiming(sent) => {
                    let claims = self.claims(sent);
                    if !claims.is_empty() {
                        self.stage = PassStage::Claiming(sent + 1);
                        return Action::Claim(claims);
                    }
                    self.end_claims();
                }
                PassStage::Pivot if self.pivot.is_empty() => self.stage = PassStage::Reading,
                PassStage::Pivot => return Action::Pivot(self.pivot.clone()),
                PassStage::Reading if self.unread.is_empty() => return self.end_pass(is_overdue),
                PassStage::Reading => {
                    let due = self.unread.drain(..width.min(self.unread.len()));
                    return Action::Read(due.map(|at| self.entries[at].read(at)).collect());
                }
            }
        }
    }

    pub fn on_claim(&mut self, entry: usize, answer: Reservation) {
        let entry = &mut self.entries[entry];
        entry.reservation = Some(answer);
        entry.has_had_place |= entry.is_held();
    }

    /// After a failure, its registers are read like the others.
    pub fn on_pivot(&mut self, has_succeeded: bool) {
        self.has_lost_pivot |= !has_succeeded;
        for at in std::mem::take(&mut self.pivot) {
            let entry = &mut self.entries[at];
            // The caller has dropped its earlier value, and a pivot reports no version for the new one, so the next
            // read must fetch. `seen` stays valid: if that read finds it again, the register has not changed since.
            entry.bytes = None;
            entry.is_proven = has_succeeded;
        }
        self.unread.retain(|&at| !self.entries[at].is_proven);
    }

    pub fn on_read(&mut self, at: usize, outcome: Outcome) {
        let entry = &mut self.entries[at];
        match outcome {
            Outcome::Postponed => self.unread.push_front(at),
            Outcome::Lost => {
                entry.is_restless = true;
                self.spare.extend(entry.take_place());
            }
            Outcome::Found(sighting, bytes) => {
                // A place does not hold back expiry, so it proves an absence only if that is older than the place.
                let is_held = entry
                    .take_place()
                    .is_some_and(|place| sighting.exists || sighting.version < place.id.0);
                let earlier = entry.seen.replace(sighting);
                let is_unchanged = earlier == Some(sighting);
                entry.is_restless |= earlier.is_some() && !is_unchanged;
                entry.bytes = bytes.or(entry.bytes.filter(|_| is_unchanged));
                entry.is_proven = entry.bytes.is_some() && (is_held || is_unchanged);
            }
        }
    }

    /// The places that it will not fill. The caller releases them before each action.
    pub fn take_spare_places(&mut self) -> Vec<Place> {
        std::mem::take(&mut self.spare)
    }

    /// Ends it early, and returns the places to release.
    pub fn abandon(&mut self) -> Vec<Place> {
        self.truncate(0);
        self.take_spare_places()
    }

    fn start_pass(&mut self) {
        let entries = &self.entries;
        let (restless, quiet): (Vec<_>, Vec<_>) =
            (0..entries.len()).partition(|&at| entries[at].is_restless);
        let slot = self.pivot_slot(&restless);
        let is_in_slot = |at: &usize| slot.is_some_and(|it| it == entries[*at].key.own_slot());
        let (pivot, mut claimed): (Vec<_>, Vec<_>) = restless.into_iter().partition(is_in_slot);
        let is_short = entries.len() <= EAGER_HOLDS_MAX;
        // If the pivot has every restless register, the pass claims nothing: the versions are likely to prove the quiet
        // ones, and their places would stay empty while the pivot is read. Any other pass holds the quiet ones too,
        // except for the early passes of a long read.
        if (pivot.is_empty() || !claimed.is_empty()) && (is_short || self.pass >= HOLDING_PASS) {
            // The pivot would wait for a place in its own slot.
            claimed.extend(quiet.into_iter().filter(|at| !is_in_slot(at)));
        }
        claimed.truncate(if self.defects.has(SeededDefect::ReadKeyByKey) { 0 } else { HOLDS_MAX });
        (self.pivot, self.claimed, self.stage) = (pivot, claimed, PassStage::Claiming(0));
        self.entries.iter_mut().for_each(|entry| entry.is_proven = false);
    }

    /// The slot of all restless registers, or in a late pass, of all those that get no place.
    fn pivot_slot(&self, restless: &[usize]) -> Option<u32> {
        let restless = || restless.iter().map(|&at| &self.entries[at]);
        let unplaced = restless().filter(|it| self.pass >= LATE_PASS && !it.has_had_place);
        let slot = only_slot(restless()).or_else(|| only_slot(unplaced))?;
        let members = restless().filter(|it| it.key.own_slot() == slot).count();
        (members <= Transaction::KEYS_MAX && !self.has_lost_pivot).then_some(slot)
    }

    /// A busy register is claimed again, unless its version is likely to prove it.
    fn claims(&self, sent: u32) -> Vec<(usize, Claim)> {
        let claim = |&at: &usize| {
            let entry = &self.entries[at];
            let is_worth_repeating = entry.reservation == Some(Reservation::Busy)
                && (entry.is_restless || entry.seen.is_none());
            // Only such a claim is granted for a large value. It also excludes other readers.
            let is_last_resort = sent + 1 == CLAIMS_MAX && entry.is_restless;
            let access = if is_last_resort { Access::Replace } else { Access::Read };
            (sent == 0 || (sent < CLAIMS_MAX && is_worth_repeating))
                .then(|| (at, Claim { key: entry.key.clone(), access }))
        };
        self.claimed.iter().filter_map(claim).collect()
    }

    /// Places that block a writer are filled first.
    fn end_claims(&mut self) {
        self.was_denied = self.claimed.iter().any(|&at| !self.entries[at].is_held());
        self.drop_optional_from(|entry| !entry.is_held());
        let entries = &self.entries;
        let held = self.claimed.iter().filter(|&&at| entries.get(at).is_some_and(Entry::is_held));
        let others = (0..entries.len()).filter(|&at| !entries[at].is_held());
        self.unread = held.copied().chain(others).collect();
        self.stage = PassStage::Pivot;
    }

    fn end_pass(&mut self, is_overdue: bool) -> Action {
        self.drop_optional_from(|entry| !entry.is_proven);
        self.pass += 1;
        self.stage = PassStage::Starting;
        let needs_no_proof = self.defects.has(SeededDefect::ReadKeyByKey);
        if self.entries.iter().all(|entry| entry.is_proven || needs_no_proof) {
            Action::Done(self.entries.len())
        } else if self.pass >= PASSES_MAX || (is_overdue && self.pass >= PASSES_MIN) {
            Action::GiveUp
        } else {
            let late = self.pass.checked_sub(HOLDING_PASS).filter(|_| self.was_denied);
            let millis = late.map_or(0, |late| 1 << late);
            Action::Pause(Duration::from_millis(millis).min(PAUSE_MAX))
        }
    }

    fn drop_optional_from(&mut self, has_difficulty: impl Fn(&Entry) -> bool) {
        if let Some(first) = self.entries.iter().position(has_difficulty) {
            self.truncate(first.max(self.required));
        }
    }

    fn truncate(&mut self, count: usize) {
        self.spare.extend(self.entries.drain(count..).filter_map(|entry| entry.place()));
    }
}

impl Entry {
    fn place(&self) -> Option<Place> {
        self.reservation?.place()
    }

    fn take_place(&mut self) -> Option<Place> {
        self.reservation.take()?.place()
    }

    fn is_held(&self) -> bool {
        self.place().is_some()
    }

    /// A large value is fetched again only if it has changed, or if it is likely to and this read can prove it.
    fn read(&mut self, entry: usize) -> Read {
        let is_promising = self.is_restless && self.is_held();
        self.bytes.take_if(|bytes| *bytes <= SMALL_BYTES || is_promising);
        Read { entry, place: self.place(), fetches: self.bytes.is_none() }
    }
}

fn only_slot<'a>(entries: impl Iterator<Item = &'a Entry>) -> Option<u32> {
    let mut slots = entries.map(|entry| entry.key.own_slot());
    slots.next().filter(|&first| slots.all(|slot| slot == first))
}

#[cfg(test)]
#[path = "multi_read_tests.rs"]
mod tests;
