//! The released seeded defects, and the released items that take one.

use crate::protocol::defect::SeededDefect;
use crate::protocol::step::Tuning;
use crate::protocol::worker::{Worker, WorkerOptions};
use crate::types::{Boot, Stamp};

/// A deliberate bug that tests the checkers. `src/protocol/defect.rs` describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "`SeededDefect` documents the variants")]
pub enum Defect {
    AckBeforeFsync,
    AckEqualMergeEarly,
    KeepActorAfterRestart,
    LoneSibling,
    CountNodeTwice,
    DeleteChangedHint,
    AnswerOnlyMissing,
    RunPassedTwice,
    ClockBelowLast,
    LoseContext,
    RefuseFarStamps,
    DropHintBeforeAck,
    KeepLateRead,
    ScanFirstHome,
    SkipLeaf,
    TreeBeforeCommit,
    CountRebuilding,
    CollectEarly,
    AcceptOverRound,
    ConfirmWithoutBarrier,
    CutChangedRecord,
    KeepActorAfterRefusal,
    KeepActorAfterLoss,
    FoundWithoutAll,
    CountHomeAndHint,
    DeleteHintOnAnyAck,
    LagRecent,
    SkipOlderVersion,
    SyncEarly,
    KeepActorAfterMove,
    RetireEarly,
    TakeUntold,
    BareTrackers,
}

impl Defect {
    /// All of them.
    pub const ALL: [Self; 33] = [
        Self::AckBeforeFsync,
        Self::AckEqualMergeEarly,
        Self::KeepActorAfterRestart,
        Self::LoneSibling,
        Self::CountNodeTwice,
        Self::DeleteChangedHint,
        Self::AnswerOnlyMissing,
        Self::RunPassedTwice,
        Self::ClockBelowLast,
        Self::LoseContext,
        Self::RefuseFarStamps,
        Self::DropHintBeforeAck,
        Self::KeepLateRead,
        Self::ScanFirstHome,
        Self::SkipLeaf,
        Self::TreeBeforeCommit,
        Self::CountRebuilding,
        Self::CollectEarly,
        Self::AcceptOverRound,
        Self::ConfirmWithoutBarrier,
        Self::CutChangedRecord,
        Self::KeepActorAfterRefusal,
        Self::KeepActorAfterLoss,
        Self::FoundWithoutAll,
        Self::CountHomeAndHint,
        Self::DeleteHintOnAnyAck,
        Self::LagRecent,
        Self::SkipOlderVersion,
        Self::SyncEarly,
        Self::KeepActorAfterMove,
        Self::RetireEarly,
        Self::TakeUntold,
        Self::BareTrackers,
    ];

    /// Whether it shows only while nodes join or leave.
    #[must_use]
    pub fn is_of_the_ring(self) -> bool {
        SeededDefect::from(self).is_of_the_ring()
    }
}

impl From<Defect> for SeededDefect {
    fn from(defect: Defect) -> Self {
        convert!(defect, Defect => Self,
            [
                AckBeforeFsync {}, AckEqualMergeEarly {}, KeepActorAfterRestart {}, LoneSibling {},
                CountNodeTwice {}, DeleteChangedHint {}, AnswerOnlyMissing {}, RunPassedTwice {},
                ClockBelowLast {}, LoseContext {}, RefuseFarStamps {}, DropHintBeforeAck {},
                KeepLateRead {}, ScanFirstHome {}, SkipLeaf {}, TreeBeforeCommit {},
                CountRebuilding {}, CollectEarly {}, AcceptOverRound {}, ConfirmWithoutBarrier {},
                CutChangedRecord {}, KeepActorAfterRefusal {}, KeepActorAfterLoss {},
                FoundWithoutAll {}, CountHomeAndHint {}, DeleteHintOnAnyAck {}, LagRecent {},
                SkipOlderVersion {}, SyncEarly {}, KeepActorAfterMove {}, RetireEarly {},
                TakeUntold {}, BareTrackers {}
            ],
        )
    }
}

/// The configuration of a worker.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// Which of the node's workers it is.
    pub index: usize,
    /// How many there are: a power of two, at most [`crate::types::LANES`].
    pub workers: usize,
    /// Bounds and durations.
    pub tuning: Tuning,
    /// This process.
    pub boot: Boot,
    /// The clock's last value in the newest commit that was recovered.
    pub clock: Stamp,
    /// The seed of all random choices.
    pub seed: u64,
    /// A defect to inject, for testing the simulator's checks.
    #[cfg(any(test, debug_assertions, feature = "seeded-defects"))]
    pub defect: Option<Defect>,
}

impl Worker {
    /// Creates a worker. It serves once it has been given a view and has read its metadata.
    #[must_use]
    pub fn new(config: WorkerConfig) -> Self {
        #[cfg(any(test, debug_assertions, feature = "seeded-defects"))]
        let defects = config.defect.map(SeededDefect::from).into();
        #[cfg(not(any(test, debug_assertions, feature = "seeded-defects")))]
        let defects = crate::protocol::defect::Defects::default();
        let WorkerConfig { index, workers, tuning, boot, clock, seed, .. } = config;
        // The released effects cannot carry the messages of a search.
        let recent_keys_bytes_max = 0;
        Self::with_options(WorkerOptions {
            index,
            workers,
            tuning,
            recent_keys_bytes_max,
            boot,
            clock,
            // The released configuration shows an earlier process only by its clock.
            is_restart: clock != crate::types::Stamp::default(),
            seed,
            defects,
        })
    }
}

impl crate::protocol::control::Control {
    /// Enables a seeded defect from now on.
    #[cfg(any(test, debug_assertions, feature = "seeded-defects"))]
    pub fn make(&mut self, defect: crate::protocol::defect::Defect) {
        self.seed_defect(defect.into());
    }
}
