//! Ends a node whose disk has stopped taking what is to be stored: requests would wait for it for ever, and nobody else would
//! take their place.

use std::time::Duration;

use crate::store::Beat;

/// How long the committer may be at one step before the disk counts as hanging.
const HANGS_AFTER: Duration = Duration::from_secs(60);
/// Between two looks.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// So many looks in a row must find it so: a process that was stopped for a while finds its committer late once.
const LOOKS: u32 = 3;

/// What was seen of the committer.
#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    late: u32,
}

impl DiskWatch {
    /// Why the node must not go on, if so.
    pub fn look(&mut self, beat: Beat) -> Option<&'static str> {
        self.late = match beat {
            Beat::Working(still) if still >= HANGS_AFTER => self.late + 1,
            Beat::Ended => return Some("disk writes have stopped"),
            Beat::Working(_) | Beat::Idle => 0,
        };
        (self.late >= LOOKS).then_some("no disk write has completed for a minute")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_hangs_is_told_from_a_process_that_was_stopped() {
        let (late, soon) = (Beat::Working(HANGS_AFTER), Beat::Working(Duration::from_secs(9)));
        let mut watch = DiskWatch::default();
        let woken = [late, soon, late, Beat::Idle, late, late];
        assert!(woken.into_iter().all(|beat| watch.look(beat).is_none()));
        assert!(watch.look(late).is_some_and(|why| why.contains("no disk write")));
        assert!(DiskWatch::default().look(Beat::Ended).is_some());
    }
}
