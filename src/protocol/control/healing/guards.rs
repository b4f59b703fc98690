//! The one function that decides whether healing takes its next step.
//!
//! The survivors cannot tell a dead member from one that is cut off. A single node can acknowledge
//! only writes at ONE, but two can form a sloppy quorum, so healing needs all other members.

use std::collections::BTreeSet;
use std::sync::Arc;

use coterie_base::{ColdSort as _, NodeName, SmallMap, SmallSet, Wall};

use crate::control::node_reports::NodeReport;
use crate::control::topology::situation::Situation;
use crate::control::wire::note::Policy;
use crate::defect::{Defects, SeededDefect};
use crate::model::majority;
use crate::ring::capacity::{Forecast, low_copy_receiver};
use crate::ring::{LIVE_MAX, Placement};

/// With fewer replicas, a dead member may hold the only copy of a quorum write.
const REPLICAS_MIN: u8 = 3;
/// A member that some node has heard within this time is not dead.
pub(super) const HEARD_MS: u64 = 3_000;

/// What the membership coordinator knows while a member is down.
pub struct Facts<'a> {
    pub policy: Policy,
    /// The cluster time, if it is known.
    pub time: Option<Wall>,
    /// The live placement versions, oldest first, and the one that is read.
    pub live: &'a [Arc<Placement>],
    pub reads: &'a Arc<Placement>,
    /// The member that has been silent for longest.
    pub dead: &'a NodeName,
    /// Its silence. For `judge`, the caller passes only the part that counts toward the delay.
    pub silent_ms: u64,
    pub is_out: bool,
    /// The other members of the live versions that are unreachable, or removed but not yet replaced.
    pub others_down: BTreeSet<&'a NodeName>,
    /// The most members since an operator last removed one or accepted the ring.
    pub baseline: usize,
    /// Fresh reports, of the members that have answered.
    pub reports: Option<SmallMap<&'a NodeName, &'a NodeReport>>,
    pub defects: Defects,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealingVerdict {
    Off,
    /// The delay has so many milliseconds left.
    Wait(u64),
    NeedsReports,
    Blocked(Guard),
    /// Drop the member from the next placement version.
    TakeOut,
    /// Some members are still copying its partitions.
    Copying,
    /// Remove and fence it.
    Remove,
}

/// Why healing does nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Guard {
    Hold,
    /// This member is down too, or cannot be reached by another, or has not reported.
    SecondMember(NodeName),
    /// This member still hears the dead one.
    Heard(NodeName),
    /// This member may need the dead one's data.
    Rebuilding(NodeName),
    /// The replication factor is below 3, or too few members would remain for it.
    Replicas(u8),
    Zone(String),
    /// The ring would have less than three quarters of this many members.
    Shrunk(usize),
    /// There are too many live versions for another.
    RingChange,
    WouldFill(Forecast),
    /// The copy has paused, because this member is short of space.
    Low(NodeName),
    /// This member has not reported its free space.
    UnknownSpace(NodeName),
}

/// Checks the local guards and the delay first. The reports are read only once the delay is over.
pub fn judge(facts: &Facts<'_>) -> HealingVerdict {
    let verdict = judge_locally(facts).and_then(|verdict| match (verdict, &facts.reports) {
        (HealingVerdict::NeedsReports, Some(reports)) => judge_reports(facts, reports),
        (verdict, _) => Ok(verdict),
    });
    verdict.unwrap_or_else(HealingVerdict::Blocked)
}

/// Whether the verdict depends on the reports of the other members.
pub(crate) fn needs_reports(facts: &Facts<'_>) -> bool {
    judge_locally(facts) == Ok(HealingVerdict::NeedsReports)
}

/// Whether the guards that need no report let the member's silence count toward the delay.
pub(crate) fn is_exposed(facts: &Facts<'_>) -> bool {
    judge_locally(facts).is_ok_and(|verdict| verdict != HealingVerdict::Off)
}

/// The guards that need no report.
fn judge_locally(facts: &Facts<'_>) -> Result<HealingVerdict, Guard> {
    let policy = facts.policy;
    if policy.after_ms == 0 {
        return Ok(HealingVerdict::Off);
    }
    // An unknown cluster time counts as zero, so it never ends a hold.
    if policy.hold_until > facts.time.unwrap_or_default() {
        return Err(Guard::Hold);
    }
    let ignores_others = facts.defects.has(SeededDefect::HealWithTwoDown);
    if let Some(&other) = facts.others_down.first().filter(|_| !ignores_others) {
        return Err(Guard::SecondMember(other.clone()));
    }
    check_ring(facts.live, facts.dead, facts.baseline)?;
    if facts.silent_ms < policy.after_ms {
        return Ok(HealingVerdict::Wait(policy.after_ms - facts.silent_ms));
    }
    Ok(HealingVerdict::NeedsReports)
}

fn judge_reports(
    facts: &Facts<'_>,
    reports: &SmallMap<&NodeName, &NodeReport>,
) -> Result<HealingVerdict, Guard> {
    let Facts { policy, dead, .. } = *facts;
    let newest = &facts.live[facts.live.len() - 1];
    let survivors = survivors(facts);
    let mut silences = check_survivors(facts, reports)?;
    // A majority of all members must have missed it for the whole delay. A member's count starts over when it restarts,
    // so the shortest ones must not decide.
    silences.cold_sort_by(|a, b| b.cmp(a));
    let agreed = silences.get(majority(survivors.len() + 1) - 1).copied().unwrap_or(0);
    if agreed < policy.after_ms {
        return Ok(HealingVerdict::Wait(policy.after_ms - agreed));
    }

    let disks = reports.iter().filter_map(|(name, it)| Some(((*name).clone(), it.disk?))).collect();
    if !facts.is_out {
        if let Some(&name) = survivors.iter().find(|name| reports[*name].disk.is_none()) {
            return Err(Guard::UnknownSpace(name.clone()));
        }
        let ring = Situation::new(facts.live.to_vec(), facts.reads.clone(), disks);
        let ring = Situation { defects: facts.defects, ..ring };
        let next = ring.without(std::slice::from_ref(dead));
        let overflow = ring.short_of_margin(next.as_ref().unwrap_or(newest)).into_iter().next();
        return overflow.map_or(Ok(HealingVerdict::TakeOut), |it| Err(Guard::WouldFill(it)));
    }
    // Fencing cannot be undone, so it waits until every survivor has copied its data to the new replicas.
    let has_copied = |name: &&NodeName| reports[*name].copied == Some(newest.tag);
    let is_copied = newest.member(dead).is_none() && survivors.iter().all(has_copied);
    if is_copied || facts.defects.has(SeededDefect::FenceBeforeCopy) {
        return Ok(HealingVerdict::Remove);
    }
    low_copy_receiver(facts.reads, newest, &disks)
        .map_or(Ok(HealingVerdict::Copying), |it| Err(Guard::Low(it.clone())))
}

fn survivors<'a>(facts: &Facts<'a>) -> SmallSet<&'a NodeName> {
    let members = facts.live.iter().flat_map(|version| &version.members).map(|it| &it.name);
    members.filter(|name| *name != facts.dead && !facts.others_down.contains(name)).collect()
}

/// The guards on what the other members report. Returns for how long each has not heard the dead one.
pub(crate) fn check_survivors(
    facts: &Facts<'_>,
    reports: &SmallMap<&NodeName, &NodeReport>,
) -> Result<Vec<u64>, Guard> {
    let Facts { policy, dead, .. } = *facts;
    let ignores_others = facts.defects.has(SeededDefect::HealWithTwoDown);
    let mut silences = Vec::new();
    for name in survivors(facts) {
        // A member without a report may be cut off together with the silent one, and form sloppy quorums with it.
        let report = reports.get(name).ok_or_else(|| Guard::SecondMember(name.clone()))?;
        if let Some(other) = report.silent.keys().find(|it| *it != dead && !ignores_others) {
            return Err(Guard::SecondMember(other.clone()));
        }
        let silence = report.silent.get(dead).filter(|ms| **ms >= HEARD_MS.min(policy.after_ms));
        silences.push(*silence.ok_or_else(|| Guard::Heard(name.clone()))?);
        if !report.is_in_sync {
            return Err(Guard::Rebuilding(name.clone()));
        }
    }
    Ok(silences)
}

/// The guards on the ring that would remain.
pub fn check_ring(live: &[Arc<Placement>], dead: &NodeName, baseline: usize) -> Result<(), Guard> {
    let newest = &live[live.len() - 1];
    let remaining = || newest.members.iter().filter(|member| member.name != *dead);
    let has_few_copies = live.iter().any(|version| version.replicas < REPLICAS_MIN);
    if has_few_copies || remaining().count() < newest.wanted.into() {
        return Err(Guard::Replicas(newest.wanted));
    }
    let members = live.iter().rev().flat_map(|version| &version.members);
    let zone = members.filter(|it| it.name == *dead).map(|it| &it.zone).next();
    if let Some(zone) =
        zone.filter(|zone| !zone.is_empty() && remaining().all(|it| it.zone != **zone))
    {
        return Err(Guard::Zone(zone.clone()));
    }
    if remaining().count() * 4 < baseline * 3 {
        return Err(Guard::Shrunk(baseline));
    }
    // Dropping the member takes one more version, unless the newest one already omits it.
    if live.len() == LIVE_MAX && newest.member(dead).is_some() {
        return Err(Guard::RingChange);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeMap;

    use super::*;
    use crate::control::tests::fixtures::name;
    use crate::ring::Member;
    use crate::ring::capacity::DiskUse;

    const DELAY_MS: u64 = 60_000;
    const GIB: u64 = 1 << 30;

    /// A ring whose last member has been dead for the delay.
    struct Case {
        live: Vec<Arc<Placement>>,
        dead: NodeName,
        reports: BTreeMap<NodeName, NodeReport>,
    }

    impl Case {
        /// It has a member for each letter of `zones`.
        fn new(zones: &str, replicas: u8) -> Self {
            let member = |(node, zone): (u128, char)| Member {
                name: name(node),
                zone: zone.into(),
                weight: 1,
            };
            let members: Vec<Member> = (1..).zip(zones.chars()).map(member).collect();
            let dead = name(members.len() as u128);
            let report = NodeReport {
                disk: Some(DiskUse {
                    data: 40 * GIB,
                    used: 40 * GIB,
                    free: 60 * GIB,
                    min_free: GIB,
                    file_system: None,
                }),
                is_in_sync: true,
                silent: [(dead.clone(), DELAY_MS)].into(),
                ..NodeReport::default()
            };
            let survivors = members.iter().filter(|it| it.name != dead);
            let reports = survivors.map(|it| (it.name.clone(), report.clone())).collect();
            Self {
                live: vec![Arc::new(Placement::bootstrap(members, replicas, 48))],
                dead,
                reports,
            }
        }

        fn with(mut self, node: u128, change: impl FnOnce(&mut NodeReport)) -> Self {
            change(self.reports.get_mut(&name(node)).unwrap());
            self
        }

        fn facts(&self) -> Facts<'_> {
            Facts {
                policy: Policy { after_ms: DELAY_MS, hold_until: Wall(0) },
                time: Some(Wall(1000)),
                live: &self.live,
                reads: &self.live[0],
                dead: &self.dead,
                silent_ms: DELAY_MS,
                is_out: self.live.len() > 1,
                others_down: BTreeSet::new(),
                baseline: self.live[0].members.len(),
                reports: Some(self.reports.iter().collect()),
                defects: Defects::default(),
            }
        }

        fn verdict(&self) -> HealingVerdict {
            judge(&self.facts())
        }
    }

    fn four() -> Case {
        Case::new("aaaa", 3)
    }

    #[test]
    fn a_majority_must_have_counted_the_whole_delay() {
        let silent =
            |ms| move |report: &mut NodeReport| report.silent.values_mut().for_each(|it| *it = ms);
        assert_eq!(four().verdict(), HealingVerdict::TakeOut);
        assert_eq!(
            judge(&Facts { silent_ms: 50_000, ..four().facts() }),
            HealingVerdict::Wait(10_000)
        );
        assert_eq!(four().with(2, silent(20_000)).verdict(), HealingVerdict::Wait(40_000));
        assert_eq!(
            Case::new("aaaaa", 3).with(2, silent(20_000)).verdict(),
            HealingVerdict::TakeOut
        );
        assert_eq!(
            four().with(2, silent(100)).verdict(),
            HealingVerdict::Blocked(Guard::Heard(name(2)))
        );
        assert_eq!(
            judge(&Facts { policy: Policy::default(), ..four().facts() }),
            HealingVerdict::Off
        );
    }

    #[test]
    fn every_other_member_must_answer_reach_all_and_be_in_sync() {
        let (second, blocked) = (name(2), HealingVerdict::Blocked(Guard::SecondMember(name(2))));
        assert_eq!(judge(&Facts { others_down: [&second].into(), ..four().facts() }), blocked);
        assert_eq!(four().with(3, |it| _ = it.silent.insert(name(2), 0)).verdict(), blocked);
        let mut case = four();
        case.reports.remove(&second);
        assert_eq!(case.verdict(), blocked);
        let rebuilding = four().with(3, |it| it.is_in_sync = false);
        assert_eq!(rebuilding.verdict(), HealingVerdict::Blocked(Guard::Rebuilding(name(3))));
    }

    #[test]
    fn the_ring_keeps_its_copies_its_zones_and_three_quarters_of_its_size() {
        assert_eq!(Case::new("aaa", 3).verdict(), HealingVerdict::Blocked(Guard::Replicas(3)));
        assert_eq!(Case::new("aaaa", 2).verdict(), HealingVerdict::Blocked(Guard::Replicas(2)));
        assert_eq!(
            Case::new("aabc", 3).verdict(),
            HealingVerdict::Blocked(Guard::Zone("c".into()))
        );
        assert_eq!(
            judge(&Facts { baseline: 5, ..four().facts() }),
            HealingVerdict::Blocked(Guard::Shrunk(5))
        );
    }

    #[test]
    fn a_hold_blocks_until_the_cluster_time_is_known_to_have_passed_it() {
        let verdict = |time| {
            let policy = Policy { after_ms: DELAY_MS, hold_until: Wall(500) };
            judge(&Facts { policy, time, ..four().facts() })
        };
        assert_eq!(
            [None, Some(Wall(499))].map(verdict),
            [(); 2].map(|()| HealingVerdict::Blocked(Guard::Hold))
        );
        assert_eq!(verdict(Some(Wall(500))), HealingVerdict::TakeOut);
    }

    #[test]
    fn the_member_is_removed_only_after_a_copy_that_fills_no_disk() {
        let free =
            |gib| move |report: &mut NodeReport| report.disk.as_mut().unwrap().free = gib * GIB;
        assert_matches!(
            four().with(1, free(20)).verdict(),
            HealingVerdict::Blocked(Guard::WouldFill(_))
        );
        let mut case = four();
        case.live.push(Arc::new(case.live[0].without(vec![name(4)]).unwrap()));
        let copied = Some(case.live[1].tag);
        let case = case.with(1, |it| it.copied = copied).with(2, |it| it.copied = copied);
        assert_eq!(case.verdict(), HealingVerdict::Copying);
        let case = case.with(1, free(1));
        assert_eq!(case.verdict(), HealingVerdict::Blocked(Guard::Low(name(1))));
        assert_eq!(case.with(3, |it| it.copied = copied).verdict(), HealingVerdict::Remove);
    }
}
