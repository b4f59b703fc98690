//! Tests the committer's invariants on a store that can block, fill up and fail.

use std::assert_matches;
use std::sync::atomic::AtomicUsize;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Condvar, PoisonError};
use std::thread::ThreadId;
use std::time::Instant;

use bytes::Bytes;
use coterie_base::Stamp;

use super::super::desk::{BATCH_BYTES_MAX, BATCH_SUBMISSIONS_MAX, SYNC_EVERY, pause_after};
use super::super::point::{BatchPoint, COMMIT_KEY};
use super::super::{Change, MemoryStore, NOTES, Page, Space, StoreError};
use super::*;

const SECRET: Secret = Secret(7);

const WAIT: Duration = Duration::from_secs(10);

/// A memory store that can be held up, and that counts.
#[derive(Default)]
struct Watched {
    memory: MemoryStore,
    gate: Mutex<bool>,
    opened: Condvar,
    commits: AtomicUsize,
    syncs: AtomicUsize,
    /// The thread of the last commit.
    by: Mutex<Option<ThreadId>>,
}

impl Watched {
    /// Blocks or unblocks all commits.
    fn hold(&self, hold: bool) {
        *lock(&self.gate) = hold;
        self.opened.notify_all();
    }

    fn point(&self) -> CommitPoint {
        let bytes = self.memory.get(Space::Meta, COMMIT_KEY).unwrap();
        bytes.map_or_default(|bytes| BatchPoint::decode(&bytes, SECRET).unwrap().point)
    }

    fn records(&self) -> Vec<Bytes> {
        let page = self.memory.scan(Space::Records, b"", b"", usize::MAX).unwrap();
        page.entries.into_iter().map(|(key, _)| key).collect()
    }
}

impl Store for Watched {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.memory.get(space, key)
    }
    fn scan(&self, s: Space, prefix: &[u8], after: &[u8], max: usize) -> Result<Page, StoreError> {
        self.memory.scan(s, prefix, after, max)
    }
    fn commit(&self, changes: &[Change], durability: Durability) -> Result<(), StoreError> {
        let held = self.opened.wait_while(lock(&self.gate), |held| *held);
        drop(held.unwrap_or_else(PoisonError::into_inner));
        self.commits.fetch_add(1, Ordering::SeqCst);
        *lock(&self.by) = Some(std::thread::current().id());
        self.memory.commit(changes, durability)
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.syncs.fetch_add(1, Ordering::SeqCst);
        self.memory.sync()
    }
}

struct Rig {
    committer: Committer,
    store: Arc<Watched>,
    reports: Receiver<Vec<Completion>>,
    directory: tempfile::TempDir,
}

impl Rig {
    fn new(durability: Durability) -> Self {
        Self::starting(durability, CommitPoint::default())
    }

    fn starting(durability: Durability, start: CommitPoint) -> Self {
        Self::with(durability, start, |mark| mark, || ())
    }

    /// A committer whose callback panics.
    fn panicking(durability: Durability) -> Self {
        Self::with(durability, CommitPoint::default(), |mark| mark, || panic!("on purpose"))
    }

    fn with(
        durability: Durability,
        start: CommitPoint,
        adapt: fn(Mark) -> Mark,
        before_report: fn(),
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mark = Mark::create(&directory.path().join("MARK"), CommitPoint::default()).unwrap();
        let store = Arc::new(Watched::default());
        let (report, reports) = channel();
        let complete = move |done: &[Completion]| {
            before_report();
            drop(report.send(done.to_vec()));
        };
        let committer =
            Committer::start(store.clone(), durability, adapt(mark), (start, SECRET), complete);
        Self { committer: committer.unwrap(), store, reports, directory }
    }

    fn submit(&self, source: u32, id: u64) {
        self.committer.submit(submission(source, id, id));
    }

    fn report(&self) -> Vec<Completion> {
        self.reports.recv_timeout(WAIT).expect("a report")
    }

    /// Submits, and waits for the next report.
    fn commit(&self, source: u32, id: u64) -> Vec<Completion> {
        self.submit(source, id);
        self.report()
    }

    /// Blocks the committer in the commit of this submission.
    fn hold_at(&self, id: u64) {
        self.store.hold(true);
        self.submit(0, id);
        until("it is taken", || lock(&self.committer.shared.queue).submissions.is_empty());
    }

    /// Waits for the submissions 1 to 500 of four sources.
    fn assert_four_sources_in_order(&self) {
        let mut through = [0; 4];
        while through != [500; 4] {
            for done in self.report() {
                let Completion::Done { source, through: now } = done else { panic!("{done:?}") };
                let before = std::mem::replace(&mut through[source as usize], now);
                assert!(before < now, "{source}: {before}, then {now}");
            }
        }
        assert_eq!(self.store.records().len(), 2000);
    }

    fn mark(&self) -> CommitPoint {
        Mark::open(&self.directory.path().join("MARK")).unwrap().unwrap().at()
    }
}

fn submission(source: u32, id: u64, clock: u64) -> Submission {
    let key = format!("{source}/{id:05}").into();
    let changes = vec![Change { space: Space::Records, key, value: Some(Bytes::new()) }];
    Submission { source, id, changes, clock: Stamp(clock) }
}

fn until(claim: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < WAIT, "never: {claim}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn submissions_queued_during_a_commit_share_one_batch_and_one_report() {
    let rig = Rig::new(Durability::Fsync);
    rig.hold_at(1);
    for id in 2..=50 {
        rig.submit(0, id);
        rig.submit(7, id);
    }
    assert_eq!(rig.committer.queued(), 99);
    rig.store.hold(false);
    assert_eq!(rig.report(), [Completion::Done { source: 0, through: 1 }]);
    let done = |source| Completion::Done { source, through: 50 };
    assert_eq!(rig.report(), [done(0), done(7)]);
    until("all is reported", || rig.committer.queued() == 0);
    assert_eq!(rig.store.commits.load(Ordering::SeqCst), 2);
    assert_eq!(rig.committer.synced(), CommitNumber(2));
    assert_eq!(rig.store.point(), CommitPoint { number: CommitNumber(2), clock: Stamp(50) });
}

#[test]
fn the_committer_pauses_only_under_a_load_of_small_writes_and_never_for_long() {
    let (micros, small) = (Duration::from_micros, 4 << 10);
    assert_eq!(pause_after(20, small, micros(600)), micros(600));
    assert_eq!(pause_after(20, small, micros(50_000)), micros(2_000));
    for (submissions, bytes) in [(1, small), (7, small), (1_000, small), (20, 1 << 20)] {
        assert_eq!(pause_after(submissions, bytes, micros(600)), Duration::ZERO);
    }
}

#[test]
fn a_report_comes_only_after_the_commit() {
    let rig = Rig::new(Durability::Fsync);
    rig.store.hold(true);
    rig.submit(0, 1);
    assert!(rig.reports.recv_timeout(Duration::from_millis(50)).is_err());
    assert_eq!(rig.committer.synced(), CommitNumber(0));
    rig.store.hold(false);
    rig.report();
    assert_eq!(rig.committer.synced(), CommitNumber(1));
    assert_eq!(rig.store.memory.unsynced(), 0);
}

#[test]
fn a_batch_is_bounded_by_bytes_and_count_but_never_splits_a_submission() {
    let rig = Rig::new(Durability::Fsync);
    rig.hold_at(1);
    let large = |id| {
        let mut large = submission(1, id, id);
        large.changes[0].value = Some(vec![0; BATCH_BYTES_MAX / 2].into());
        large.changes.extend(submission(2, id, id).changes);
        large
    };
    for id in 1..=3 {
        rig.committer.submit(large(id));
    }
    let mut huge = large(4);
    huge.changes[0].value = Some(vec![0; 2 * BATCH_BYTES_MAX].into());
    rig.committer.submit(huge);
    for id in 1..=BATCH_SUBMISSIONS_MAX as u64 + 1 {
        rig.submit(3, id);
    }
    rig.store.hold(false);
    rig.report();
    assert_eq!(rig.report(), [Completion::Done { source: 1, through: 2 }]);
    assert_eq!(rig.report(), [Completion::Done { source: 1, through: 4 }]);
    let through = BATCH_SUBMISSIONS_MAX as u64;
    assert_eq!(rig.report(), [Completion::Done { source: 3, through }]);
    assert_eq!(rig.report(), [Completion::Done { source: 3, through: through + 1 }]);
}

#[test]
fn concurrent_sources_are_each_committed_in_order() {
    let rig = Rig::new(Durability::Fsync);
    std::thread::scope(|scope| {
        for source in 0..4 {
            let rig = &rig.committer;
            scope.spawn(move || (1..=500).for_each(|id| rig.submit(submission(source, id, id))));
        }
    });
    rig.assert_four_sources_in_order();
}

#[test]
fn a_refused_batch_stores_nothing_and_consumes_no_commit_number() {
    let rig = Rig::new(Durability::Fsync);
    rig.commit(0, 1);
    rig.store.memory.set_full(true);
    rig.hold_at(2);
    rig.submit(0, 3);
    rig.submit(1, 3);
    rig.store.hold(false);
    let refused = |source, id| Completion::Refused { source, id };
    assert_eq!(rig.report(), [refused(0, 2)]);
    assert_eq!(rig.report(), [refused(0, 3), refused(1, 3)]);
    assert_eq!(rig.committer.synced(), CommitNumber(1));
    rig.store.memory.set_full(false);
    assert_eq!(rig.commit(0, 4), [Completion::Done { source: 0, through: 4 }]);
    assert_eq!(rig.store.records(), ["0/00001", "0/00004"]);
    assert_eq!(rig.store.point().number, CommitNumber(2));
}

/// Otherwise a full node could not record that a new node joins to take over data.
#[test]
fn a_full_disk_still_accepts_metadata() {
    let rig = Rig::new(Durability::Fsync);
    rig.store.memory.set_full(true);
    let note = |id| {
        let change = Change { space: Space::Meta, key: "note".into(), value: Some("v".into()) };
        rig.committer.submit(Submission { source: 7, id, changes: vec![change], clock: Stamp(0) });
    };
    note(1);
    assert_eq!(rig.report(), [Completion::Done { source: 7, through: 1 }]);
    assert_eq!(rig.commit(0, 1), [Completion::Refused { source: 0, id: 1 }]);
    // Once the disk is full, metadata gets a batch of its own.
    rig.hold_at(2);
    rig.submit(0, 3);
    note(2);
    rig.store.hold(false);
    let reports = [rig.report(), rig.report(), rig.report()].concat();
    assert!(reports.contains(&Completion::Done { source: 7, through: 2 }), "{reports:?}");
    assert!(rig.store.records().is_empty());
}

#[test]
fn after_a_failed_write_nothing_is_acknowledged_ever() {
    let rig = Rig::new(Durability::Fsync);
    rig.commit(0, 1);
    rig.store.memory.fail_next();
    let report = rig.commit(0, 2);
    assert_matches!(&report[..], [Completion::Failed(text)] if text.contains("injected fault"),
        "{report:?}"
    );
    rig.store.memory.crash_kill();
    rig.submit(0, 3);
    assert!(rig.reports.recv_timeout(Duration::from_millis(100)).is_err());
    assert_eq!(rig.committer.beat(), Beat::Ended);
    assert_eq!(rig.committer.synced(), CommitNumber(1));
    rig.committer.stop();
    assert!(rig.reports.try_recv().is_err());
    assert_eq!(rig.mark().number, CommitNumber(1));
}

#[test]
fn a_mark_that_cannot_be_written_stops_the_committer() {
    let rig = Rig::with(Durability::Fsync, CommitPoint::default(), Mark::read_only, || ());
    let Rig { committer, reports, .. } = &rig;
    committer.submit(submission(0, 1, 1));
    assert_eq!(reports.recv_timeout(WAIT).unwrap(), [Completion::Done { source: 0, through: 1 }]);
    let failed = reports.recv_timeout(WAIT).unwrap();
    assert_matches!(&failed[..], [Completion::Failed(text)] if text.contains("MARK"));
    committer.submit(submission(0, 2, 2));
    committer.stop();
    assert!(reports.try_recv().is_err());
}

#[test]
fn the_mark_is_never_ahead_and_not_written_at_every_commit() {
    let rig = Rig::new(Durability::Fsync);
    let start = Instant::now();
    let mut id = 0;
    let mut marks = std::collections::BTreeSet::new();
    while start.elapsed() < Duration::from_millis(400) {
        id += 1;
        rig.commit(0, id);
        let mark = rig.mark().number;
        assert!(mark <= rig.committer.synced());
        marks.insert(mark);
    }
    assert!(marks.len() as u128 <= 2 + start.elapsed().as_millis() / 50, "{}", marks.len());
    until("marked", || rig.mark() == CommitPoint { number: CommitNumber(id), clock: Stamp(id) });
}

#[test]
fn the_mark_follows_within_100_ms_and_rests_when_nothing_changes() {
    let rig = Rig::new(Durability::Fsync);
    // A loaded machine may be late now and then, but not each time.
    let followed = (1..=10).any(|id| {
        let begun = Instant::now();
        rig.commit(0, id);
        let synced = Instant::now();
        // The mark is synced, too, and that may take as long.
        let sync = synced - begun;
        until("the mark has followed", || rig.mark().number == CommitNumber(id));
        synced.elapsed() <= Duration::from_millis(100) + 2 * sync
    });
    assert!(followed);
    until("at rest", || rig.committer.beat() == Beat::Idle);
    let path = rig.directory.path().join("MARK");
    let written = std::fs::metadata(&path).unwrap().modified().unwrap();
    std::thread::sleep(Duration::from_millis(150));
    assert_eq!(std::fs::metadata(&path).unwrap().modified().unwrap(), written);
}

#[test]
fn buffered_commits_are_synced_within_a_second_and_not_counted_before() {
    let rig = Rig::new(Durability::Buffered);
    let start = Instant::now();
    for id in 1..=3 {
        rig.commit(0, id);
    }
    let (synced, mark) = (rig.committer.synced(), rig.mark().number);
    if start.elapsed() < SYNC_EVERY {
        assert_eq!((synced, mark), (CommitNumber(0), CommitNumber(0)));
    }
    until("synced", || rig.committer.synced() == CommitNumber(3));
    assert_eq!(rig.store.memory.unsynced(), 0);
    until("marked", || rig.mark().number == CommitNumber(3));
    let syncs = rig.store.syncs.load(Ordering::SeqCst);
    std::thread::sleep(SYNC_EVERY + Duration::from_millis(100));
    assert_eq!(rig.store.syncs.load(Ordering::SeqCst), syncs, "nothing was left to sync");
}

#[test]
fn hints_and_what_a_node_says_of_itself_are_synced_even_where_records_are_not() {
    let rig = Rig::new(Durability::Buffered);
    let submit = |source, id, space| {
        let (key, value) = (Bytes::from_static(b"k"), Some(Bytes::from_static(b"v")));
        let changes = vec![Change { space, key, value }];
        rig.committer.submit(Submission { source, id, changes, clock: Stamp::default() });
        rig.report();
    };
    let start = Instant::now();
    for (id, space) in [(2, Space::Hints), (4, Space::Meta)] {
        submit(0, id - 1, Space::Records);
        let unsynced = rig.store.memory.unsynced();
        submit(0, id, space);
        assert_eq!(rig.store.memory.unsynced(), 0);
        assert!(unsynced > 0 || start.elapsed() >= SYNC_EVERY, "the record was synced by itself");
    }
    submit(NOTES, 1, Space::Meta);
    let unsynced = rig.store.memory.unsynced();
    assert!(unsynced > 0 || start.elapsed() >= SYNC_EVERY, "nobody waits for a note");
}

#[test]
fn notes_alone_do_not_advance_the_announced_commit() {
    for durability in [Durability::Fsync, Durability::Buffered] {
        let rig = Rig::new(durability);
        rig.commit(0, 1);
        rig.commit(NOTES, 1);
        until("both are synced", || rig.committer.synced() == CommitNumber(2));
        assert_eq!(rig.committer.announced(), CommitNumber(1));
        rig.commit(0, 2);
        until("the third is told", || rig.committer.announced() == CommitNumber(3));
    }
}

#[test]
fn stopping_commits_what_is_queued_syncs_it_and_writes_the_mark() {
    for durability in [Durability::Fsync, Durability::Buffered] {
        let rig = Rig::new(durability);
        rig.store.hold(true);
        for id in 1..=10 {
            rig.submit(0, id);
        }
        rig.store.hold(false);
        rig.committer.stop();
        assert_eq!(rig.store.records().len(), 10);
        assert_eq!(rig.store.memory.unsynced(), 0);
        assert_eq!(rig.mark(), rig.store.point());
        assert_eq!(rig.committer.beat(), Beat::Ended);
        rig.submit(0, 11);
        rig.committer.stop();
        assert_eq!(rig.store.records().len(), 10);
    }
}

#[test]
fn commit_numbers_and_the_clock_continue_from_the_recovered_point() {
    let start = CommitPoint { number: CommitNumber(41), clock: Stamp(900) };
    let rig = Rig::starting(Durability::Fsync, start);
    assert_eq!(rig.committer.synced(), CommitNumber(41));
    rig.commit(0, 1);
    assert_eq!(rig.store.point(), CommitPoint { number: CommitNumber(42), clock: Stamp(900) });
    rig.commit(0, 1000);
    assert_eq!(rig.store.point().clock, Stamp(1000));
}

#[test]
fn the_health_check_distinguishes_idle_busy_and_stalled() {
    let rig = Rig::new(Durability::Fsync);
    assert_eq!(rig.committer.beat(), Beat::Idle);
    rig.store.hold(true);
    std::thread::sleep(Duration::from_millis(60));
    let submitted = Instant::now();
    rig.submit(0, 1);
    let beat = rig.committer.beat();
    // The time counts from the submission, not from the last commit before the idle period.
    let bound = submitted.elapsed() + Duration::from_millis(1);
    assert_matches!(beat, Beat::Working(since) if since <= bound, "{beat:?}");
    std::thread::sleep(Duration::from_millis(60));
    assert_matches!(rig.committer.beat(), Beat::Working(since) if since.as_millis() >= 60);
    rig.store.hold(false);
    rig.report();
    until("idle again", || rig.committer.beat() == Beat::Idle);
}

#[test]
fn a_panic_in_the_callback_ends_the_committer_visibly() {
    let Rig { committer, .. } = &Rig::panicking(Durability::Fsync);
    committer.submit(submission(0, 1, 1));
    until("ended", || committer.beat() == Beat::Ended);
    committer.stop();
}

#[test]
fn a_buffered_commit_does_not_wait_on_the_calling_thread() {
    let rig = Rig::new(Durability::Buffered);
    until("the thread sleeps", || lock(&rig.committer.shared.queue).asleep);
    rig.committer.queue(submission(0, 1, 1));
    rig.committer.wake();
    assert_eq!(rig.report(), [Completion::Done { source: 0, through: 1 }]);
    assert_ne!(*lock(&rig.store.by), Some(std::thread::current().id()));
}
