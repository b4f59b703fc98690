//! Transparent huge pages for the heap.
//!
//! Requests touch the record cache and the memtables at random, so huge pages make writes about a
//! sixth faster. They also add about 40 MiB to the process, which only a large budget can spare.

/// The smallest memory budget with huge pages.
const BUDGET_MIN: u64 = 1 << 30;

/// Turns them off for this process. Call it before much is allocated.
pub(crate) fn turn_off() {
    allow(false);
}

/// Allows them if a node with this budget has the room, unless the operator has told the allocator
/// not to use them. The system's own setting still applies.
pub(crate) fn allow_within(budget: u64) {
    allow(
        budget >= BUDGET_MIN && std::env::var_os("MIMALLOC_ALLOW_THP").is_none_or(|it| it != "0"),
    );
}

#[cfg(target_os = "linux")]
fn allow(is_allowed: bool) {
    // A sandbox may refuse the call. The process then keeps the setting that it has.
    let _ = rustix::thread::disable_transparent_huge_pages(!is_allowed);
}

#[cfg(not(target_os = "linux"))]
fn allow(_: bool) {}
