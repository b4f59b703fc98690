//! Which records tombstone GC selects, and what remains of them after a round.

use coterie_base::Wall;

use crate::model::record::{Content, Record};
use crate::model::register::is_register;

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

/// Why GC selects a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ripe {
    /// Nothing in it can ever be read again.
    Dead,
    /// It is live, but its version vector has too many entries whose actor has no sibling left.
    Bygone,
}

/// Whether GC selects a record: it is dead, or has more than `bygone_max` stale version vector entries.
#[must_use]
pub fn ripe(record: &Record, wall: Wall, skew_ms_max: u64, bygone_max: usize) -> Option<Ripe> {
    if is_dead(record, wall, skew_ms_max) {
        // Wait until the clock has passed the record's timestamps. Otherwise a write after its removal could be older
        // than the tombstone that another replica still holds, which would hide it.
        // A register is exempt, because its stamps are ballots and sequence numbers.
        let has_passed = is_register(record) || record.seen().highest().wall() < wall;
        return has_passed.then_some(Ripe::Dead);
    }
    // Entries from the future must stay: a context that has them is accepted only if a record has them too.
    let is_spent = record.bygone() > bygone_max && record.seen().highest().wall() <= wall;
    is_spent.then_some(Ripe::Bygone)
}

/// What a replica keeps of a record in a closed cut: the pruned record, or nothing if it was selected as dead.
#[must_use]
pub fn remainder(record: &Record, bygone_max: usize) -> Record {
    // No clock decides this, or a wrong one could drop a value that is live elsewhere. A dead record with many stale
    // entries thus takes two rounds. `may_die` protects live values if the replicas differ in `bygone_max`.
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
