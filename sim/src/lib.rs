//! The simulator: the real core in one deterministic world.
//!
//! ```text
//!   run ── faults (a plan from the seed) ──┐
//!    │  └─ workload (clients) ─────────────┤
//!    ▼                                     ▼
//!   checkers ◀── history ◀──────────── world ── network, disks, clocks
//!      ▲                                   │
//!      └──────────── observer ◀────────────┘ every commit, disk and acknowledgement
//! ```
//!
//! One virtual clock, one queue of events, one seed: the same seed gives the same run, event by
//! event, and the hash of its trace says so. Every run has a safety phase, in which a random
//! subset of faults happens at random rates while clients work, and a liveness phase, in which
//! everything is healed and the cluster must converge in bounded time. The verdict compares what
//! clients were told with what each replica's disk holds. Faults are counted where they take
//! effect, and a seed that fails is shrunk to a smaller run that fails in the same way.
//!
//! Most worlds are small and fast: their nodes live at twenty times the world's pace, so that
//! every time constant of the cores is a twentieth of what it is in production; one seed in a
//! hundred has them as they are. Only comparisons, scrubs and rounds of collection, which production
//! begins every ten minutes to every week, come sooner in all of them.
//!
//! A rule of the protocol that can be told as a story is a [`Scenario`]; see its tests.
//!
//! Imports point one way: `model` ← `observer` ← `world` ← `faults` ← `workload` ← `checks`, `story`
//! ← `report` ← `run` ← `bandwidth`, `scenarios`, `sick`, `verdict` ← `operator` ← `presets` ← `shrink` ← `batch` ← `cli`.
//!
//! What this cannot see: the storage engine, the transports and the kernel. Real processes under
//! test cover those.

mod bandwidth;
#[cfg(test)]
mod baseline;
mod batch;
mod checks;
pub mod cli;
#[cfg(test)]
mod defects;
mod faults;
mod model;
mod observer;
mod operator;
mod presets;
#[cfg(test)]
mod registers;
mod report;
#[cfg(test)]
mod round_trips;
mod run;
#[cfg(test)]
mod scale;
mod scenarios;
mod shrink;
mod sick;
mod story;
mod term;
mod verdict;
mod workload;
mod world;

#[cfg(test)]
use coterie_protocol::step::Conditions;
#[cfg(test)]
use coterie_protocol::worker::WorkerInput;

pub use self::model::tally::{FaultCounts, FaultKind};
pub use self::model::trace::TraceMode;
pub use self::observer::violation::{Check, Violation};
pub use self::report::shrunk::{Limits, Shrunk, Size};
pub use self::report::summary::{FAILURES_MAX, Report, RunStats, Summary};
#[cfg(test)]
use self::run::draw::{Preset, RunConfig};
pub use self::scenarios::script::{Begun, KeptDisk, Scenario};
pub use self::story::Story;
pub use self::world::state::{Counts, Tap};

/// Tells a worker that its node has begun a planned shutdown.
#[cfg(test)]
const DRAIN: WorkerInput =
    WorkerInput::Conditions(Conditions { confirmed: true, clock_suspect: false, draining: true });
