//! Starts from directories in every state that a disk or an operator may leave them in.
//!
//! Closing the engine syncs it, so a closed directory proves nothing. The tests simulate a kill by copying a directory
//! in use, and a power loss or a bad disk by changing the copy.

use std::sync::mpsc::channel;
use std::time::Duration;
use std::{assert_matches, fs};

use coterie_base::Stamp;
use proptest::prelude::*;

use super::super::{Change, Committer, Completion, Durability, Submission};
use super::*;

const OPTIONS: StoreOptions = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };

fn name() -> NodeName {
    NodeName::new("node-0").unwrap()
}

fn reopen(path: &Path) -> Result<Opened, OpenError> {
    open(path, &name(), &OPTIONS)
}

/// A node's directory, in use.
struct Node {
    directory: tempfile::TempDir,
    store: Arc<FjallStore>,
    committer: Committer,
    _data: DataDirectory,
}

fn key(id: u64) -> Bytes {
    format!("key {id:04}").into()
}

fn value(id: u64) -> Bytes {
    vec![u8::try_from(id).unwrap(); 100].into()
}

impl Node {
    /// A node that has acknowledged the submissions 1 to `count`, one a commit.
    fn with(count: u64, durability: Durability) -> Self {
        Self::within(tempfile::tempdir().unwrap(), count, durability)
    }

    /// The same in a directory of which nothing was acknowledged yet.
    fn within(directory: tempfile::TempDir, count: u64, durability: Durability) -> Self {
        let opened = reopen(directory.path()).unwrap();
        assert_eq!(opened.recovered, CommitPoint::default());
        let (report, reports) = channel();
        let complete = move |done: &[Completion]| drop(report.send(done.to_vec()));
        let store: Arc<dyn Store> = Arc::<FjallStore>::clone(&opened.store);
        let start = (opened.recovered, opened.directory.secret());
        let committer = Committer::start(store, durability, opened.mark, start, complete).unwrap();
        for id in 1..=count {
            let value = Some(value(id));
            let changes = vec![Change { space: Space::Records, key: key(id), value }];
            committer.submit(Submission { source: 0, id, changes, clock: Stamp(id) });
            let report = reports.recv_timeout(Duration::from_secs(10)).unwrap();
            assert_eq!(report, [Completion::Done { source: 0, through: id }]);
        }
        Self { directory, store: opened.store, committer, _data: opened.directory }
    }

    /// What a kill of the process would leave now.
    fn killed(&self) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        copy_directory(self.directory.path(), copy.path());
        copy
    }

    /// The same with the mark where the last commit is.
    fn killed_later(&self) -> tempfile::TempDir {
        let mark = self.directory.path().join("MARK");
        for _ in 0..1000 {
            if Mark::open(&mark).unwrap().unwrap().at().number == self.committer.synced() {
                return self.killed();
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        panic!("the mark does not follow");
    }
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// The journal of a directory, and its bytes without the zeros at its end.
fn journal(directory: &Path) -> (PathBuf, Vec<u8>) {
    let files = fs::read_dir(directory.join("engine")).unwrap().map(|entry| entry.unwrap().path());
    let path = files.filter(|path| path.extension().is_some_and(|e| e == "jnl")).max().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(end);
    (path, bytes)
}

/// Where the record of a submission lies in a journal.
fn position(journal: &[u8], id: u64) -> usize {
    let key = key(id);
    journal.windows(key.len()).position(|window| *window == *key).unwrap()
}

/// Flips bits of the journal at `offset` from the key of a submission. Returns the damaged journal.
fn spoil(directory: &Path, id: u64, offset: isize, bits: u8) -> (PathBuf, Vec<u8>) {
    let (path, mut bytes) = journal(directory);
    let at = position(&bytes, id).checked_add_signed(offset).unwrap();
    bytes[at] ^= bits;
    fs::write(&path, &bytes).unwrap();
    (path, bytes)
}

fn point(id: u64) -> CommitPoint {
    CommitPoint { number: CommitNumber(id), clock: Stamp(id) }
}

fn set_mark(directory: &Path, id: u64) {
    Mark::create(&directory.join("MARK"), point(id)).unwrap();
}

/// Writes batch `id` as the committer would when it has synced up to `synced`.
fn commit_buffered(opened: &Opened, id: u64, synced: u64, value: Bytes) {
    let batch = BatchPoint { point: point(id), synced: CommitNumber(synced) };
    let record = Change { space: Space::Records, key: key(id), value: Some(value) };
    let value = Some(batch.encode(opened.directory.secret()));
    let point = Change { space: Space::Meta, key: COMMIT_KEY.into(), value };
    opened.store.commit(&[record, point], Durability::Buffered).unwrap();
}

fn records(store: &FjallStore) -> usize {
    store.scan(Space::Records, b"", b"", usize::MAX).unwrap().entries.len()
}

fn loss(directory: &Path) -> Loss {
    match reopen(directory) {
        Err(OpenError::RolledBack(rollback)) => rollback.loss,
        Err(other) => panic!("{other}: {:?}", std::error::Error::source(&other)),
        Ok(opened) => panic!("served from {:?}", opened.recovered),
    }
}

fn recovered(directory: &Path) -> (u64, usize) {
    let opened = reopen(directory).unwrap();
    (opened.recovered.number.0, records(&opened.store))
}

#[test]
fn what_was_acknowledged_is_there_after_a_kill_whatever_the_durability() {
    for durability in [Durability::Fsync, Durability::Buffered] {
        let node = Node::with(25, durability);
        let copy = node.killed();
        let opened = reopen(copy.path()).unwrap();
        assert_eq!(opened.recovered, point(25));
        for id in 1..=25 {
            let found = opened.store.get(Space::Records, &key(id)).unwrap();
            assert_eq!(found.as_deref(), Some(&value(id)[..]));
        }
        assert_eq!(opened.directory.generation().0, 2);
    }
}

/// The engine marks itself complete before its keyspaces exist. If it were reused, they would get other IDs.
#[test]
fn a_kill_while_the_engine_is_created_does_not_affect_later_starts() {
    for engine in ["engine", "engine.new"] {
        let directory = tempfile::tempdir().unwrap();
        drop(DataDirectory::open(directory.path(), &name()).unwrap());
        let engine = directory.path().join(engine);
        fs::create_dir_all(engine.join("keyspaces")).unwrap();
        fs::write(engine.join("lock"), "").unwrap();
        fs::write(engine.join("0.jnl"), vec![0; 1 << 20]).unwrap();
        fs::write(engine.join("version"), b"FJL\x03").unwrap();
        let node = Node::within(directory, 5, Durability::Fsync);
        let copy = node.killed_later();
        assert_eq!(recovered(copy.path()), (5, 5));
        assert_eq!(recovered(copy.path()), (5, 5));
        assert!(!copy.path().join("engine.new").exists());
    }
}

#[test]
fn a_directory_in_use_is_not_opened_twice() {
    let node = Node::with(1, Durability::Fsync);
    let refused = reopen(node.directory.path());
    assert_matches!(refused, Err(OpenError::Directory(DirectoryError::Locked { .. })));
}

#[test]
fn an_unacknowledged_torn_last_write_is_dropped() {
    let node = Node::with(8, Durability::Fsync);
    let copy = node.killed();
    let (path, bytes) = journal(copy.path());
    fs::copy(copy.path().join("MARK"), copy.path().join("mark before")).unwrap();
    // The last commit's acknowledgement is taken back: its mark and its end.
    for torn in [bytes.len() - 1, bytes.len() - 20, position(&bytes, 8)] {
        let directory = node.killed();
        set_mark(directory.path(), 7);
        fs::write(directory.path().join("engine").join(path.file_name().unwrap()), &bytes[..torn])
            .unwrap();
        assert_eq!(recovered(directory.path()), (7, 7), "torn at {torn} of {}", bytes.len());
        assert_eq!(recovered(directory.path()), (7, 7), "and once more");
    }
}

#[test]
fn a_torn_last_write_that_looks_complete_is_quarantined_and_the_node_starts() {
    let node = Node::with(8, Durability::Fsync);
    let directory = node.killed();
    let (_, bytes) = spoil(directory.path(), 8, 40, 0xff);
    set_mark(directory.path(), 7);
    assert_eq!(recovered(directory.path()), (7, 7));
    let quarantined = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap());
    let quarantined: Vec<_> =
        quarantined.filter(|e| e.file_name().to_string_lossy().starts_with("torn-")).collect();
    assert_eq!(quarantined.len(), 1);
    let kept = fs::read(quarantined[0].path()).unwrap();
    assert!(bytes.ends_with(&kept) && kept.len() > 100);
}

#[test]
fn damage_in_the_middle_of_the_journal_is_a_rollback_even_before_the_mark_has_followed() {
    let node = Node::with(20, Durability::Fsync);
    for (offset, damage) in [(0, 0x40), (40, 0xff), (-20, 0xff)] {
        let directory = node.killed();
        set_mark(directory.path(), 3);
        let (path, bytes) = spoil(directory.path(), 10, offset, damage);
        let found = loss(directory.path());
        assert_matches!(found, Loss::DamagedJournal { .. }, "{found}");
        assert_eq!(fs::read(&path).unwrap(), bytes, "the evidence was changed");
        loss(directory.path());
    }
}

#[test]
fn damage_is_found_among_batches_that_exceed_one_read() {
    let directory = tempfile::tempdir().unwrap();
    let opened = reopen(directory.path()).unwrap();
    (1..=3).for_each(|id| commit_buffered(&opened, id, id - 1, vec![7; 1_500_000].into()));
    drop(opened);
    assert_eq!(reopen(directory.path()).unwrap().recovered, point(3));
    spoil(directory.path(), 2, -20, 0xff);
    assert_matches!(loss(directory.path()), Loss::DamagedJournal { whole: 3_000_000.., .. });
}

#[test]
fn a_damaged_order_of_batches_is_noticed_although_their_checksums_fit() {
    let node = Node::with(20, Durability::Fsync);
    // The sequence number's lowest and highest byte lie 29 and 22 bytes before the key.
    for (id, before, flip) in [(10, 29, 0x40), (10, 22, 0x01), (20, 22, 0x77)] {
        let directory = node.killed_later();
        spoil(directory.path(), id, -before, flip);
        let found = loss(directory.path());
        assert_matches!(found, Loss::DisorderedJournal { .. }, "{found}");
    }
}

/// A client may store a copy of a journal, by accident or as an attack.
#[test]
fn what_looks_like_commits_in_a_value_does_not_make_a_torn_write_a_loss() {
    let fake = journal(Node::with(60, Durability::Fsync).killed().path()).1;
    let directory = Node::with(3, Durability::Fsync).killed();
    let opened = reopen(directory.path()).unwrap();
    commit_buffered(&opened, 4, 3, fake.clone().into());
    drop(opened);
    let (path, bytes) = journal(directory.path());
    assert!(bytes.windows(fake.len()).any(|window| window == fake), "it lies there as it is");
    fs::write(&path, &bytes[..bytes.len() - 10]).unwrap();
    assert_eq!(recovered(directory.path()), (3, 3));
}

#[test]
fn a_hole_among_unsynced_writes_is_not_a_rollback() {
    let directory = tempfile::tempdir().unwrap();
    let opened = reopen(directory.path()).unwrap();
    // As the committer would before its first sync, however long that takes.
    for id in 1..=20 {
        commit_buffered(&opened, id, 0, value(id));
    }
    drop(opened);
    let (path, mut bytes) = journal(directory.path());
    let spoilt = position(&bytes, 10) - 21;
    bytes[spoilt] = 0x77;
    fs::write(&path, &bytes).unwrap();
    assert_eq!(recovered(directory.path()), (9, 9));
}

#[test]
fn a_journal_that_ends_short_of_the_mark_is_a_rollback() {
    let node = Node::with(12, Durability::Fsync);
    let directory = node.killed_later();
    let (path, bytes) = journal(directory.path());
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    for _ in 0..2 {
        let found = loss(directory.path());
        let (recovered, marked) = (CommitNumber(11), CommitNumber(12));
        assert_matches!(found, Loss::Short { recovered: r, marked: m } if (r, m) == (recovered, marked),
            "{found}"
        );
    }
}

#[test]
fn a_rollback_says_what_happened() {
    let node = Node::with(3, Durability::Fsync);
    let directory = node.killed_later();
    fs::remove_dir_all(directory.path().join("engine")).unwrap();
    let error = reopen(directory.path()).unwrap_err().to_string();
    assert!(error.contains("recovered up to commit 0, but had reached 3"), "{error}");
    assert!(error.contains("acknowledged") && error.contains("other replicas hold"), "{error}");
    assert!(!directory.path().join("engine").exists(), "an empty engine was made");
}

#[test]
fn a_mark_that_is_gone_or_damaged_is_a_rollback() {
    let node = Node::with(3, Durability::Fsync);
    let directory = node.killed_later();
    let mark = directory.path().join("MARK");
    fs::remove_file(&mark).unwrap();
    assert_matches!(loss(directory.path()), Loss::NoMark { recovered: CommitNumber(3) });
    assert!(!mark.exists(), "a new mark was made");
    fs::write(&mark, [7; 9000]).unwrap();
    assert_matches!(loss(directory.path()), Loss::DamagedMark(_));
}

#[test]
fn a_list_of_tables_that_is_gone_or_damaged_or_not_the_newest_is_a_rollback() {
    type Damage = fn(&Path);
    let node = Node::with(3, Durability::Fsync);
    let damages: [(&str, Damage); 5] = [
        ("current is gone", |directory| fs::remove_file(directory.join("current")).unwrap()),
        ("current is cut", |directory| fs::write(directory.join("current"), [0; 24]).unwrap()),
        ("another version", |directory| flip(&directory.join("current"), 0)),
        ("another checksum", |directory| flip(&directory.join("current"), 20)),
        ("the list itself", |directory| flip(&directory.join("v0"), 30)),
    ];
    // That of the records: nothing else of the store would miss them.
    let keyspace = "engine/keyspaces/1";
    for (what, damage) in damages {
        let copy = node.killed_later();
        damage(&copy.path().join(keyspace));
        let before = fs::read_dir(copy.path().join(keyspace)).unwrap().count();
        let found = loss(copy.path());
        assert_matches!(found, Loss::DamagedManifest { .. }, "{what}: {found}");
        assert!(found.to_string().contains(keyspace), "{what}: {found}");
        let after = fs::read_dir(copy.path().join(keyspace)).unwrap().count();
        assert_eq!(before, after, "{what}: the folder is not as it was");
    }
    assert_eq!(recovered(node.killed_later().path()), (3, 3));
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_commit_number_that_is_gone_or_damaged_is_a_rollback() {
    let node = Node::with(3, Durability::Fsync);
    for value in [None, Some(Bytes::from_static(b"who knows"))] {
        let change = Change { space: Space::Meta, key: COMMIT_KEY.into(), value: value.clone() };
        node.store.commit(&[change], Durability::Fsync).unwrap();
        let found = loss(node.killed().path());
        match value {
            None => assert_matches!(found, Loss::NoNumber, "{found}"),
            Some(_) => assert_matches!(found, Loss::DamagedNumber(_), "{found}"),
        }
    }
}

const NEXT: NodeId = NodeId(0x00ff);
const SAYS: &[u8] = b"says what it is now";

fn begin(_: &[(Bytes, Bytes)], has_past: bool, before: NodeId) -> (NodeId, Vec<Change>) {
    let value = Some([&before.0.to_le_bytes()[..], &[has_past.into()]].concat().into());
    (NEXT, vec![Change { space: Space::Meta, key: SAYS.into(), value }])
}

fn says(opened: &Opened) -> Option<Bytes> {
    opened.store.get(Space::Meta, SAYS).unwrap()
}

/// What a disk can do to a directory, and how many records are left then.
type Damage = (fn(&Path), usize);

const DAMAGES: [Damage; 4] = [
    (|directory| fs::remove_dir_all(directory.join("engine")).unwrap(), 0),
    (|directory| fs::remove_file(directory.join("MARK")).unwrap(), 12),
    (|directory| fs::write(directory.join("MARK"), [7; 9000]).unwrap(), 12),
    (|directory| drop(spoil(directory, 6, 0, 0x40)), 0),
];

#[test]
fn a_directory_that_lost_writes_is_rebuilt_under_a_new_id_with_what_is_left() {
    let node = Node::with(12, Durability::Fsync);
    for (at, (damage, left)) in DAMAGES.into_iter().enumerate() {
        let directory = node.killed_later();
        damage(directory.path());
        let (opened, loss) =
            open_or_rebuild(directory.path(), &name(), &OPTIONS, Resources::default(), &begin)
                .unwrap();
        assert!(loss.is_some(), "damage {at} was not noticed");
        assert_eq!(opened.directory.id(), NEXT);
        let before = says(&opened).expect("it says what it is now");
        assert_ne!(before[..16], NEXT.0.to_le_bytes());
        assert_eq!(before[16] == 1, left > 0, "damage {at}: whether anything is left");
        let at_start = opened.recovered;
        drop(opened);
        // From now on it is a directory like any other.
        let (opened, loss) =
            open_or_rebuild(directory.path(), &name(), &OPTIONS, Resources::default(), &begin)
                .unwrap();
        assert!(loss.is_none(), "damage {at}: {loss:?}");
        assert_eq!((opened.directory.id(), opened.recovered), (NEXT, at_start));
        assert_eq!(records(&opened.store), left, "damage {at}");
    }
}

#[test]
fn a_quarantined_engine_keeps_its_records_and_the_node_starts_empty_with_a_new_id() {
    let node = Node::with(12, Durability::Fsync);
    let directory = node.killed_later();
    let quarantined = quarantine_all(reopen(directory.path()).unwrap()).unwrap();
    let kept = FjallStore::open(&quarantined, &OPTIONS).unwrap();
    assert_eq!(records(&kept), 12);
    let (opened, loss) =
        open_or_rebuild(directory.path(), &name(), &OPTIONS, Resources::default(), &begin).unwrap();
    assert!(loss.is_some());
    assert_eq!(opened.directory.id(), NEXT);
    assert_eq!(records(&opened.store), 0);
}

#[test]
fn an_interrupted_change_of_node_id_is_completed_at_the_next_start() {
    let node = Node::with(12, Durability::Fsync);
    for (at, (damage, _)) in DAMAGES.into_iter().enumerate() {
        // Undo the last writes: the mark, and then the identity too.
        for undone in [&["MARK"][..], &["MARK", "IDENTITY"]] {
            let directory = node.killed_later();
            damage(directory.path());
            let kept = undone.iter().map(|file| (file, fs::read(directory.path().join(file)).ok()));
            let kept: Vec<_> = kept.collect();
            drop(
                open_or_rebuild(directory.path(), &name(), &OPTIONS, Resources::default(), &begin)
                    .unwrap(),
            );
            for (file, bytes) in kept {
                let path = directory.path().join(file);
                match bytes {
                    Some(bytes) => fs::write(path, bytes).unwrap(),
                    None => fs::remove_file(path).unwrap(),
                }
            }
            let (opened, _) =
                open_or_rebuild(directory.path(), &name(), &OPTIONS, Resources::default(), &begin)
                    .unwrap();
            assert!(says(&opened).is_some(), "damage {at}: it would be served as it was");
        }
    }
}

#[test]
fn a_full_disk_refuses_writes_and_serves_reads() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let change = |value| [Change { space: Space::Records, key: key(1), value: Some(value) }];
    let store = FjallStore::open(path, &OPTIONS).unwrap();
    store.commit(&change(Bytes::from_static(b"old")), Durability::Fsync).unwrap();
    drop(store);
    let store = FjallStore::open(path, &StoreOptions { min_free: u64::MAX, ..OPTIONS }).unwrap();
    let refused = store.commit(&change(Bytes::from_static(b"new")), Durability::Fsync);
    let Err(StoreError::Full { free, needed: u64::MAX }) = refused else { panic!("{refused:?}") };
    assert!(free > 0 && free < u64::MAX, "{free}");
    assert_eq!(store.get(Space::Records, &key(1)).unwrap(), Some(Bytes::from_static(b"old")));
}

#[test]
fn restarts_continue_the_commit_numbers_and_keep_all_data() {
    let directory = tempfile::tempdir().unwrap();
    let mut expected = CommitPoint::default();
    for round in 1..=4 {
        let opened = reopen(directory.path()).unwrap();
        assert_eq!(opened.recovered, expected);
        assert_eq!(opened.directory.generation().0, round);
        let store: Arc<dyn Store> = Arc::<FjallStore>::clone(&opened.store);
        let complete = |_: &[Completion]| ();
        let (fsync, start) = (Durability::Fsync, (expected, opened.directory.secret()));
        let committer = Committer::start(store, fsync, opened.mark, start, complete).unwrap();
        let changes = vec![Change { space: Space::Hints, key: key(round), value: Some(key(1)) }];
        committer.submit(Submission { source: 1, id: 1, changes, clock: Stamp(round * 7) });
        committer.stop();
        expected = CommitPoint { number: CommitNumber(round), clock: Stamp(round * 7) };
    }
    let opened = reopen(directory.path()).unwrap();
    assert_eq!(opened.store.scan(Space::Hints, b"", b"", 1 << 20).unwrap().entries.len(), 4);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32, failure_persistence: None, ..Default::default()
    })]
    /// Every acknowledged write is there, or the directory is not served: nothing in between, and
    /// no panic, whatever bytes of the journal are changed.
    #[test]
    fn a_damaged_journal_is_refused_unless_it_has_every_acknowledged_write(
        damage in prop::collection::vec((any::<prop::sample::Index>(), 1..=255u8), 1..4),
        zero in any::<bool>(),
    ) {
        thread_local! {
            static KILLED: tempfile::TempDir = Node::with(12, Durability::Fsync).killed_later();
        }
        let directory = tempfile::tempdir().unwrap();
        KILLED.with(|killed| copy_directory(killed.path(), directory.path()));
        let (path, mut bytes) = journal(directory.path());
        for (index, flip) in damage {
            let at = index.index(bytes.len());
            bytes[at] = if zero { 0 } else { bytes[at] ^ flip };
        }
        fs::write(&path, &bytes).unwrap();
        if let Ok(opened) = reopen(directory.path()) {
            prop_assert_eq!(opened.recovered.number, CommitNumber(12));
            for id in 1..=12 {
                let found = opened.store.get(Space::Records, &key(id)).unwrap();
                prop_assert_eq!(found.as_deref(), Some(&value(id)[..]));
            }
        }
    }

    #[test]
    fn arbitrary_bytes_for_a_journal_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..300),
        tags in any::<bool>(),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let engine = directory.path().join("engine");
        fs::create_dir(&engine).unwrap();
        let bytes = if tags { bytes.iter().map(|byte| byte % 5).collect() } else { bytes };
        fs::write(engine.join("1.jnl"), bytes).unwrap();
        let _ = verify(&engine, Secret::default(), false);
    }
}

/// Otherwise background work would meet the corrupt table and stop the node after every start.
#[test]
fn a_table_that_cannot_be_read_is_found_once_the_engine_has_failed() {
    let node = Node::with(50, Durability::Fsync);
    node.store.write_tables();
    let copy = node.killed_later();
    let engine = copy.path().join("engine");
    let tables = engine.join("keyspaces/1/tables");
    let table = fs::read_dir(&tables).unwrap().next().unwrap().unwrap().path();
    flip(&table, 100);
    drop(reopen(copy.path()).unwrap());
    fs::write(suspect(&engine), b"").unwrap();
    let begin = |_: &[(Bytes, Bytes)], _, _| (NodeId(7), vec![]);
    let (opened, loss) =
        open_or_rebuild(copy.path(), &name(), &OPTIONS, Resources::default(), &begin).unwrap();
    assert_matches!(loss, Some(Loss::DamagedTable(_)), "{loss:?}");
    assert_eq!(opened.directory.id(), NodeId(7));
    drop(opened);
    assert!(
        open_or_rebuild(copy.path(), &name(), &OPTIONS, Resources::default(), &begin)
            .unwrap()
            .1
            .is_none()
    );
    assert!(!suspect(&engine).exists(), "everything is read again at each start");
}
