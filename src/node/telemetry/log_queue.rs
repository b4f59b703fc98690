//! A bounded queue between the log and standard error.
//!
//! One thread writes to standard error, and only that thread blocks if nobody reads it. When the
//! queue is full, lines are dropped and counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use coterie_client::security::secrets::redact;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder};

/// Absorbs a burst of debug lines in a few MiB.
const LINES_MAX: usize = 8192;
/// A flush gives up when no line was written for this long: nobody is reading.
const STALLED_AFTER: Duration = Duration::from_millis(500);
/// A flush waits this long in total for a slow reader.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(1);

static QUEUE: LazyLock<Queue> = LazyLock::new(Queue::start);

struct Queue {
    sender: NonBlocking,
    /// Lines offered to the queue, including those that it dropped.
    offered: AtomicUsize,
    /// Lines that the writer thread is done with, including those that failed.
    finished: AtomicUsize,
    /// Lines that standard error rejected, for example because the pipe is closed.
    failed: AtomicUsize,
    /// The value of `finished` when a flush last gave up. Later flushes do not wait again.
    stalled_at: AtomicUsize,
}

/// Queues each write as one line. It never blocks or fails.
pub(super) struct Writer;

/// Flushes the queue when it is dropped, also during a panic.
#[derive(Debug)]
pub struct FlushOnDrop;

/// The writer thread's end of the queue.
struct Sink {
    /// Dropped lines that the log has already mentioned.
    reported: usize,
}

/// Queues text for standard error as it is, without a timestamp or a level.
pub fn print(text: &str) {
    QUEUE.offer(format!("{text}\n").as_bytes());
}

/// Sends panic messages through the queue. The default hook would block on a full pipe.
pub fn capture_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        print(&format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            print(&format!("stack backtrace:\n{backtrace}"));
        }
        // The process may be about to abort.
        QUEUE.flush();
    }));
}

/// Lines that did not reach standard error.
pub(crate) fn dropped_lines() -> usize {
    QUEUE.overflowed() + QUEUE.failed.load(Ordering::SeqCst)
}

impl Queue {
    fn start() -> Self {
        let builder = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).lossy(true);
        let (sender, guard) = builder.thread_name("log").finish(Sink { reported: 0 });
        // If the queue is full, dropping the guard prints to standard output, which may be the same
        // blocked pipe. `flush` does its job instead.
        std::mem::forget(guard);
        let [offered, finished, failed, stalled_at] = [0, 0, 0, usize::MAX].map(AtomicUsize::new);
        Self { sender, offered, finished, failed, stalled_at }
    }

    fn offer(&self, line: &[u8]) {
        self.offered.fetch_add(1, Ordering::SeqCst);
        let line = String::from_utf8_lossy(line);
        // A lossy queue reports no errors.
        let _ = self.sender.clone().write_all(redact(&line).as_bytes());
    }

    fn overflowed(&self) -> usize {
        self.sender.error_counter().dropped_lines()
    }

    /// Waits until the queue is empty, or gives up on the reader.
    fn flush(&self) {
        let start = Instant::now();
        let (mut seen, mut seen_at) = (self.finished.load(Ordering::SeqCst), start);
        while seen + self.overflowed() < self.offered.load(Ordering::SeqCst) {
            if seen == self.stalled_at.load(Ordering::SeqCst) || start.elapsed() > FLUSH_WITHIN {
                return;
            }
            std::thread::sleep(POLL_EVERY);
            let finished = self.finished.load(Ordering::SeqCst);
            if finished > seen {
                (seen, seen_at) = (finished, Instant::now());
            } else if seen_at.elapsed() > STALLED_AFTER {
                self.stalled_at.store(seen, Ordering::SeqCst);
            }
        }
    }
}

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        QUEUE.offer(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        QUEUE.flush();
    }
}

impl Write for Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if io::stderr().write_all(line).is_err() {
            QUEUE.failed.fetch_add(1, Ordering::SeqCst);
        }
        QUEUE.finished.fetch_add(1, Ordering::SeqCst);
        Ok(line.len())
    }

    /// Runs whenever the queue has drained, so there is room to report a gap.
    fn flush(&mut self) -> io::Result<()> {
        let overflowed = QUEUE.overflowed();
        let lines = overflowed - std::mem::replace(&mut self.reported, overflowed);
        if lines > 0 {
            tracing::warn!(lines, "dropped log lines: standard error was not read fast enough");
        }
        Ok(())
    }
}
