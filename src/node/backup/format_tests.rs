//! Tests of the writer and the reader together.

use std::fs;
use std::path::Path;

use coterie_base::Key;
use coterie_protocol::codec::Reader;
use coterie_protocol::model::register::{Kind, encode_elements};
use rand::rngs::ChaCha8Rng;
use rand::{Rng as _, SeedableRng as _};

use super::entry::{BackupEntry, Value};
use super::manifest::{
    self, CHECKPOINT, Incomplete, MANIFEST, Manifest, Method, REGISTERS_POSITION, Source,
};
use super::reader::Backup;
use super::writer::Writer;

pub(super) const PARTITIONS: u16 = 64;

/// A cluster whose only member has always been `node_id`.
pub(super) fn source(node_id: &str) -> Source {
    Source {
        method: Method::Online,
        cluster_name: "test".to_owned(),
        cluster_id: "1".to_owned(),
        partitions: PARTITIONS,
        node_ids: vec![node_id.to_owned()],
        cluster_fingerprint: Some(format!("of {node_id}")),
        all_node_ids: Some(vec![node_id.to_owned()]),
    }
}

fn create(dir: &Path, source: Source) -> anyhow::Result<Writer> {
    Writer::create(dir, source)
}

/// Entries in backup order, with binary keys, random values, and some siblings and expiries.
pub(super) fn entries(count: u32, value_bytes: usize) -> Vec<BackupEntry> {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let entry = |number: u32| {
        let mut bytes = vec![0; value_bytes];
        random.fill_bytes(&mut bytes);
        let mut values = vec![Value::new(bytes.into(), (number % 3).into())];
        values.extend(number.is_multiple_of(10).then(|| Value::new("".into(), u64::MAX)));
        let key = Key::new(number.to_le_bytes().to_vec()).unwrap();
        BackupEntry::ordinary(key, values)
    };
    let mut entries: Vec<BackupEntry> = (0..count).map(entry).collect();
    entries.sort_by_key(|entry| (entry.key.partition(PARTITIONS), entry.key.clone()));
    entries
}

/// Registers in backup order. They have the names of [`entries`], the empty name, and every
/// database and type.
pub(super) fn registers(count: u32) -> Vec<BackupEntry> {
    let register = |number: u32| {
        let name = if number == 0 { &[][..] } else { &number.to_le_bytes()[..] };
        let (kind, text) = (Kind::ALL[number as usize % 5], number.to_string().into());
        let bytes = match kind {
            Kind::String => text,
            Kind::SortedSet => {
                encode_elements(&[text, f64::from(number).to_be_bytes().to_vec().into()])
            }
            Kind::Hash | Kind::Set | Kind::List => encode_elements(&["".into(), text]),
        };
        let value = Value::new(bytes, (number % 2).into());
        BackupEntry::register((number / 4 % 16).into(), name, kind as i32, value).unwrap()
    };
    let mut registers: Vec<BackupEntry> = (0..count).map(register).collect();
    registers.sort_by_key(|entry| (entry.partition(PARTITIONS), entry.key.clone()));
    registers
}

/// Adds entries from `first` on, with the number of added entries as the position.
fn add(writer: &mut Writer, entries: &[BackupEntry], first: usize) {
    for (index, entry) in entries.iter().enumerate().skip(first) {
        writer.add(entry).unwrap();
        writer.advance(&(index + 1).to_le_bytes()).unwrap();
    }
}

pub(super) fn write(dir: &Path, entries: &[BackupEntry]) -> Manifest {
    let mut writer = create(dir, source("a")).unwrap();
    add(&mut writer, entries, 0);
    writer.finish(Incomplete::default()).unwrap()
}

fn read(dir: &Path) -> Result<Vec<BackupEntry>, String> {
    let entries = Backup::open(dir).and_then(|backup| backup.entries().collect());
    entries.map_err(|error| format!("{error:#}"))
}

#[track_caller]
fn assert_unreadable(dir: &Path, cause: &str) {
    let error = read(dir).map(|entries| entries.len()).unwrap_err();
    assert!(error.contains(cause), "{error}");
}

#[track_caller]
fn assert_refused(dir: &Path, source: Source, cause: &str) {
    let error = format!("{:#}", create(dir, source).map(drop).unwrap_err());
    assert!(error.contains(cause), "{error}");
}

#[test]
fn entries_of_any_size_are_read_back() {
    for (count, value_bytes, files) in [(0, 0, 0), (50, 0, 1), (2_500, 1_000, 3), (2, 2 << 20, 2)] {
        let (dir, entries) = (tempfile::tempdir().unwrap(), entries(count, value_bytes));
        let manifest = write(dir.path(), &entries);
        assert_eq!((manifest.totals.keys, manifest.files.len()), (count.into(), files));
        assert!(read(dir.path()).unwrap() == entries);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), files + 1);
    }
}

#[test]
fn text_is_compressed() {
    let (dir, mut entries) = (tempfile::tempdir().unwrap(), entries(3_000, 0));
    entries.iter_mut().for_each(|entry| entry.values[0].bytes = "some text ".repeat(50).into());
    let manifest = write(dir.path(), &entries);
    assert!(manifest.stored_bytes() < manifest.totals.bytes / 10);
    assert!(read(dir.path()).unwrap() == entries);
}

#[test]
fn every_flipped_bit_and_every_truncation_is_found() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &entries(3, 4));
    for name in [MANIFEST, "data-000001.bin"] {
        let path = dir.path().join(name);
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&flipped[..], &intact[..at]] {
                fs::write(&path, damaged).unwrap();
                assert_unreadable(dir.path(), name);
            }
        }
        fs::remove_file(&path).unwrap();
        assert_unreadable(dir.path(), &format!("{name} is missing"));
        fs::write(&path, intact).unwrap();
    }
    assert_eq!(read(dir.path()).unwrap().len(), 3);
}

#[test]
fn swapped_files_are_found() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &entries(2_500, 1_000));
    for (from, to) in [("1", "x"), ("2", "1"), ("x", "2")] {
        let path = |number| dir.path().join(format!("data-00000{number}.bin"));
        fs::rename(path(from), path(to)).unwrap();
    }
    assert_unreadable(dir.path(), "replaced");
}

#[test]
fn a_newer_format_is_not_reported_as_damage() {
    let dir = tempfile::tempdir().unwrap();
    manifest::store(dir.path(), MANIFEST, &serde_json::json!({ "format": 4 })).unwrap();
    assert_unreadable(dir.path(), "backup format 4");
}

#[test]
fn only_a_backup_with_registers_has_format_2() {
    for (keys, count, format) in [(50, 0, 1), (50, 20, 2), (0, 2, 2)] {
        let dir = tempfile::tempdir().unwrap();
        let entries = [entries(keys, 10), registers(count)].concat();
        let mut written = write(dir.path(), &entries);
        let totals = written.totals;
        assert_eq!((written.format, totals.keys), (format, keys.into()));
        assert_eq!([totals.registers, 2 * totals.expiring_registers], [u64::from(count); 2]);
        assert!(read(dir.path()).unwrap() == entries);
        written.format = 1;
        manifest::store(dir.path(), MANIFEST, &written).unwrap();
        assert_eq!(read(dir.path()).is_ok(), count == 0);
    }
}

#[test]
fn a_concurrent_delete_gives_a_backup_and_its_checkpoint_format_3() {
    let (dir, mut entries) = (tempfile::tempdir().unwrap(), entries(1, 10));
    entries[0].values = vec![Value::new("kept".into(), 0), Value::DELETE];
    let mut writer = create(dir.path(), source("a")).unwrap();
    writer.add(&entries[0]).unwrap();
    writer.checkpoint(REGISTERS_POSITION).unwrap();
    assert_eq!(manifest::load::<Manifest>(dir.path(), CHECKPOINT).unwrap().unwrap().format, 3);
    let Manifest { format, totals, .. } = writer.finish(Incomplete::default()).unwrap();
    assert_eq!((format, totals.concurrent_deletes, totals.expiring_values), (3, 1, 0));
    assert!(read(dir.path()).unwrap() == entries);
}

#[test]
fn a_checkpoint_among_the_registers_has_format_2_even_if_the_backup_finds_none() {
    let dir = tempfile::tempdir().unwrap();
    create(dir.path(), source("a")).unwrap().checkpoint(REGISTERS_POSITION).unwrap();
    assert_eq!(manifest::load::<Manifest>(dir.path(), CHECKPOINT).unwrap().unwrap().format, 2);
    let resumed = create(dir.path(), source("a")).unwrap();
    assert_eq!(resumed.position(), REGISTERS_POSITION);
    assert_eq!(resumed.finish(Incomplete::default()).unwrap().format, 1);
}

#[test]
fn an_unknown_database_or_type_and_an_invalid_collection_are_refused() {
    for (at, number, cause) in [
        (1, 16, "database 16 and type 0"),
        (2, 5, "database 0 and type 5"),
        (2, 3, "has an invalid value"),
    ] {
        let mut bytes = Vec::new();
        registers(1)[0].encode(&mut bytes);
        assert_eq!(bytes, [0, 0, 0, 0, 0, 1, b'0']);
        bytes[at] = number;
        let error = BackupEntry::decode(&mut Reader::new(bytes.into())).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_killed_backup_resumes_at_its_checkpoint_and_only_for_its_cluster() {
    let (dir, entries) = (tempfile::tempdir().unwrap(), entries(2_500, 1_000));
    let mut writer = create(dir.path(), source("a")).unwrap();
    let id = writer.manifest().id.clone();
    add(&mut writer, &entries[..1_800], 0);
    assert_refused(dir.path(), source("a"), "another process");
    drop(writer);
    assert_unreadable(dir.path(), "unfinished");
    assert_refused(dir.path(), source("b"), "another cluster");
    assert_refused(dir.path(), Source { method: Method::Salvage, ..source("a") }, "unfinished");

    let mut writer = create(dir.path(), source("a")).unwrap();
    let position = usize::from_le_bytes(writer.position().try_into().unwrap());
    assert!((1_000..1_100).contains(&position), "{position}");
    add(&mut writer, &entries, position);
    assert_eq!(writer.finish(Incomplete::default()).unwrap().id, id);
    assert!(read(dir.path()).unwrap() == entries);
    assert_refused(dir.path(), source("a"), "already holds a backup");
}

#[test]
fn a_backup_does_not_resume_after_a_damaged_file() {
    let dir = tempfile::tempdir().unwrap();
    add(&mut create(dir.path(), source("a")).unwrap(), &entries(1_500, 1_000), 0);
    fs::write(dir.path().join("data-000001.bin"), "").unwrap();
    assert_refused(dir.path(), source("a"), "cannot be resumed");
}

#[test]
fn a_directory_with_other_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    fs::write(dir.path().join("notes"), "").unwrap();
    assert_refused(dir.path(), source("a"), "contains notes");
    assert_refused(&dir.path().join("notes"), source("a"), "is a file");
    fs::remove_file(dir.path().join("notes")).unwrap();
    write(dir.path(), &[]);
}

#[test]
fn a_repeated_salvage_starts_again_and_keeps_its_incomplete_partitions() {
    let (dir, salvage) = (tempfile::tempdir().unwrap(), Method::Salvage);
    let begin = || create(dir.path(), Source { method: salvage, ..source("a") }).unwrap();
    add(&mut begin(), &entries(2_500, 1_000), 0);
    begin().finish(Incomplete { minority: vec![0, 1, 2, 7], missing: vec![9] }).unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    let warnings = Backup::open(dir.path()).unwrap().manifest().all_warnings();
    assert!(warnings[0].starts_with("4 of 64 partitions (0-2, 7): read from fewer"));
    assert!(warnings[1].starts_with("1 of 64 partitions (9): no replica"));
}

#[test]
fn keys_out_of_order_are_refused() {
    let (dir, entries) = (tempfile::tempdir().unwrap(), entries(2, 1));
    let mut writer = create(dir.path(), source("a")).unwrap();
    writer.add(&entries[1]).unwrap();
    assert!(entries.iter().all(|entry| writer.add(entry).is_err()));
}

#[test]
fn the_fixture_of_format_1_is_read() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/backup-1");
    let mut entries = read(&dir).unwrap();
    entries.sort_by_key(|entry| entry.key.clone());
    let entry = |key: &'static [u8], values: &[(&[u8], u64)]| {
        let values = values.iter().map(|it| Value::new(it.0.to_vec().into(), it.1));
        BackupEntry::ordinary(Key::new(key).unwrap(), values.collect())
    };
    let expected = [
        entry(b"binary\xff", &[(b"\x00\xfe\n", 0)]),
        entry(b"cart", &[(b"pears", 0), (b"apples", 4_563_055_698_900)]),
        entry(b"empty", &[(b"", 0)]),
        entry(b"long", &[(&[b'x'; 2_000], 0)]),
    ];
    assert_eq!(entries, expected);
}

#[test]
fn the_fixture_of_format_2_is_read() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/backup-2");
    let mut entries = read(&dir).unwrap();
    entries[1..].sort_by_key(|entry| entry.key.clone());
    let register = |name: &[u8], value: &'static [u8], expires_ms| {
        BackupEntry::register(0, name, 0, Value::new(value.into(), expires_ms)).unwrap()
    };
    let (key, values) = (Key::new("shared").unwrap(), vec![Value::new("ordinary".into(), 0)]);
    let expected = [
        BackupEntry::ordinary(key, values),
        register(b"", b"", 0),
        register(b"lock", b"owner", 4_563_055_698_991),
        register(b"shared", b"register", 0),
        register(b"\xff\n", b"\x00\xfe", 0),
    ];
    assert_eq!(entries, expected);
}

#[test]
fn the_fixture_of_format_2_with_every_type_is_read() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/backup-2-types");
    let mut entries = read(&dir).unwrap();
    entries.sort_by_key(|entry| entry.key.clone());
    let register = |database, name: &[u8], kind: Kind, value: &'static [u8], expires_ms| {
        BackupEntry::register(database, name, kind as i32, Value::new(value.into(), expires_ms))
            .unwrap()
    };
    let expected = [
        register(0, b"hash", Kind::Hash, b"\x01a\x011\x01b\x012", 0),
        register(0, b"set", Kind::Set, b"\x01x\x01\xff", 0),
        register(15, b"hash", Kind::String, b"other", 9_000_000_000_000_000_000),
        register(15, b"list", Kind::List, b"\x01b\x01a\x01b", 0),
    ];
    assert_eq!(entries, expected);
}

#[test]
fn file_sizes_in_a_manifest_cannot_overflow_their_sum() {
    let dir = tempfile::tempdir().unwrap();
    let mut manifest = write(dir.path(), &entries(1, 1));
    manifest.files.push(manifest.files[0].clone());
    manifest.files[0].bytes = u64::MAX;
    assert_eq!(manifest.stored_bytes(), u64::MAX);
}

#[test]
fn the_fixture_of_format_3_is_read() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/backup-3");
    let mut entries = read(&dir).unwrap();
    entries.sort_by_key(|entry| entry.name().to_vec());
    let value = |text: &'static str| Value::new(text.into(), 0);
    let entry = |key: &'static str, values| BackupEntry::ordinary(Key::new(key).unwrap(), values);
    let expected = [
        entry("cart", vec![value("pears"), value("apples"), Value::DELETE]),
        entry("gone", vec![value("kept"), Value::DELETE]),
        BackupEntry::register(0, b"lock", 0, value("owner")).unwrap(),
        entry("plain", vec![value("value")]),
    ];
    assert_eq!(entries, expected);
}
