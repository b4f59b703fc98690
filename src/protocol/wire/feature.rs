//! The cluster feature level. One level gates all new peer messages and formats of a release.

use std::fmt;

/// A set of formats that every member of a cluster can read. A cluster's level never falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The level of the previous release, and the lowest at which this build serves.
    pub const OLDEST: Self = Self(8);
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self(9);
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_the_formats_of_every_level() {
        let (_, section) =
            include_str!("../../../docs/upgrades.md").split_once("## Formats\n").unwrap();
        let first_cells = section.lines().filter_map(|line| line.split('|').nth(1));
        let levels: Vec<u16> = first_cells.filter_map(|cell| cell.trim().parse().ok()).collect();
        assert_eq!(levels, (0..=FeatureLevel::NEWEST.0).collect::<Vec<_>>());
    }
}
