//! Detects the layout of an input file, and splits it into records.

mod json;
mod layout;
mod lines;
mod reader;
#[cfg(test)]
mod reader_tests;
mod rows;
mod table;

pub use self::reader::Reader;
