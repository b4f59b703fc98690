//! Whose turn it is: tests share one machine.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Clusters that run at a time: more would only wait for the same processors and disk.
const PLACES: usize = 3;

static TURNS: Semaphore = Semaphore::const_new(PLACES);

/// A place on this machine, until it is dropped.
pub type Turn = SemaphorePermit<'static>;

/// Waits for a place beside others.
pub async fn shared() -> Turn {
    TURNS.acquire().await.expect("the semaphore is never closed")
}
