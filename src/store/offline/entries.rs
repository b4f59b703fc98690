//! The entries of a space, with separated values in place of their stubs.

use bytes::Bytes;

use super::keyspace::Stored;
use super::values::{Found, Values};
use crate::engine::Space;
use crate::values::Stub;

/// The readable entries under a prefix, in key order.
pub struct Entries<'a> {
    space: Space,
    stored: Stored<'a>,
    values: &'a Values,
    has_skipped_values: bool,
}

impl<'a> Entries<'a> {
    pub(super) fn new(space: Space, stored: Stored<'a>, values: &'a Values) -> Self {
        Self { space, stored, values, has_skipped_values: false }
    }

    /// Whether an entry so far may be missing, or differ from what was last stored under its key.
    pub fn is_damaged(&self) -> bool {
        self.stored.was_damaged || self.has_skipped_blocks()
    }

    /// Whether the scan has met an unreadable block or value so far.
    pub fn has_skipped_blocks(&self) -> bool {
        self.has_skipped_values || self.stored.has_skipped_blocks()
    }
}

impl Iterator for Entries<'_> {
    type Item = (Bytes, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (key, stored) = self.stored.next()?;
            let Some(stub) = Stub::decode(self.space, &stored) else { return Some((key, stored)) };
            match self.values.find(&key, stub) {
                Found::Exact { value, .. } => return Some((key, value)),
                Found::Lost { other, is_corrupt } => {
                    // Where writes are known to be missing, a missing value shows no further damage.
                    self.has_skipped_values |= is_corrupt || !self.stored.was_damaged;
                    if let Some(value) = other {
                        return Some((key, value));
                    }
                }
            }
        }
    }
}
