//! Instruments, a page of what they have counted, and the text in which Prometheus reads it.
//!
//! ```text
//!   hot path ── two relaxed additions ──▶ Histogram ──┐           ┌─▶ text ──▶ GET /metrics
//!   counters that exist anyway ── when asked ─────────┼──▶ Page ──┤
//!   /proc/self ── when asked ─────────────────────────┘           └─▶ telemetry ──▶ OTLP
//! ```
//!
//! A metric has one name, wherever it is read. Names of calls follow OpenTelemetry's conventions as its Prometheus
//! exporter writes them: `rpc.server.call.duration` becomes `rpc_server_call_duration_seconds`, and the resource
//! becomes `target_info`. Coterie's own metrics begin with `coterie_`. OpenTelemetry's SDK is not used for metrics,
//! because its histograms take a lock for each value.
//!
//! Every instrument is bound to its labels at the start. Only one label holds what a client sent: the
//! name of an unsupported Redis command, of which a bounded number is kept.

mod commands;
mod histogram;
mod limits;
mod page;
mod process;
pub mod quiet;
mod refusals;
mod requests;
mod text;

pub use commands::{CommandMeters, Tally};
pub use histogram::{COUNTS, Histogram, LATENCIES};
pub use limits::Limit;
pub use page::{Distribution, Family, Kind, Number, Page, Sample, Value};
pub use process::{ProcessUsage, cpu_time, process};
pub use refusals::Reason;
pub use requests::{RequestResult, ResultCounts};
pub use text::{TEXT_TYPE, text};
