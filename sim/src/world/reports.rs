//! Between the disk and those who wait for it: reports of commits that come late.
//!
//! ```text
//!   group 1 durable ──▶ reads see it ──────────────▶ its workers are told
//!        group 2 durable ──▶ reads see it ───────────────────▶ its workers are told
//! ```
//!
//! A committer goes on with its next batch while its report of the last one waits for a busy worker. So what a
//! read returns may be newer than all that was reported. Reports come in order, one group at a time.

use bytes::Bytes;
use coterie_protocol::step::Space;

use super::state::World;
use crate::model::describe;
use crate::model::disk::{Applied, Pending};
use crate::model::event::Event;
use crate::model::node::Reports;
use crate::model::place::Place;
use crate::model::tally::FaultKind;
use crate::observer::violation::Check;

impl World {
    /// A group of commits is durable: its process hears of it now, or a little later.
    pub(crate) fn report_soon(&mut self, at: usize, group: &[Pending], applied: Vec<Applied>) {
        let late = self.lateness(at).unwrap_or(0);
        let Some(process) = &mut self.nodes[at].process else { return };
        let boot = process.number;
        let is_next = process.reports.are_told();
        let commits = group.iter().map(|commit| (commit.source, commit.refused));
        process.reports.waiting.push_back(commits.collect());
        process.reports.applied.extend(applied);
        if late == 0 && is_next {
            return self.reported(at, boot);
        }
        self.count(FaultKind::LateReport);
        self.schedule(late, Event::Reported { node: at, boot });
    }

    /// A process hears of the next group.
    pub(crate) fn reported(&mut self, at: usize, boot: u64) {
        let process = self.nodes[at].process.as_mut().filter(|process| process.number == boot);
        let Some(commits) = process.and_then(|it| it.reports.waiting.pop_front()) else { return };
        self.report(at, &commits);
        self.settle(at);
        let Some(process) = &mut self.nodes[at].process else { return };
        if process.reports.are_told() {
            let Reports { applied, has_new_trees, .. } = std::mem::take(&mut process.reports);
            self.check_remembered(at, &applied);
            if has_new_trees {
                self.check_all_trees(at);
            }
        } else {
            self.check_shown(at);
        }
    }

    /// No copy that is kept is older than what a read has shown.
    fn check_shown(&mut self, at: usize) {
        let Some(process) = &self.nodes[at].process else { return };
        let is_older = |(stored_key, shown): &(&Bytes, &Bytes)| {
            let Some(place) = Place::of(Space::Records, stored_key) else { return false };
            let worker = &process.workers[place.partition.worker(self.config.workers)];
            let copy = worker.remembered(&place.key).and_then(|copy| place.open(&copy));
            let shown = place.open(shown);
            // One that has only forgotten what it has seen is newer.
            copy.zip(shown).is_some_and(|(copy, shown)| {
                copy.siblings() != shown.siblings() && shown.contains(&copy)
            })
        };
        let older = process.reports.shown.iter().find(is_older);
        let Some(place) = older.and_then(|(key, _)| Place::of(Space::Records, key)) else { return };
        let name = describe::key(&place.key);
        let what = format!("node-{at} caches an older {name} than a read has returned");
        self.observer.violate(Check::D4, self.time, what);
    }
}
