//! Changes of the ring, as an oracle conducts them.
//!
//! Where no control core runs, the world itself is the membership coordinator: it makes the next version, hears what
//! the workers tell of their progress, and tells each process, sooner or later, which versions are live,
//! which to read, and which everyone has acknowledged. What a node has told is durable at once: what a
//! kill between the two would do is the control core's to survive. There are no rivals.
//!
//! It keeps the rules that the control core keeps: at most one change at a time, save the removal of a
//! member that died in the midst of one; the oldest version retires when every member of every live
//! version reads a newer one.

use std::sync::Arc;

use coterie_base::{Boot, InsertAll as _};
use coterie_protocol::ring::{LIVE_MAX, Placement, RingProgress, View};
use coterie_protocol::wire::{FeatureLevel, PlacementTag};
use rand::RngExt;

use super::state::World;
use crate::model::event::{Event, News};
use crate::model::ring::Move;

/// The longest that news of a change takes to a process, in microseconds of the nodes' time.
const NEWS: u64 = 400_000;

impl World {
    /// Someone asks for a change. Refused while another is under way, and where N cannot be met.
    pub(crate) fn move_ring(&mut self, what: Move) {
        if self.config.control {
            return self.admin_command(what);
        }
        let name = what.node().map(|at| self.nodes[at].name.clone());
        let newest = self.ring.live[self.ring.live.len() - 1].clone();
        let room = match what {
            Move::Remove(_) => self.ring.live.len() < LIVE_MAX && self.ring.removed.is_empty(),
            Move::Join(_)
            | Move::Leave(_)
            | Move::Reweigh(..)
            | Move::Rezone(..)
            | Move::Resize(_) => self.ring.is_still(),
        };
        if !room || name.as_ref().is_some_and(|name| self.ring.left.contains(name)) {
            return;
        }
        let Ok(next) = newest.next(&what.change(name.clone())) else { return };
        self.trace.say(self.time, what.node(), || format!("{what:?}: {:?}", next.tag));
        if let (Move::Remove(at), Some(name)) = (what, &name) {
            self.ring.removed.insert(name.clone());
            self.ring.dead.insert(at);
            self.observer.node_gone(at);
            self.ring.fenced.insert(self.nodes[at].id);
            self.observer.disk_lost(at);
            self.kill(at);
        }
        if matches!(what, Move::Leave(_) | Move::Remove(_)) {
            self.ring.left.extend(name);
        }
        self.count(what.kind());
        self.add_version(next);
    }

    /// Makes a successor of the newest version live.
    pub(crate) fn add_version(&mut self, next: Placement) {
        self.ring.live.push(Arc::new(next));
        self.observer.set_live(self.ring.live());
        self.ring_moved();
    }

    /// The workers of a node have told how far they have come.
    pub(crate) fn ring_progress(&mut self, at: usize, progress: RingProgress) {
        let Some(told) = self.ring.told.get_mut(at).filter(|_| !self.config.control) else {
            return;
        };
        told.acked = told.acked.max(progress.acked.number);
        told.synced = told.synced.max(progress.synced.number);
        told.reads_ended = told.reads_ended.max(progress.reads_ended.number);
        self.ring_moved();
    }

    /// Retires what can be, and sees to it that processes hear of what is new.
    fn ring_moved(&mut self) {
        let names = &self.names;
        while self.ring.live.len() > 1
            && self.ring.least(names, |told| told.reads_ended) >= self.ring.live[1].tag.number
        {
            let retired = self.ring.live.remove(0);
            let newest = &self.ring.live[self.ring.live.len() - 1];
            let left = retired.members.iter().filter(|it| newest.member(&it.name).is_none());
            for at in left.filter_map(|member| names.get(&member.name)) {
                self.observer.node_gone(*at);
            }
        }
        self.observer.set_live(self.ring.live());
        let newest = self.ring.live[self.ring.live.len() - 1].tag.number;
        let (reads, acked) = self.reached();
        let news = (self.ring.live[0].tag.number, reads.number, acked.number, newest);
        if std::mem::replace(&mut self.ring.news, news) == news {
            return;
        }
        self.trace.say(self.time, None, || {
            format!(
                "the ring: oldest {}, read {}, acked {}, newest {newest}",
                news.0, news.1, news.2
            )
        });
        for at in 0..self.config.nodes {
            let Some(process) = &self.nodes[at].process else { continue };
            let boot = process.number;
            let after = self.rng.random_range(0..NEWS) / self.config.pace;
            self.schedule(after, Event::News { node: at, boot, news: News::View });
        }
    }

    /// The versions of which W replicas each have to hold a write whose coordinator's newest was this one:
    /// that one, and those before it that someone may still read. (A coordinator that had not heard of a
    /// later one had not acknowledged it either, when it answered.)
    pub(crate) fn versions_to_hold(&self, newest: u32) -> Vec<Arc<Placement>> {
        let live = self.observer.live().iter().map(|version| version.tag.number);
        let older = live.filter(|number| *number < newest);
        older
            .filter_map(|number| self.observer.version(number))
            .chain(self.observer.version(newest))
            .collect()
    }

    /// The version to read, and the one that all have acknowledged.
    fn reached(&self) -> (PlacementTag, PlacementTag) {
        let synced = self.ring.least(&self.names, |told| told.synced);
        let acked = self.ring.least(&self.names, |told| told.acked);
        (self.ring.newest_to(synced), self.ring.newest_to(acked))
    }

    /// What a process is told of the cluster now.
    pub(crate) fn oracle_view(&self, at: usize, cluster: coterie_base::ClusterId) -> Arc<View> {
        let node = &self.nodes[at];
        let present = self.nodes[..self.config.nodes].iter();
        let present = present.filter(|node| !self.ring.removed.contains(&node.name));
        let ids = present.map(|node| (node.name.clone(), node.id)).insert_all();
        let boot = node.process.as_ref().map_or(Boot(0), |process| process.boot);
        let (reads, acked) = self.reached();
        let first = self.ring.live[0].clone();
        let view = View::new(node.id, node.name.clone(), boot, cluster, first, ids);
        let view = view.with_live(&self.ring.live, reads, Some(acked));
        let (fenced, removed) = (self.ring.fenced.clone(), self.ring.removed.clone());
        let level = self.level_limit(at).unwrap_or(FeatureLevel::NEWEST);
        Arc::new(view.fencing(fenced).removing(removed).at_feature_level(level))
    }

    /// The feature level at which a node is held.
    pub(crate) fn level_limit(&self, at: usize) -> Option<FeatureLevel> {
        self.config.level_limit.filter(|_| !self.upgraded.contains(&at))
    }
}
