//! How many bytes a request may move.
//!
//! The node that a client calls does not know the size of the key's record. It therefore gives each
//! request an *allowance*, which travels with it. A node that finds a larger record or result refuses
//! the request before it has changed anything, and reports the size. The first node waits until it has
//! room for that size, and sends the request again: see `node/server/requests/window.rs`.

/// The size of the largest record or result that a request may handle, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Allowance(pub u32);

/// A request was not started, because it would move this many bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Oversized(pub u32);

impl Allowance {
    pub const UNLIMITED: Self = Self(u32::MAX);

    pub fn of(bytes: usize) -> Self {
        Self(u32::try_from(bytes).unwrap_or(u32::MAX))
    }

    pub fn bytes(self) -> usize {
        self.0 as usize
    }

    pub fn check(self, bytes: usize) -> Result<(), Oversized> {
        let needed = Self::of(bytes);
        if needed <= self { Ok(()) } else { Err(Oversized(needed.0)) }
    }
}

impl Oversized {
    pub fn bytes(self) -> usize {
        self.0 as usize
    }

    /// The allowance of the next attempt. It is doubled, so that a growing value cannot outrun it.
    pub fn next_allowance(self) -> Allowance {
        Allowance(self.0.saturating_mul(2))
    }
}
