use fjall::AbstractTree as _;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use super::activity::Load;
use super::garbage::{Scope, estimate};
use super::pass::Pass;
use super::schedule::Schedule;
use crate::Store as _;
use crate::compaction::Turn;
use crate::testing::{MIB, MIN_FREE, Volume, allocated, peak};

fn step(volume: &Volume, load: Load) -> Schedule {
    let mut schedule = Schedule::default();
    schedule.step(volume.store.trees(), load);
    schedule
}

#[test]
fn a_full_volume_accepts_values_again_after_scattered_deletes_of_large_values() {
    let volume = Volume::new(1 << 40);
    let count = 300;
    for number in 0..count {
        // The journal's share of the volume is of no interest here.
        volume.leave_free(60 * MIB);
        volume.put(number..=number, 300_000, 0).unwrap();
    }
    step(&volume, Load::Quiet);
    // No merge may be running on space that it claimed before.
    let limit = (volume.store.trees().take_turn(), volume.leave_free(16 * MIB)).1;
    assert!(volume.put(0..1, 10, 1).is_err());
    // These removals fit in one block, which covers all tables.
    volume.remove((0..count).step_by(2));
    let accepts = || volume.put(0..1, 10, 1).is_ok();
    let most = peak(|| allocated(volume.path()), || volume.until("values are accepted", accepts));
    assert!(most <= limit, "{most} of {limit} bytes were in use");
    volume.reopen().assert_intact(count);
}

#[test]
fn a_full_volume_gets_the_space_of_its_active_journal_back() {
    let volume = Volume::new(1 << 40);
    volume.put(0..170, 300_000, 0).unwrap();
    volume.store.trees().flush(volume.records()).unwrap();
    step(&volume, Load::Quiet);
    let limit = (volume.store.trees().take_turn(), volume.leave_free(MIN_FREE - MIB)).1;
    let accepts = || volume.put(0..1, 10, 1).is_ok();
    assert!(!accepts());
    let most = peak(|| allocated(volume.path()), || volume.until("values are accepted", accepts));
    assert!(most <= limit, "{most} of {limit} bytes were in use");
    volume.reopen().assert_intact(170);
}

#[test]
fn tables_shrink_to_nothing_after_a_restart_without_further_writes() {
    let volume = Volume::new(128 * MIB);
    volume.load(100_000, 100);
    volume.remove(2..100_000);
    let volume = volume.reopen();
    assert!(volume.table_files() > 10 * MIB);
    volume.until("the tables are gone", || {
        step(&volume, Load::Quiet);
        volume.table_files() < MIB / 4
    });
    volume.reopen().assert_intact(100);
}

#[test]
fn garbage_is_weighed_by_bytes_and_includes_overwritten_values() {
    let volume = Volume::new(1 << 40);
    let percent = || {
        let garbage = estimate(
            volume.store.trees(),
            volume.records(),
            Scope::TablesAndMemtable,
            6,
            |_, _| true,
        )
        .unwrap();
        garbage.total() * 100 / volume.records().disk_space()
    };
    volume.put(10_000..10_020, 150_000, 0).unwrap();
    volume.load(10_000, 100);
    assert_eq!(percent(), 0);
    volume.put(10_000..10_020, 1, 1).unwrap();
    assert!((60..85).contains(&percent()), "{} %", percent());
    volume.remove(0..10_000);
    assert!(percent() > 95, "{} %", percent());
    let in_tables =
        || estimate(volume.store.trees(), volume.records(), Scope::Tables, 6, |_, _| true).unwrap();
    assert_eq!(in_tables().total(), 0, "no merge could drop any of it yet");
    volume.store.write_tables();
    assert!(in_tables().removals > 0 && in_tables().overwritten > 4_000_000, "{:?}", in_tables());
}

#[test]
fn live_data_is_not_rewritten_for_a_little_garbage() {
    let volume = Volume::new(1 << 40);
    volume.load(10_000, 1_000);
    volume.remove(0..600);
    let next_table = volume.records().tree.next_table_id();
    step(&volume, Load::Quiet);
    assert_eq!(volume.records().tree.next_table_id(), next_table);
    volume.remove(600..3_000);
    step(&volume, Load::Busy);
    assert_eq!(volume.records().tree.next_table_id(), next_table);
    assert_eq!(step(&volume, Load::Quiet).unreclaimable_bytes(), 0);
    volume.until("the old tables are gone", || volume.table_files() < 8 * MIB);
    volume.assert_intact(10_000);
}

#[test]
fn a_busy_store_leaves_overwrites_to_ordinary_compaction_but_reclaims_deletes() {
    let volume = Volume::new(1 << 40);
    let overwrite = |seed| {
        volume.put(0..200, 200_000, seed).unwrap();
        volume.store.write_tables();
    };
    (0..4).for_each(overwrite);
    let next_table = volume.records().tree.next_table_id();
    step(&volume, Load::Busy);
    assert_eq!(volume.records().tree.next_table_id(), next_table);
    step(&volume, Load::Quiet);
    volume.until("the overwritten values are gone", || volume.table_files() < 50 * MIB);

    volume.put(200..600, 200_000, 0).unwrap();
    volume.store.write_tables();
    Turn::take(volume.store.trees(), volume.records()).unwrap().empty_level_0(0).unwrap();
    volume.remove(0..550);
    step(&volume, Load::Busy);
    assert!(volume.records().disk_space() < 40 * MIB, "{}", volume.records().disk_space());
    volume.assert_intact(600);
}

#[test]
fn garbage_is_reported_while_there_is_no_room_to_reclaim_it() {
    let volume = Volume::new(1 << 40);
    volume.load(600, 50_000);
    // Obsolete files would make room later, and a merge must not start before the volume is full.
    step(&volume, Load::Quiet);
    let turn = volume.store.trees().take_turn();
    volume.remove(0..200);
    volume.trim_ballast();
    volume.leave_free(0);
    drop(turn);
    let unreclaimable = || volume.store.reserve().unwrap().unreclaimable;
    volume.until("it is reported", || unreclaimable() > 8 * MIB);
    volume.leave_free(MIN_FREE - MIB);
    volume.until("it is reclaimed", || unreclaimable() == 0 && volume.table_files() < 21 * MIB);
    volume.assert_intact(600);
}

#[test]
#[ignore = "soak: reclaims space under a write load"]
fn passes_finish_under_steady_writes_within_the_reserve_and_change_no_entry() {
    const KEYS: u32 = 8_000;
    let volume = Volume::new(1 << 40);
    volume.leave_free(100 * MIB);
    volume.load(KEYS, 3_000);
    let passes = || {
        let mut freed = 0;
        for _ in 0..3 {
            let mut pass = Pass::new(volume.store.trees(), volume.records(), 64);
            pass.drop_overwritten().unwrap();
            pass.drop_removals().unwrap();
            freed += pass.freed;
        }
        freed
    };
    let temporary = || volume.table_files().saturating_sub(volume.records().disk_space());
    let most = peak(temporary, || {
        volume.remove((0..KEYS).step_by(3));
        std::thread::scope(|scope| {
            let (passes, mut rng) = (scope.spawn(passes), ChaCha8Rng::seed_from_u64(2));
            for seed in (1..).take_while(|_| !passes.is_finished()) {
                volume.leave_free(100 * MIB);
                let numbers: Vec<u32> = (0..60).map(|_| rng.random_range(0..KEYS)).collect();
                numbers.iter().for_each(|number| volume.assert_reads(*number));
                volume.put(numbers[..40].iter().copied(), 3_000, seed).unwrap();
                volume.remove(numbers[40..].iter().copied());
            }
            assert!(passes.join().unwrap() > 6 * MIB);
        });
    });
    assert!(most < MIN_FREE, "{most} bytes of temporary space");
    volume.assert_intact(KEYS);
    volume.reopen().assert_intact(KEYS);
}

#[test]
fn a_busy_store_rewrites_only_the_blob_files_with_the_most_garbage() {
    let volume = Volume::separating(1 << 40);
    for first in (0..1_600).step_by(100) {
        volume.put(first..first + 100, 100_000, 0).unwrap();
        volume.store.write_tables();
    }
    // Half of the files keep a tenth of their values, and the others seven tenths.
    volume.remove((0..1_600).filter(|at| at % 10 >= if at / 100 % 2 == 0 { 1 } else { 7 }));
    step(&volume, Load::Busy);
    let mebibytes = || volume.blob_bytes() / MIB;
    volume.until("the emptiest files are gone", || mebibytes() < 105);
    assert!(mebibytes() > 80, "{} MiB", mebibytes());
    step(&volume, Load::Quiet);
    volume.until("all garbage is gone", || mebibytes() < 63);
    volume.assert_intact(1_600);
}
