//! Decides which hints a backup waits for.
//!
//! A write that a sloppy quorum acknowledged may be on only one replica, and a quorum scan can miss
//! it until its hint is delivered. The backup therefore waits for the hints that existed when it
//! began. It does not wait for newer hints, or for hints whose target is down.
//!
//! A scan reads a majority of the replicas, all of which are up. It misses a write only if each of them lacks it,
//! so hints for fewer nodes than that, or for nodes that are down, hide nothing.

use coterie_base::text::count;
use coterie_base::{SmallMap, SmallSet};
use coterie_proto::{ClusterView, HintsResponse, NodeView, TargetHints};
use coterie_protocol::model::majority;

use super::flaws::LACKS_HINTS;

/// Tracks the hints that existed when a backup began.
#[derive(Debug)]
pub struct HintWait {
    /// By the fastest clock in the cluster.
    began_ms: u64,
    /// A majority of the replicas of a partition.
    quorum: usize,
    /// For each node that has counted all its hints: the targets that it still has old hints for.
    targets: SmallMap<String, SmallSet<String>>,
}

/// The old hints that one view of the cluster shows.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Pending {
    /// Hints whose target is up.
    pub deliverable: u64,
    /// Hints whose target is down.
    blocked: u64,
    /// Nodes that did not respond.
    down: Vec<String>,
    /// Whether so many nodes await hints that a quorum read can miss an acknowledged write.
    pub hides_writes: bool,
}

impl HintWait {
    /// Starts from the first view, which was collected at `now_ms` by the local clock.
    pub fn new(view: &ClusterView, replicas: usize, now_ms: u64) -> Self {
        let clocks = view.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.wall_ms));
        let began_ms = clocks.filter(|&wall_ms| wall_ms > 0).max().unwrap_or(now_ms);
        Self { began_ms, quorum: majority(replicas), targets: SmallMap::new() }
    }

    /// Returns what is still pending according to `view`.
    pub fn observe(&mut self, view: &ClusterView) -> Pending {
        let is_down = |name: &str| view.ring_member(name).is_some_and(|it| hints_of(it).is_none());
        let (mut pending, mut behind, mut has_uncounted) =
            (Pending::default(), SmallSet::new(), false);
        for node in &view.nodes {
            let name = &node.member().name;
            let Some(hints) = hints_of(node) else {
                pending.down.extend(node.member().home.then(|| name.clone()));
                continue;
            };
            // A new hint can hold an old sibling, and then looks old. So a target that has once had no old hints is
            // not awaited again. A damaged hint is not awaited either.
            let earlier = self.targets.get(name);
            let is_old = |held: &&TargetHints| {
                held.hints > held.damaged
                    && held.oldest_write_ms <= self.began_ms
                    && earlier.is_none_or(|targets| targets.contains(&held.target))
            };
            let old: Vec<&TargetHints> = hints.targets.iter().filter(is_old).collect();
            for held in &old {
                if is_down(&held.target) {
                    pending.blocked += held.hints;
                } else {
                    pending.deliverable += held.hints;
                    behind.insert(held.target.clone());
                }
            }
            if hints.complete {
                let targets = old.iter().map(|held| held.target.clone()).collect();
                self.targets.insert(name.clone(), targets);
            } else {
                // The hints that were not counted in time may be old and deliverable.
                let stored = node.status().and_then(|status| status.counters.as_ref());
                let counted: u64 = hints.targets.iter().map(|held| held.hints).sum();
                let stored = stored.map_or(0, |counters| counters.hints_held);
                pending.deliverable += stored.saturating_sub(counted).max(1);
                has_uncounted = true;
            }
        }
        // All uncounted hints together stand for one more target that is behind.
        pending.hides_writes = behind.len() + usize::from(has_uncounted) >= self.quorum;
        pending
    }
}

impl Pending {
    /// The warning for a backup that proceeds now, if it needs one.
    pub fn warning(&self) -> Option<String> {
        let kept = "the backup has every write that a majority of replicas stored";
        if self.hides_writes {
            return Some(format!("{}; {kept}, but {LACKS_HINTS}", undelivered(self.deliverable)));
        }
        self.causes().map(|causes| format!("{causes}; {kept}"))
    }

    /// Why some replicas may lack an acknowledged write, if they may.
    pub fn causes(&self) -> Option<String> {
        let mut causes = Vec::new();
        if !self.down.is_empty() {
            causes.push(format!("{} did not respond", self.down.join(", ")));
        }
        let hints = self.deliverable + self.blocked;
        causes.extend((hints > 0).then(|| undelivered(hints)));
        (!causes.is_empty()).then(|| causes.join(" and "))
    }
}

fn undelivered(hints: u64) -> String {
    format!("{} {} not delivered", count(hints, "hint"), if hints == 1 { "was" } else { "were" })
}

fn hints_of(node: &NodeView) -> Option<&HintsResponse> {
    node.report.as_ref()?.hints.as_ref()
}

#[cfg(test)]
mod tests {
    use coterie_proto::{MemberStatus, NodeReport};

    use super::*;

    const BEGAN_MS: u64 = 1_000;

    /// Node `a` stores `hints` for node `b`.
    fn view(hints: u64, oldest_write_ms: u64, b_is_up: bool) -> ClusterView {
        let node = |name: &str, targets: Option<Vec<TargetHints>>| NodeView {
            member: Some(MemberStatus { name: name.to_owned(), home: true, ..Default::default() }),
            report: targets.map(|targets| NodeReport {
                hints: Some(HintsResponse { targets, complete: true, ..Default::default() }),
                wall_ms: BEGAN_MS,
                ..Default::default()
            }),
            ..Default::default()
        };
        let held = TargetHints { target: "b".into(), hints, oldest_write_ms, ..Default::default() };
        let targets = if hints == 0 { vec![] } else { vec![held] };
        let nodes = vec![node("a", Some(targets)), node("b", b_is_up.then(Vec::new))];
        ClusterView { nodes, ..Default::default() }
    }

    fn observe(views: &[ClusterView]) -> Vec<Pending> {
        let mut wait = HintWait::new(&views[0], 3, 0);
        views.iter().map(|view| wait.observe(view)).collect()
    }

    #[test]
    fn old_hints_are_awaited_and_hints_from_continuing_load_are_not() {
        let seen = observe(&[view(9, 500, true), view(4, 900, true), view(7, 1_001, true)]);
        assert_eq!(seen.iter().map(|it| it.deliverable).collect::<Vec<_>>(), [9, 4, 0]);
        assert!(seen[1].warning().unwrap().starts_with("4 hints were not delivered; "));
        assert_eq!(seen[2].warning(), None);
    }

    #[test]
    fn a_new_hint_with_an_old_sibling_is_not_awaited() {
        assert_eq!(observe(&[view(0, 0, true), view(3, 500, true)])[1], Pending::default());
    }

    #[test]
    fn hints_for_a_node_that_is_down_are_awaited_only_once_it_is_back() {
        let seen = observe(&[view(9, 500, false), view(9, 500, true)]);
        assert_eq!((seen[0].deliverable, seen[1].deliverable), (0, 9));
        let warning = seen[0].warning().unwrap();
        assert!(warning.starts_with("b did not respond and 9 hints were not"), "{warning}");
    }

    #[test]
    fn only_hints_for_a_majority_of_live_replicas_make_a_backup_incomplete() {
        for (b_is_up, targets, hides_writes) in
            [(true, &["b"][..], false), (false, &["b", "c"], false), (true, &["b", "c"], true)]
        {
            let mut view = view(9, 500, b_is_up);
            let hints = view.nodes[0].report.as_mut().unwrap().hints.as_mut().unwrap();
            let held = hints.targets[0].clone();
            let of = |target: &&str| TargetHints { target: (*target).into(), ..held.clone() };
            hints.targets = targets.iter().map(of).collect();
            let warning = observe(&[view])[0].warning().unwrap();
            assert_eq!(warning.ends_with(LACKS_HINTS), hides_writes, "{warning}");
        }
    }

    #[test]
    fn a_count_that_timed_out_does_not_pass_for_none() {
        let mut slow = view(0, 0, true);
        slow.nodes[0].report.as_mut().unwrap().hints.as_mut().unwrap().complete = false;
        let seen = observe(&[slow, view(5, 500, true)]);
        assert_eq!((seen[0].deliverable, seen[1].deliverable), (1, 5));
    }
}
