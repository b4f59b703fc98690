//! Counts what a prefix matches, and describes it to the user who must confirm the delete.

use std::fmt;

use bytes::Bytes;

use crate::data::key_space::KeySpace;
use crate::data::name::shown_whole;
use crate::support::term;

/// A few names show whether the prefix matches what the user has in mind.
const EXAMPLES_MAX: usize = 3;

pub(super) struct Tally {
    space: KeySpace,
    singles: u64,
    items: u64,
    groups: u64,
    /// A scan lists the items of a group together.
    last_group: Option<Bytes>,
    examples: Vec<String>,
}

impl Tally {
    pub(super) fn new(space: KeySpace) -> Self {
        Self { space, singles: 0, items: 0, groups: 0, last_group: None, examples: Vec::new() }
    }

    pub(super) fn add(&mut self, key: &Bytes) {
        let Some((group, _)) = self.space.item(key) else {
            self.singles += 1;
            return self.add_example(key);
        };
        self.items += 1;
        if self.last_group.as_ref() != Some(&group) {
            self.groups += 1;
            self.add_example(&group);
            self.last_group = Some(group);
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.singles + self.items
    }

    pub(super) fn examples(&self) -> String {
        self.examples.join(", ")
    }

    fn add_example(&mut self, name: &[u8]) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(shown_whole(name));
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (single, group) = match self.space {
            KeySpace::Keys => ("key", "group"),
            KeySpace::Registers { .. } => ("register", "register group"),
        };
        let singles = term::count(self.singles, single);
        let items =
            format!("{} of {}", term::count(self.items, "item"), term::count(self.groups, group));
        match (self.singles, self.items) {
            (_, 0) => f.write_str(&singles),
            (0, _) => f.write_str(&items),
            _ => write!(f, "{singles} and {items}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::item;

    use super::*;

    #[test]
    fn items_are_counted_apart_from_keys_and_shown_by_their_group() {
        let mut tally = Tally::new(KeySpace::Keys);
        assert_eq!(tally.to_string(), "0 keys");
        for (group, sort) in [("a", "1"), ("a", "2"), ("b", "1")] {
            tally.add(item::encode(group.as_bytes(), sort.as_bytes()).unwrap().bytes());
        }
        assert_eq!(tally.to_string(), "3 items of 2 groups");
        tally.add(&"c".into());
        tally.add(&"d".into());
        assert_eq!(tally.to_string(), "2 keys and 3 items of 2 groups");
        assert_eq!((tally.total(), tally.examples().as_str()), (5, "`a`, `b`, `c`"));
    }
}
