//! Fits the allocator to the memory budget.
//!
//! Requests touch the record cache and the memtables at random, so transparent huge pages make writes about a
//! sixth faster. They also add about 40 MiB to the process, which only a large budget can spare.
//!
//! The allocator keeps freed pages for a second, in case they are needed again. With large values, the pages
//! that a node frees in that time can outweigh a small budget. So can large ranges, however short the delay: the
//! allocator reuses them for blocks that need only a part, and the rest stays resident.

use std::env::var_os;
use std::ffi::c_long;

use libmimalloc_sys::{
    mi_option_allow_thp, mi_option_arena_purge_immediate_size, mi_option_arena_purge_mult,
    mi_option_purge_delay, mi_option_set_default,
};

/// The smallest memory budget with huge pages.
const HUGE_PAGES_BUDGET_MIN: u64 = 1 << 30;
/// Freed pages are kept for a millisecond for each such part of the budget. A node that frees 250 MiB a second
/// then keeps 3% of its budget.
const BUDGET_PER_PURGE_MS: u64 = 8 << 20;
/// The allocator's default.
const PURGE_DELAY_MS_MAX: c_long = 1000;
/// A freed range of this part of the budget is returned at once.
const IMMEDIATE_PURGE_DIVISOR: u64 = 32;
/// The allocator's default.
const IMMEDIATE_PURGE_KIB_MAX: c_long = 32 << 10;

/// Turns huge pages off for this process. Call it before much is allocated.
pub fn start_small() {
    allow_huge_pages(false);
}

/// Call it before the node starts its threads. The allocator's own environment variables take precedence, and
/// the system's setting for huge pages still applies.
pub fn fit(budget: u64) {
    let is_wanted = var_os("MIMALLOC_ALLOW_THP").is_none_or(|it| it != "0");
    allow_huge_pages(budget >= HUGE_PAGES_BUDGET_MIN && is_wanted);
    let delay_ms = c_long::try_from(budget / BUDGET_PER_PURGE_MS).unwrap_or(c_long::MAX);
    let range_kib =
        c_long::try_from((budget / IMMEDIATE_PURGE_DIVISOR) >> 10).unwrap_or(c_long::MAX);
    let options = [
        (mi_option_arena_purge_immediate_size, range_kib.min(IMMEDIATE_PURGE_KIB_MAX)),
        (mi_option_purge_delay, delay_ms.min(PURGE_DELAY_MS_MAX)),
        // Otherwise most freed pages are kept four times as long.
        (mi_option_arena_purge_mult, 1),
        // Otherwise only whole huge pages are returned, even if the process uses none.
        (mi_option_allow_thp, 1),
    ];
    for (option, value) in options {
        #[expect(unsafe_code, reason = "the allocator has no safe call for its options")]
        // SAFETY: The call stores an integer in a static table, and no other thread runs yet.
        unsafe {
            mi_option_set_default(option, value);
        }
    }
}

#[cfg(target_os = "linux")]
fn allow_huge_pages(is_allowed: bool) {
    // A sandbox may refuse the call. The process then keeps the setting that it has.
    let _ = rustix::thread::disable_transparent_huge_pages(!is_allowed);
}

#[cfg(not(target_os = "linux"))]
fn allow_huge_pages(_: bool) {}
