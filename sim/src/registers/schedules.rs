//! One schedule for each seeded defect. It must pass without the defect, and be caught with it.

use coterie_base::clock_rate::SLEW_PPM_MAX;
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::Sealed;
use coterie_protocol::model::register::{Operation, RegisterError, Status, Write};
use coterie_protocol::step::{Reach, Tuning};
use coterie_protocol::stored::lost::LossMarker;
use coterie_protocol::worker::WorkerInput;

use super::reads::{questions, settle};
use super::script::{A, B, C, D, E, F, Kind, Script, add, delete, get, replicas, set};
use crate::faults::sickness::Sickness;
use crate::model::clock::SECOND;

schedules! {
    AcceptIgnoresPromise: a_deposed_proposer_cannot_write,
    LostAcceptIgnored: a_lost_accept_is_reported,
    AckBeforeSync: a_vote_survives_a_crash,
    BallotCheckedOnArrival: a_ballot_is_checked_after_the_disk_read,
    GrantEqualBallot: a_ballot_has_one_winner,
    ReadWithoutCheck: a_deposed_proposer_cannot_read,
    JoinRunningCheck: a_read_waits_for_a_check_that_begins_after_it,
    AnyPromiseConfirms: an_attached_promise_must_equal_the_ballot,
    ConfirmationShared: a_delayed_vote_counts_only_for_its_own_read,
    ConfirmDuringRingChange: no_promise_is_attached_during_a_ring_change,
    MajoritySettles: a_write_on_the_third_replica_prevents_settling,
    RootIgnoresQueue: a_queued_repair_prevents_settling,
    SettledSurvivesRepair: a_late_repair_unsettles_a_partition,
    SettledSurvivesView: a_ring_change_unsettles_a_partition,
    TrustColdCopy: a_new_proposer_reads_a_quorum,
    EqualMeansChosen: a_read_settles_an_unknown_write,
    BallotSurvivesLoss: a_corrupt_record_ends_the_ballot,
    VoteWhileRebuilding: an_empty_disk_does_not_vote,
    RebuildSkipsPromise: a_rebuilt_disk_has_the_promise,
    RebuildIgnoresQueue: a_rebuild_waits_for_queued_commits,
    OwnVoteOptional: a_quorum_includes_the_proposer,
    FencedVoteCounts: a_vote_is_lost_with_its_disk,
    NewestVersionOnly: a_quorum_covers_the_old_replicas,
    RoundSurvivesView: a_running_round_reaches_the_new_replicas,
    TransferSkipsPromise: a_transfer_carries_the_promise,
    LeavingProposer: a_proposer_stops_when_reads_move_away,
    RebuildSurvivesView: a_rebuild_starts_over_after_a_ring_change,
    AcceptAfterClose: a_late_accept_does_not_undo_a_collected_delete,
    MissIsFinal: a_miss_settles_an_unknown_write,
    ReadIgnoresQueue: a_read_reports_only_what_is_durable,
    ResendUnknown: a_write_runs_at_most_once,
    ExpiryNotAgreed: an_expired_value_stays_expired,
    FreeByLocalClock: one_fast_clock_frees_no_live_value,
    TrustLocalClock: a_clock_step_does_not_end_a_lease,
    LossNoticeIgnored: a_vote_is_lost_with_its_partition,
    SlewIgnored: a_settled_write_does_not_start_on_a_slow_clock,
    SlowNodeKeepsWork: a_slow_proposer_is_replaced,
}

fn check(defect: SeededDefect, schedule: fn(&mut Script)) {
    use SeededDefect::{
        AcceptAfterClose, FencedVoteCounts, MissIsFinal, RebuildSkipsPromise, VoteWhileRebuilding,
    };
    // Rounds outlast a rebuild or a transfer, and every use of a record reads the disk.
    let mut tuning =
        Tuning { replica_timeout: 2 * SECOND, recent_bytes_max: 0, ..Tuning::default() };
    if matches!(defect, AcceptAfterClose | MissIsFinal) {
        (tuning.collect_interval, tuning.collect_rest, tuning.skew_ms_max) =
            (2 * SECOND, 1_000, 1_000);
    }
    if defect == SeededDefect::JoinRunningCheck {
        tuning.recent_bytes_max = Tuning::default().recent_bytes_max;
    }
    // Only control cores admit a replaced disk, or compare clocks.
    let control = matches!(defect, VoteWhileRebuilding | RebuildSkipsPromise | FencedVoteCounts)
        || matches!(defect, SeededDefect::FreeByLocalClock | SeededDefect::TrustLocalClock);
    for seeded in [None, Some(defect)] {
        let mut s = Script::new(control, tuning.clone(), seeded);
        s.repairs = false;
        schedule(&mut s);
        let violation = s.violation();
        assert_eq!(violation.is_some(), seeded.is_some(), "{seeded:?}: {violation:?}");
    }
}

/// Reads with just these nodes. The read may fail.
fn get_from(s: &mut Script, nodes: &[usize]) {
    s.repairs = false;
    s.only(nodes);
    s.discard();
    _ = s.ask(nodes[0], get());
}

fn add_with(s: &mut Script, nodes: &[usize]) {
    s.only(nodes);
    assert_eq!(s.answer(nodes[0], add()).status, Status::Changed);
}

fn a_lost_accept_is_reported(s: &mut Script) {
    s.hold_accepts(&[C]);
    s.answer(A, add());
    s.run(12_000);
    if s.world.register_lag(A).is_empty() {
        s.faults.extend(s.world.stale_register());
    }
}

/// Leaves a write on A alone, with an unknown outcome.
fn strand_write(s: &mut Script) {
    s.hold_accepts(&[B, C]);
    assert_eq!(s.ask(A, add()), Err(RegisterError::Unknown));
    s.discard();
}

/// Replaces a node's disk, and waits until the others have admitted the new one.
fn replace_disk(s: &mut Script, node: usize) {
    s.world.wipe(node);
    s.world.start(node);
    let is_admitted = |s: &Script| {
        let view = |other: usize| s.world.nodes[other].process.as_ref()?.view.clone();
        let id = s.world.nodes[node].id;
        (A..=C).all(|other| view(other).is_some_and(|view| view.name_of(id).is_some()))
    };
    assert!(s.wait(is_admitted));
    s.run(2_000);
}

/// Restarts a node without its copy of the register, but with its node ID.
fn lose_partition(s: &mut Script, node: usize) {
    let place = s.place();
    assert!(s.world.nodes[node].disk.forget(&place.stored_key()));
    s.world.observer.vanished(node, place.partition, place.stored_key());
    s.world.nodes[node].disk.put_meta(LossMarker::Lost.set(place.partition));
    s.world.kill(node);
    s.world.start(node);
}

fn wait_for_rebuild(s: &mut Script) {
    assert!(s.wait(|s| s.world.partitions_lost() == 0));
}

fn delete_and_collect(s: &mut Script) {
    s.answer(A, delete());
    s.repairs = true;
    assert!(s.wait(|s| (A..=C).all(|node| s.stored(node).is_none())));
    s.repairs = false;
}

/// Lets D replace A as a replica, and begins a write that only A and B have accepted. All nodes still read
/// the old placement.
fn write_after_transfer(s: &mut Script) {
    // Catch-up would spread the write, and hide that too few replicas have it.
    s.compares = false;
    let next = s.plan(&[A, B, C, D]);
    s.repairs = true;
    s.use_key(|key| !replicas(&next, key).contains(&A));
    s.transfer_to(&[A, B, C, D]);
    s.hold(|_, to, kind| kind == Kind::View || kind == Kind::Accept && to != B);
    // D would prefer a replica that stays.
    s.cut(|from, to| from == D && to != A);
    s.begin(D, add());
    s.connect_all();
}

fn a_deposed_proposer_cannot_write(s: &mut Script) {
    add_with(s, &[B, C]);
    s.only(&[A, C]);
    _ = s.ask(A, add());
}

fn a_vote_survives_a_crash(s: &mut Script) {
    s.only(&[A, B]);
    s.hold(|node, _, kind| (node, kind) == (B, Kind::Commit));
    s.begin(A, add());
    s.restart(B);
    get_from(s, &[B, C]);
}

/// A key's tasks run in order, so the new proposer would see the late write. Clients cannot tell, and the
/// schedule looks at the disk instead.
fn a_ballot_is_checked_after_the_disk_read(s: &mut Script) {
    s.only(&[A, C]);
    s.hold(|node, _, kind| (node, kind) == (C, Kind::Load));
    s.begin(A, add());
    s.only(&[B, C]);
    s.begin(B, get());
    s.only(&[]);
    s.release();
    if s.stored(C) == s.stored(A) {
        s.faults.push("C accepted a state below its promise".into());
    }
}

fn a_ballot_has_one_winner(s: &mut Script) {
    s.restart(A);
    s.cut(|from, to| (from, to) == (A, B));
    s.run(5_000);
    s.hold(|_, _, kind| kind == Kind::Prepare);
    let calls = [s.send(A, add()), s.begin(B, add())];
    s.hold(|from, _, kind| (from, kind) == (B, Kind::Prepare) || kind == Kind::Accept);
    // C protects A, which has prepared, only while it reaches A.
    let a = s.world.nodes[A].id;
    s.feed(C, &WorkerInput::Reachability(a, Reach::Away));
    s.hold(|_, _, kind| kind == Kind::Accept);
    s.feed(C, &WorkerInput::Reachability(a, Reach::Answers));
    s.release();
    for call in calls {
        s.result(call);
    }
}

fn a_read_waits_for_a_check_that_begins_after_it(s: &mut Script) {
    s.hold(|_, to, kind| to == A && kind == Kind::Vote);
    s.begin(A, get());
    // The votes for that check are on their way, while B takes over without A's knowledge.
    s.hold(|from, to, _| (from == A) != (to == A));
    let away = WorkerInput::Reachability(s.world.nodes[A].id, Reach::Away);
    [B, C].into_iter().for_each(|node| s.feed(node, &away));
    assert_eq!(s.value(B, add()), "2");
    s.run(1);
    let late = s.begin(A, get());
    s.hold(|from, to, kind| from == A && to != A || to == A && from != A && kind != Kind::Vote);
    s.release();
    s.result(late);
}

fn a_deposed_proposer_cannot_read(s: &mut Script) {
    add_with(s, &[B, C]);
    get_from(s, &[A, C]);
}

fn an_attached_promise_must_equal_the_ballot(s: &mut Script) {
    add_with(s, &[B, C]);
    get_from(s, &[C, A]);
}

fn a_delayed_vote_counts_only_for_its_own_read(s: &mut Script) {
    s.answer(C, get());
    s.hold(|from, to, _| (from, to) == (C, A));
    s.begin(C, get());
    s.begin(C, get());
    let forwards = s.take_held();
    add_with(s, &[B, C]);
    s.only(&[A, C]);
    // The first read waits for the disk, so the second shares a batch with the new one.
    s.hold(|node, _, kind| (node, kind) == (A, Kind::Load));
    forwards.into_iter().for_each(|event| _ = s.world.dispatch(event));
    let call = s.begin(A, get());
    s.release();
    s.result(call);
}

/// Reads during a ring change in which A and C remain a quorum. A must ask its peers this question.
fn ask_during_ring_change(s: &mut Script, question: Kind) {
    s.world.add_version(s.plan(&[A, C, D]));
    s.run(5_000);
    if !questions(s, |s| _ = s.answer(C, get())).contains(&question) {
        s.faults.push(format!("a read needed no {question:?}"));
    }
}

fn no_promise_is_attached_during_a_ring_change(s: &mut Script) {
    ask_during_ring_change(s, Kind::Confirm);
}

fn a_ring_change_unsettles_a_partition(s: &mut Script) {
    settle(s);
    s.use_absent_key();
    ask_during_ring_change(s, Kind::Read);
}

fn a_write_on_the_third_replica_prevents_settling(s: &mut Script) {
    compare_beside_unknown_write(s, &[Kind::Accept]);
}

#[test]
fn a_queued_write_on_the_third_replica_prevents_settling() {
    let mut s = Script::new(false, Tuning::default(), None);
    s.repairs = false;
    compare_beside_unknown_write(&mut s, &[Kind::Accept, Kind::Commit]);
    assert_eq!(s.violation(), None);
}

/// Only A has a write, because these events of it are held back. B compares and reads, and then A reads.
fn compare_beside_unknown_write(s: &mut Script, held: &'static [Kind]) {
    s.hold(move |from, _, kind| from == A && held.contains(&kind));
    assert_eq!(s.ask(A, add()), Err(RegisterError::Unknown));
    let key = s.use_absent_key();
    s.only(&[B, C]);
    s.answer(B, get());
    // D reaches only B, which remains the proposer.
    s.cut(|from, to| from == D && to != B);
    s.begin(D, get());
    s.key = key;
    get_from(s, &[B, C]);
    get_from(s, &[A, C]);
}

/// Destroys the only copy of an unknown write. Returns it as a repair that is still under way.
fn lose_unknown_write(s: &mut Script) -> Sealed {
    strand_write(s);
    let late = s.sealed(A);
    (s.guarantees.settling, s.repairs, s.compares) = (false, true, false);
    s.connect_all();
    s.damage(A);
    s.run(10_000);
    assert_eq!(s.stored(A), s.stored(B));
    late
}

fn a_late_repair_unsettles_a_partition(s: &mut Script) {
    let late = lose_unknown_write(s);
    settle(s);
    s.push(B, A, late);
    assert_eq!(s.value(A, get()), "2");
    get_from(s, &[B, C]);
}

fn a_queued_repair_prevents_settling(s: &mut Script) {
    let late = lose_unknown_write(s);
    // A takes over, and its first comparison is lost.
    questions(s, |s| _ = s.answer(A, get()));
    s.run(10_000);
    s.hold(|node, _, kind| (node, kind) == (A, Kind::Commit));
    s.push(B, A, late);
    let call = s.begin(A, get());
    s.release();
    assert_eq!(s.result(call).unwrap().unwrap().value, "2");
    get_from(s, &[B, C]);
}

#[test]
fn a_partition_is_compared_again_after_corruption_or_gc() {
    let (collect_interval, collect_rest, skew_ms_max) = (2 * SECOND, 1_000, 1_000);
    let uncached = Tuning { recent_bytes_max: 0, ..Tuning::default() };
    let tuning = Tuning { skew_ms_max, collect_interval, collect_rest, ..uncached };
    let mut s = Script::new(false, tuning, None);
    for damaged in [Some(A), Some(B), None] {
        settle(&mut s);
        match damaged {
            Some(node) => s.damage(node),
            None => delete_and_collect(&mut s),
        }
        assert_eq!(s.world.register_stats().settled, 0, "damaged: {damaged:?}");
    }
    settle(&mut s);
    assert_eq!((s.value(C, add()), s.violation()), ("1".into(), None));
}

fn a_new_proposer_reads_a_quorum(s: &mut Script) {
    add_with(s, &[A, C]);
    get_from(s, &[B, C]);
}

fn a_read_settles_an_unknown_write(s: &mut Script) {
    strand_write(s);
    get_from(s, &[B, C]);
    get_from(s, &[A, C]);
}

fn a_corrupt_record_ends_the_ballot(s: &mut Script) {
    s.hold_accepts(&[B, C]);
    s.begin(A, add());
    s.repairs = true;
    s.damage(A);
    s.hold_accepts(&[C]);
    get_from(s, &[A, C]);
}

fn an_empty_disk_does_not_vote(s: &mut Script) {
    add_with(s, &[A, C]);
    s.connect_all();
    replace_disk(s, C);
    get_from(s, &[B, C]);
}

fn a_rebuilt_disk_has_the_promise(s: &mut Script) {
    add_with(s, &[B, C]);
    // A must not learn of B's ballot.
    s.hold(|from, to, kind| kind == Kind::Sync && (from, to) != (C, A) && (from, to) != (C, B));
    s.connect_all();
    s.repairs = true;
    replace_disk(s, C);
    wait_for_rebuild(s);
    get_from(s, &[A, C]);
}

fn a_rebuild_waits_for_queued_commits(s: &mut Script) {
    s.hold(|_, to, kind| [(A, Kind::Commit), (C, Kind::Accept)].contains(&(to, kind)));
    s.begin(A, add());
    s.repairs = true;
    s.damage(B);
    s.hold_accepts(&[C]);
    get_from(s, &[B, C]);
}

fn a_quorum_includes_the_proposer(s: &mut Script) {
    s.hold_accepts(&[C]);
    s.world.nodes[A].disk.full = true;
    s.begin(A, add());
    s.world.nodes[A].disk.full = false;
    s.repairs = true;
    s.damage(B);
    s.release();
    get_from(s, &[A, B]);
}

fn a_vote_is_lost_with_its_disk(s: &mut Script) {
    lose_vote(s, replace_disk);
}

fn a_vote_is_lost_with_its_partition(s: &mut Script) {
    lose_vote(s, lose_partition);
}

/// B votes for a write, loses it, and is rebuilt before A has stored it.
fn lose_vote(s: &mut Script, lose: fn(&mut Script, usize)) {
    s.hold(|_, to, kind| [(A, Kind::Load), (C, Kind::Accept)].contains(&(to, kind)));
    s.begin(A, set("5", None));
    s.hold(|_, to, kind| (to, kind) == (A, Kind::Load) || kind == Kind::Accept);
    s.repairs = true;
    lose(s, B);
    wait_for_rebuild(s);
    s.hold_accepts(&[B, C]);
    get_from(s, &[B, C]);
}

fn a_quorum_covers_the_old_replicas(s: &mut Script) {
    add_with(s, &[B, C]);
    s.connect_all();
    s.world.add_version(s.plan(&[A, D, E]));
    s.run(5_000);
    get_from(s, &[A, D]);
}

fn a_running_round_reaches_the_new_replicas(s: &mut Script) {
    let is_held = |to, kind| (to, kind) == (A, Kind::Load) || kind == Kind::Accept && to <= C;
    s.hold(move |_, to, kind| is_held(to, kind));
    s.begin(A, set("5", None));
    s.repairs = true;
    s.transfer_to(&[A, D, E]);
    s.repairs = false;
    s.hold(|_, _, kind| kind == Kind::View);
    // Replicas ignore the first Accept, whose sender lacked the new placement. A sends it again.
    s.run(3_000);
    s.release();
    assert!(s.wait(|s| s.world.ring.is_still()));
    s.run(1_000);
    get_from(s, &[D, E]);
}

fn a_transfer_carries_the_promise(s: &mut Script) {
    s.repairs = true;
    s.transfer_to(&[D, E, F]);
    // Clocks that are right would keep the ballot high enough.
    (D..=F).for_each(|node| s.world.nodes[node].clock.set_wall_offset(-3_600_000, None));
    assert!(s.wait(|s| s.world.ring.is_still()));
    s.run(1_000);
    s.answer(D, set("5", None));
}

fn a_proposer_stops_when_reads_move_away(s: &mut Script) {
    write_after_transfer(s);
    // All read the new placement, so the old one retires. A does not hear of that.
    s.tell_view(&[A, B, C, D]);
    assert!(s.wait(|s| s.world.ring.is_still()));
    s.tell_view(&[B, C, D]);
    s.damage(B);
    s.hold(|_, to, kind| kind == Kind::View || (to, kind) == (D, Kind::Accept));
    get_from(s, &[B, D]);
}

fn a_rebuild_starts_over_after_a_ring_change(s: &mut Script) {
    write_after_transfer(s);
    let is_held = |from, to, kind| match kind {
        Kind::Sync => from != B || to == A,
        kind => kind == Kind::View || kind == Kind::Accept && to != C,
    };
    s.hold(move |from, to, kind| is_held(from, to, kind) || kind == Kind::Accept);
    // B loses its whole copy, and merges those of C and D.
    lose_partition(s, B);
    s.hold(move |from, to, kind| {
        is_held(from, to, kind) && (to, kind) != (B, Kind::View) || kind == Kind::Accept
    });
    assert!(s.wait(|s| s.stored(B).is_some()));
    s.run(1_000);
    s.hold(is_held);
    s.hold(move |from, to, kind| is_held(from, to, kind) && kind != Kind::View);
    assert!(s.wait(|s| s.world.ring.is_still()));
    wait_for_rebuild(s);
    s.run(1_000);
    get_from(s, &[B, D]);
}

fn a_late_accept_does_not_undo_a_collected_delete(s: &mut Script) {
    s.hold_accepts(&[C]);
    s.answer(A, add());
    // C learns of the delete by repair, and the first Accept arrives alone.
    let late = s.take_held();
    delete_and_collect(s);
    s.discard();
    late.into_iter().for_each(|event| _ = s.world.dispatch(event));
    s.run(100);
    get_from(s, &[A, C]);
}

fn a_miss_settles_an_unknown_write(s: &mut Script) {
    delete_and_collect(s);
    strand_write(s);
    get_from(s, &[B, C]);
    get_from(s, &[A, C]);
}

fn a_read_reports_only_what_is_durable(s: &mut Script) {
    strand_write(s);
    let key = s.use_absent_key();
    get_from(s, &[B, C]);
    s.key = key;
    s.hold(|node, _, kind| kind == Kind::Commit && node != A);
    s.repair(A, B);
    s.repair(A, C);
    // D reaches only B, which remains the proposer.
    s.cut(|from, to| from == D && to != B);
    s.begin(D, get());
    s.only(&[]);
    s.restart(B);
    s.restart(C);
    get_from(s, &[B, C]);
}

fn a_write_runs_at_most_once(s: &mut Script) {
    s.hold(|_, _, kind| kind == Kind::Vote);
    let call = s.begin(B, add());
    s.world.kill(A);
    s.only(&[B, C]);
    s.discard();
    s.result(call);
}

fn a_settled_write_does_not_start_on_a_slow_clock(s: &mut Script) {
    s.answer(B, add());
    s.world.slew(A, -SLEW_PPM_MAX);
    s.world.slew(B, SLEW_PPM_MAX);
    s.run(4_000);
    s.timeout = 4 * SECOND;
    s.hold(|from, to, kind| (from, to, kind) == (B, A, Kind::Data));
    assert_eq!(s.ask(B, add()), Err(RegisterError::Unknown));
    // A read that begins at the instant of the reply would count as concurrent.
    s.run(1);
    s.answer(A, get());
    s.release();
    s.answer(A, get());
}

fn one_fast_clock_frees_no_live_value(s: &mut Script) {
    s.answer(A, set("a value that is worth freeing", Some(3_600_000)));
    s.world.kill(C);
    s.world.nodes[B].clock.set_wall_offset(7_200_000, None);
    s.run(20_000);
    s.restart(B);
    s.run(20_000);
    s.repair(B, A);
    s.answer(A, get());
}

#[test]
fn a_freed_value_is_reported_absent_only_after_a_quorum_has_a_tombstone() {
    for moves in [false, true] {
        let mut s = Script::new(false, Tuning::default(), None);
        s.repairs = false;
        s.answer(A, set("a value that is worth freeing", Some(1_000)));
        s.run(100);
        s.only(&[A, B]);
        for node in [B, C] {
            s.world.nodes[node].clock.set_wall_offset(-3_600_000, None);
        }
        assert!(s.wait(|s| s.stored(A).unwrap().value.is_none()));
        s.world.nodes[A].clock.set_wall_offset(-3_600_000, None);
        if moves {
            // B takes over. It still has the bytes, and by its clock they are live.
            s.feed(A, &WorkerInput::DiskFull(true));
            _ = s.ask(A, Operation::Write(Write::Expire { ttl_ms: None }, None));
        }
        assert_eq!(s.answer(A, get()).version, 0);
        s.only(&[B, C]);
        assert_eq!(s.answer(B, get()).version, 0);
    }
}

fn a_clock_step_does_not_end_a_lease(s: &mut Script) {
    s.answer(A, set("5", Some(30_000)));
    s.world.nodes[A].clock.set_wall_offset(40_000, None);
    s.answer(A, get());
}

fn an_expired_value_stays_expired(s: &mut Script) {
    s.guarantees.ttls = false;
    s.answer(A, set("5", Some(30_000)));
    s.world.nodes[A].clock.set_wall_offset(40_000, None);
    assert_eq!(s.answer(A, get()).version, 0);
    get_from(s, &[B, C]);
}

#[test]
fn a_proposer_that_is_found_slow_finishes_its_writes() {
    for sickness in [Sickness::SlowLinks(SECOND / 20), Sickness::SlowCommits(SECOND / 10)] {
        let mut s = Script::new(false, Tuning::default(), None);
        s.run(2_000);
        s.world.sicken(A, sickness);
        let write = |turn: usize| {
            s.run(20);
            s.send([A, B, C][turn % 3], add())
        };
        let calls: Vec<usize> = (0..400).map(write).collect();
        let errors: Vec<_> =
            calls.into_iter().filter_map(|it| s.result(it).unwrap().err()).collect();
        assert_eq!(errors, [], "{sickness:?}");
        assert_eq!(s.world.nodes[C].process.as_ref().unwrap().slow.len(), 1, "{sickness:?}");
    }
}

fn a_slow_proposer_is_replaced(s: &mut Script) {
    s.world.sicken(A, Sickness::SlowCommits(2 * SECOND));
    s.run(10_000);
    let call = s.begin(C, add());
    if !s.has_ended(call) {
        s.faults.push("a write waits for the slow disk".to_owned());
    }
    s.world.cure(A);
    assert!(s.result(call).unwrap().is_ok());
}
