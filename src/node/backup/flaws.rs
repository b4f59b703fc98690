//! Decides whether a backup is *whole*: neither torn nor incomplete. Retention, listing, verification and restore all
//! ask here.
//!
//! The answer comes from the manifest alone. All formats record three of the flaws only as warnings, so the
//! parts of those sentences that are named below belong to the format.

use coterie_base::item::printable;

use super::entry::BackupEntry;
use super::manifest::Manifest;

const TORN_TAGS: &str = "Redis keys with hash tags may show half of a transaction";
const TORN_GROUPS: &str = "register groups may show half of a transaction";
pub(super) const LACKS_HINTS: &str = "may lack writes that needed a hint to reach their quorum";
/// Earlier releases wrote [`LACKS_HINTS`] whenever a node was down, although a quorum read does not need it.
const NODE_DOWN: &str = "did not respond";

/// What keeps a backup from being whole.
pub struct Flaws<'a> {
    torn_groups: &'a [String],
    /// Any register group may be torn.
    has_unchecked_groups: bool,
    /// The other keys of any hash tag may be torn.
    has_torn_tags: bool,
    is_incomplete: bool,
}

impl<'a> Flaws<'a> {
    pub fn of(manifest: &'a Manifest) -> Self {
        let Manifest { changed_groups, incomplete, warnings, .. } = manifest;
        let lacks_hints = |it: &String| it.ends_with(LACKS_HINTS) && !it.contains(NODE_DOWN);
        Self {
            torn_groups: changed_groups,
            has_unchecked_groups: warnings.iter().any(|it| it.starts_with(TORN_GROUPS)),
            has_torn_tags: warnings.iter().any(|it| it.starts_with(TORN_TAGS)),
            is_incomplete: !incomplete.minority.is_empty()
                || !incomplete.missing.is_empty()
                || warnings.iter().any(lacks_hints),
        }
    }

    pub fn is_whole(&self) -> bool {
        !self.is_torn() && !self.is_incomplete
    }

    /// Whether the backup may hold half of a transaction.
    pub fn is_torn(&self) -> bool {
        !self.torn_groups.is_empty() || self.has_unchecked_groups || self.has_torn_tags
    }

    /// Whether the backup may lack writes or deletes that a quorum acknowledged.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Whether this entry may belong to a transaction of which the backup holds only half.
    pub fn may_tear(&self, entry: &BackupEntry) -> bool {
        match entry.register_item() {
            Some(item) => {
                self.has_unchecked_groups || self.torn_groups.contains(&printable(&item.group))
            }
            None => self.has_torn_tags && entry.tag().is_some(),
        }
    }

    /// One word for a table or a message. `None` if the backup is whole.
    pub fn label(&self) -> Option<&'static str> {
        match (self.is_torn(), self.is_incomplete) {
            (false, false) => None,
            (true, false) => Some("torn"),
            (_, true) => Some("incomplete"),
        }
    }
}

#[cfg(test)]
mod tests {
    use coterie_client::registers::GroupReport;

    use super::*;
    use crate::backup::entry::Value;
    use crate::backup::format_tests::source;
    use crate::backup::{Incomplete, Writer};

    fn written(change: impl FnOnce(&mut Writer), incomplete: Incomplete) -> Manifest {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(dir.path(), source("a")).unwrap();
        change(&mut writer);
        writer.finish(incomplete).unwrap()
    }

    #[test]
    fn each_report_of_a_scan_tears_only_the_entries_that_it_covers() {
        let names = ["a\n{a\n}x", "b{b}x", "{app}x", "plain"];
        let register = |name: &str| {
            BackupEntry::register(0, name.as_bytes(), 0, Value::new("".into(), 0)).unwrap()
        };
        let none = GroupReport::default;
        for (report, torn) in [
            (none(), &[][..]),
            (GroupReport { changed: ["a\n".into()].into(), ..none() }, &names[..1]),
            (GroupReport { is_unchecked: true, ..none() }, &names[..2]),
            (GroupReport { split_partitions: 1, ..none() }, &names[2..3]),
        ] {
            let manifest = written(|it| it.note_groups(report), Incomplete::default());
            let flaws = Flaws::of(&manifest);
            let found = names.into_iter().filter(|name| flaws.may_tear(&register(name)));
            assert_eq!(found.collect::<Vec<_>>(), torn);
            assert_eq!(flaws.is_whole(), torn.is_empty());
        }
    }

    #[test]
    fn the_warnings_of_released_backups_keep_their_meaning() {
        let hints = "; the backup has every write that a majority of replicas stored, but may lack \
                     writes that needed a hint to reach their quorum";
        let tags = "Redis keys with hash tags may show half of a transaction, because transactions \
                    ran in a partition that could not be read at one instant";
        let groups = "register groups may show half of a transaction, because they were read at ONE \
                      or through a node of an older release";
        for (warning, label) in [
            (tags.to_owned(), Some("torn")),
            (groups.to_owned(), Some("torn")),
            (format!("4 hints were not delivered{hints}"), Some("incomplete")),
            (format!("node-2 did not respond and 9 hints were not delivered{hints}"), None),
        ] {
            let manifest = written(|it| it.warn(warning), Incomplete::default());
            assert_eq!(Flaws::of(&manifest).label(), label, "{:?}", manifest.warnings);
        }
    }

    #[test]
    fn a_salvage_without_a_majority_is_incomplete() {
        for (minority, missing) in [(vec![1], vec![]), (vec![], vec![1])] {
            let manifest = written(|_| (), Incomplete { minority, missing });
            assert_eq!(Flaws::of(&manifest).label(), Some("incomplete"));
        }
    }
}
