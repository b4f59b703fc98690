//! Refuses the result of a scan that may show half of a transaction.

use super::exit::Exit;
use crate::term;

/// Why a result may be torn, and whether the user accepts that.
pub(super) struct Torn<'a> {
    pub(super) reasons: &'a [String],
    pub(super) is_allowed: bool,
}

impl Torn<'_> {
    pub(super) fn exit(&self) -> Exit {
        if self.reasons.is_empty() || self.is_allowed { Exit::Ok } else { Exit::NotWhole }
    }

    pub(super) fn report(&self) {
        for why in self.reasons {
            if self.is_allowed {
                term::note(format_args!("warning: {why}"));
            } else {
                term::note(format_args!("error: {why}; to accept that, use --allow-torn"));
            }
        }
    }
}
