//! What the control cores tell their workers of the ring, held against what must be true of it everywhere.

use std::sync::Arc;

use coterie_base::SmallSet;
use coterie_protocol::ring::{Placement, View};

use super::state::{Far, Furthest, World};
use crate::model::tally::FaultKind;
use crate::observer::violation::Check;

fn far(view: &View) -> Far {
    (view.oldest().tag(), view.reads().tag(), view.newest().tag())
}

impl World {
    /// A node's workers are told of the cluster: what is read by one is never overruled by another.
    pub(crate) fn view_seen(&mut self, at: usize, view: &View) {
        self.judge_bootstrap(at);
        let tag = view.reads().tag();
        if !self.views.read.contains_key(&tag.number) {
            self.check_transfers(view.reads());
        }
        let first = *self.views.read.entry(tag.number).or_insert(tag);
        if first != tag {
            let what = format!("node-{at} reads {tag:?}, but another node has read {first:?}");
            self.observer.violate(Check::M, self.time, what);
        }
        self.judge_retired(at, view);
        let live = view.live().iter().map(|version| (at, version.tag()));
        self.views.taken.extend(live);
        self.judge_acked(at, view);
        for version in view.live() {
            if self.observer.note_version(&version.placement) {
                self.count(FaultKind::Rival);
            }
            let name = &self.nodes[at].name;
            if version.placement.parent == 0 && version.tag() != self.observer.bootstrapped().tag {
                let what =
                    format!("{name} has a different first placement than the initial members");
                self.observer.violate(Check::M, self.time, what);
            }
        }
        let before = self.observer.live().to_vec();
        let live = self.furthest_view(at, view);
        if before.iter().map(|v| v.tag).ne(live.iter().map(|v| v.tag)) {
            self.count_members(&before[before.len() - 1], &live[live.len() - 1]);
            self.observer.set_live(&live);
            self.note_leavers();
            for node in 0..self.config.nodes {
                let is_member = self.observer.is_member(&self.nodes[node].name);
                self.observer.set_gone(node, !is_member);
            }
        }
    }

    /// A cluster that is bootstrapped again has the same settings and placement, but other node IDs.
    fn judge_bootstrap(&mut self, at: usize) {
        let Some(control) = self.nodes[at].control().filter(|it| it.membership_changes() == 0)
        else {
            return;
        };
        let members = self.observer.bootstrapped().members.iter();
        let ids: Vec<_> = members.filter_map(|it| control.admitted_id(&it.name)).collect();
        if *self.views.initial_ids.get_or_insert_with(|| ids.clone()) != ids {
            let what = format!("node-{at} serves a second cluster");
            self.observer.violate(Check::SecondCluster, self.time, what);
        }
    }

    /// What every member is said to have acknowledged, each has taken for live, or one that came later: a rival of the same number is another.
    fn judge_acked(&mut self, at: usize, view: &View) {
        let Some(acked) = view.all_acked.filter(|tag| *tag != view.oldest().tag()) else { return };
        let has_taken = |other: usize| {
            let mut taken = self.views.taken.iter();
            taken.any(|&(node, tag)| node == other && (tag == acked || tag.number > acked.number))
        };
        let has_not = |other: &usize| {
            let name = &self.nodes[*other].name;
            let is_asked = view.members().contains(name) && !view.is_removed(name);
            // Another node ID may have spoken for the name.
            is_asked && !self.observer.is_lost(*other) && !has_taken(*other)
        };
        if let Some(other) = (0..self.config.nodes).find(has_not) {
            let what = format!(
                "node-{at} reports that all members acknowledged {acked:?}, but node-{other} \
                 never saw it"
            );
            self.observer.violate(Check::M, self.time, what);
        }
    }

    /// A version retires only once every member of the next one has said, durably, that it reads that: nobody may still read an older
    /// one.
    fn judge_retired(&mut self, at: usize, view: &View) {
        let oldest = &view.oldest().placement;
        let reads_older = |other: &usize| {
            let node = &self.nodes[*other];
            let reads = node.process.as_ref().and_then(|process| process.view.as_ref());
            let reads = reads.map(|view| view.reads().tag().number);
            // Another node ID may have spoken for the name.
            let has_spoken = oldest.member(&node.name).is_some()
                && view.ids.get(&node.name).is_none_or(|id| *id == node.id)
                && !view.is_removed(&node.name)
                && !self.observer.is_lost(*other);
            *other != at && has_spoken && reads.is_some_and(|number| number < oldest.tag.number)
        };
        if let Some(other) = (0..self.config.nodes).find(reads_older) {
            let number = oldest.tag.number;
            let what = format!(
                "node-{other} reads a version older than {number}, the oldest on node-{at}"
            );
            self.observer.violate(Check::M, self.time, what);
        }
    }

    /// The live versions, as who has come furthest has seen them.
    fn furthest_view(&mut self, at: usize, new: &View) -> Vec<Arc<Placement>> {
        let live = || new.live().iter().map(|version| version.placement.clone()).collect();
        let seen = || Furthest { far: far(new), live: live(), nodes: SmallSet::new() };
        let furthest = self.views.furthest.get_or_insert_with(seen);
        let mut reached = far(new);
        // A restart can make a node read an older version again. That must not hide the versions that follow.
        if new.live().iter().any(|version| version.tag() == furthest.far.1) {
            reached.1 = reached.1.max(furthest.far.1);
        }
        if reached > furthest.far {
            *furthest = Furthest { far: reached, ..seen() };
        }
        if reached == furthest.far {
            furthest.nodes.insert(at);
        }
        furthest.live.clone()
    }

    /// A disk is lost or rolled back: what it alone knew of the ring was never heard of.
    pub(crate) fn view_lost(&mut self, at: usize) {
        let Some(furthest) = &mut self.views.furthest else { return };
        if furthest.nodes.remove(&at) && furthest.nodes.is_empty() {
            self.views.furthest = None;
            let views = self.nodes.iter().enumerate().filter(|(other, _)| *other != at);
            let views = views
                .filter_map(|(other, node)| Some((other, node.process.as_ref()?.view.clone()?)));
            let views: Vec<(usize, Arc<View>)> = views.collect();
            views.iter().for_each(|(other, view)| self.view_seen(*other, view));
        }
    }

    /// Members that come by themselves are counted when a version first names them.
    fn count_members(&mut self, before: &Placement, after: &Placement) {
        if !self.config.auto_join || after.tag.number <= before.tag.number {
            return;
        }
        let joined = after.members.iter().filter(|member| before.member(&member.name).is_none());
        (0..joined.count()).for_each(|_| self.count(FaultKind::Join));
    }
}
