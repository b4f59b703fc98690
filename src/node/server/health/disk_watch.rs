//! Decides whether the disk hangs. Requests would wait for such a disk forever, so the node first
//! fails its probes and then exits.

use std::time::Duration;

use coterie_store::Beat;

/// The time between two checks.
pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A loop, a read or a write without progress for this long fails the liveness probe.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(10);
/// A read or a write without progress for this long stops the node.
const EXIT_AFTER: Duration = Duration::from_secs(60);

/// How long writes and reads have made no progress. The time that a process was paused must not count, so each grows
/// by at most [`CHECK_EVERY`] in a check. The committer reports elapsed time, which `check` limits. The stall of a
/// read needs no limit here, because `WatchedStore::check` adds only one period in each call.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    write: Duration,
    read: Duration,
}

impl DiskWatch {
    /// Takes the committer's state, and the longest stall of a read from `WatchedStore::check`. Returns why the node
    /// must stop, if it must.
    pub fn check(&mut self, committer: Beat, read: Duration) -> Option<&'static str> {
        self.read = read;
        self.write = match committer {
            Beat::Working(stalled) => stalled.min(self.write + CHECK_EVERY),
            Beat::Idle => Duration::ZERO,
            Beat::Ended => return Some("disk writes have stopped"),
        };
        if self.write >= EXIT_AFTER {
            Some("no disk write has completed for a minute")
        } else {
            (self.read >= EXIT_AFTER).then_some("a disk read has made no progress for a minute")
        }
    }

    /// Describes the hang, if there is one.
    pub fn hang(&self) -> Option<String> {
        let (stalled, what) = (self.write, "write").max((self.read, "read"));
        (stalled >= STUCK_AFTER)
            .then(|| format!("a disk {what} has made no progress for {} s", stalled.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds until the hang is reported and until the node stops, and why it does.
    fn schedule(state: impl Fn(Duration) -> (Beat, Duration)) -> (u64, u64, &'static str) {
        let (mut watch, mut reported) = (DiskWatch::default(), None);
        for second in 1..100 {
            let (committer, read) = state(Duration::from_secs(second));
            if let Some(why) = watch.check(committer, read) {
                return (reported.unwrap(), second, why);
            }
            reported = reported.or(watch.hang().map(|_| second));
        }
        panic!("the node keeps running");
    }

    #[test]
    fn hung_reads_and_hung_writes_follow_the_same_schedule() {
        let writes = schedule(|stalled| (Beat::Working(stalled), Duration::ZERO));
        assert_eq!(writes, (10, 60, "no disk write has completed for a minute"));
        let reads = schedule(|stalled| (Beat::Idle, stalled));
        assert_eq!(reads, (10, 60, "a disk read has made no progress for a minute"));
        assert!(DiskWatch::default().check(Beat::Ended, Duration::ZERO).is_some());
    }

    #[test]
    fn a_slow_disk_and_a_paused_process_are_no_hang() {
        let mut watch = DiskWatch::default();
        let slow = (0..200).map(|second| second % 9);
        for stalled in slow.chain([3600, 3601, 0, 3600]).map(Duration::from_secs) {
            assert_eq!(watch.check(Beat::Working(stalled), Duration::ZERO), None);
            assert_eq!(watch.hang(), None);
        }
    }
}
