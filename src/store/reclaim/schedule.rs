//! Decides when reclaiming is worth its cost.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fjall::{AbstractTree as _, Keyspace};

use super::active_journal;
use super::activity::Load;
use super::garbage::{self, Scope};
use super::pass::Pass;
use super::values::{self, ValuesPass};
use crate::compaction::{BOTTOM, Levels};
use crate::layout;
use crate::trees::{Halt, Trees};

/// Under load, ordinary compaction removes most garbage. A pass then rewrites about two bytes for each
/// that it frees.
const BUSY: Policy = Policy { one_in: 3, bytes_min: 64 << 20, rest_factor: 100 };
/// Otherwise it rewrites about five, which also frees what a fourth node takes over from three.
const QUIET: Policy = Policy { one_in: 6, bytes_min: 256 << 10, rest_factor: 20 };
/// On a full disk, almost any cost is better than refusing values.
const FULL: Policy = Policy { one_in: 64, bytes_min: 256 << 10, rest_factor: 10 };
/// A pass on a full disk must begin before the tombstones have used up the free space.
const FULL_BYTES_MAX: u64 = 256 << 20;
/// What the engine keeps of sealed journals under load.
const SEALED_JOURNALS_BYTES: u64 = 256 << 20;
/// The least time between two estimates of a keyspace.
const REST_MIN: Duration = Duration::from_secs(2);
/// The pause after a pass that failed. It doubles each time, unless the disk is full.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(600);
const WARN_EVERY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Policy {
    /// A pass needs one byte in this many to be garbage,
    one_in: u64,
    /// and at least this many.
    bytes_min: u64,
    /// The pause after an estimate, as a multiple of its duration.
    rest_factor: u32,
}

#[derive(Default)]
pub struct Schedule {
    policy: Option<Policy>,
    keyspaces: [ReclaimProgress; 4],
}

#[derive(Default)]
struct ReclaimProgress {
    rest_until: Option<Instant>,
    backoff: Duration,
    /// The table list, the newest write and the threshold at which a pass was last found not to pay.
    settled: Option<(u64, Option<u64>, u64)>,
    unreclaimable: u64,
    warned: Option<Instant>,
}

impl Schedule {
    /// Does whatever is due.
    pub fn step(&mut self, trees: &Arc<Trees>, load: Load) {
        let disk = trees.disk.read(trees.usage());
        let headroom = disk.free.saturating_sub(disk.min_free);
        let policy = match load {
            _ if headroom == 0 => FULL,
            Load::Quiet => QUIET,
            Load::Busy => BUSY,
        };
        // A policy that tolerates less garbage applies at once, without the pauses that the previous one has set.
        if self.policy.replace(policy).is_some_and(|before| before.one_in < policy.one_in) {
            self.keyspaces
                .iter_mut()
                .for_each(|it| (it.rest_until, it.backoff) = Default::default());
        }
        // Journals first: they free space without needing much.
        if policy == FULL
            && let Err(reason) = active_journal::seal_if_it_pays(trees, disk)
        {
            tracing::debug!(%reason, "postponed sealing the journal");
        }
        // Dropping journals flushes every keyspace, so under load it is done only if their space may be needed.
        if policy != BUSY || headroom < SEALED_JOURNALS_BYTES {
            let results = [trees.drop_sealed_journals(), trees.release_old_versions()];
            for reason in results.into_iter().filter_map(Result::err) {
                tracing::debug!(%reason, "postponed deleting obsolete files");
            }
        }
        if policy != BUSY {
            trees.disk.fit_ballast(trees.usage());
        }
        for (keyspace, progress) in trees.all().zip(&mut self.keyspaces) {
            if progress.rest_until.is_none_or(|until| Instant::now() >= until)
                && let Err(halt) = progress.reclaim_if_it_pays(trees, keyspace, policy, headroom)
            {
                progress.back_off(policy);
                let keyspace: &str = keyspace.name();
                if matches!(halt, Halt::Behind | Halt::Closing) {
                    tracing::debug!(keyspace, reason = %halt, "postponed a compaction");
                } else if progress.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                    progress.warned = Some(Instant::now());
                    tracing::warn!(keyspace, reason = %halt, "cannot reclaim disk space");
                }
            }
        }
    }

    pub fn unreclaimable_bytes(&self) -> u64 {
        self.keyspaces.iter().map(|progress| progress.unreclaimable).sum()
    }
}

impl Policy {
    /// The garbage for which a pass pays, on top of the `in_transit` bytes that are left to ordinary compaction.
    /// The less `headroom` is left above the minimum of free space, the less garbage is tolerated.
    fn threshold(self, total: u64, in_transit: u64, headroom: u64) -> u64 {
        let of = |policy: Self| policy.bytes_min.max(total / policy.one_in);
        // The full disk's threshold is the floor, because a headroom of zero would otherwise start a pass for nothing.
        (of(self) + in_transit).min(headroom).max(of(FULL).min(FULL_BYTES_MAX))
    }
}

impl ReclaimProgress {
    fn reclaim_if_it_pays(
        &mut self,
        trees: &Arc<Trees>,
        keyspace: &Keyspace,
        policy: Policy,
        headroom: u64,
    ) -> Result<(), Halt> {
        let (tree, total) = (&keyspace.tree, keyspace.disk_space());
        let in_transit = if policy == BUSY { in_transit(trees, keyspace) } else { 0 };
        let threshold = policy.threshold(total, in_transit, headroom);
        // The threshold as a share of the keyspace: one byte in this many. It sets the precision of the estimate.
        let one_in = total / threshold;
        let (version, newest_write) = (|| tree.current_version().id(), tree.get_highest_seqno());
        let before = Some((version(), newest_write, one_in));
        if self.settled == before {
            return Ok(());
        }
        let estimate = |scope| garbage::estimate(trees, keyspace, scope, one_in, |_, _| true);
        let start = Instant::now();
        let is_values = layout::is_values(keyspace);
        let garbage = match total {
            total if total < threshold => 0,
            _ if is_values => values::garbage(trees, keyspace)?,
            _ => estimate(Scope::TablesAndMemtable)?.total(),
        };
        // With less headroom than the keyspace's size, garbage could soon fill the disk, so estimates are as frequent
        // as on a full one.
        let rest_factor = if headroom < total { FULL.rest_factor } else { policy.rest_factor };
        self.rest_until = Some(Instant::now() + REST_MIN + start.elapsed() * rest_factor);
        if garbage < threshold {
            (self.settled, self.backoff, self.unreclaimable) = (before, Duration::ZERO, 0);
            return Ok(());
        }
        // A lower bar for single steps keeps the remainder well below the threshold.
        let step_one_in = 2 * one_in.max(QUIET.one_in / 2);
        let (result, freed) = if is_values {
            // Under load, the pass stops when two thirds of the threshold are left. The other files gain more garbage
            // by waiting, which makes them cheaper to rewrite.
            let goal = if policy == BUSY { garbage - threshold / 3 * 2 } else { u64::MAX };
            let mut pass = ValuesPass { trees, keyspace, one_in: step_one_in, goal, freed: 0 };
            (pass.run(), pass.freed)
        } else {
            let mut pass = Pass::new(trees, keyspace, step_one_in);
            let result = match pass.drop_overwritten() {
                // A rewrite needs empty levels, and merging tables downward is what frees them.
                Err(Halt::NoLevel) => pass.drop_removals(),
                // Removals take further merges, so they get a pass only without load, and if they alone reach the
                // threshold.
                Ok(()) if policy != BUSY => {
                    let pays = estimate(Scope::Tables)?.removals
                        >= policy.threshold(keyspace.disk_space(), 0, headroom);
                    if pays { pass.drop_removals() } else { Ok(()) }
                }
                result => result,
            };
            (result, pass.freed)
        };
        // A pass that has freed a quarter of the estimate is making progress, and the next one may follow at once.
        let has_paid = freed >= garbage / 4;
        self.unreclaimable =
            if result.is_ok() && has_paid { 0 } else { garbage.saturating_sub(freed) };
        if has_paid {
            (self.rest_until, self.backoff) = (None, Duration::ZERO);
        } else if result.is_ok() {
            // Another pass would free as little until something is written. The newest write is the one from before the
            // pass, so that writes during the pass count too.
            self.settled = Some((version(), newest_write, one_in));
            self.back_off(policy);
        }
        result
    }

    fn back_off(&mut self, policy: Policy) {
        self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.rest_until =
            Some(Instant::now() + if policy == FULL { BACKOFF_MIN } else { self.backoff });
    }
}

/// The tables that are on their way to the bottom level. Overwrites make as much garbage, which the next ordinary
/// merges drop anyway. A pass for it would double the writes of a small store.
fn in_transit(trees: &Trees, keyspace: &Keyspace) -> u64 {
    let levels = Levels::of(keyspace);
    let above_bottom: u64 = (0..BOTTOM).map(|level| levels.bytes(level)).sum();
    above_bottom.min(trees.disk.read(trees.usage()).reserve.bytes() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_garbage_is_tolerated_as_the_disk_fills_up() {
        let threshold =
            |headroom: u64| BUSY.threshold(6_400 << 20, 500 << 20, headroom << 20) >> 20;
        assert_eq!([10_000, 1_000, 0].map(threshold), [2_633, 1_000, 100]);
        assert_eq!(FULL.threshold(1 << 40, 0, 0), 256 << 20);
    }
}
