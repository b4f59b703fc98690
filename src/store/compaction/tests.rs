use std::assert_matches;

use fjall::AbstractTree as _;

use super::{BOTTOM, Levels, TableSpan, Turn, step};
use crate::testing::{MIB, MIN_FREE, Volume, allocated, free_bytes, noise, peak};
use crate::trees::Halt;
use crate::{Store as _, StoreError, journal};

/// A volume on which tables have 1 MiB, with 24 MiB of data in two sorted levels.
fn two_levels() -> Volume {
    let volume = Volume::new(128 * MIB);
    volume.load(6_000, 4_000);
    while step(volume.store.trees(), volume.records()).unwrap() {}
    // How much has reached which level depends on how far compaction fell behind.
    let turn = Turn::take(volume.store.trees(), volume.records()).unwrap();
    turn.empty_level_0(0).unwrap();
    if turn.levels().top() == BOTTOM {
        volume.load(50, 4_000);
        turn.move_level(0, BOTTOM - 1).unwrap();
    }
    drop(turn);
    while step(volume.store.trees(), volume.records()).unwrap() {}
    assert_eq!(Levels::of(volume.records()).top(), BOTTOM - 1);
    volume
}

fn first_window(turn: &Turn<'_>, level: u8) -> TableSpan {
    let levels = turn.levels();
    let tables: Vec<_> = levels.tables(level).take(2).collect();
    TableSpan {
        level,
        first_key: tables[0].metadata.key_range.min().clone(),
        last_key: tables[1].metadata.key_range.max().clone(),
        tables: 2,
        bytes: super::bytes_of(tables),
        garbage: 0,
    }
}

#[test]
fn a_volume_that_is_written_to_until_it_refuses_never_runs_out_of_space() {
    const CAPACITY: u64 = 160 * MIB;
    let (volume, mut count) = (Volume::new(CAPACITY), 0);
    let most = peak(
        || allocated(volume.path()),
        || {
            while volume.put(count..count + 8, 32 << 10, 0).is_ok() {
                count += 8;
            }
            while step(volume.store.trees(), volume.records()).unwrap() {}
        },
    );
    assert!(count > 1_200, "only {count} values fit");
    assert!(most < CAPACITY, "{most} bytes were in use");
    volume.reopen().assert_intact(count);
}

#[test]
fn rewriting_a_window_drops_what_newer_tables_hide_and_touches_no_other_table() {
    let volume = two_levels();
    volume.remove((0..6_000).step_by(2));
    volume.store.write_tables();
    volume.put(1..2, 10, 1).unwrap();
    volume.store.write_tables();
    let turn = Turn::take(volume.store.trees(), volume.records()).unwrap();
    let ids = |level| turn.levels().tables(level).map(lsm_tree::Table::id).collect::<Vec<_>>();
    let (window, bottom, top) = (first_window(&turn, BOTTOM), ids(BOTTOM), ids(BOTTOM - 1));
    let freed = turn.rewrite(&window).unwrap();
    assert!((window.bytes * 4 / 10..window.bytes * 6 / 10).contains(&freed), "{freed} bytes");
    turn.close_gaps().unwrap();
    assert!(ids(BOTTOM).ends_with(&bottom[2..]) && !ids(BOTTOM).contains(&bottom[0]));
    assert_eq!(ids(BOTTOM - 1), top);
    volume.assert_intact(6_000);
}

#[test]
fn a_window_of_small_tables_is_rewritten_beside_much_larger_ones() {
    let volume = Volume::new(1 << 40);
    let sorted = |prefix: &str, count: u32, table_bytes: u64| {
        for number in 0..count {
            volume
                .records()
                .insert(format!("{prefix}{number:04}"), noise(number, 250_000))
                .unwrap();
            if u64::from(number + 1) * 250_000 % table_bytes == 0 {
                volume.store.write_tables();
                volume.until("it is at the bottom", || Levels::of(volume.records()).is_empty(0));
            }
        }
    };
    // Tables that overlap nothing move to the bottom as they are.
    sorted("a", 224, 28_000_000);
    sorted("b", 3, 250_000);
    volume.leave_free(8 * MIB);
    let turn = Turn::take(volume.store.trees(), volume.records()).unwrap();
    let (first_key, last_key) = ("b0000".into(), "b0002".into());
    let window =
        TableSpan { level: BOTTOM, first_key, last_key, tables: 3, bytes: 750_000, garbage: 0 };
    turn.rewrite(&window).unwrap();
    assert_eq!((turn.levels().top(), turn.levels().tables(BOTTOM).count()), (BOTTOM, 3));
}

#[test]
fn too_many_levels_are_merged_until_a_window_can_be_rewritten() {
    let volume = two_levels();
    let take = || Turn::take(volume.store.trees(), volume.records()).unwrap();
    let mut crashes = 0;
    loop {
        let turn = take();
        match turn.place_marker(&first_window(&turn, BOTTOM), BOTTOM - 1) {
            Ok(()) => crashes += 1,
            Err(halt) => break assert!(matches!(halt, Halt::NoLevel) && crashes >= 2, "{halt}"),
        }
    }
    take().sink().unwrap();
    let turn = take();
    turn.rewrite(&first_window(&turn, BOTTOM)).unwrap();
    volume.assert_intact(6_000);
}

#[test]
fn a_marker_that_a_crash_left_behind_changes_no_read_and_sinks() {
    let volume = two_levels();
    volume.put((0..6_000).step_by(2), 10, 1).unwrap();
    volume.remove((0..6_000).step_by(3));
    volume.store.write_tables();
    let turn = Turn::take(volume.store.trees(), volume.records()).unwrap();
    turn.place_marker(&first_window(&turn, BOTTOM), BOTTOM - 1).unwrap();
    assert_eq!(turn.levels().tables(BOTTOM - 1).count(), 1);
    volume.assert_intact(6_000);
    drop(turn);
    let volume = volume.reopen();
    volume.assert_intact(6_000);
    while Turn::take(volume.store.trees(), volume.records()).unwrap().sink().unwrap().is_some() {}
    assert!(Levels::of(volume.records()).top() >= BOTTOM - 1);
    volume.assert_intact(6_000);
}

#[test]
fn the_ballast_lets_a_store_flush_and_merge_after_another_program_took_the_last_byte() {
    let volume = two_levels();
    let ballast = || allocated(&volume.path().join("ballast"));
    let before = ballast();
    volume.leave_free(0);
    assert_matches!(volume.put(0..1, 10, 1), Err(StoreError::Full { .. }));
    volume.remove(0..1);
    assert!(ballast() < before && free_bytes(volume.path()) > Some(0));
    volume.remove(1..6_000);
    volume.until("the garbage is gone", || volume.table_files() < 2 * MIB);
    volume.leave_free(2 * MIN_FREE);
    volume.until("values are accepted", || volume.put(0..1, 10, 1).is_ok());
    volume.assert_intact(6_000);
}

#[test]
fn a_merge_that_meets_a_corrupt_block_leaves_the_files_as_they_were() {
    use std::os::unix::fs::FileExt as _;

    let volume = two_levels();
    let turn = Turn::take(volume.store.trees(), volume.records()).unwrap();
    let window = first_window(&turn, BOTTOM);
    let path = turn.levels().tables(BOTTOM).nth(1).unwrap().path.clone();
    let file = std::fs::File::options().write(true).open(&*path).unwrap();
    file.write_all_at(&[0xff; 64], file.metadata().unwrap().len() / 2).unwrap();
    assert!(turn.rewrite(&window).is_err());
    volume.store.trees().release_old_versions().unwrap();
    let files = || journal::entries(&volume.records().path().join("tables")).unwrap().len();
    volume.until("only listed tables are left", || files() == volume.records().tree.table_count());
    assert!(path.exists());
}

#[test]
fn no_commit_succeeds_after_compaction_has_failed() {
    let volume = Volume::new(128 * MIB);
    volume.load(500, 4_000);
    for path in journal::entries(&volume.records().path().join("tables")).unwrap() {
        std::fs::write(path, b"").unwrap();
    }
    let error = (0..1_000).find_map(|at| volume.put(at * 64..at * 64 + 64, 4_000, 1).err());
    assert_matches!(error, Some(StoreError::Write(_)), "{error:?}");
    assert!(std::fs::remove_file(crate::fjall::suspect(volume.path())).is_ok());
    assert!(volume.store.reserve().is_some_and(|it| it.reserved == MIN_FREE));
}
