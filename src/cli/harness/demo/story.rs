//! What happened when: told as it happens.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use coterie_base::sync::lock;

use crate::support::term;
use crate::support::term::{Output, ProgressMeter};

/// The clock of the demo, and the bar that lines must not tear. Cheap to clone.
#[derive(Clone)]
pub struct Story {
    started: Instant,
    /// Where it is told: beside the report, or, if that is for programs, to whoever watches.
    output: Output,
    bar: Arc<Mutex<Option<Arc<ProgressMeter>>>>,
}

impl Story {
    /// Time begins.
    #[must_use]
    pub fn begin(output: Output) -> Self {
        Self { started: Instant::now(), output, bar: Arc::default() }
    }

    /// Shows a bar until [`Story::bar_done`].
    #[must_use]
    pub fn bar(&self, title: &str, total: Option<u64>, unit: &'static str) -> Arc<ProgressMeter> {
        let bar = Arc::new(ProgressMeter::start(title, total, unit));
        *lock(&self.bar) = Some(bar.clone());
        bar
    }

    /// Takes the bar away.
    pub fn bar_done(&self) {
        if let Some(bar) = lock(&self.bar).take() {
            bar.finish();
        }
    }

    /// Tells something, with the time. A closed standard output does not stop the demo: its exit
    /// code still counts.
    pub fn tell(&self, text: impl Display) {
        let at = self.started.elapsed().as_secs_f64();
        let line = format!("t+{at:5.1}s  {text}");
        if self.output == Output::Json {
            return term::note(line);
        }
        let bar = lock(&self.bar).clone();
        let _ = match bar {
            Some(bar) => bar.line(line),
            None => term::line(line),
        };
    }
}
