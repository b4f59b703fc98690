use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use coterie_base::{Actor, ColdSort as _, Dot, Key, NodeName, Partition, Stamp};
use coterie_protocol::model::{
    Content, Outline, Record, Sealed, Sibling, VersionVector, is_newer_format,
};
use fjall::{AbstractTree as _, Keyspace};

use super::blob_file;
use crate::compaction::{Moved, Turn};
use crate::fjall::corrupt;
use crate::testing::{MIB, MIN_FREE, Volume, allocated, key, noise, peak};
use crate::{Change, Durability, Space, Store as _, StoreOptions, open};

const LARGE: usize = 64 << 10;

fn values(volume: &Volume) -> &Keyspace {
    volume.store.trees().values().unwrap()
}

fn blob_files(volume: &Volume) -> Vec<PathBuf> {
    let mut ids = blob_file::ids(values(volume).path()).unwrap();
    ids.cold_sort();
    ids.into_iter().map(|id| blob_file::path(values(volume).path(), id)).collect()
}

fn overwrite(path: &Path, at: u64) {
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"XXXX", at).unwrap();
}

#[test]
fn nothing_is_separated_until_release_0_1_5_refuses_the_directory() {
    for (format, is_separated) in [(4, false), (11, false), (12, true), (13, true)] {
        let directory = tempfile::tempdir().unwrap();
        let (path, name) = (directory.path(), NodeName::new("node-0").unwrap());
        let opened =
            open(path, &name, &StoreOptions { cache_bytes: 1 << 20, min_free: 0 }).unwrap();
        let text = |format| format!("coterie data folder, format {format}\n");
        fs::write(path.join("FORMAT"), text(format)).unwrap();
        let put = |space, bytes| {
            let change = Change { space, key: "k".into(), value: Some(noise(1, bytes).into()) };
            opened.store.commit(&[change], Durability::Fsync).unwrap();
            assert_eq!(opened.store.get(space, b"k").unwrap().unwrap(), noise(1, bytes));
            fs::read_dir(path.join("engine/keyspaces")).unwrap().count()
        };
        assert_eq!([put(Space::Records, 16 << 10), put(Space::Hints, LARGE)], [4, 4]);
        assert_eq!(put(Space::Records, LARGE), 4 + usize::from(is_separated), "format {format}");
        let expected = text(if is_separated { 13 } else { format });
        assert_eq!(fs::read_to_string(path.join("FORMAT")).unwrap(), expected);
    }
}

#[test]
fn compaction_does_not_rewrite_separated_values() {
    let volume = Volume::separating(128 * MIB);
    volume.load(400, LARGE);
    let files = blob_files(&volume);
    assert!(volume.table_files() < MIB / 8 && volume.blob_bytes() > 25 * MIB);
    assert!(volume.store.space().unwrap().tables > 400 * LARGE as u64);
    Turn::take(volume.store.trees(), values(&volume)).unwrap().empty_level_0(0).unwrap();
    assert_eq!(blob_files(&volume), files);
    volume.reopen().assert_intact(400);
}

#[test]
fn inline_values_stay_where_they_are_until_they_are_overwritten() {
    let volume = Volume::new(1 << 40);
    volume.load(200, LARGE);
    super::create_keyspace(volume.store.trees()).unwrap();
    let volume = volume.reopen();
    volume.put(0..100, LARGE, 1).unwrap();
    volume.store.write_tables();
    volume.assert_intact(200);
    volume.until("the inline copies are gone", || volume.table_files() < 7 * MIB);
    assert!((6 * MIB..7 * MIB).contains(&volume.blob_bytes()));
    volume.reopen().assert_intact(200);
}

#[test]
fn space_returns_after_values_are_removed_or_replaced_by_small_ones() {
    let volume = Volume::separating(1 << 40);
    volume.load(300, LARGE);
    volume.remove((0..300).step_by(3));
    volume.put((1..300).step_by(3), 10, 1).unwrap();
    let volume = volume.reopen();
    volume.until("two thirds are gone", || volume.blob_bytes() < 7 * MIB);
    volume.assert_intact(300);
    volume.remove(0..300);
    volume.until("no blob file is left", || blob_files(&volume).is_empty());
    volume.reopen().assert_intact(300);
}

#[test]
fn a_full_volume_accepts_values_again_after_scattered_deletes_and_never_runs_out_of_space() {
    const CAPACITY: u64 = 200 * MIB;
    let (volume, mut count) = (Volume::separating(CAPACITY), 0);
    let fill = || {
        while volume.put(count..count + 8, LARGE, 0).is_ok() {
            count += 8;
        }
    };
    assert!(peak(|| allocated(volume.path()), fill) < CAPACITY);
    assert!(count > 1_000, "only {count} values fit");
    volume.store.trees().drop_sealed_journals().unwrap();
    // Far less than the live values of the files that have garbage.
    let limit = (volume.store.trees().take_turn(), volume.leave_free(4 * MIB)).1;
    let goal = volume.blob_bytes() * 6 / 10;
    volume.remove((0..count).step_by(2));
    let reclaim = || volume.until("half is gone", || volume.blob_bytes() < goal);
    let most = peak(|| allocated(volume.path()), reclaim);
    assert!(most <= limit, "{most} of {limit} bytes were in use");
    volume.until("values are accepted", || volume.put(0..1, LARGE, 1).is_ok());
    volume.reopen().assert_intact(count);
}

#[test]
fn garbage_is_reported_while_no_blob_file_can_be_rewritten() {
    let volume = Volume::separating(1 << 40);
    volume.load(240, LARGE);
    volume.trim_ballast();
    volume.remove(0..40);
    volume.leave_free(0);
    let unreclaimable = || volume.store.reserve().unwrap().unreclaimable;
    volume.until("it is reported", || unreclaimable() > 2 * MIB);
    volume.leave_free(MIN_FREE - MIB);
    volume.until("it is reclaimed", || unreclaimable() == 0 && volume.blob_bytes() < 13 * MIB);
    volume.assert_intact(240);
}

#[test]
fn reads_beside_overwrites_and_relocations_never_miss_a_value() {
    let volume = Volume::separating(1 << 40);
    let write = |round: u32| {
        let bytes = if round.is_multiple_of(5) { 100 } else { 17_000 };
        let value = Some(Bytes::from(round.to_le_bytes().repeat(bytes / 4)));
        let change = |at| Change { space: Space::Records, key: key(at), value: value.clone() };
        volume.store.commit(&[0, 1, 2].map(change), Durability::Buffered).unwrap();
    };
    write(1);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 2..2_000 {
                write(round);
                if round % 199 == 0 {
                    volume.store.write_tables();
                    let moved = vec![Moved { key: key(0).to_vec().into(), len: 17_008 }];
                    let turn = Turn::take(volume.store.trees(), values(&volume)).unwrap();
                    turn.relocate(moved, 0).unwrap();
                }
            }
        });
        let mut newest = 0;
        while !writer.is_finished() {
            let value = volume.store.get(Space::Records, &key(0)).unwrap().unwrap();
            let round = u32::from_le_bytes(*value.first_chunk().unwrap());
            assert!(round >= std::mem::replace(&mut newest, round));
            assert_eq!(
                volume.store.scan(Space::Records, b"", b"", 1 << 20).unwrap().entries.len(),
                3
            );
        }
    });
    assert!(!corrupt(volume.path()).exists());
}

#[test]
fn a_read_of_a_value_is_declined_until_it_is_cached() {
    let volume = Volume::separating(1 << 40);
    volume.store.delay_reads(std::time::Duration::ZERO);
    volume.load(2, LARGE);
    let try_get = |at| volume.store.try_get(Space::Records, &key(at)).map(Result::unwrap);
    volume.assert_reads(0);
    assert_eq!([try_get(0), try_get(1)], [Some(Some(noise(0, LARGE).into())), None]);
}

#[test]
fn a_corrupt_value_is_read_as_its_stub_and_does_not_stop_reclaiming() {
    let volume = Volume::separating(1 << 40);
    volume.load(100, LARGE);
    // Key 0 sorts first.
    overwrite(&blob_files(&volume)[0], 1_000);
    let stub = volume.store.get(Space::Records, &key(0)).unwrap().unwrap();
    assert!(super::Stub::decode(Space::Records, &stub).is_some());
    let page = volume.store.scan(Space::Records, b"", b"", 3 * LARGE).unwrap();
    assert_eq!((&page.entries[0].1, page.entries[1].1.len()), (&stub, LARGE));
    assert!(!corrupt(volume.path()).exists(), "the engine itself is sound");
    assert!(volume.store.find_damage().unwrap().is_some());
    volume.put(100..200, LARGE, 0).unwrap();
    volume.store.write_tables();
    let first_two = blob_files(&volume);
    volume.remove((1..200).step_by(2));
    volume.until("the intact file is gone", || !first_two[1].exists());
    assert!(first_two[0].exists());
    (1..200).for_each(|at| volume.assert_reads(at));
    volume.remove(0..1);
    volume.until("the corrupt file is gone", || !first_two[0].exists());
    volume.assert_intact(200);
}

#[test]
fn a_relocation_that_fails_leaves_the_files_as_they_were() {
    let volume = Volume::separating(1 << 40);
    for at in 0..2 {
        volume.put(at..=at, LARGE, 0).unwrap();
        volume.store.write_tables();
    }
    let volume = volume.reopen();
    let (files, aside) = (blob_files(&volume), volume.path().join("aside"));
    // The system refuses to read a directory.
    fs::rename(&files[1], &aside).unwrap();
    fs::create_dir(&files[1]).unwrap();
    let moved = [0, 1].map(|at| Moved { key: key(at).to_vec().into(), len: LARGE + 8 });
    let turn = Turn::take(volume.store.trees(), values(&volume)).unwrap();
    assert!(turn.relocate(moved.into(), 0).is_err());
    drop(turn);
    assert_eq!((blob_files(&volume), values(&volume).tree.blob_file_count()), (files.clone(), 2));
    fs::remove_dir(&files[1]).unwrap();
    fs::rename(aside, &files[1]).unwrap();
    volume.reopen().assert_intact(2);
}

#[test]
fn an_outline_is_read_without_its_blob_file_and_counts_as_its_record() {
    let volume = Volume::separating(128 * MIB);
    let (partition, names) = (Partition(0), ["a", "b", "c"].map(|it| Key::new(it).unwrap()));
    let position = |name: &Key| Bytes::from([&[0, 0], &name.bytes()[..]].concat());
    let (dot, content) = (Dot::new(Actor(1), Stamp(1)), Content::Value(noise(1, LARGE).into()));
    let sibling = Sibling { dot, content, expiry: None, request: None };
    let record = Record::default().write(&VersionVector::default(), sibling);
    let changes = names.each_ref().map(|name| Change {
        space: Space::Records,
        key: position(name),
        value: Some(record.seal(partition, name).stored().clone()),
    });
    volume.store.commit(&changes, Durability::Fsync).unwrap();
    volume.store.write_tables();
    overwrite(&blob_files(&volume)[0], 1_000);

    let store = &volume.store;
    let corrupt = store.get(Space::Records, &changes[0].key).unwrap().unwrap();
    assert!(Outline::open(partition, &names[0], &corrupt).is_none());
    assert!(!is_newer_format(partition, &names[0], &corrupt));
    assert!(Sealed::from_stored(corrupt).unwrap().verify(partition, &names[0]).is_err());
    let stored = store.get(Space::Outlines, &changes[0].key).unwrap().unwrap();
    let outline = Outline::open(partition, &names[0], &stored).unwrap();
    assert_eq!(outline.hash, record.seal(partition, &names[0]).hash());
    assert_eq!(store.try_get(Space::Outlines, &changes[0].key).unwrap().unwrap().unwrap(), stored);
    let page = store.scan(Space::Outlines, &[0, 0], b"", 5 * LARGE / 2).unwrap();
    assert_eq!((page.entries.len(), page.done, &page.entries[0].1), (2, false, &stored));
}
