//! Salvages the data directories in `tests/fixtures`. In those, node-0 was stopped, node-1 was
//! killed, and node-2 missed the keys under `hinted/`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Actor, Dot, Key, NodeName, Partition, RoundNumber, Stamp, Wall};
use coterie_protocol::model::register::{Ballot, Journal, RegisterKey, RegisterState, Value};
use coterie_protocol::model::rounds::{Cut, Ghosts, Past, PastCut, Rounds};
use coterie_protocol::model::{Content, Record, Sealed, Sibling};
use coterie_protocol::stored::lost::LossMarker;
use coterie_protocol::stored::partition_key;
use coterie_protocol::worker::{CUTS_PREFIX, ROUNDS_PREFIX};
use coterie_store::{Change, Durability, Space, Store, StoreOptions};
use flate2::read::GzDecoder;
use tempfile::TempDir;

use super::job::Salvage;
use crate::backup::reader::Backup;
use crate::backup::writer::Writer;

const PARTITIONS: u16 = 4096;

struct Fixture(TempDir);

struct Salvaged {
    /// The values of each key, newest first.
    values: BTreeMap<String, Vec<Bytes>>,
    minority: Vec<u16>,
    warnings: String,
    ballot: Option<u32>,
}

impl Fixture {
    /// Unit tests spawn no process, not even `tar`: until its `exec`, a child holds the locks and
    /// sockets that other tests have dropped.
    fn unpack(name: &str) -> Self {
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures").join(name);
        let directory = tempfile::tempdir().unwrap();
        let mut tar = GzDecoder::new(File::open(archive.join("data.tar.gz")).unwrap());
        loop {
            let mut header = [0_u8; 512];
            tar.read_exact(&mut header).unwrap();
            let text = |field| std::str::from_utf8(field).unwrap().trim_end_matches('\0');
            let path = directory.path().join(text(&header[..100]));
            match header[156] {
                0 => return Self(directory),
                b'5' => fs::create_dir(path).unwrap(),
                b'0' => {
                    let size = u64::from_str_radix(text(&header[124..136]), 8).unwrap();
                    let mut file = File::create(path).unwrap();
                    io::copy(&mut (&mut tar).take(size.next_multiple_of(512)), &mut file).unwrap();
                    file.set_len(size).unwrap();
                }
                kind => panic!("{} has the tar type {kind}", path.display()),
            }
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn salvage(&self, nodes: &[&str]) -> Salvaged {
        let paths: Vec<_> = nodes.iter().map(|node| self.path(node)).collect();
        let (mut salvage, to) = (Salvage::open(&paths).unwrap(), tempfile::tempdir().unwrap());
        salvage.survey(|_| {});
        let mut writer = Writer::create(to.path(), salvage.origin()).unwrap();
        salvage.write(&mut writer, Wall(coterie_health::now_ms()), |_| {}).unwrap();
        writer.finish(salvage.incomplete()).unwrap();
        let backup = Backup::open(to.path()).unwrap();
        let values = backup.entries().map(Result::unwrap).map(|entry| {
            (entry.label(), entry.values.into_iter().map(|value| value.bytes).collect())
        });
        let (minority, warnings) = (salvage.incomplete().minority, salvage.warnings().join("\n"));
        Salvaged {
            values: values.collect(),
            minority,
            warnings,
            ballot: backup.manifest().highest_ballot,
        }
    }

    fn open(&self, node: &str) -> Arc<dyn Store> {
        let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
        let name = NodeName::new(node).unwrap();
        coterie_store::open(&self.path(node), &name, &options).unwrap().store
    }

    fn commit(&self, node: &str, changes: &[Change]) {
        self.open(node).commit(changes, Durability::Fsync).unwrap();
    }

    /// Commits what `change` makes of a key's stored record.
    fn change(&self, node: &str, key: &Key, change: impl FnOnce(Record) -> Vec<Change>) {
        let store = self.open(node);
        let stored = store.get(Space::Records, &put(key, None).key).unwrap().unwrap();
        let record = Sealed::from_stored(stored).unwrap().open(key.partition(PARTITIONS), key);
        store.commit(&change(record.unwrap()), Durability::Fsync).unwrap();
    }
}

fn put(key: &Key, value: Option<Bytes>) -> Change {
    let stored = [&key.partition(PARTITIONS).0.to_be_bytes()[..], key.bytes()].concat();
    Change { space: Space::Records, key: stored.into(), value }
}

fn put_in(partition: Partition, key: &Key, record: &Record) -> Change {
    let value = Some(record.seal(partition, key).stored().clone());
    let key = [&partition.0.to_be_bytes()[..], key.bytes()].concat().into();
    Change { space: Space::Records, key, value }
}

fn register(name: &str, ballot: u32, value: Option<&'static str>, expiry: Option<Wall>) -> Change {
    let (key, stamp) = (RegisterKey::new(name.as_bytes()).unwrap(), Ballot(ballot).stamp(1));
    let value =
        value.map(|bytes| Value { kind: Value::PLAIN, bytes: bytes.into(), expiry, margin_ms: 0 });
    let record = RegisterState { stamp, changed: stamp, value }.to_record();
    put_in(key.partition(PARTITIONS), key.stored(), &record)
}

/// An item of the register group `g`, as the change with this sequence number has left it.
fn item(sort: &str, sequence: u32, value: Option<&'static str>) -> (RegisterKey, RegisterState) {
    let key = RegisterKey::new(format!("g{{g}}{sort}").as_bytes()).unwrap();
    let stamp = Ballot(1).stamp(sequence);
    let value =
        value.map(|it| Value { kind: Value::PLAIN, bytes: it.into(), expiry: None, margin_ms: 0 });
    (key, RegisterState { stamp, changed: stamp, value })
}

fn applied((key, state): (RegisterKey, RegisterState)) -> Change {
    put_in(key.partition(PARTITIONS), key.stored(), &state.to_record())
}

/// The journal of the partition of `g`.
fn journal(sequence: u32, entries: Vec<(RegisterKey, RegisterState)>) -> Change {
    let record = Journal { entries, ..Journal::default() }.to_commit(Ballot(1).stamp(sequence));
    put_in(item("", 0, None).0.partition(PARTITIONS), RegisterKey::journal().stored(), &record)
}

/// The items of `g`, as `SORT=VALUE`.
fn items(salvaged: &Salvaged) -> Vec<String> {
    let items = salvaged.values.iter().filter_map(|(label, values)| {
        let sort = label.strip_prefix("item `")?.strip_suffix("` of register group `g`")?;
        Some(format!("{sort}={}", values[0].escape_ascii()))
    });
    items.collect()
}

/// Deletes `record` and collects its tombstone in GC round 1, whose ghosts may be `forgotten`.
fn collect(key: &Key, record: &Record, forgotten: bool) -> Vec<Change> {
    let (partition, round) = (key.partition(PARTITIONS), RoundNumber(1));
    let dot = Dot::new(Actor(1), Stamp(record.seen().highest().0 + 1));
    let tombstone = Sibling { dot, content: Content::Tombstone, expiry: None, request: None };
    let deleted = record.write(record.seen(), tombstone);
    let cut = Cut::new(vec![(key.clone(), deleted.seal(partition, key).hash())]).unwrap();
    let opened = Rounds::default().after_opening(round, cut.id(), Some(cut));
    let mut rounds = opened.after_draining().after_closing().after_applying().without_cut();
    let meta = |key, value| Change { space: Space::Meta, key, value };
    let ghosts = PastCut(vec![(key.clone(), Ghosts::of(&deleted))]).stored();
    if forgotten {
        rounds.past = Past::forgotten(round);
    }
    let cut_key = [&partition_key(CUTS_PREFIX, partition)[..], &round.0.to_be_bytes()].concat();
    vec![
        put(key, None),
        meta(partition_key(ROUNDS_PREFIX, partition), Some(rounds.encode())),
        meta(cut_key.into(), (!forgotten).then_some(ghosts)),
    ]
}

#[test]
fn freed_values_are_neither_salvaged_nor_taken_for_damage() {
    let Salvaged { values, warnings, .. } =
        Fixture::unpack("format-8").salvage(&["node-2", "node-0"]);
    assert_eq!(warnings, "");
    assert!(
        values.contains_key("hinted/value") && !values.keys().any(|key| key.contains("/freed"))
    );
}

#[test]
fn a_stale_majority_gives_what_the_cluster_served_in_both_formats() {
    for format in ["22ef933", "format-5"] {
        let Salvaged { values, minority, warnings, .. } =
            Fixture::unpack(format).salvage(&["node-2", "node-1"]);
        assert_eq!((minority, &*warnings, values.len()), (vec![], "", 3 * 7), "{format}");
        for prefix in ["table", "journal", "hinted"] {
            let of = |name| values.get(&format!("{prefix}/{name}")).cloned().unwrap_or_default();
            assert_eq!(of("overwritten"), ["second"]);
            assert_eq!(of("siblings"), ["right", "left"]);
            assert_eq!(of("beside-tombstone"), ["kept", ""], "the value, and the delete");
            assert!(of("deleted").is_empty() && of("expired").is_empty());
        }
    }
}

#[test]
fn a_copy_that_missed_a_gc_round_does_not_revive_a_deleted_key() {
    let fixture = Fixture::unpack("format-5");
    let [remembered, forgotten] = ["table/value", "journal/value"].map(|it| Key::new(it).unwrap());
    fixture.change("node-0", &remembered, |record| collect(&remembered, &record, false));
    fixture.change("node-0", &forgotten, |record| collect(&forgotten, &record, true));
    let Salvaged { values, minority, warnings, .. } = fixture.salvage(&["node-2", "node-0"]);
    assert!(!values.contains_key("table/value") && !values.contains_key("journal/value"));
    assert_eq!((values.len(), minority.len()), (3 * 7 - 2, 2));
    assert!(warnings.contains("2 partitions had missed tombstone GC rounds"), "{warnings}");
    assert!(warnings.contains("1 partition could revive deleted keys"), "{warnings}");
}

#[test]
fn a_hint_replaces_a_corrupt_record() {
    let (fixture, key) = (Fixture::unpack("format-5"), Key::new("hinted/value").unwrap());
    fixture.change("node-0", &key, |_| vec![put(&key, Some("garbage".into()))]);
    let Salvaged { values, minority, warnings, .. } = fixture.salvage(&["node-0", "node-2"]);
    assert_eq!(values["hinted/value"], ["hello, wörld"]);
    assert_eq!(minority, [key.partition(PARTITIONS).0]);
    assert!(warnings.contains("1 record failed the checksum"), "{warnings}");
}

#[test]
fn a_quarantined_engine_is_merged_but_does_not_count() {
    let fixture = Fixture::unpack("format-5");
    fs::rename(fixture.path("node-1/engine"), fixture.path("node-1/forgotten-2")).unwrap();
    let Salvaged { values, minority, .. } = fixture.salvage(&["node-1", "node-2", "node-2/."]);
    assert_eq!((values.len(), minority.len()), (3 * 7, PARTITIONS.into()));
}

#[test]
fn clusters_with_the_same_name_and_configuration_are_not_mixed() {
    let fixtures = ["22ef933", "format-5"].map(Fixture::unpack);
    let error = Salvage::open(&[fixtures[0].path("node-0"), fixtures[1].path("node-1")]).err();
    assert!(error.unwrap().to_string().contains("belong to different clusters"));
}

#[test]
fn the_highest_stamp_of_a_register_wins_and_only_live_values_are_saved() {
    let fixture = Fixture::unpack("format-5");
    let promise = put_in(Partition(7).registers(), &RegisterKey::promise(), &Ballot(9).promise());
    let old = ["table/value", "deleted", "expired"].map(|it| register(it, 1, Some("old"), None));
    fixture.commit("node-2", &[&old[..], &[register("", 2, Some("new"), None), promise]].concat());
    let changes = [
        register("", 1, Some("old"), None),
        register("table/value", 2, Some("new"), Some(Wall(1 << 50))),
        register("deleted", 2, None, None),
        register("expired", 2, Some("new"), Some(Wall(1))),
    ];
    fixture.commit("node-0", &changes);
    let Salvaged { values, minority, warnings, ballot } = fixture.salvage(&["node-0", "node-2"]);
    assert_eq!(ballot, Some(9), "a promise outlasts the registers of its partition");
    assert_eq!((minority, &*warnings, values.len()), (vec![], "", 3 * 7 + 2));
    assert_eq!(values[" (a register)"], ["new"]);
    assert_eq!(values["table/value (a register)"], ["new"]);
    assert_eq!(values["table/value"], ["hello, wörld"]);
}

#[test]
fn a_lost_register_partition_is_reported_whatever_the_stored_level() {
    let (fixture, nodes) = (Fixture::unpack("format-5"), ["node-0", "node-2"]);
    let lost = |partition| LossMarker::Lost.set(Partition(partition).registers());
    fixture.commit("node-0", &[lost(5), lost(6), LossMarker::Lost.set(Partition(9))]);
    fixture.commit("node-2", &[lost(6), lost(9)]);
    let Salvaged { minority, warnings, .. } = fixture.salvage(&nodes);
    assert_eq!(minority, [5, 6, 9]);
    for expected in [
        "node-0: 3 partitions had not been rebuilt",
        "1 partition lack a majority of complete copies, unlike their ordinary keys: 5",
        "2 partitions have no copy, unlike their ordinary keys: 6, 9",
    ] {
        assert!(warnings.contains(expected), "{warnings}");
    }
}

#[test]
fn a_half_applied_transaction_is_completed_from_the_journal() {
    let fixture = Fixture::unpack("format-5");
    let old = ["applied", "deleted", "later", "other", "settled", "unapplied"];
    let old = old.map(|sort| applied(item(sort, 1, Some("old"))));
    fixture.commit("node-0", &old);
    let written = ["zeta", "a", "applied", "later", "settled", "unapplied"];
    let mut entries = written.map(|sort| item(sort, 2, Some("new"))).to_vec();
    entries.push(item("deleted", 2, None));
    // This copy has nothing but the journal.
    fixture.commit("node-2", &[journal(3, entries)]);
    let (key, state) = item("settled", 1, Some("old"));
    let changes = [
        journal(1, vec![]),
        applied(item("applied", 2, Some("new"))),
        applied(item("later", 4, Some("newer"))),
        applied((key, RegisterState { stamp: Ballot(2).stamp(1), ..state })),
    ];
    fixture.commit("node-0", &changes);
    let salvaged = fixture.salvage(&["node-0", "node-2"]);
    assert_eq!((&salvaged.minority[..], &*salvaged.warnings), (&[][..], ""));
    assert_eq!(
        items(&salvaged).join(" "),
        "a=new applied=new later=newer other=old settled=new unapplied=new zeta=new"
    );
}

#[test]
fn only_the_newest_journal_counts_even_if_it_is_empty() {
    let (fixture, nodes) = (Fixture::unpack("format-5"), ["node-0", "node-2"]);
    fixture.commit("node-0", &[journal(3, vec![item("void", 2, Some("x"))])]);
    fixture.commit("node-2", &[journal(5, vec![item("newest", 4, Some("x"))])]);
    assert_eq!(items(&fixture.salvage(&nodes)), ["newest=x"]);
    fixture.commit("node-2", &[journal(6, vec![])]);
    assert_eq!(items(&fixture.salvage(&nodes)), [""; 0]);
}

#[test]
fn a_malformed_journal_makes_its_partition_incomplete() {
    let fixture = Fixture::unpack("format-5");
    let (key, state) = item("a", 2, Some("x"));
    let partition = key.partition(PARTITIONS);
    let undecodable = put_in(partition, RegisterKey::journal().stored(), &state.to_record());
    let misplaced = journal(3, vec![(RegisterKey::new(b"foo").unwrap(), state)]);
    for change in [undecodable, misplaced] {
        fixture.commit("node-0", &[change]);
        let Salvaged { values, minority, .. } = fixture.salvage(&["node-0", "node-2"]);
        assert_eq!((values.len(), minority), (3 * 7, vec![partition.ordinary().0]));
    }
}
