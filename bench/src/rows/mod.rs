//! `run`: workloads at several data sizes, beside etcd, Kvrocks and Valkey.
//!
//! ```text
//!   DIR/sets/SIZE/SYSTEM/   a data set: loaded once, and never changed
//!   DIR/running/PORT/       the copy that servers run on, and their logs
//!   DIR/results.ndjson      every outcome of every run, appended as it arrives
//!   DIR/results.{md,svg}    the latest outcome of each workload, size and system
//! ```
//!
//! [`run`] goes through the sizes. [`lineup`] lists the systems, [`data_set`] loads and copies their
//! data, and [`workloads`] measures them. [`steady`] makes a write row include compactions. [`space`] is
//! the row that measures disk use, from the samples of [`disk_watch`]. [`operations`] has the rows
//! that restart, resize and back up clusters.

mod data_set;
mod disk_watch;
pub mod flags;
mod lineup;
mod operations;
mod options;
mod run;
mod space;
mod steady;
mod workloads;
