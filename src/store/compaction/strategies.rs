//! The engine's leveled strategy, with parameters that make it choose a particular merge.
//!
//! The engine accepts no other strategy. This one merges the level that most exceeds its target.
//! Level 0 has a target of `threshold` tables, the top one of `threshold × table_bytes`, and each
//! further level that of the one above times a ratio. Level 0 is merged whole. Of another level,
//! the strategy takes the smallest merge of some of its tables with those below that contain them.
//!
//! The ratios are listed from the top level down, and the engine repeats the last one. It never chooses the bottom
//! level. When every sorted level exceeds its target, it merges level 0 into a new level above the top one.

use std::sync::Arc;

use lsm_tree::compaction::{CompactionStrategy, Leveled};

use super::levels::{BOTTOM, Levels, TOP_LEVEL_MIN};

/// Flushed tables that are merged together. With more, data is rewritten less often, but each seek of
/// a scan reads one block of each.
pub const LEVEL_0_TABLES: u8 = 8;
/// The size of a level, relative to the one above.
const RATIO: f32 = 10.0;
/// Factors that turn the top level's target into one that no level reaches, and into zero.
const UNREACHABLE: f32 = 1e9;
const ZERO: f32 = 1e-15;

pub type Strategy = Arc<dyn CompactionStrategy>;

/// Ordinary leveled compaction. When the bottom exceeds its target, the strategy adds a level at the
/// top. Once no further one may be added, the ratio grows instead.
pub fn leveled(levels: &Levels, table_bytes: u64) -> Strategy {
    let mut ratio = RATIO;
    if levels.top() <= TOP_LEVEL_MIN {
        let growth = levels.bytes(BOTTOM) as f32 / (u64::from(LEVEL_0_TABLES) * table_bytes) as f32;
        // The root is the ratio at which the bottom's target equals its present size. One percent more keeps the target
        // above that size despite rounding, so the strategy adds no level.
        ratio = ratio.max(1.01 * growth.powf(1.0 / f32::from(BOTTOM - levels.top())));
    }
    with(LEVEL_0_TABLES, table_bytes, vec![ratio])
}

/// Like [`leveled`], but only level 0 and the top level can be over their targets.
pub fn top_only(table_bytes: u64) -> Strategy {
    with(LEVEL_0_TABLES, table_bytes, vec![UNREACHABLE, 1.0])
}

/// Merges the `count` tables of level 0 into the top level, which holds `top_bytes`.
///
/// A threshold of `count` makes level 0 due. It also makes the top level's target `count` tables, so the table size is
/// raised until `top_bytes` fits that target. Otherwise the strategy could choose the top level, or add one above it.
pub fn level_0(count: u8, top_bytes: u64, table_bytes: u64) -> Strategy {
    with(count, table_bytes.max(top_bytes.div_ceil(count.into())), vec![UNREACHABLE, 1.0])
}

/// Merges part of a sorted level into the next one. `None` if no parameters single the level out.
pub fn push_down(level: u8, top: u8, table_bytes: u64) -> Option<Strategy> {
    if level == BOTTOM - 1 {
        // A threshold of zero makes all targets zero, so every level with tables exceeds its target infinitely. The
        // deepest level above the bottom wins that tie.
        return Some(with(0, table_bytes, vec![1.0]));
    }
    // Each target is a multiple of the top level's, and the ratios below are the quotients of neighboring targets.
    let target = |at| match at {
        at if at == top => 1.0,
        at if at == level => ZERO,
        _ => UNREACHABLE,
    };
    let ratios = (top..BOTTOM).map(|at| target(at + 1) / target(at));
    // The highest threshold keeps level 0 and the top level under their targets. The top level's target follows from
    // that threshold and not from a ratio, so it cannot be the level that gets a target of zero.
    (level > top).then(|| with(u8::MAX, table_bytes, ratios.collect()))
}

fn with(threshold: u8, table_bytes: u64, ratios: Vec<f32>) -> Strategy {
    let strategy = Leveled::default().with_l0_threshold(threshold);
    Arc::new(strategy.with_table_target_size(table_bytes).with_level_ratio_policy(ratios))
}
