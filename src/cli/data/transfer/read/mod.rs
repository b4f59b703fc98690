//! Detects the layout of an input file, and splits it into records.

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
