use std::assert_matches;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use coterie_base::{CommitNumber, NodeName, Stamp};
use tempfile::TempDir;

use super::directory::{OfflineError, OfflineStore};
use crate::engine::{Change, Durability, Space, Store as _};
use crate::fjall::StoreOptions;
use crate::open::{Opened, open};
use crate::point::{BatchPoint, COMMIT_KEY, CommitPoint};

type Contents = BTreeMap<Bytes, Bytes>;

/// A data directory that is being written, and the records that it should hold.
struct Node {
    directory: TempDir,
    opened: Opened,
    expected: Contents,
}

impl Node {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
        let opened = open(directory.path(), &NodeName::new("node-0").unwrap(), &options).unwrap();
        Self { directory, opened, expected: Contents::new() }
    }

    /// One commit for each key. `None` removes the keys.
    fn write(&mut self, keys: std::ops::Range<u32>, value: Option<&str>) {
        for key in keys.map(|key| Bytes::from(format!("key-{key:03}"))) {
            let value = value.map(|value| Bytes::from(format!("{key:?} {value:1000}")));
            match value.clone() {
                Some(value) => self.expected.insert(key.clone(), value),
                None => self.expected.remove(&key),
            };
            let synced = self.opened.recovered.number;
            let point = CommitPoint { number: CommitNumber(synced.0 + 1), clock: Stamp(0) };
            let encoded = BatchPoint { point, synced }.encode(self.opened.directory.secret());
            let commit =
                Change { space: Space::Meta, key: COMMIT_KEY.into(), value: Some(encoded) };
            let changes = [Change { space: Space::Records, key, value }, commit];
            self.opened.store.commit(&changes, Durability::Buffered).unwrap();
            self.opened.recovered = point;
        }
    }

    fn stop(mut self) -> (TempDir, Contents) {
        self.opened.mark.raise(self.opened.recovered).unwrap();
        (self.directory, self.expected)
    }
}

/// Keys 0 to 99 are in a table, and keys 100 to 199 only in the journal.
fn stopped_node() -> (TempDir, Contents) {
    let mut node = Node::new();
    node.write(0..100, Some("flushed"));
    node.opened.store.write_tables();
    node.write(100..200, Some("unflushed"));
    node.stop()
}

/// The records, and whether the scan reported damage.
fn read(path: &Path) -> (Contents, bool) {
    let store = OfflineStore::open_all(path).unwrap().remove(0);
    let mut entries = store.scan(Space::Records, b"key-");
    (entries.by_ref().collect(), entries.is_damaged())
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

/// Where the value of a key starts.
fn position(bytes: &[u8], key: &str) -> usize {
    let value = format!("b\"{key}\"");
    bytes.windows(value.len()).position(|window| window == value.as_bytes()).unwrap()
}

fn table(directory: &Path) -> PathBuf {
    let mut tables = std::fs::read_dir(directory.join("engine/keyspaces/1/tables")).unwrap();
    tables.next().unwrap().unwrap().path()
}

#[test]
fn the_newest_version_of_each_key_is_read_from_tables_and_the_journal() {
    [false, true].into_iter().for_each(read_newest_versions);
}

fn read_newest_versions(are_separated: bool) {
    let mut node = Node::new();
    if are_separated {
        node.opened.store.separate_all();
    }
    node.write(0..60, Some("first"));
    node.opened.store.write_tables();
    node.write(10..20, Some("second"));
    node.write(20..30, None);
    node.opened.store.write_tables();
    node.write(15..25, Some("third"));
    node.write(30..40, None);
    let (directory, expected) = node.stop();
    assert_eq!(read(directory.path()), (expected, false));
    let store = OfflineStore::open_all(directory.path()).unwrap().remove(0);
    assert_eq!(store.scan(Space::Records, b"key-02").count(), 5);
    assert_eq!((store.last_commit, &store.problems), (CommitNumber(100), &vec![]));
}

#[test]
fn a_corrupt_journal_batch_loses_only_itself() {
    let (directory, mut expected) = stopped_node();
    edit(&directory.path().join("engine/0.jnl"), |bytes| {
        let at = position(bytes, "key-150");
        bytes[at] ^= 1;
    });
    expected.remove("key-150".as_bytes());
    assert_eq!(read(directory.path()), (expected, true));
}

#[test]
fn a_torn_write_is_damage_only_if_it_was_acknowledged() {
    for is_acknowledged in [false, true] {
        let mut node = Node::new();
        node.write(0..10, Some("value"));
        let (expected, before) = (node.expected.clone(), node.opened.recovered);
        node.write(10..11, Some("torn"));
        if !is_acknowledged {
            node.opened.recovered = before;
        }
        let (directory, _) = node.stop();
        edit(&directory.path().join("engine/0.jnl"), |bytes| {
            bytes.truncate(position(bytes, "key-010"));
        });
        assert_eq!(read(directory.path()), (expected, is_acknowledged));
    }
}

#[test]
fn a_corrupt_block_affects_only_the_scans_that_need_it() {
    let (directory, expected) = stopped_node();
    edit(&table(directory.path()), |bytes| {
        let at = position(bytes, "key-055");
        bytes[at] ^= 1;
    });
    let (found, is_damaged) = read(directory.path());
    assert!(is_damaged && (190..200).contains(&found.len()), "{} records", found.len());
    assert!(found.iter().all(|(key, value)| expected[key] == value));
    let store = OfflineStore::open_all(directory.path()).unwrap().remove(0);
    let mut elsewhere = store.scan(Space::Records, b"key-08");
    assert_eq!((elsewhere.by_ref().count(), elsewhere.is_damaged()), (10, false));
}

#[test]
fn lost_files_are_reported_and_the_rest_is_read() {
    let (directory, expected) = stopped_node();
    let path = directory.path();
    let files = ["IDENTITY", "MARK", "engine/keyspaces/1/current"].map(|name| path.join(name));
    for file in files.into_iter().chain([table(path)]) {
        let bytes = std::fs::read(&file).unwrap();
        std::fs::write(&file, &bytes[..10]).unwrap();
        assert_eq!(read(path), (expected.clone(), true), "{} is truncated", file.display());
        std::fs::write(&file, bytes).unwrap();
    }
}

#[test]
fn running_newer_and_foreign_directories_are_refused() {
    let node = Node::new();
    let refusal = |path: &Path| OfflineStore::open_all(path).err().unwrap();
    assert_matches!(refusal(node.directory.path()), OfflineError::Running { .. });
    let (directory, _) = node.stop();
    assert_matches!(refusal(&directory.path().join("engine")), OfflineError::NotData { .. });
    assert_matches!(refusal(&directory.path().join("absent")), OfflineError::Io { .. });
    std::fs::write(directory.path().join("FORMAT"), "coterie data folder, format 99\n").unwrap();
    assert_matches!(refusal(directory.path()), OfflineError::Newer(_));
}

#[test]
fn a_corrupt_separated_value_loses_only_itself_and_a_corrupt_index_loses_nothing() {
    let mut node = Node::new();
    node.opened.store.separate_all();
    node.write(0..100, Some("flushed"));
    node.opened.store.write_tables();
    let (directory, mut expected) = node.stop();
    let values = directory.path().join("engine/keyspaces/4");
    let index = values.join("tables/0");
    edit(&index, |bytes| bytes[100] ^= 1);
    assert_eq!(read(directory.path()), (expected.clone(), false));
    assert!(OfflineStore::open_all(directory.path()).unwrap()[0].intact_values().is_none());
    edit(&index, |bytes| bytes[100] ^= 1);
    edit(&values.join("blobs/0"), |bytes| {
        let at = position(bytes, "key-055");
        bytes[at] ^= 1;
    });
    expected.remove("key-055".as_bytes());
    assert_eq!(read(directory.path()), (expected, true));
}
