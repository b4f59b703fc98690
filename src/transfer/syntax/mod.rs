//! Encodes and decodes one record in each file format.

mod collection;
pub mod csv;
mod fields;
pub mod ndjson;
pub mod tsv;

pub(crate) use self::fields::Fields;
