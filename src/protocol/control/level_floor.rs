//! Decides when a data directory from below [`FeatureLevel::OLDEST`] may be raised to that level.
//!
//! This build serves at no lower level, so it cannot negotiate its way up. Each node raises its own
//! directory instead, once it has heard no node of a lower level for 3 s. Until then it accepts no
//! stream and stores nothing new, so the older build can still open the directory. A rolling upgrade
//! from an older release therefore stalls at its first node, and can be undone.
//!
//! Only that undo depends on the timing. If the older nodes are paused or cut off for the whole
//! wait, the directory is raised. The two sides then refuse each other's hellos, as if a partition
//! divided them, until the others are upgraded too.

use coterie_base::Mono;

use super::env::{Env, Timer};
use super::interface::Level;
use crate::wire::FeatureLevel;

/// Nodes dial each other at least once a second, so a running one is heard within this time.
const QUIET_MICROS: u64 = 3_000_000;
/// The wait is counted in ticks, so that a pause of this process does not pass for silence.
const TICK_MICROS: u64 = 250_000;
/// A node of the previous release follows the first hello that it gets, which is worth no warning.
const FOLLOW_MICROS: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct LevelFloor {
    /// The ticks since an older node was heard, or could have been missed.
    quiet_ticks: u64,
    older: Option<OlderNode>,
}

/// An unbroken series of hellos and rejections from below the oldest level.
struct OlderNode {
    /// The source of the last one.
    who: String,
    first: Mono,
    last: Mono,
    is_logged: bool,
}

impl LevelFloor {
    pub(crate) fn arm(env: &mut Env) {
        env.arm(TICK_MICROS, Timer::LevelFloor);
    }

    /// Returns whether the directory may be raised now. `is_deaf` says that the node does not yet
    /// know where its peers are.
    pub(crate) fn on_tick(&mut self, env: &mut Env, is_deaf: bool) -> bool {
        let restarts = is_deaf || env.conditions().draining;
        self.quiet_ticks = if restarts { 0 } else { self.quiet_ticks + 1 };
        // The first tick after an older node was heard covers only a part of its interval.
        let is_over = self.quiet_ticks > QUIET_MICROS / TICK_MICROS;
        if !is_over {
            Self::arm(env);
        }
        is_over
    }

    /// Notes that `who` runs below the oldest level. `is_raised` says that this directory does not.
    pub(crate) fn on_older_node(&mut self, env: &mut Env, who: String, is_raised: bool) {
        let (now, earlier) = (env.now.mono, self.recent(env));
        let (first, was_logged) = earlier.map_or((now, false), |it| (it.first, it.is_logged));
        let is_logged = was_logged || !env.is_within(first, FOLLOW_MICROS);
        if is_logged && !was_logged {
            env.log(Level::Warn, advice(&who, is_raised));
        }
        (self.quiet_ticks, self.older) = (0, Some(OlderNode { who, first, last: now, is_logged }));
    }

    /// Why a node whose directory is not raised yet is not ready.
    pub(crate) fn explain_wait(&self, env: &Env) -> String {
        let Some(older) = self.recent(env) else {
            return format!(
                "raising the data directory to feature level {}, unless a node of a lower level is \
                 running",
                FeatureLevel::OLDEST
            );
        };
        advice(&older.who, false)
    }

    /// Why a node with a raised directory cannot work with a peer that it met recently.
    pub(crate) fn conflict(&self, env: &Env) -> Option<String> {
        self.recent(env).map(|older| advice(&older.who, true))
    }

    fn recent(&self, env: &Env) -> Option<&OlderNode> {
        self.older.as_ref().filter(|it| env.is_within(it.last, QUIET_MICROS))
    }
}

fn advice(who: &str, is_raised: bool) -> String {
    let level = FeatureLevel::OLDEST;
    let step = if is_raised {
        "Upgrade that node. If its whole cluster is at that level, stop all nodes and start them \
         on this build"
    } else {
        "The data directory keeps its format, so you can start the old binary on it again. To \
         upgrade, stop all nodes and start them on this build"
    };
    format!(
        "{who} runs below feature level {level}, and rolling upgrades come only from the previous \
         release. {step} (see docs/upgrades.md)"
    )
}
