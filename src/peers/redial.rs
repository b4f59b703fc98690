//! When a node dials an address again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// After a stream has broken, and at first between attempts: a node that was restarted is back
/// on the stream before anyone misses it.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Between attempts at last: a node that is down costs its peers one packet a second.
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

    /// The node at this address has called, so it is up and the pause can end. Each new stream starts a
    /// comparison of replicas. A late one would start a second, after `status` has said OK.
    pub(super) fn on_called(&self) {
        self.called.notify_one();
    }

    /// Waits for half to all of `backoff`, so that nodes started together do not dial in step.
    /// A call cannot shorten the minimum, or two nodes could keep each other dialling.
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
