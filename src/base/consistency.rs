//! Consistency levels, which the client shares with the protocol core.

/// How many of N must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Consistency {
    /// One.
    One,
    /// A majority of all N replicas, however many of them are up.
    Quorum,
    /// All N.
    All,
}

/// How many of `n` are a majority.
#[must_use]
pub fn majority(n: usize) -> usize {
    n / 2 + 1
}

impl Consistency {
    /// How many of `n` must answer a request. A `strict` one needs at least a majority, even at level `One`, so that
    /// any two strict quorums intersect.
    #[must_use]
    pub fn needed(self, n: usize, strict: bool) -> usize {
        self.of(n).max(if strict { majority(n) } else { 0 })
    }

    /// How many of `n` must answer.
    #[must_use]
    pub fn of(self, n: usize) -> usize {
        match self {
            Self::One => 1.min(n),
            Self::Quorum => majority(n),
            Self::All => n,
        }
    }
}
