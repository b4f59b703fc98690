//! The checkers' own test: each mistake that the cores can be told to make must be caught, within
//! a fixed budget of seeds, by a checker that is meant for it.

use std::sync::Mutex;

use coterie_base::ColdSort as _;
use coterie_protocol::defect::SeededDefect;

use super::presets::run;
use super::registers::{schedules, turns};
use super::{Check, Preset, RunConfig, Story};

/// Seeds that a mistake may survive. Every change of the protocol redraws them, and the rarest mistake
/// shows in about one seed of 1,000.
const BUDGET: u64 = 8000;

/// The checkers, of which one must catch the mistake.
fn meant_for(defect: SeededDefect) -> &'static [Check] {
    use Check::{C1, C2, C3, C4, C6, C7, C8, D1, D2, D3, D4, M, P, R, S, Z};
    match defect {
        SeededDefect::AckBeforeFsync
        | SeededDefect::AckEqualMergeEarly
        | SeededDefect::CountNodeTwice
        | SeededDefect::CountReplicaAndHint => &[Z],
        SeededDefect::KeepActorAfterRestart
        | SeededDefect::KeepActorAfterRefusal
        | SeededDefect::KeepActorAfterLoss
        | SeededDefect::LoneSibling
        | SeededDefect::AnswerOnlyMissing => &[C1, C2, C3],
        SeededDefect::FoundWithoutAll
        | SeededDefect::RetireEarly
        | SeededDefect::BareTrackers
        | SeededDefect::WaitForFullDisks
        | SeededDefect::HealWithTwoDown
        | SeededDefect::FenceBeforeCopy => &[M],
        SeededDefect::MinorityConfirmsTime
        | SeededDefect::IgnorePeerTime
        | SeededDefect::RepeatDeleteRange
        | SeededDefect::DeletePastRange => &[C1],
        SeededDefect::LagRecent => &[C4, C8, R, D4],
        SeededDefect::DeleteChangedHint
        | SeededDefect::DropHintBeforeAck
        | SeededDefect::DeleteHintOnAnyAck => &[D2],
        SeededDefect::RunForwardedTwice => &[P],
        SeededDefect::ClockBelowLast => &[D3],
        SeededDefect::LoseContext | SeededDefect::DeleteOnePage => &[C3],
        SeededDefect::ScanFirstReplica
        | SeededDefect::ShortReadForward
        | SeededDefect::ShortReadBackward => &[S],
        SeededDefect::RecreatedKeyNotIndexed => &[D4, S],
        SeededDefect::SkipLeaf => &[C6],
        SeededDefect::KeepLateRead
        | SeededDefect::TreeBeforeCommit
        | SeededDefect::StaleTree
        | SeededDefect::KeepActorAfterMove => &[D4],
        SeededDefect::CountRebuilding => &[C1, C2, C3, C4, C8, R],
        SeededDefect::CollectEarly
        | SeededDefect::AcceptOverRound
        | SeededDefect::RelabelLateWrites
        | SeededDefect::ConfirmWithoutBarrier => &[C7],
        SeededDefect::CutChangedRecord => &[D1],
        SeededDefect::RefuseFarStamps => &[C1, C2, C3, C6],
        SeededDefect::SkipTooManyReplicas => &[C1, C2, C3, C4, C8, D1, M, R, S],
        SeededDefect::SkipOlderVersion | SeededDefect::SyncEarly => {
            &[C1, C2, C3, C4, C8, R, S, Z, M]
        }
        SeededDefect::CountHints | SeededDefect::AbsentPeerVouches => &[Check::Missed],
        SeededDefect::SloppyDeleteLoses => &[Check::Undeleted],
        SeededDefect::IgnoreZones => &[Check::Zone],
        SeededDefect::HideConflict | SeededDefect::BulkWriteCompetes => &[Check::Conflict],
        SeededDefect::StartLate => &[Check::Late],
        _ => &[],
    }
}

#[test]
fn every_defect_is_hunted_or_has_a_schedule() {
    // The files in `scenarios/` and the worker's tests have the schedules for these.
    let scenarios = [
        SeededDefect::TakeUntold,
        SeededDefect::SkipStateCheck,
        SeededDefect::AckBeforeAttemptsExpire,
        SeededDefect::SkipSecondPass,
        SeededDefect::HintStaysInZone,
        SeededDefect::MajorityInOneZone,
        SeededDefect::OfferNeedsEqualCopy,
        SeededDefect::OfferStoredEarly,
        SeededDefect::FirstRefusalDecides,
        SeededDefect::OfferSharesActor,
        SeededDefect::OfferKeepsActor,
        SeededDefect::CoveredOfferMatches,
        SeededDefect::OfferNotSuperseded,
        SeededDefect::ReplayAfterRefusal,
        SeededDefect::PlaceIgnored,
        SeededDefect::LateWriteKeepsPlaces,
        // The tests of the simulated operator search for these.
        SeededDefect::BootstrapWithoutInit,
        SeededDefect::RemovalNeedsMajority,
        SeededDefect::RejoinWithMarkers,
        SeededDefect::DeleteEngineAfterLoss,
        SeededDefect::JoinsWaitForDeadMember,
        SeededDefect::DelayRunsWhileBlocked,
        // The tests of slow links search for this one.
        SeededDefect::BusyLinkIgnored,
        // The tests of registers search for this one.
        SeededDefect::ReadKeyByKey,
        // The tests of snapshots search for these.
        SeededDefect::GroupVersionStays,
        SeededDefect::PageTakenForOneInstant,
        SeededDefect::WriteNotKept,
        SeededDefect::TransactionNotKept,
        SeededDefect::BlindSetInSnapshot,
        SeededDefect::SnapshotGapIgnored,
        SeededDefect::GapSurvivesGc,
        SeededDefect::DeletedRunStays,
        SeededDefect::TakeoverReopens,
        SeededDefect::AtLeastIgnored,
        SeededDefect::AtMostIgnored,
        SeededDefect::EmptyRangeNotListed,
        SeededDefect::UnchangedRangeNotListed,
        SeededDefect::DeletedRangeNotListed,
    ];
    for defect in SeededDefect::ALL {
        let lists = [schedules::SCHEDULED, turns::SCHEDULED, &scenarios];
        let has_schedule = lists.iter().any(|list| list.contains(defect));
        assert!(has_schedule || !meant_for(*defect).is_empty(), "nothing tests {defect:?}");
    }
}

/// Where the search for a rare defect starts, to save time. It wraps around, so a stale seed cannot
/// fail the test. Run the test with `--nocapture` to see the current ones.
const KNOWN_SEEDS: [(SeededDefect, u64); 18] = [
    (SeededDefect::AcceptOverRound, 76),
    (SeededDefect::BareTrackers, 29),
    (SeededDefect::ConfirmWithoutBarrier, 75),
    (SeededDefect::CountReplicaAndHint, 48),
    (SeededDefect::CountRebuilding, 213),
    (SeededDefect::HealWithTwoDown, 29),
    (SeededDefect::IgnorePeerTime, 177),
    (SeededDefect::KeepActorAfterLoss, 1003),
    (SeededDefect::KeepActorAfterRefusal, 170),
    (SeededDefect::KeepActorAfterRestart, 126),
    (SeededDefect::KeepLateRead, 451),
    (SeededDefect::MinorityConfirmsTime, 173),
    (SeededDefect::RelabelLateWrites, 19),
    (SeededDefect::RunForwardedTwice, 149),
    (SeededDefect::ScanFirstReplica, 61),
    (SeededDefect::ShortReadBackward, 92),
    (SeededDefect::ShortReadForward, 88),
    (SeededDefect::SkipTooManyReplicas, 330),
];

/// Runs seeds until a checker that is meant for the mistake catches it: the seed, and every
/// checker that did.
fn hunt(defect: SeededDefect) -> Option<(u64, Vec<Check>)> {
    // What a transfer leaves behind is healed by reads and comparisons before many of the random clients miss it.
    let story = (defect == SeededDefect::SyncEarly).then_some(Story::Riak1754);
    let needs_ttls =
        matches!(defect, SeededDefect::MinorityConfirmsTime | SeededDefect::IgnorePeerTime);
    let preset = if needs_ttls { Preset::Mixed } else { Preset::Keys };
    let options = RunConfig { story, ..RunConfig::of(preset, Some(defect)) };
    let first = KNOWN_SEEDS.iter().find(|known| known.0 == defect).map_or(0, |known| known.1);
    (first..BUDGET).chain(0..first).find_map(|seed| {
        let violations = run(seed, &options).0.violations;
        let mut checks: Vec<Check> = violations.iter().map(|violation| violation.check).collect();
        checks.cold_sort();
        checks.dedup();
        let caught = checks.iter().any(|check| meant_for(defect).contains(check));
        caught.then_some((seed, checks))
    })
}

#[test]
#[ignore = "long soak: up to 8,000 simulation runs for each seeded defect"]
fn every_mistake_is_caught() {
    let left =
        Mutex::new(SeededDefect::ALL.iter().copied().filter(|&it| !meant_for(it).is_empty()));
    let missed = Mutex::new(Vec::new());
    let hunter = || {
        while let Some(defect) = { left.lock().unwrap().next() } {
            match hunt(defect) {
                Some((seed, checks)) => println!("{defect:?}: caught by {checks:?} at seed {seed}"),
                None => missed.lock().unwrap().push(defect),
            }
        }
    };
    let hunters = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| (0..hunters).for_each(|_| _ = scope.spawn(hunter)));
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "nobody noticed {missed:?}");
}

/// One of the seeds must report a violation that contains `text`. The search starts at `recorded`, and
/// wraps around, so a stale seed only costs time. Run the test with `--nocapture` to see the current one.
#[track_caller]
pub(super) fn assert_caught(
    seeds: impl Iterator<Item = u64>,
    recorded: u64,
    preset: Preset,
    defect: SeededDefect,
    text: &str,
) {
    let options = RunConfig::of(preset, Some(defect));
    let (earlier, later): (Vec<u64>, Vec<u64>) = seeds.partition(|seed| *seed < recorded);
    let catches =
        |seed: &u64| run(*seed, &options).0.violations.iter().any(|it| it.what.contains(text));
    match later.into_iter().chain(earlier).find(catches) {
        Some(seed) => println!("{preset:?} caught {defect:?} at seed {seed}: {text}"),
        None => panic!("{preset:?} missed {defect:?}: {text}"),
    }
}

#[test]
fn a_node_that_believes_its_own_clock_is_caught_in_both_key_spaces() {
    let defect = SeededDefect::TrustLocalClock;
    for (text, sick, mixed) in
        [("a key expired early", 41, 173), ("a register expired early", 533, 68)]
    {
        assert_caught((5..12_000).step_by(6), sick, Preset::Sick, defect, text);
        assert_caught(0..2_000, mixed, Preset::Mixed, defect, text);
    }
}

#[test]
fn a_weaker_default_is_caught_in_what_clients_get() {
    for (defect, recorded, text) in [
        (SeededDefect::CountHints, 0, "but misses the acknowledged"),
        (SeededDefect::AbsentPeerVouches, 0, "but misses the acknowledged"),
        (SeededDefect::SloppyDeleteLoses, 0, "which was acknowledged before the"),
        (SeededDefect::IgnoreZones, 0, "which is lost with zone"),
        (SeededDefect::IgnoreZones, 0, "is lost from"),
        (SeededDefect::HideConflict, 0, "and hides its sibling"),
        (SeededDefect::StartLate, 8, "after its call was over"),
        (SeededDefect::BulkWriteCompetes, 1, "although no application sent a context"),
    ] {
        assert_caught(0..200, recorded, Preset::Keys, defect, text);
    }
}

#[test]
fn a_range_delete_that_deletes_too_much_or_too_little_is_caught() {
    for (defect, recorded, text) in [
        (SeededDefect::RepeatDeleteRange, 0, "started after the range delete had returned"),
        (SeededDefect::DeletePastRange, 0, "outside the deleted range"),
        (SeededDefect::DeleteOnePage, 0, "has survived a successful range delete"),
    ] {
        assert_caught(0..100, recorded, Preset::Keys, defect, text);
    }
}

#[test]
fn a_missing_name_is_caught_on_the_disk_and_in_a_listing() {
    for (recorded, text) in [(0, "is missing from the name index"), (200, "in a listing, a scan")] {
        assert_caught(0..2_000, recorded, Preset::Keys, SeededDefect::RecreatedKeyNotIndexed, text);
    }
}
