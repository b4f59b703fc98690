//! Slows commits down while compaction is behind, so that level 0 stays within the reserve.

use std::time::{Duration, Instant};

use fjall::{AbstractTree as _, Keyspace};

use super::strategies::LEVEL_0_TABLES;
use crate::engine::{Change, StoreError};
use crate::space::{Demand, Reading, Reserve};
use crate::trees::{Halt, LEVEL_0_TABLES_MAX, Trees};

/// The delay for each KiB just before commits stop. It allows 8 MB/s.
const DELAY_PER_KIB_MAX: Duration = Duration::from_micros(120);
/// Under constant writes some level 0 is nearly always due, and garbage must still be reclaimed.
const GIVE_WAY_MAX: Duration = Duration::from_secs(2);
const GIVE_WAY_POLL: Duration = Duration::from_millis(10);

/// The size of level 0.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// Its number of tables.
    count: u64,
    bytes: u64,
    reserve: Reserve,
}

/// How fast commits may go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pace {
    Full,
    DelayPerKib(Duration),
    Stop,
}

/// How fast a commit may go. If compaction waits for disk space, waiting for it would not help, so
/// the commit is accepted or refused at once.
pub fn pace(trees: &Trees, disk: Reading, changes: &[Change]) -> Result<Pace, StoreError> {
    let mut backlogs = trees.all().map(|keyspace| Backlog::of(keyspace, disk.reserve));
    if !disk.is_blocked {
        return Ok(backlogs.map(Backlog::pace).fold(Pace::Full, Pace::max));
    }
    // At this count no flush starts, so the memtables can only grow. Only what a full disk always accepts, removals and
    // metadata, is then let through.
    let is_full = backlogs.any(|backlog| backlog.count >= LEVEL_0_TABLES_MAX);
    if is_full && Demand::of(changes) != Demand::Nothing {
        Err(disk.refusal())
    } else {
        Ok(Pace::Full)
    }
}

/// Waits until no level 0 is due for compaction, unless that lacks disk space or takes too long.
pub fn give_way(trees: &Trees) -> Result<(), Halt> {
    let began = Instant::now();
    loop {
        trees.check_open()?;
        let disk = trees.disk.read(trees.usage());
        let is_due = |it| Backlog::of(it, disk.reserve).tables() >= u64::from(LEVEL_0_TABLES);
        if disk.is_blocked || began.elapsed() > GIVE_WAY_MAX || !trees.all().any(is_due) {
            return Ok(());
        }
        std::thread::sleep(GIVE_WAY_POLL);
    }
}

impl Backlog {
    pub fn of(keyspace: &Keyspace, reserve: Reserve) -> Self {
        let version = keyspace.tree.current_version();
        Self { count: version.l0().table_count() as u64, bytes: version.l0().size(), reserve }
    }

    /// Its size in tables. One that a large batch has made oversized counts as several.
    pub fn tables(self) -> u64 {
        self.count.max(self.bytes / self.reserve.table_bytes())
    }

    /// A stop can last longer than a request may, so the delay grows gradually before it.
    pub fn pace(self) -> Pace {
        let stop = self.reserve.level_0_tables_max();
        // The delay covers the last three eighths before the stop, and never starts before level 0 is due for a merge.
        let start = (stop * 5 / 8).max(LEVEL_0_TABLES.into());
        match self.tables() {
            tables if tables <= start => Pace::Full,
            tables if tables >= stop => Pace::Stop,
            tables => {
                let share = (tables - start) as f64 / (stop - start) as f64;
                Pace::DelayPerKib(DELAY_PER_KIB_MAX.mul_f64(share * share))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_slow_down_and_then_stop_by_the_number_or_the_size_of_the_tables() {
        let reserve = Reserve::new(256 << 20, 256 << 20);
        let pace = |(count, mebibytes): (u64, u64)| {
            Backlog { count, bytes: mebibytes << 20, reserve }.pace()
        };
        let slow = Pace::DelayPerKib(Duration::from_micros(30));
        assert_eq!([(8, 64), (10, 1), (12, 1)].map(pace), [Pace::Full, slow, Pace::Stop]);
        assert_eq!([(2, 80), (2, 96)].map(pace), [slow, Pace::Stop]);
    }
}
