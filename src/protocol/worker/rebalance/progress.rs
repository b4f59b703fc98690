//! Tracks which placement versions the work in flight takes into account.
//!
//! Every view raises the view epoch. A request carries the epoch of its route, and a call the epoch
//! in which it started. Nothing is counted while the placement is stable.

use crate::ring::{RingProgress, View};
use crate::wire::PlacementTag;
use crate::worker::interface::WorkerEffect;
use crate::worker::services::Env;

/// This worker's progress through a ring change.
#[derive(Debug, Default)]
pub struct ProgressTracker {
    /// The live versions, oldest first, each with the first view epoch that included it.
    since: Vec<(PlacementTag, u64)>,
    reported: Option<RingProgress>,
}

impl ProgressTracker {
    pub fn on_view(&mut self, live: impl Iterator<Item = PlacementTag>, epoch: u64) {
        let known = |tag| self.since.iter().copied().find(|(known, _)| *known == tag);
        self.since = live.map(|tag| known(tag).unwrap_or((tag, epoch))).collect();
    }

    pub fn reported_acked(&self) -> Option<PlacementTag> {
        self.reported.map(|reported| reported.acked)
    }

    /// The newest version that all work started in `epochs` takes into account, and the number of
    /// operations that started before the newest live version.
    pub fn acked(&self, epochs: impl Iterator<Item = u64>) -> (PlacementTag, u64) {
        let (newest, newest_since) = self.since.last().copied().unwrap_or_default();
        if self.reported_acked() == Some(newest) {
            return (newest, 0);
        }
        let (oldest, count) = epochs
            .filter(|epoch| *epoch < newest_since)
            .fold((u64::MAX, 0), |(oldest, count), epoch| (oldest.min(epoch), count + 1));
        let known = self.since.iter().take_while(|(_, since)| *since <= oldest).last();
        (known.or(self.since.first()).map_or_default(|(tag, _)| *tag), count)
    }

    /// The oldest version that is still read, and the number of reads of superseded versions.
    pub fn reads_ended(
        &self,
        view: &View,
        reads: impl Iterator<Item = PlacementTag>,
    ) -> (PlacementTag, u64) {
        let current = view.reads().tag();
        if self.reported.is_some_and(|reported| reported.reads_ended == current) {
            return (current, 0);
        }
        let superseded = reads.filter(|tag| *tag != current);
        superseded.fold((current, 0), |(oldest, count), tag| {
            (if tag.number <= oldest.number { tag } else { oldest }, count + 1)
        })
    }

    /// Reports `progress` to the control core if it has changed.
    pub fn report(&mut self, progress: RingProgress, env: &mut Env) {
        if self.reported.replace(progress) != Some(progress) {
            env.emit(WorkerEffect::Progress(progress));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::worker::services::Context;

    #[test]
    fn a_version_is_acknowledged_once_all_earlier_work_has_ended() {
        let tags = [1, 2, 3].map(|number| PlacementTag { number, hash: 0 });
        let mut tracker = ProgressTracker::default();
        for (live, epoch) in [(1, 1), (2, 2), (2, 3), (3, 4)] {
            tracker.on_view(tags.into_iter().take(live), epoch);
        }
        assert_eq!(tracker.acked([1, 3, 4].into_iter()), (tags[0], 2));
        assert_eq!(tracker.acked([2, 4].into_iter()), (tags[1], 1));
        assert_eq!(tracker.acked([4].into_iter()), (tags[2], 0));
    }

    #[test]
    fn unchanged_progress_is_reported_once() {
        let (mut tracker, mut cx) = (ProgressTracker::default(), Context::for_test(1));
        tracker.report(RingProgress::default(), &mut cx.env);
        tracker.report(RingProgress::default(), &mut cx.env);
        assert_matches!(cx.env.take_effects()[..], [WorkerEffect::Progress(_)]);
    }
}
