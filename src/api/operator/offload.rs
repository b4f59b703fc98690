//! Runs the work of judging every partition outside the request threads.
//!
//! On a request thread, it would delay clients, and a node that is polled often would count as slow. The
//! runtime's blocking pool does not suit either, because hung reads can occupy all of it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{LazyLock, mpsc};

use tokio::sync::oneshot;

type Job = Box<dyn FnOnce() + Send>;

/// Each caller has at most one job here.
static QUEUE: LazyLock<mpsc::Sender<Job>> = LazyLock::new(|| {
    let (queue, jobs) = mpsc::channel::<Job>();
    let thread = std::thread::Builder::new().name("health".into());
    let _ = thread.spawn(move || jobs.into_iter().for_each(|job| job()));
    queue
});

/// Runs `work` on the thread for health checks, or here if that thread could not be started.
pub(crate) async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = oneshot::channel();
    let job = Box::new(move || {
        if !sender.is_closed() {
            let _ = sender.send(catch_unwind(AssertUnwindSafe(work)));
        }
    });
    if let Err(mpsc::SendError(job)) = QUEUE.send(job) {
        job();
    }
    result.await.expect("an awaited job runs").unwrap_or_else(|panic| resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_calling_thread_serves_other_tasks_meanwhile() {
        let (sender, receiver) = mpsc::channel();
        tokio::spawn(async move { sender.send(7) });
        assert_eq!(offload(move || receiver.recv_timeout(Duration::from_secs(30))).await, Ok(7));
    }
}
