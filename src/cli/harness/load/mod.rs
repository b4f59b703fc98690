//! The load generator. A workload implements [`Operation`]; [`Load`] runs it in a closed or an open
//! loop, times each request, and passes the [`Sample`]s to a [`Recorder`].

pub mod draw;
mod generator;
mod latency;
mod record;

pub use generator::{Load, Operation, concurrently};
pub use latency::Latencies;
pub use record::{Done, Measured, Phases, Recorder, Sample, latencies};
