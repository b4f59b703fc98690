//! Mixes the files of a data directory from two moments, as copying does.

use std::path::{Path, PathBuf};
use std::{assert_matches, fs};

use bytes::Bytes;
use coterie_base::{CommitNumber, NodeId, NodeName, Stamp};
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use super::engine::{Change, Durability, Space, Store as _};
use super::fjall::{Resources, StoreOptions};
use super::journal::{entries, journals};
use super::loss::Loss;
use super::offline::OfflineStore;
use super::open::{OpenError, Opened, open, open_or_rebuild};
use super::point::{BatchPoint, COMMIT_KEY, CommitPoint};
use super::quarantine::quarantined_engines;
use super::recover::Recovery;
use super::tables::Tables;

const OPTIONS: StoreOptions = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
const RECORDS: &str = "engine/keyspaces/1";
const VALUES: &str = "engine/keyspaces/4";

struct Node {
    directory: TempDir,
    opened: Opened,
    /// Earlier releases write no flush notes.
    writes_notes: bool,
}

impl Node {
    fn new(writes_notes: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let opened = reopen(directory.path()).unwrap();
        Self { directory, opened, writes_notes }
    }

    /// A node that separates the value of every record.
    fn separating() -> Self {
        let mut node = Self::new(true);
        node.set(Space::Meta, "first");
        node.opened.store.separate_all();
        node
    }

    fn commit(&mut self, space: Space, key: &str, value: Option<Bytes>) {
        let synced = self.opened.recovered.number;
        let point = CommitPoint { number: CommitNumber(synced.0 + 1), clock: Stamp(0) };
        let encoded = BatchPoint { point, synced }.encode(self.opened.directory.secret());
        let changes = [
            Change { space, key: key.to_owned().into(), value },
            Change { space: Space::Meta, key: COMMIT_KEY.into(), value: Some(encoded) },
        ];
        self.opened.store.commit(&changes, Durability::Buffered).unwrap();
        self.opened.recovered = point;
        self.note();
    }

    fn set(&mut self, space: Space, key: &str) {
        self.commit(space, key, Some("value".into()));
    }

    fn note(&self) {
        if self.writes_notes {
            self.opened.store.note_flushes();
        }
    }

    fn flush(&self, space: Space) {
        self.opened.store.trees().flush(self.opened.store.keyspace(space)).unwrap();
        self.note();
    }

    fn flush_values(&self) {
        let trees = self.opened.store.trees();
        trees.values().inspect(|values| trees.flush(values).unwrap());
        self.note();
    }

    /// Fills the journal with metadata, so that records and hints are not flushed, and seals it.
    fn seal_journal(&mut self) {
        let before = self.journal_ids().pop();
        let filler = Bytes::from(vec![7; 16 << 20]);
        while self.journal_ids().pop() == before {
            self.commit(Space::Meta, "filler", Some(filler.clone()));
            self.flush(Space::Meta);
        }
        self.commit(Space::Meta, "filler", None);
        self.flush(Space::Meta);
    }

    fn wait_for_one_journal(&self) {
        for _ in 0..6000 {
            if self.journal_ids().len() == 1 {
                return self.note();
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        panic!("a sealed journal stays");
    }

    fn journal_ids(&self) -> Vec<u64> {
        journals(&self.opened.directory.engine()).unwrap().iter().map(|it| it.id).collect()
    }

    /// What a kill would leave.
    fn copy(&mut self) -> TempDir {
        self.opened.store.sync().unwrap();
        self.opened.mark.raise(self.opened.recovered).unwrap();
        let _no_merges = self.opened.store.trees().take_turn();
        let copy = tempfile::tempdir().unwrap();
        copy_over(self.directory.path(), copy.path());
        copy
    }
}

fn reopen(path: &Path) -> Result<Opened, OpenError> {
    open(path, &NodeName::new("node-0").unwrap(), &OPTIONS)
}

fn copy_over(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for path in entries(from).unwrap() {
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_over(&path, &target);
        } else if !path.ends_with("ballast") {
            // The engine may delete an old table list meanwhile.
            let _ = fs::copy(path, target);
        }
    }
}

fn replace(part: &str, from: &TempDir, to: &TempDir) {
    fs::remove_dir_all(to.path().join(part)).unwrap();
    copy_over(&from.path().join(part), &to.path().join(part));
}

fn keys(opened: &Opened, space: Space) -> Vec<Bytes> {
    let page = opened.store.scan(space, b"", b"", usize::MAX).unwrap();
    page.entries.into_iter().map(|(key, _)| key).collect()
}

#[track_caller]
fn loss(directory: &TempDir) -> Loss {
    match reopen(directory.path()) {
        Err(OpenError::RolledBack(rollback)) => rollback.loss,
        other => panic!("no loss was found: {other:?}"),
    }
}

/// An early copy, and the node after it has written more, flushed everything and deleted that journal.
fn two_moments(writes_notes: bool) -> (TempDir, Node) {
    two_moments_of(Node::new(writes_notes))
}

fn two_moments_of(mut node: Node) -> (TempDir, Node) {
    node.set(Space::Records, "early");
    node.flush(Space::Records);
    node.flush_values();
    let early = node.copy();
    node.set(Space::Records, "middle");
    node.set(Space::Hints, "middle");
    node.seal_journal();
    node.opened.store.trees().drop_sealed_journals().unwrap();
    node.wait_for_one_journal();
    node.set(Space::Records, "newest");
    (early, node)
}

#[test]
fn a_journal_that_is_left_over_is_deleted_with_or_without_notes() {
    for node in [Node::new(false), Node::new(true), Node::separating()] {
        let (early, mut node) = two_moments_of(node);
        let moved = node.copy();
        fs::copy(early.path().join("engine/0.jnl"), moved.path().join("engine/0.jnl")).unwrap();
        let offline = OfflineStore::open_all(moved.path()).unwrap().remove(0);
        assert_eq!(offline.problems, Vec::<String>::new());
        drop(offline);
        let opened = reopen(moved.path()).unwrap();
        assert_eq!(keys(&opened, Space::Records), ["early", "middle", "newest"]);
        assert!(!moved.path().join("engine/0.jnl").exists());
    }
}

#[test]
fn tables_that_are_older_than_the_journals_are_a_loss_in_every_keyspace() {
    let (early, mut node) = two_moments(true);
    for keyspace in [RECORDS, "engine/keyspaces/2", "engine/keyspaces/3"] {
        let torn = node.copy();
        replace(keyspace, &early, &torn);
        assert!(loss(&torn).to_string().contains(keyspace), "{keyspace}");
        assert!(!OfflineStore::open_all(torn.path()).unwrap()[0].problems.is_empty(), "{keyspace}");
    }
}

#[test]
fn without_notes_the_saved_trees_are_dropped_if_the_tables_may_be_older() {
    let (early, mut node) = two_moments(false);
    node.set(Space::Meta, "tree/0");
    for is_torn in [false, true] {
        let copy = node.copy();
        if is_torn {
            replace(RECORDS, &early, &copy);
        }
        let tree = reopen(copy.path()).unwrap().store.get(Space::Meta, b"tree/0").unwrap();
        assert_eq!(tree.is_none(), is_torn);
    }
}

#[test]
fn older_tables_are_no_loss_while_the_journal_has_their_writes() {
    let (_, mut node) = two_moments(true);
    let before = node.copy();
    node.flush(Space::Records);
    let copy = node.copy();
    replace(RECORDS, &before, &copy);
    assert_eq!(keys(&reopen(copy.path()).unwrap(), Space::Records), ["early", "middle", "newest"]);
}

#[test]
fn a_sealed_journal_with_unflushed_writes_is_neither_left_over_nor_dispensable() {
    for space in [Space::Records, Space::Hints] {
        let mut node = Node::new(true);
        node.set(Space::Meta, "first");
        let first = fs::read(node.copy().path().join("engine/0.jnl")).unwrap();
        node.set(space, "only in the journal");
        node.seal_journal();
        let copy = node.copy();
        let journal = copy.path().join("engine/0.jnl");
        assert!(journal.exists());
        fs::write(&journal, first).unwrap();
        assert_matches!(loss(&copy), Loss::DamagedJournal { .. }, "{space:?}");
        fs::remove_file(journal).unwrap();
        assert_matches!(loss(&copy), Loss::DamagedManifest { .. }, "{space:?}");
    }
}

#[test]
fn an_emptied_or_deleted_journal_is_a_loss_although_the_tables_have_the_last_commit() {
    let mut node = Node::new(true);
    node.set(Space::Records, "only in the journal");
    node.flush(Space::Meta);
    let copy = node.copy();
    fs::write(copy.path().join("engine/0.jnl"), "").unwrap();
    assert!(loss(&copy).to_string().contains(RECORDS));
    fs::remove_file(copy.path().join("engine/0.jnl")).unwrap();
    assert!(loss(&copy).to_string().contains("has no journal"));
}

/// Merges may drop a keyspace's newest entries, or all of them, and a note may be out of date.
#[test]
#[ignore = "soak: copies and reopens a store 80 times"]
fn no_sequence_of_flushes_and_merges_looks_like_a_loss() {
    let mut rng = rand::rngs::ChaCha8Rng::seed_from_u64(1);
    let (_, mut node) = two_moments(true);
    for step in 0..80 {
        if step == 40 {
            (_, node) = two_moments_of(Node::separating());
        }
        if let Some(values) = node.opened.store.trees().values() {
            match rng.random_range(0..4) {
                0 => node.flush_values(),
                1 => values.major_compact().unwrap(),
                _ => {}
            }
        }
        node.writes_notes = rng.random_ratio(2, 3);
        let space = [Space::Records, Space::Hints, Space::Meta][rng.random_range(0..3)];
        match rng.random_range(0..4) {
            0 => node.set(space, "middle"),
            1 => node.commit(space, "middle", None),
            2 => node.flush(space),
            _ => node.opened.store.keyspace(space).major_compact().unwrap(),
        }
        if step % 20 == 10 {
            node.seal_journal();
        }
        let copy = node.copy();
        assert!(reopen(copy.path()).is_ok(), "step {step}: {}", loss(&copy));
    }
}

/// Quarantines the engine and recovers it. Returns the quarantined one.
fn recover(directory: &TempDir, has_intact_blocks: bool) -> PathBuf {
    let begin = |_: &[(Bytes, Bytes)], _, _| (NodeId(7), Vec::new());
    let name = NodeName::new("node-0").unwrap();
    let (opened, _) =
        open_or_rebuild(directory.path(), &name, &OPTIONS, Resources::default(), &begin).unwrap();
    let engine = quarantined_engines(directory.path()).unwrap().remove(0);
    let source = OfflineStore::open_quarantined(&engine).unwrap();
    let recovery = Recovery { source: Some(&source), has_intact_blocks, control: Vec::new() };
    recovery.run(opened, &OPTIONS, Resources::default()).unwrap();
    engine
}

#[test]
fn a_recovery_shares_intact_tables_instead_of_copying_them() {
    use std::os::unix::fs::MetadataExt as _;

    let (_, mut node) = two_moments(true);
    node.commit(Space::Records, "early", None);
    for (has_intact_blocks, links) in [(true, 2), (false, 1)] {
        let copy = node.copy();
        fs::remove_file(copy.path().join("engine/version")).unwrap();
        let quarantined = recover(&copy, has_intact_blocks);
        let tables = entries(&quarantined.join("keyspaces/1/tables")).unwrap();
        assert_eq!(tables.iter().map(|it| fs::metadata(it).unwrap().nlink()).max(), Some(links));
        let opened = reopen(copy.path()).unwrap();
        assert_eq!(keys(&opened, Space::Records), ["middle", "newest"]);
        assert_eq!(keys(&opened, Space::Hints), ["middle"]);
    }
}

#[test]
fn an_old_copy_put_back_over_a_directory_is_noticed_and_both_are_recovered() {
    for (early, mut node) in [Node::new(true), Node::separating()].map(two_moments_of) {
        let copy = node.copy();
        copy_over(early.path(), copy.path());
        recover(&copy, true);
        assert_eq!(
            keys(&reopen(copy.path()).unwrap(), Space::Records),
            ["early", "middle", "newest"]
        );
    }
}

#[test]
fn a_directory_without_its_engine_and_its_mark_is_not_a_new_one() {
    let copy = Node::new(true).copy();
    fs::write(copy.path().join("CLUSTER"), "demo\n").unwrap();
    fs::remove_file(copy.path().join("MARK")).unwrap();
    fs::remove_dir_all(copy.path().join("engine")).unwrap();
    assert!(loss(&copy).to_string().contains("is missing"));
}

#[test]
fn missing_or_older_files_of_separated_values_are_a_loss_and_the_rest_is_recovered() {
    let before_any_value = Node::new(true).copy();
    let (early, mut node) = two_moments_of(Node::separating());
    let all = ["early", "middle", "newest"];
    let remove = |copy: &TempDir, part: &str| {
        let path = copy.path().join("engine/keyspaces").join(part);
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
    };
    let mut check = |name: &str, harm: &dyn Fn(&TempDir), left: &[&str]| {
        let copy = node.copy();
        harm(&copy);
        assert_matches!(reopen(copy.path()), Err(OpenError::RolledBack(_)), "{name}");
        assert!(!OfflineStore::open_all(copy.path()).unwrap()[0].problems.is_empty(), "{name}");
        recover(&copy, true);
        assert_eq!(keys(&reopen(copy.path()).unwrap(), Space::Records), left, "{name}");
    };
    for part in ["4/current", "4/tables", "2"] {
        check(part, &|copy| remove(copy, part), &all);
    }
    for part in ["4", "4/blobs"] {
        check(part, &|copy| remove(copy, part), &["newest"]);
    }
    check("one blob file", &|copy| remove(copy, "4/blobs/0"), &all[1..]);
    check("older values", &|copy| replace(VALUES, &early, copy), &["early", "newest"]);
    check("older names", &|copy| replace("engine/keyspaces/0", &before_any_value, copy), &all);
    let truncate = |copy: &TempDir| {
        let path = copy.path().join(VALUES).join("blobs/0");
        let bytes = fs::read(&path).unwrap();
        fs::write(path, &bytes[..bytes.len() - 1]).unwrap();
    };
    check("a truncated blob file", &truncate, &all);
    let break_links = |copy: &TempDir| {
        let tables = Tables::new(&copy.path().join("engine"));
        let mut listed = tables.listed(4).into_iter().map(|id| tables.open(4, id).unwrap());
        let table = listed.find(|it| it.regions.linked_blob_files.is_some()).unwrap();
        let mut bytes = fs::read(&*table.path).unwrap();
        let at = usize::try_from(*table.regions.linked_blob_files.unwrap().offset()).unwrap();
        bytes[at + 5] ^= 1;
        fs::write(&*table.path, bytes).unwrap();
    };
    check("links to blob files", &break_links, &all);
}

#[test]
fn losing_the_keyspace_of_the_first_separated_value_is_detected() {
    let mut node = Node::separating();
    node.writes_notes = false;
    node.set(Space::Records, "only in the journal");
    let copy = node.copy();
    fs::remove_dir_all(copy.path().join(VALUES)).unwrap();
    assert!(loss(&copy).to_string().contains(VALUES));
}

#[test]
fn a_crash_while_the_keyspace_of_values_is_created_is_no_loss() {
    let mut node = Node::new(true);
    node.set(Space::Records, "before");
    let before = node.copy();
    node.opened.store.separate_all();
    for (is_named, missing) in [
        (false, "4/current"),
        (false, "4/blobs"),
        (true, "4"),
        (true, "4/blobs"),
        (true, "4/current"),
    ] {
        let copy = node.copy();
        if !is_named {
            replace("engine/keyspaces/0", &before, &copy);
        }
        let path = copy.path().join("engine/keyspaces").join(missing);
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
        assert_eq!(OfflineStore::open_all(copy.path()).unwrap()[0].problems, Vec::<String>::new());
        let opened = reopen(copy.path()).unwrap();
        let mut restarted = Node { directory: copy, opened, writes_notes: true };
        restarted.opened.store.separate_all();
        restarted.set(Space::Records, "after");
        restarted.flush_values();
        let copy = restarted.copy();
        let offline = OfflineStore::open_all(copy.path()).unwrap().remove(0);
        assert_eq!((offline.scan(Space::Records, b"").count(), offline.problems.len()), (2, 0));
        drop(offline);
        assert_eq!(keys(&reopen(copy.path()).unwrap(), Space::Records), ["after", "before"]);
    }
}

#[test]
fn a_recovery_shares_blob_files_whichever_keyspace_was_flushed_last() {
    use std::os::unix::fs::MetadataExt as _;

    for (are_values_ahead, has_journal) in
        [(false, true), (true, true), (false, false), (true, false)]
    {
        let mut node = Node::separating();
        ["kept", "overwritten", "removed"]
            .into_iter()
            .for_each(|key| node.set(Space::Records, key));
        node.flush(Space::Records);
        node.flush_values();
        node.set(Space::Records, "added");
        node.commit(Space::Records, "overwritten", Some("again".into()));
        node.commit(Space::Records, "removed", None);
        if are_values_ahead {
            node.flush_values();
        } else {
            node.flush(Space::Records);
        }
        let copy = node.copy();
        let lost = if has_journal { "engine/version" } else { "engine/0.jnl" };
        fs::remove_file(copy.path().join(lost)).unwrap();
        let shared = recover(&copy, true).join("keyspaces/4/blobs/0");
        assert_eq!(fs::metadata(shared).unwrap().nlink(), 2);

        let expected: &[(&str, &str)] = match (has_journal, are_values_ahead) {
            (true, _) => &[("added", "value"), ("kept", "value"), ("overwritten", "again")],
            (false, false) => &[("kept", "value"), ("overwritten", "value")],
            (false, true) => &[("kept", "value"), ("overwritten", "value"), ("removed", "value")],
        };
        let expected: Vec<(Bytes, Bytes)> =
            expected.iter().map(|it| (it.0.into(), it.1.into())).collect();
        let opened = reopen(copy.path()).unwrap();
        let found = opened.store.scan(Space::Records, b"", b"", usize::MAX).unwrap().entries;
        assert_eq!(found, expected, "{are_values_ahead} {has_journal}");
        // The others were written again, and are small.
        assert_eq!(opened.store.trees().values().unwrap().len().unwrap(), 1, "a value has no stub");
    }
}

#[test]
fn a_journal_that_ends_between_the_flushes_of_a_stub_and_of_its_value_is_a_loss() {
    for are_values_ahead in [false, true] {
        let mut node = Node::separating();
        node.set(Space::Records, "key");
        let early = node.copy();
        node.commit(Space::Records, "key", Some("again".into()));
        if are_values_ahead {
            node.flush_values();
        } else {
            node.flush(Space::Records);
        }
        // As in a copy of a running node, whose journal and mark were copied first.
        replace("engine/keyspaces", &node.copy(), &early);
        assert!(loss(&early).to_string().contains("is newer than the journals"));
        recover(&early, true);
        assert_eq!(keys(&reopen(early.path()).unwrap(), Space::Records), ["key"]);
    }
}
