//! Keeps the work on a quarantined engine off the runtime.

use anyhow::Context as _;
use tokio::sync::oneshot;

/// Runs disk work on a thread of its own. It can take hours, and a shutdown does not wait for it.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("old-engine".into());
    thread.spawn(move || drop(done.send(work()))).context("cannot start a thread")?;
    result.await.context("a thread has failed")?
}
