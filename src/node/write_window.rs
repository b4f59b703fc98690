//! Backpressure for client writes.
//!
//! A node runs a bounded volume of writes at a time, and later ones wait in order of arrival.
//! Without this, overload would queue in the replicas, where a write that times out has an unknown
//! outcome. A write that times out here has not started, so the client can retry it safely.

use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::protocol::op::{Action, Op};
use crate::protocol::register::Request;
use crate::types::TraceContext;

/// What a write costs besides its key and value, as bytes.
const OVERHEAD_BYTES: usize = 2 << 10;
/// What a call costs besides its writes. It keeps single writes to about a thousand: with more, a
/// node that is short of CPU time may answer so late that its peers store hints for it.
const CALL_BYTES: usize = 6 << 10;
/// The most that one request counts, so that large batches still overlap. Every window is larger.
const REQUEST_BYTES_MAX: u32 = 2 << 20;

/// The writes that a node's clients have in progress.
pub(super) struct WriteWindow(Semaphore);

/// A request's share of the window, held until it is dropped.
pub(super) struct Turn<'a> {
    _share: SemaphorePermit<'a>,
    /// The request's timeout, less the time it waited.
    pub time_left: Duration,
}

impl WriteWindow {
    pub fn new(bytes: u64) -> Self {
        Self(Semaphore::new(usize::try_from(bytes).unwrap_or(Semaphore::MAX_PERMITS)))
    }

    /// Waits for room, for at most half of `timeout`. The other half is left for the writes.
    pub async fn enter(&self, ops: &[Op], timeout: Duration) -> Option<Turn<'_>> {
        self.take(ops.iter().map(cost).sum(), timeout).await
    }

    /// The same for requests to registers. Reads need no room.
    pub async fn enter_registers(
        &self,
        requests: &[(Request, Option<TraceContext>)],
        timeout: Duration,
    ) -> Option<Turn<'_>> {
        let cost = |it: &Request| {
            OVERHEAD_BYTES + it.key.stored().bytes().len() + it.operation.value_bytes()
        };
        let writes = requests.iter().map(|it| &it.0).filter(|it| it.operation.is_write());
        self.take(writes.map(cost).sum(), timeout).await
    }

    async fn take(&self, bytes: usize, timeout: Duration) -> Option<Turn<'_>> {
        let bytes = if bytes == 0 { 0 } else { CALL_BYTES + bytes };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(REQUEST_BYTES_MAX);
        if let Ok(share) = self.0.try_acquire_many(bytes) {
            return Some(Turn { _share: share, time_left: timeout });
        }
        let since = Instant::now();
        let share =
            tokio::time::timeout(timeout / 2, self.0.acquire_many(bytes)).await.ok()?.ok()?;
        Some(Turn { _share: share, time_left: timeout.saturating_sub(since.elapsed()) })
    }
}

fn cost(op: &Op) -> usize {
    let value = match &op.action {
        Action::Put(put) => put.value.as_deref().map_or(0, <[u8]>::len),
        Action::Get => 0,
    };
    OVERHEAD_BYTES + op.key.bytes().len() + value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::quorum::Consistency;
    use crate::types::Key;

    #[tokio::test]
    async fn writes_beyond_the_window_wait_and_are_refused_after_half_their_timeout() {
        let window = WriteWindow::new(8 << 20);
        let large = [Op::set(Key::new("k").unwrap(), vec![0; 4 << 20].into(), Consistency::Quorum)];
        let mut running = Vec::new();
        for _ in 0..4 {
            running.push(window.enter(&large, Duration::ZERO).await.expect("there is room"));
        }
        let since = Instant::now();
        assert!(window.enter(&large, Duration::from_millis(100)).await.is_none());
        assert!(since.elapsed() >= Duration::from_millis(50));

        let timeout = Duration::from_secs(60);
        let finish_one = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            running.pop();
        };
        let (turn, ()) = tokio::join!(window.enter(&large, timeout), finish_one);
        assert!(turn.expect("room was made").time_left < timeout);
    }
}
