//! The busiest and largest keys of the cluster, and its slow requests.
//!
//! ```text
//!   each node:        traffic, slow_log ──▶ NodeTop ◀── node::top (sizes)
//!   the asked node:   NodeTop of all nodes ──▶ merge ──▶ TopResponse ──▶ document (CLI and console)
//! ```
//!
//! Keys can be secrets, so nothing here is logged, and `merge` removes those that the caller may not read.

pub mod document;
pub mod keys;
pub mod merge;
pub mod origin;
pub mod report;
pub mod slow_log;
pub mod subject;
pub mod traffic;
