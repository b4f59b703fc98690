//! Decides how complete a partition is, and which of its copies to merge.
//!
//! Merging is harmless unless a copy holds *ghosts*: writes that a record superseded before tombstone
//! GC removed it. A copy may have some if it missed a GC round, or if damage exposes older versions
//! of its records. Replicas remember the ghosts of their last few rounds. If that reaches back far
//! enough, the merge drops exactly those. Otherwise there is a choice between reviving deleted keys
//! and losing the copy's writes, and the copy is left out only if better ones cover for it.

use coterie_base::{NodeName, RoundNumber, SmallSet};
use coterie_protocol::model::majority;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    /// A majority of the replicas have complete copies.
    Majority,
    /// There are fewer, or only incomplete ones. Writes and deletes may be missing.
    Minority,
    /// There is no copy, though there may be hints.
    Missing,
}

/// What one stream of one source has of a partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts<'a> {
    /// The member whose copy this is, unless the copy was being rebuilt.
    pub(super) member: Option<&'a NodeName>,
    /// It has records that are not hints, or it is a replica's quarantined copy.
    pub(super) has_records: bool,
    /// Single records were being rebuilt.
    pub(super) lacks_records: bool,
    pub(super) is_damaged: bool,
    /// It missed the GC rounds after this one.
    pub(super) missed_after: Option<RoundNumber>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// Merge it. It counts toward a majority.
    Complete,
    /// Merge it.
    Incomplete,
    /// Merge it, although it may revive deleted keys.
    Doubtful,
    /// Leave it out, because it may revive deleted keys.
    Skipped,
}

/// Judges the copies of a partition, given its `replicas` in each placement version. The ghosts of
/// all rounds after `ghosts_known_after` are known.
pub(super) fn judge(
    copies: &[Facts],
    replicas: &[Vec<&NodeName>],
    ghosts_known_after: RoundNumber,
) -> (Coverage, Vec<Use>) {
    let is_replica = |copy: &Facts| {
        copy.member.is_some_and(|member| replicas.iter().any(|names| names.contains(&member)))
    };
    let is_complete = |copy: &Facts| {
        is_replica(copy) && !copy.is_damaged && !copy.lacks_records && copy.missed_after.is_none()
    };
    let complete: SmallSet<&NodeName> =
        copies.iter().filter(|copy| is_complete(copy)).filter_map(|copy| copy.member).collect();
    let has_majority = !replicas.is_empty()
        && replicas.iter().all(|names| {
            names.iter().filter(|name| complete.contains(**name)).count() >= majority(names.len())
        });
    let usage = |copy: &Facts| {
        // The round after which the copy may hold ghosts. Damage can expose a version of any age.
        let suspect_after = if copy.is_damaged { Some(RoundNumber(0)) } else { copy.missed_after };
        if is_complete(copy) {
            Use::Complete
        } else if suspect_after.is_none_or(|after| after >= ghosts_known_after) {
            Use::Incomplete
        // Repair has long since spread the writes of an old copy, but not those of a damaged one.
        } else if has_majority || (copy.missed_after.is_some() && !complete.is_empty()) {
            Use::Skipped
        } else {
            Use::Doubtful
        }
    };
    let coverage = if has_majority {
        Coverage::Majority
    } else if copies.iter().any(|copy| is_replica(copy) || copy.has_records) {
        Coverage::Minority
    } else {
        Coverage::Missing
    };
    (coverage, copies.iter().map(usage).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::Coverage::{Majority, Minority, Missing};
    use super::Use::{Complete, Doubtful, Incomplete, Skipped};
    use super::*;

    static NAMES: LazyLock<[NodeName; 4]> =
        LazyLock::new(|| ["a", "b", "c", "d"].map(|name| NodeName::new(name).unwrap()));

    fn copy(member: usize) -> Facts<'static> {
        Facts { member: Some(&NAMES[member]), ..Facts::default() }
    }

    /// Judges a partition whose replicas are members 0 to 2, with the ghosts known after round 5.
    fn judged(copies: &[Facts]) -> (Coverage, Vec<Use>) {
        judge(copies, &[NAMES[..3].iter().collect()], RoundNumber(5))
    }

    #[test]
    fn only_complete_copies_of_distinct_replicas_make_a_majority() {
        assert_eq!(judged(&[copy(0), copy(2)]), (Majority, vec![Complete, Complete]));
        assert_eq!(judged(&[copy(0), copy(0)]).0, Minority);
        assert_eq!(judged(&[copy(0), copy(3)]), (Minority, vec![Complete, Incomplete]));
        assert_eq!(judged(&[copy(0), Facts { lacks_records: true, ..copy(1) }]).0, Minority);
        assert_eq!(judged(&[copy(3)]).0, Missing);
        assert_eq!(judged(&[Facts { has_records: true, ..Facts::default() }]).0, Minority);
    }

    #[test]
    fn a_majority_is_needed_in_every_placement_version() {
        let versions = [NAMES[..3].iter().collect(), NAMES[1..].iter().collect()];
        assert_eq!(judge(&[copy(0), copy(1)], &versions, RoundNumber(0)).0, Minority);
        assert_eq!(judge(&[copy(1), copy(2)], &versions, RoundNumber(0)).0, Majority);
        assert_eq!(judge(&[copy(1), copy(2)], &[], RoundNumber(0)).0, Missing);
    }

    #[test]
    fn a_copy_with_unknown_ghosts_is_skipped_only_if_others_cover_for_it() {
        let late = |after| Facts { missed_after: Some(RoundNumber(after)), ..copy(1) };
        assert_eq!(judged(&[copy(0), late(5)]), (Minority, vec![Complete, Incomplete]));
        assert_eq!(judged(&[copy(0), late(4)]), (Minority, vec![Complete, Skipped]));
        assert_eq!(judged(&[late(4)]), (Minority, vec![Doubtful]));
        let damaged = Facts { is_damaged: true, ..copy(1) };
        assert_eq!(judged(&[copy(0), damaged.clone()]), (Minority, vec![Complete, Doubtful]));
        assert_eq!(judged(&[copy(0), copy(2), damaged]).1, [Complete, Complete, Skipped]);
    }
}
