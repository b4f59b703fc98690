//! Detects the layout of an input file, and splits it into records.
//!
//! The reader of each format reports a *doubt* for a record with several possible readings, and a *gap* for a sign
//! that the input lacks part of its source. Both go to `Findings`, and fail the import unless a flag settles them.

mod cells;
mod directory;
mod envelope;
mod header;
mod json;
mod lines;
mod manifest;
#[cfg(test)]
mod mapping_tests;
mod objects;
mod periods;
mod reader;
#[cfg(test)]
mod reader_tests;
mod records;
mod rows;
#[cfg(test)]
mod store_tests;
mod stores;
mod table;
mod unpack;

pub use self::reader::Reader;
