//! The backoff between attempts to dial a peer.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The first backoff. It is short, so that a restarted peer is reconnected quickly.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest backoff: a node that is down costs each peer about one attempt a second.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Controls the task that keeps a stream to one address.
#[derive(Clone)]
pub(super) struct Redial {
    pub(super) stop: CancellationToken,
    called: Arc<Notify>,
}

impl Redial {
    pub(super) fn new(stop: CancellationToken) -> Self {
        Self { stop, called: Arc::default() }
    }

    /// Ends the pause, because the node at this address has connected and so is up. Each new stream starts
    /// anti-entropy, and a late one would start it again after `coterie status` has reported OK.
    pub(super) fn on_called(&self) {
        self.called.notify_one();
    }

    /// Waits for half to all of `backoff`, so that nodes started together do not dial in step. An incoming connection
    /// cannot shorten the minimum, or two nodes could keep each other dialling.
    pub(super) async fn pause(&self, backoff: Duration) {
        let jitter = rand::random_range(0.5..1.0);
        let pause = async {
            tokio::time::sleep(BACKOFF_MIN.mul_f64(jitter)).await;
            let rest = backoff.saturating_sub(BACKOFF_MIN).mul_f64(jitter);
            let _ = tokio::time::timeout(rest, self.called.notified()).await;
        };
        self.stop.run_until_cancelled(pause).await;
    }
}
