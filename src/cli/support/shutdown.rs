//! When to stop: signals, and the end of a parent.

use anyhow::Context as _;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that ask this process to stop.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// From now on the signals no longer end the process by themselves.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn install() -> anyhow::Result<Self> {
        let context = "cannot install signal handlers";
        let interrupt = signal(SignalKind::interrupt()).context(context)?;
        let terminate = signal(SignalKind::terminate()).context(context)?;
        Ok(Self { interrupt, terminate })
    }

    /// The next signal's name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "interrupted",
            _ = self.terminate.recv() => "terminated",
        }
    }
}

/// Keeps SIGHUP from ending the process, from the first poll until the process exits. Log rotation
/// tools and closing terminals send it.
pub(crate) async fn ignore_hangups() -> ! {
    if let Ok(mut hangups) = signal(SignalKind::hangup()) {
        while hangups.recv().await.is_some() {
            tracing::info!("ignoring SIGHUP; restart the node to apply new settings");
        }
    }
    std::future::pending().await
}

/// Ends when standard input does, which for a child on a pipe means that its parent has ended or
/// asks it to stop. What comes over the pipe is ignored.
pub async fn parent_gone() {
    // A plain thread: tokio's own for standard input would hold up the end of the runtime.
    let (gone, told) = tokio::sync::oneshot::channel();
    let watch = move || {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        let _ = gone.send(());
    };
    match std::thread::Builder::new().name("parent".to_owned()).spawn(watch) {
        // The sender is dropped only after it has sent.
        Ok(_) => drop(told.await),
        Err(_) => std::future::pending().await,
    }
}
