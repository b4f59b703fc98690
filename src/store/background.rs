//! A thread that works on the engine until the store closes.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::trees::Trees;

/// How long closing waits for the thread. A merge ends at its next value, unless the disk hangs.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// Dropping the handle stops the thread.
pub(super) struct Background {
    trees: Arc<Trees>,
    wake: Option<SyncSender<()>>,
    thread: JoinHandle<()>,
}

impl Background {
    /// The thread inherits the caller's priority. `run` must return when its channel is closed.
    pub fn start(
        name: &str,
        trees: &Arc<Trees>,
        run: impl FnOnce(&Arc<Trees>, &Receiver<()>) + Send + 'static,
    ) -> io::Result<Self> {
        let (wake, woken) = sync_channel(1);
        let shared = Arc::clone(trees);
        let thread = std::thread::Builder::new().name(name.into());
        let thread = thread.spawn(move || run(&shared, &woken))?;
        Ok(Self { trees: Arc::clone(trees), wake: Some(wake), thread })
    }

    /// Wakes the thread. Never waits.
    pub fn wake(&self) {
        if let Some(wake) = &self.wake {
            let _ = wake.try_send(());
        }
    }

    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.trees.stop();
        self.wake = None;
        let start = Instant::now();
        while !self.has_ended() && start.elapsed() < STOP_WAIT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
