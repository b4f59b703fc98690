//! Which records a round is worth its while for, and what it leaves of them.

use crate::base::types::Wall;
use crate::protocol::model::record::{Content, Record};
use crate::protocol::model::register::is_register;

/// Whether nothing in a record can ever be read again: every sibling is a tombstone, or has been expired
/// for longer than clocks may differ.
#[must_use]
pub fn is_dead(record: &Record, wall: Wall, skew_ms_max: u64) -> bool {
    let dead = |content: &Content, expiry: Option<Wall>| match content {
        Content::Tombstone => true,
        Content::Value(_) => expiry.is_some_and(|at| at.0.saturating_add(skew_ms_max) <= wall.0),
    };
    !record.is_empty() && record.siblings().iter().all(|s| dead(&s.content, s.expiry))
}

/// Why a round is worth its while for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ripe {
    /// Nothing in it can ever be read again.
    Dead,
    /// It lives, and has seen too many actors none of whose writes is left.
    Bygone,
}

/// Whether a round is worth its while for a record: it is dead, or has seen more actors than `bygone_max` none of whose
/// writes is left. (Stamps from ahead of the clock are needed still: a context that has them is believed only if a record bears
/// it out.) A dead record also waits until the clock has passed its timestamps. Otherwise a write made after one
/// replica dropped it could be older than the tombstone that another replica still holds, and be hidden by it.
#[must_use]
pub fn ripe(record: &Record, wall: Wall, skew_ms_max: u64, bygone_max: usize) -> Option<Ripe> {
    if is_dead(record, wall, skew_ms_max) {
        let has_passed = is_register(record) || record.seen().highest().wall() < wall;
        return has_passed.then_some(Ripe::Dead);
    }
    let is_spent = record.bygone() > bygone_max && record.seen().highest().wall() <= wall;
    is_spent.then_some(Ripe::Bygone)
}

/// What a replica keeps of a record over which a round has closed: its siblings, and what their actors wrote, if it had seen too
/// many others; else nothing, for then all replicas have called it dead. No clock has a say in that: one that is wrong at some
/// replicas would have them drop what lives at another. (So a dead record that has seen many actors takes two rounds.) What cannot
/// die is never dropped, even if replicas differ in `bygone_max`.
#[must_use]
pub fn remainder(record: &Record, bygone_max: usize) -> Record {
    let lives = record.bygone() > bygone_max || !may_die(record);
    if lives { record.without_bygone() } else { Record::default() }
}

/// Whether a record may be dead now or later without being written again.
#[must_use]
pub fn may_die(record: &Record) -> bool {
    let mortal = |content: &Content, expiry: Option<Wall>| {
        matches!(content, Content::Tombstone) || expiry.is_some()
    };
    !record.is_empty() && record.siblings().iter().all(|s| mortal(&s.content, s.expiry))
}
