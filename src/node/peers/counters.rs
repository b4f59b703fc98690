//! Traffic and error counters of all peer connections.

use std::sync::atomic::{AtomicU64, Ordering};

use coterie_base::NodeId;
use coterie_protocol::codec::DecodeError;

use super::inbox::Inbox;
use super::quiet::{OnceByPeer, Quiet, QuietByCause, QuietByPeer};

/// The counters behind `Report`, and the rate limiters of their log messages.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) sent: AtomicU64,
    pub(super) received: AtomicU64,
    pub(super) bytes_in: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    pub(super) dropped_no_stream: AtomicU64,
    pub(super) dropped_full: AtomicU64,
    pub(super) unreadable: AtomicU64,
    pub(super) refused: AtomicU64,
    quiet_unreadable: OnceByPeer,
    pub(super) quiet_ended: QuietByPeer,
    pub(super) quiet_strangers: Quiet,
    pub(super) quiet_security: QuietByCause,
}

impl Counters {
    /// Counts a message that could not be read.
    pub(super) fn unreadable(&self, inbox: &dyn Inbox, peer: NodeId, error: &DecodeError) {
        self.unreadable.fetch_add(1, Ordering::Relaxed);
        if self.quiet_unreadable.allow(peer) {
            let peer = inbox.name(peer);
            tracing::warn!(peer, %error, "cannot decode a message from a peer; further failures are counted but not logged");
        }
    }
}
