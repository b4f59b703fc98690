//! Measures how long the reader of a stream waits for the rest of a message.
//!
//! Only the reader sees that bytes are still arriving: the writer's kernel, or a proxy, accepts megabytes at
//! once. It therefore tells both its own node and the peer, whose timeouts then leave that time out.

use std::time::Duration;

use crate::protocol::step::BUSY_REPORT_MICROS;

/// The waits that have not been reported yet.
#[derive(Debug, Default)]
pub(super) struct BusyTime(Duration);

impl BusyTime {
    /// More of a message has arrived after `waited`. Returns the microseconds to report, if that is due.
    pub(super) fn add(&mut self, waited: Duration) -> Option<u32> {
        self.0 += waited;
        let is_due = self.0 >= Duration::from_micros(BUSY_REPORT_MICROS);
        is_due.then(|| u32::try_from(std::mem::take(&mut self.0).as_micros()).unwrap_or(u32::MAX))
    }
}
