//! `coterie demo`: pauses and kills nodes under load, then checks every acknowledged write.
//!
//! ```text
//!   start ─▶ load ─▶ mixed load ─────────────────────────────────▶ read back ─▶ verdict
//!                      before │ during: pause,   │ after: back,      every acknowledged write
//!                             │ kill -9, hints   │ handoff           from each node
//! ```
//!
//! The [`plain`] workload runs next to the mixed load and has its own oracle. So do the register
//! [`counters`].

pub mod counters;
mod mixed;
mod pace;
pub mod plain;
pub mod report;
pub mod run;
mod story;
mod text;
pub mod verify;
mod watch;
