//! How near a text is to what was probably meant.

/// How many insertions, deletions, substitutions and swaps of neighbours turn one text into the
/// other (optimal string alignment).
#[must_use]
pub fn distance(a: &str, b: &str) -> usize {
    strsim::osa_distance(a, b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distance_counts_swaps_as_one() {
        assert_eq!(distance("node.name", "node.name"), 0);
        assert_eq!(distance("node.naem", "node.name"), 1);
        assert_eq!(distance("", "abc"), 3);
        assert_eq!(distance("kitten", "sitting"), 3);
    }
}
