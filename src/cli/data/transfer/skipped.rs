//! The keys of a Redis server that Coterie cannot hold.

use std::collections::BTreeMap;

use coterie_base::SmallMap;
use coterie_protocol::model::register::RegisterKey;
use serde::Serialize;

use crate::support::term;

/// Oversized keys that are named. All are counted.
const NAMED_MAX: usize = 10;

/// They do not count toward `--failures-max`, because trying again cannot help.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Skipped {
    /// Keys by the name of their type, as TYPE gives it.
    pub types: BTreeMap<String, u64>,
    /// Keys by the number of their database, above 15.
    pub databases: SmallMap<u16, u64>,
    pub oversized_keys: u64,
    pub oversized_values: u64,
    /// The first keys of both kinds.
    pub oversized: Vec<String>,
}

impl Skipped {
    pub fn total(&self) -> u64 {
        let counts = self.types.values().chain(self.databases.values());
        counts.fold(self.oversized_keys + self.oversized_values, |sum, it| sum.saturating_add(*it))
    }

    pub(super) fn name_oversized(&mut self, label: String) {
        if self.oversized.len() < NAMED_MAX {
            self.oversized.push(label);
        }
    }

    pub fn print(&self) {
        self.lines("skipped ").iter().for_each(term::note);
    }

    /// One line for each reason, which starts with `prefix`, and then the named keys.
    pub(super) fn lines(&self, prefix: &str) -> Vec<String> {
        let mut lines = Vec::new();
        let mut note = |keys, why: &str| {
            if keys > 0 {
                lines.push(format!("{prefix}{} {why}", term::count(keys, "key")));
            }
        };
        for (name, keys) in &self.types {
            note(*keys, &format!("of the unsupported type {}", term::shown(name.as_bytes())));
        }
        for (number, keys) in &self.databases {
            note(*keys, &format!("in database {number}; Coterie has the databases 0 to 15"));
        }
        note(self.oversized_keys, &format!("longer than {} bytes", RegisterKey::NAME_BYTES_MAX));
        note(self.oversized_values, "with a value above the cluster's limits.value_bytes");
        lines.extend(self.oversized.iter().map(|label| format!("  {label}")));
        lines
    }
}
