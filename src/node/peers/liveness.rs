//! Finds dead streams without sending anything on idle ones.
//!
//! A node acknowledges each message within [`ACK_WITHIN`], with a ping unless it has a message to send. Pings are not
//! acknowledged. A stream is dead once a message has gone unanswered for [`SILENCE_MAX`]. A killed process is noticed
//! at once, because its kernel closes the stream.

use std::sync::Mutex;
use std::time::Duration;

use coterie_base::sync::lock;
use tokio::time::Instant;

const ACK_WITHIN: Duration = Duration::from_secs(3);
/// This leaves the peer and the network five seconds.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(8);

/// What the reader and the writer of one stream know about it.
#[derive(Debug)]
pub(super) struct Liveness {
    deadlines: Mutex<Deadlines>,
}

#[derive(Debug)]
struct Deadlines {
    last_read: Instant,
    /// When this side must write something.
    ping: Option<Instant>,
    /// When it must have read something.
    answer: Option<Instant>,
}

impl Liveness {
    /// A new stream owes a ping, as if the peer's hello were a message.
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let deadlines = Deadlines { last_read: now, ping: Some(now + ACK_WITHIN), answer: None };
        Self { deadlines: Mutex::new(deadlines) }
    }

    /// Records that bytes have arrived. Returns whether the writer has a new deadline.
    pub(super) fn on_read(&self, is_message: bool) -> bool {
        let mut deadlines = lock(&self.deadlines);
        (deadlines.last_read, deadlines.answer) = (Instant::now(), None);
        let is_new = is_message && deadlines.ping.is_none();
        if is_new {
            deadlines.ping = Some(deadlines.last_read + ACK_WITHIN);
        }
        is_new
    }

    /// Records that a write begins or goes on.
    pub(super) fn on_write(&self, is_message: bool) {
        let mut deadlines = lock(&self.deadlines);
        deadlines.ping = None;
        if is_message {
            // The oldest deadline stays, or steady sending would keep a dead stream open.
            deadlines.answer.get_or_insert_with(|| Instant::now() + SILENCE_MAX);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let Deadlines { ping, answer, .. } = *lock(&self.deadlines);
        ping.into_iter().chain(answer).min()
    }

    pub(super) fn is_ping_due(&self) -> bool {
        lock(&self.deadlines).ping.is_some_and(|due| due <= Instant::now())
    }

    /// Whether nothing has arrived for as long as it takes to find a stream dead.
    pub(super) fn is_quiet(&self) -> bool {
        lock(&self.deadlines).last_read.elapsed() >= SILENCE_MAX
    }

    pub(super) fn is_dead(&self) -> bool {
        lock(&self.deadlines).answer.is_some_and(|due| due <= Instant::now())
    }
}
