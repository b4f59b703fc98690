//! Getting records in and out: `import` and `export`, and their file formats.
//!
//! ```text
//!   file ─▶ encoding ─▶ reader ─┬─ json ──────────┬─▶ lanes by key ─▶ client ─▶ any node
//!           gzip, UTF-16        └─ rows ─▶ table ─┘
//!
//!   file ◀─ gzip ◀─ sink ◀─ Format::encode ◀─ pages ◀─ scans ◀─ any node
//! ```

mod csv;
mod encoding;
mod export;
mod fields;
mod format;
mod import;
mod input;
mod json;
mod layout;
mod lines;
pub mod ndjson;
mod options;
mod partial;
mod reader;
#[cfg(test)]
mod reader_tests;
mod record;
mod rows;
mod scans;
mod sink;
mod table;
pub mod tsv;
mod warnings;

pub use export::{ExportArgs, export};
pub use import::{ImportArgs, import};
