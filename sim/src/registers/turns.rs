//! One schedule for each seeded defect of transactions. It must pass without the defect, and be caught with it.

use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::register::{RegisterError, RegisterKey};
use coterie_protocol::model::{Direction, TOLERANCE_MS};
use coterie_protocol::step::Tuning;

use super::group::{everything, store};
use super::script::{A, B, C, Kind, Script, add, get, set};
use crate::model::clock::SECOND;
use crate::model::program::Verb;

schedules! {
    ApplyWithCommit: no_register_is_written_before_the_commit,
    PrepareWhileRebuilding: a_replica_without_its_journal_elects_nobody,
    NoMarker: the_first_journal_of_a_minority_never_surfaces,
    EmptyJournalNotSettled: a_later_journal_of_a_minority_never_surfaces,
    ReplayDropsMargin: a_replay_does_not_shorten_a_ttl,
    ClearWithApply: the_journal_stays_until_all_registers_are_written,
    SetPassesTurn: a_blind_set_waits_for_a_turn,
    ReadPassesTurn: a_read_waits_for_a_turn,
    LoadDoesNotSettle: a_transaction_settles_an_unknown_write,
    ReadOnlyUnconfirmed: a_deposed_proposer_cannot_read_in_a_turn,
    AnswerBeforeApply: the_answer_waits_for_the_registers,
    DeadlineOnArrival: a_transaction_that_has_waited_too_long_does_not_start,
    CommitCalledNotStarted: a_commit_that_was_sent_has_an_unknown_outcome,
    ReplayNeedsRoom: full_disks_do_not_block_a_replay,
    QueryListsLocally: a_query_lists_a_quorum,
    TurnSplitsWindow: a_turn_waits_for_the_places_of_its_slot,
}

fn check(defect: SeededDefect, schedule: fn(&mut Script)) {
    // Rounds outlast a schedule's steps, and every use of a record reads the disk.
    let tuning = Tuning { replica_timeout: 2 * SECOND, recent_bytes_max: 0, ..Tuning::default() };
    for seeded in [None, Some(defect)] {
        let mut s = Script::new(false, tuning.clone(), seeded);
        s.repairs = false;
        schedule(&mut s);
        let violation = s.violation();
        assert_eq!(violation.is_some(), seeded.is_some(), "{seeded:?}: {violation:?}");
    }
}

/// Reads both items with just these nodes. The read may fail.
fn get_both_from(s: &mut Script, nodes: &[usize]) {
    s.only(nodes);
    s.discard();
    _ = s.call(nodes[0], Script::get_both);
}

fn no_register_is_written_before_the_commit(s: &mut Script) {
    s.apply_half(|_, kind| kind == Kind::Journal);
    s.lose_proposer();
    get_both_from(s, &[B, C]);
}

fn a_replica_without_its_journal_elects_nobody(s: &mut Script) {
    s.apply_half(|to, kind| (to, kind) == (C, Kind::Journal));
    s.lose_proposer();
    s.damage_record(B, RegisterKey::journal().stored());
    get_both_from(s, &[C, B]);
    // B needs A to rebuild its journal.
    s.world.start(A);
    s.connect_all();
    s.repairs = true;
    s.compares = false;
    assert!(s.wait(|s| s.has_journal(B)));
    s.run(1_000);
    get_both_from(s, &[C, B]);
}

fn the_first_journal_of_a_minority_never_surfaces(s: &mut Script) {
    s.hold(|_, _, kind| kind == Kind::Journal);
    assert_eq!(s.call(A, Script::add_to_both), Err(RegisterError::Unknown));
    get_both_from(s, &[B, C]);
    get_both_from(s, &[A, C]);
}

fn a_later_journal_of_a_minority_never_surfaces(s: &mut Script) {
    s.values(A, Script::add_to_both);
    the_first_journal_of_a_minority_never_surfaces(s);
}

fn a_replay_does_not_shorten_a_ttl(s: &mut Script) {
    s.hold_accepts(&[B, C]);
    let expiry = s.world.time + 10 * SECOND;
    s.submit(A, |s| s.each(&["a"], Some(store("5", Some(10_000)))));
    s.lose_proposer();
    s.world.nodes[B].clock.set_wall_offset(TOLERANCE_MS.cast_signed() * 3 / 4, None);
    assert_eq!(s.values(B, Script::get_both), ["5", ""]);
    s.run((expiry - s.world.time) / 1_000 - TOLERANCE_MS / 2);
    s.values(B, Script::get_both);
}

fn the_journal_stays_until_all_registers_are_written(s: &mut Script) {
    s.apply_half(|_, _| false);
    s.lose_proposer();
    get_both_from(s, &[B, C]);
}

/// The Set arrives after `a` is loaded, while the turn still waits for `b`.
fn a_blind_set_waits_for_a_turn(s: &mut Script) {
    s.values(A, Script::add_to_both);
    s.key = s.item("b");
    s.hold(|_, _, kind| kind == Kind::Load);
    let calls = [s.submit(A, Script::add_to_both), s.submit(A, |s| s.on("a", set("7", None)))];
    s.release();
    assert!(calls.into_iter().all(|call| s.result(call).unwrap().is_ok()));
}

/// The read would settle a transaction that is still committing.
fn a_read_waits_for_a_turn(s: &mut Script) {
    s.values(B, Script::add_to_both);
    s.hold(|from, to, kind| kind == Kind::Journal || (from, to, kind) == (A, B, Kind::Data));
    let timeout = std::mem::replace(&mut s.timeout, SECOND);
    assert_eq!(s.call(B, Script::add_to_both), Err(RegisterError::Unknown));
    s.timeout = timeout;
    s.submit(A, |s| s.on("a", get()));
    s.release();
    assert_eq!(s.values(A, Script::get_both), ["2", "2"]);
}

fn a_transaction_settles_an_unknown_write(s: &mut Script) {
    s.hold_accepts(&[B, C]);
    assert_eq!(s.call(A, |s| s.on("a", add())), Err(RegisterError::Unknown));
    get_both_from(s, &[B, C]);
    get_both_from(s, &[A, C]);
}

fn a_deposed_proposer_cannot_read_in_a_turn(s: &mut Script) {
    s.values(A, Script::add_to_both);
    s.only(&[B, C]);
    s.values(B, Script::add_to_both);
    get_both_from(s, &[A, C]);
}

fn the_answer_waits_for_the_registers(s: &mut Script) {
    s.apply_half(|_, _| false);
    s.release();
}

/// A is frozen while it loads `b`. It goes on before the timer that would withdraw the request.
fn a_transaction_that_has_waited_too_long_does_not_start(s: &mut Script) {
    s.values(B, Script::add_to_both);
    s.key = s.item("b");
    s.hold(|_, _, kind| kind == Kind::Load);
    let timeout = std::mem::replace(&mut s.timeout, SECOND);
    let call = s.submit(B, Script::add_to_both);
    s.timeout = timeout;
    s.world.pause(A);
    s.release();
    assert_eq!(s.result(call), Some(Err(RegisterError::Unknown)));
    s.run(100);
    s.world.resume(A);
    s.run(100);
    if s.values(A, Script::get_both) != ["1", "1"] {
        s.faults.push("a transaction has started after its client gave up".into());
    }
}

/// B and C store the journal, but A does not hear of that before its term ends.
fn a_commit_that_was_sent_has_an_unknown_outcome(s: &mut Script) {
    s.values(A, Script::add_to_both);
    s.hold(|_, _, kind| kind == Kind::Vote);
    let call = s.submit(A, Script::add_to_both);
    s.only(&[B, C]);
    s.discard();
    s.result(call);
    assert_eq!(s.values(B, Script::get_both), ["2", "2"]);
}

fn full_disks_do_not_block_a_replay(s: &mut Script) {
    s.apply_half(|_, _| false);
    s.lose_proposer();
    s.fill_disks(&[B, C]);
    match s.call(B, |s| s.on("b", get())) {
        Ok(answer) => assert_eq!(answer.value, "2"),
        Err(error) => s.faults.push(format!("a read has failed: {error:?}")),
    }
}

fn a_query_lists_a_quorum(s: &mut Script) {
    s.only(&[A, C]);
    s.call(A, |s| s.on("a", add())).unwrap();
    s.only(&[B, C]);
    s.page(B, &everything(Direction::Forward));
}

/// The pipeline's second write is seen, while the first has not filled its place yet.
fn a_turn_waits_for_the_places_of_its_slot(s: &mut Script) {
    let data = s.item("data");
    s.use_key(|key| key.partition(16) != data.partition(16));
    let flag = s.item("flag");
    s.hold(|_, _, kind| kind == Kind::Fill);
    s.world.send_pipeline(B, vec![(data.clone(), Verb::Set), (flag.clone(), Verb::Set)]);
    s.run(20);
    s.world.send_pipeline(C, vec![(flag, Verb::Get)]);
    s.run(20);
    let read = s.world.send_in_turn(C, data, Verb::Get);
    s.run(20);
    s.release();
    assert!(s.world.history.pipelines[read].commands[0].end.is_some());
}
