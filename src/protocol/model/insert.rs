//! Inserts: the writes of a bulk load that create keys, a page at a time.
//!
//! An insert is a shortcut that may decline any write. The client then reads the key and writes it as usual, under
//! the same request ID.

use std::sync::Arc;

use super::op::Put;
use super::record::Record;
use crate::base::types::{Key, Partition};

/// Writes of distinct keys of one partition.
#[derive(Clone, Debug)]
pub struct InsertPage {
    pub partition: Partition,
    pub writes: Vec<(Key, Put)>,
}

/// How an insert has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inserted {
    /// For each write, its record if every replica has stored it as the key's first. The others were not applied.
    Stored(Vec<Option<Arc<Record>>>),
    /// No write was applied.
    Declined,
    /// Some replicas may have stored some of the writes.
    Unknown,
}

impl Put {
    /// Whether it can be inserted. A TTL would need a check of the time, and a context names earlier writes.
    pub fn is_insertable(&self) -> bool {
        self.value.is_some()
            && self.ttl_ms.is_none()
            && self.context.as_ref().is_none_or(|seen| seen.entries().is_empty())
    }
}
