//! Keeps large records out of compaction, with the engine's key-value separation.
//!
//! One batch writes a *stub* among the records, and the record under the same key in a keyspace of its
//! own. A flush moves the record to a *blob file*, so that merges rewrite only stubs and pointers.
//!
//! ```text
//!  records   key ─▶ stub: length, tag, outline
//!  values    key ─▶ pointer (the value index) ─▶ blob file: record ‖ tag
//! ```
//!
//! Invariants:
//!
//! - after each batch, a key has a value exactly if its record is a stub, and both have the same tag;
//! - the directory has its new format before the keyspace exists, and a flush note names the keyspace
//!   before it has a value;
//! - no pointer is ever copied, because the engine deletes a blob file once it has dropped as many
//!   pointers as the file has values.
//!
//! The *tag* is a random number that tells the writes of one key apart, so that a read can check that a value belongs
//! to its stub. The *outline* is the record without its values, for work that needs only its hash and its versions.

pub(super) mod blob_file;
mod check;
mod reader;
mod stub;
#[cfg(test)]
mod tests;
mod writer;

pub(super) use self::check::{find_damaged_blob_file, find_loss};
pub(super) use self::reader::{ReadFault, Values};
pub(super) use self::stub::Stub;
pub(super) use self::writer::{Separation, create_keyspace};
