//! Encodes and decodes one record in each file format.

pub mod base64_pairs;
mod collection;
pub mod cqlsh;
pub mod csv;
pub mod dynamodb;
mod fields;
pub mod ndjson;
mod own_fields;
mod siblings;
pub mod spreadsheet;
pub mod tsv;

pub(crate) use self::fields::Fields;
