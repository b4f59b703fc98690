//! Refuses the result of a scan that may show half of a transaction.

use crate::support::exit::Exit;
use crate::support::term;

/// Why a result may be torn, and whether the user accepts that.
pub(crate) struct Torn<'a> {
    pub(crate) reasons: &'a [String],
    pub(crate) is_allowed: bool,
}

impl Torn<'_> {
    pub(crate) fn exit(&self) -> Exit {
        if self.reasons.is_empty() || self.is_allowed { Exit::Ok } else { Exit::NotWhole }
    }

    pub(crate) fn report(&self) {
        for why in self.reasons {
            if self.is_allowed {
                term::note(format_args!("warning: {why}"));
            } else {
                term::note(format_args!("error: {why}; to accept that, use --allow-torn"));
            }
        }
    }
}
