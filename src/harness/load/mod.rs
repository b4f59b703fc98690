//! The load generator. A workload implements [`Operation`]; [`Load`] runs it in a closed or an open
//! loop, times each request, and passes the [`Sample`]s to a [`Recorder`].

pub(crate) mod draw;
mod generator;
mod latency;
mod record;

pub use generator::{Load, Operation, concurrently};
pub use latency::Latencies;
pub(crate) use record::{Done, Measured, Phases};
pub use record::{Recorder, Sample, latencies};
