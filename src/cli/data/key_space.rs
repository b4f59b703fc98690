//! Lists the names with a prefix, in the same way for both key spaces. It fetches no values.

use bytes::Bytes;
use coterie_base::{item, register_item};
use coterie_client as client;
use coterie_client::{Client, Error, ScanOptions, registers};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeySpace {
    /// Ordinary keys, and the items of groups.
    Keys,
    Registers {
        database: u8,
    },
}

/// A key or a register, as a scan saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) key: Bytes,
    /// A key's context. It is empty for a register.
    pub(crate) context: Bytes,
    /// A register's version. It is 0 for a key.
    pub(crate) version: u64,
}

/// A scan in progress.
pub(crate) enum Listing {
    Keys(Box<client::Scan>),
    Registers(Box<registers::Scan>),
}

impl KeySpace {
    /// The registers that the command line reaches.
    pub(crate) const REGISTERS: Self = Self::Registers { database: 0 };

    pub(crate) fn list(self, client: &Client, prefix: &Bytes) -> Listing {
        match self {
            Self::Keys => Listing::Keys(Box::new(client.scan(ScanOptions {
                prefix: prefix.clone(),
                keys_only: true,
                contexts: true,
                unsorted: true,
                // Otherwise the context of a key with siblings could not delete them.
                all_siblings: true,
                ..ScanOptions::default()
            }))),
            Self::Registers { database } => {
                // Callers take each register by itself, so they need no snapshot of a group.
                let scan = client.registers().scan(prefix.clone()).unsorted().allow_torn();
                Listing::Registers(Box::new(scan.keys_only().in_database(database)))
            }
        }
    }

    /// Whether any name starts with `prefix`.
    pub(crate) async fn has_prefix(self, client: &Client, prefix: &Bytes) -> Result<bool, Error> {
        let mut listing = self.list(client, prefix);
        while let Some(page) = listing.next().await? {
            if !page.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The group and the sort key, if `key` names an item.
    pub(crate) fn item(self, key: &Bytes) -> Option<(Bytes, Bytes)> {
        match self {
            Self::Keys => item::decode(key).map(|name| (name.group, name.sort)),
            Self::Registers { .. } => {
                register_item::decode(key).map(|name| (name.group, name.sort))
            }
        }
    }
}

impl Listing {
    /// The next page, which may be empty. `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Seen>>, Error> {
        Ok(match self {
            Self::Keys(scan) => {
                let seen =
                    |it: client::Entry| Seen { key: it.key, context: it.context, version: 0 };
                scan.next().await?.map(|page| page.entries.into_iter().map(seen).collect())
            }
            Self::Registers(scan) => {
                let seen = |it: registers::Entry| Seen {
                    key: it.key,
                    context: Bytes::new(),
                    version: it.version,
                };
                scan.next().await?.map(|page| page.into_iter().map(seen).collect())
            }
        })
    }
}
