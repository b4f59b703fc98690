//! Getting records in and out: `import` and `export`, and their two line formats.
//!
//! ```text
//!   file ─ lines ─▶ Format::decode ─▶ lanes by key ─▶ client ─▶ any node
//!   file ◀─ lines ─ Format::encode ◀─ pages ◀─ Scan ◀─ any node
//! ```

mod export;
mod format;
mod import;
mod lines;
pub mod ndjson;
mod record;
pub mod tsv;

pub use export::{ExportArgs, export};
pub use import::{ImportArgs, import};
