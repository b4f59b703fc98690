//! The cluster feature level: which messages and disk formats the nodes may write.

use std::fmt;

/// A set of formats that every member of a cluster can read. A cluster's level never falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FeatureLevel(pub(crate) u16);

impl FeatureLevel {
    /// The formats of the first release, which does not announce a level.
    pub(crate) const BASE: Self = Self(0);
    /// Record format 2, in which siblings name the requests that they replace, and the reply to a
    /// forwarded write that says that it was unchecked.
    pub(crate) const WRITE_HISTORY: Self = Self(1);
    /// Messages that keep requests cheap on large data sets. docs/upgrades.md lists them.
    pub(crate) const LARGE_DATA: Self = Self(2);
    /// Register partitions, and the messages about them.
    pub(crate) const REGISTERS: Self = Self(3);
    /// Messages and formats for slow nodes and long outages. docs/upgrades.md lists them.
    pub(crate) const RESILIENCE: Self = Self(4);
    /// Messages and formats for large clusters and safe clocks. docs/upgrades.md lists them.
    pub(crate) const SCALE: Self = Self(5);
    /// The highest level that this build supports.
    pub(crate) const NEWEST: Self = Self::SCALE;
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
