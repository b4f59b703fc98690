//! Getting records in and out: `import` and `export`, and their file formats.
//!
//! ```text
//!   file ─▶ encoding ─▶ reader ─┬─ json ──────────┬─▶ lanes by key ─▶ client ─▶ any node
//!           gzip, UTF-16        └─ rows ─▶ table ─┤
//!   Redis server ─▶ redis ────────────────────────┘
//!
//!   file ◀─ gzip ◀─ sink ◀─ Format::encode ◀─ pages ◀─ FullScan ◀─ any node
//! ```

mod collection;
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
mod redis;
mod rows;
mod sink;
mod table;
pub mod tsv;
mod warnings;

pub use export::{ExportArgs, export};
pub use import::{ImportArgs, import};
