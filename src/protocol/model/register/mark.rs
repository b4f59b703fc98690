//! Decides whether a page that a scan has read from the replicas shows its register groups at one instant.
//!
//! The scan reads the partition's journal before and after the page. Every transaction changes the journal before
//! it writes a register, and clears it after the last. So if the journal was empty and has not changed, no
//! transaction was half applied. Writes of single registers bypass the journal. If a majority returns the same records,
//! and they have such a write, they also have every write that was acknowledged before it began.

use coterie_base::Stamp;

use super::state::RegisterState;
use crate::model::record::Record;
use crate::model::scan::Agreement;

/// What a scan has seen of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalMark {
    /// With its stamp, which is zero if there is no journal.
    Empty(Stamp),
    /// It has entries, or could not be read.
    Busy,
}

impl JournalMark {
    pub const ABSENT: Self = Self::Empty(Stamp(0));

    pub fn of(record: &Record) -> Self {
        let state = RegisterState::of(record);
        if state.size() == 0 { Self::Empty(state.stamp) } else { Self::Busy }
    }

    /// Whether a transaction may have been half applied between the two reads.
    pub fn had_transactions_since(self, before: Self) -> bool {
        self != before || self == Self::Busy
    }
}

/// Whether the page needs no snapshot.
pub fn is_one_instant(agreement: Agreement, had_transactions: bool) -> bool {
    agreement == Agreement::Unanimous && !had_transactions
}
