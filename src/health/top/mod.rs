//! The busiest and largest keys of the cluster, and its slow requests.
//!
//! ```text
//!   each node:        traffic ──▶ NodeTop ◀── node::top (sizes, slow requests)
//!   the asked node:   NodeTop of all nodes ──▶ merge ──▶ TopResponse ──▶ document (CLI and console)
//! ```
//!
//! Keys can be secrets, so nothing here is logged, and `merge` removes those that the caller may not read.

pub(crate) mod document;
mod key;
pub(crate) mod merge;
pub(crate) mod report;
pub(crate) mod traffic;
