//! What the simulator prints. Results go to standard output, and progress to standard error.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use coterie_base::sync::lock;
use coterie_base::text::grouped;

const PROGRESS_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Default)]
pub enum Output {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON document.
    Json,
}

/// Unlike `println!`, this does not panic if the reader has gone away.
pub fn line(text: impl Display) -> io::Result<()> {
    writeln!(io::stdout(), "{text}")
}

pub fn json(value: &impl serde::Serialize) -> io::Result<()> {
    line(serde_json::to_string_pretty(value)?)
}

pub fn note(text: impl Display) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Reports how many seeds have run, at most once in [`PROGRESS_EVERY`].
pub struct Progress {
    seeds: u64,
    shown_at: Mutex<Instant>,
}

impl Progress {
    pub fn start(seeds: u64) -> Self {
        Self { seeds, shown_at: Instant::now().into() }
    }

    pub fn show(&self, done: u64, failed: &[u64]) {
        let mut shown_at = lock(&self.shown_at);
        if shown_at.elapsed() < PROGRESS_EVERY {
            return;
        }
        *shown_at = Instant::now();
        let which: Vec<String> = failed.iter().map(u64::to_string).collect();
        note(format_args!(
            "  simulating: {} of {} seeds, {} with violations{}{}",
            grouped(done),
            grouped(self.seeds),
            failed.len(),
            if failed.is_empty() { "" } else { ": " },
            which.join(", ")
        ));
    }
}
