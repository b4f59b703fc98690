//! The name of an item that a scan has found.

use bytes::Bytes;
use coterie_base::item;

use crate::ScanEntry;

impl ScanEntry {
    /// Its group and its sort key, if it is an item of a group. Its `key` is then an
    /// encoding of the two.
    #[must_use]
    pub fn item(&self) -> Option<(Bytes, Bytes)> {
        item::decode(&self.key).map(|name| (name.group, name.sort))
    }
}
