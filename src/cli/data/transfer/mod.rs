//! Getting records in and out: import and export, and their file formats.
//!
//! ```text
//!   file ─▶  unpack  ─▶ reader ─┬─ json ─────────────────────┬─▶ batches ─▶ client ─▶ a replica
//!           gzip, UTF-16        ├─ table ────────▶ mapping ──┤   or a dry run
//!                               └─ other stores ─▶ mapping ──┤
//!   Redis server ─▶ redis ───────────────────────────────────┘
//!
//!   file ◀─ gzip ◀─ sink ◀─ Format::encode ◀─ pages ◀─ FullScan ◀─ any node
//! ```
//!
//! A *record* here is one key or register of the input or output. An import does not guess: a record with several
//! possible readings raises a *doubt*, and a sign that the input lacks part of its source is a *gap*. Either fails the
//! import unless a flag settles it. `findings` collects both.

mod as_registers;
mod batches;
pub mod clock;
mod doubt;
pub mod dry_run;
mod elements;
pub mod encoding;
pub mod export;
mod findings;
pub mod format;
pub mod import;
mod input;
mod mapping;
pub mod options;
pub mod partial;
pub mod precedence;
mod prefix;
pub mod read;
mod record;
pub mod redis;
pub mod sink;
pub mod skipped;
mod sort_order;
pub mod source;
pub mod syntax;
