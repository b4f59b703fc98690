//! Measures the age of the oldest hint. The workers do not track it, so this task reads the hints periodically.
//!
//! ```text
//!   hints are held? ── yes ─▶ the oldest write among them, as the pages of hints show ─▶ the gauge
//!                  └── no ──▶ none: nothing is read
//! ```
//!
//! Hints bear no time of their own, so the age is that of the oldest write that one keeps: at least
//! as old as the hint. A look is bounded, and so is the part of the time that looks may take.

use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use crate::ports::node::Administration;
use crate::server::handle::NodeHandle;

/// A look takes so long at most: some hundred thousand hints. Of more, it sees a part.
const LOOK_FOR: Duration = Duration::from_millis(500);
/// The least time between two looks.
const REST_MIN: Duration = Duration::from_secs(5);
/// Between two looks, so many times what the last one took: reading hints is a fiftieth of what a
/// thread does, at most.
const REST_FACTOR: u32 = 50;

/// Looks until `end`.
pub(crate) async fn watch(handle: NodeHandle, end: CancellationToken) {
    loop {
        let began = Instant::now();
        if handle.holds_hints() {
            // What could not be read was logged; the last look stands.
            if let Ok(held) = handle.hints(LOOK_FOR).await {
                let oldest = held.targets.iter().filter_map(|target| target.oldest_write).min();
                handle.oldest_hint().note(oldest);
            }
        } else {
            handle.oldest_hint().note(None);
        }
        let rest = REST_MIN.max(began.elapsed() * REST_FACTOR);
        tokio::select! {
            () = tokio::time::sleep(rest) => {}
            () = end.cancelled() => return,
        }
    }
}
