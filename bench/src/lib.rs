//! Compares Coterie with other stores, other builds and other settings.
//!
//! ```text
//!   cli ──┬─▶ rows       `run`: workloads at several data sizes ──▶ report   tables, JSON, a chart
//!         └─▶ compare    `compare`: two configurations
//!                │
//!             series     interleaves the runs, and waits for idle servers: usage
//!                ▼
//!             stores     starts the servers, and speaks their protocols
//! ```
//!
//! The load itself is that of `coterie bench`, in [`coterie_cli::harness::bench`].

mod cli;
mod compare;
mod report;
mod rows;
mod series;
mod size;
mod stores;
#[cfg(test)]
mod testing;
mod usage;

pub use cli::main;
