//! Rounds and replies, with results that a test chooses.

use std::assert_matches;
use std::time::Duration;

use coterie_base::{NodeId, Partition, Wall};
use coterie_protocol::broadcast::publish::Content;
use coterie_protocol::codec::Write as _;
use coterie_protocol::model::register::{
    Answer, Effort, Extras, PlaceId, RegisterState, Status, Time,
};
use coterie_redis::{Command, INTERPRETER, Protocol, is};

use super::super::plan::Shape;
use super::super::request::Publisher;
use super::super::target::KeySet;
use super::super::width::{WIDTH_FIRST, WIDTH_MAX};
use super::*;
use crate::config::PipelineOrder::{Concurrent, Runs, Strict};

const LIMITS: Limits = Limits { value_bytes: 100, script_time: Duration::ZERO };

fn pipeline(order: PipelineOrder, commands: &[&str]) -> Pipeline {
    let mut pipeline = Pipeline::new(WIDTH_MAX, usize::MAX, order);
    for command in commands {
        let mut plan = Plan::new(Protocol::Resp2);
        plan.shape = add(&mut plan, command);
        pipeline.push(plan);
    }
    pipeline
}

fn add(plan: &mut Plan, command: &str) -> Shape {
    let args: Vec<Bytes> = command.split(' ').map(|word| word.to_owned().into()).collect();
    if is(&args[0], "publish") {
        let content =
            Content { channel: args[1].clone(), payload: args[2].clone(), is_sharded: false };
        return plan.publish(content);
    }
    plan.add(0, Command::of(&args).unwrap(), args)
}

/// One reply for each block that ran.
fn output(replies: &[&str]) -> Returned {
    let mut output = Vec::new();
    for reply in replies {
        output.varint(3);
        output.bytes(format!("{reply}\r\n").as_bytes());
    }
    Returned::Output(output.into())
}

fn failed(cause: Cause) -> Returned {
    Returned::Failed(Failure { error: Error::fixed("no"), cause })
}

/// Runs a round, which must have this many tasks for each key. Returns the replies that are ready.
#[track_caller]
fn round(pipeline: &mut Pipeline, tasks: &[usize], returned: Vec<Returned>) -> String {
    let (round, mut out) = (pipeline.next_round(None), BytesMut::new());
    assert_eq!(round.iter().map(|request| request.tasks.len()).collect::<Vec<_>>(), tasks);
    pipeline.end_round(round, returned);
    pipeline.take_replies(&mut out, |_, _| {});
    String::from_utf8_lossy(&out).replace("\r\n", " ")
}

#[test]
fn commands_for_one_key_travel_together_and_replies_keep_their_order() {
    let mut it = pipeline(Concurrent, &["INCR a", "INCR b", "INCR a", "DEL a b c"]);
    let returned = vec![output(&[":1"]), output(&[":7", ":1"]), output(&[":0"])];
    assert_eq!(round(&mut it, &[3, 2, 1], returned), ":1 :7 ");
    assert_eq!(round(&mut it, &[2], vec![output(&[":2", ":1"])]), ":2 :2 ");
    assert_eq!((it.is_empty(), it.held_bytes()), (true, 0));
}

#[test]
fn an_ordered_pipeline_runs_one_key_at_a_time() {
    let mut it = pipeline(Strict, &["INCR a", "INCR a", "INCR b", "INCR a"]);
    assert_eq!(round(&mut it, &[2], vec![output(&[":1", ":2"])]), ":1 :2 ");
    assert_eq!(round(&mut it, &[1], vec![output(&[":1"])]), ":1 ");
}

#[test]
fn only_the_commands_of_one_key_or_one_run_share_a_round() {
    for (order, rounds) in [
        (Runs, "SET lock 1 NX | GET a, SET a 1 | DEL lock"),
        (Runs, "SET lock 1 NX | SET a 1, HSET b f 1 | SET flag 1, GET flag"),
        (Runs, "SET flag 0, SET a 1 | SET flag 1"),
        (Runs, "GET flag | GET a, HLEN b, MGET c d | INCR a"),
        (Runs, "INCR a, GET a | GET flag | GET b, GET c"),
        (Runs, "INCR a, EXPIRE a 1, INCR b | INCR c, EXPIRE c 1 | EXPIRE a 1"),
        (Runs, "EVAL x 1 a, EVAL x 1 b | EVAL x 1 c | EVAL y 1 d"),
        (Runs, "DEL a b, DEL c | DEL d e"),
        (Runs, "INCR a | PUBLISH c 1, PUBLISH c 2 | INCR a"),
        (Strict, "MGET a b | GET c | GET d"),
        (Strict, "GET other | GET version | GET data"),
        (Strict, "SET data 1 | SET version 1 | SET other 1"),
    ] {
        let commands: Vec<&str> = rounds.split([',', '|']).map(str::trim).collect();
        let mut it = pipeline(order, &commands);
        for expected in rounds.split('|') {
            let due = it.due_messages().len();
            if due == 0 {
                let round = it.next_round(None);
                let returned = round.iter().map(|_| failed(Cause::Unavailable)).collect();
                it.end_round(round, returned);
            } else {
                it.end_messages(vec![Ok(0); due]);
            }
            let mut answered = 0;
            it.take_replies(&mut BytesMut::new(), |_, _| answered += 1);
            assert_eq!(answered, expected.split(',').count(), "{expected} in {rounds}");
            let mut later = it.queue.iter().flat_map(|queued| &queued.plan.tasks);
            assert!(later.all(|task| task.result.is_none()), "{expected} in {rounds}");
        }
        assert_eq!(it.held_bytes(), 0);
    }
}

#[test]
fn no_round_reaches_into_a_multi_read_or_past_it() {
    for order in [Strict, Runs, Concurrent] {
        let mut it = pipeline(order, &["GET a", "MGET a b", "SET a 1", "GET c"]);
        it.queue[1].plan.needs_instant = true;
        assert!(!it.starts_with_multi_read() && it.candidates().is_none());
        assert_eq!(round(&mut it, &[1], vec![Returned::Value(None)]), "$-1 ");
        assert!(it.starts_with_multi_read());
    }
}

#[test]
fn a_read_of_one_slot_becomes_a_multi_read_once_it_is_split() {
    let mut it = transactions(Runs, &["MGET {t}a {t}b"], true);
    it.queue[0].plan.needs_instant = true;
    assert!(!it.starts_with_multi_read());
    assert_eq!(round(&mut it, &[1], vec![failed(Cause::TooLarge)]), "");
    assert!(it.starts_with_multi_read());
}

#[test]
fn a_transaction_publishes_only_after_its_commit() {
    for (returned, due, expected) in
        [(output(&[":1"]), 1, "*2 :5 :1 "), (failed(Cause::Unavailable), 0, "-ERR no ")]
    {
        let (mut it, mut plan) = (pipeline(Runs, &[]), Plan::new(Protocol::Resp2));
        let shapes = vec![add(&mut plan, "PUBLISH c m"), add(&mut plan, "INCR a")];
        plan.shape = Shape::Transaction(shapes);
        it.push(plan);
        assert!(it.due_messages().is_empty());
        let early = round(&mut it, &[1], vec![returned]);
        assert_eq!(it.due_messages().len(), due);
        it.end_messages(vec![Ok(5); due]);
        assert_eq!([early, round(&mut it, &[], Vec::new())].concat(), expected);
    }
}

#[test]
fn a_full_disk_fails_only_the_commands_that_need_space() {
    let mut it = pipeline(Concurrent, &["GET a", "INCR a", "DEL a"]);
    assert_eq!(round(&mut it, &[3], vec![failed(Cause::DiskFull)]), "");
    assert_eq!(round(&mut it, &[2], vec![output(&["$-1", ":0"])]), "$-1 -ERR no :0 ");
}

#[test]
fn a_write_to_several_keys_that_fails_in_part_has_an_unknown_outcome() {
    let mut it = pipeline(Concurrent, &["MSET a 1 b 2"]);
    let reply = round(&mut it, &[1, 1], vec![failed(Cause::Unavailable), Returned::Stored]);
    assert!(reply.starts_with("-ERR outcome unknown"), "{reply}");
    let mut it = pipeline(Concurrent, &["MGET a b"]);
    assert_eq!(
        round(&mut it, &[1, 1], vec![output(&["*1\r\n$-1"]), failed(Cause::Unavailable)]),
        "-ERR no "
    );
}

#[test]
fn a_node_that_is_cut_off_fails_a_long_pipeline_after_one_round() {
    let commands: Vec<String> = (0..100).map(|key| format!("GET {key}")).collect();
    let mut it = pipeline(Concurrent, &commands.iter().map(String::as_str).collect::<Vec<_>>());
    let returned = (0..WIDTH_FIRST).map(|_| failed(Cause::CutOff)).collect();
    assert_eq!(round(&mut it, &[1; WIDTH_FIRST], returned), "-ERR no ".repeat(100));
}

#[test]
fn scripts_run_one_at_a_time_after_one_was_stopped() {
    let commands: Vec<String> = (0..9).map(|key| format!("EVAL loop 1 {key}")).collect();
    let mut it = pipeline(Concurrent, &commands.iter().map(String::as_str).collect::<Vec<_>>());
    let mut refusal = Vec::new();
    program::encode_result(&Err(Error::stopped(LIMITS.script_time)), &mut refusal);
    let stopped = |count| (0..count).map(|_| Returned::Output(refusal.clone().into())).collect();
    round(&mut it, &[1; WIDTH_FIRST], stopped(WIDTH_FIRST));
    round(&mut it, &[1], stopped(1));
    round(&mut it, &[1], vec![output(&[":1"])]);
    assert_eq!(it.next_round(None).len(), 2);
}

#[test]
fn only_a_lone_set_that_cannot_fail_skips_the_read() {
    let is_blind = |commands: &[&str]| {
        let it = pipeline(Concurrent, commands);
        it.operation(&it.next_round(None)[0], LIMITS).is_blind()
    };
    assert!(is_blind(&["SET a 1"]) && is_blind(&["set a 1 px 5"]) && is_blind(&["SETEX a 5 1"]));
    assert!(!is_blind(&["SET a 1", "GET a"]));
    let too_large = format!("SET a {}", "v".repeat(101));
    for command in [
        "SET a 1 NX",
        "SET a 1 GET",
        "SET a 1 KEEPTTL",
        "SET a 1 EX 0",
        "SET a 1 EXAT 5",
        &too_large,
    ] {
        assert!(!is_blind(&[command]), "{command}");
    }
}

#[test]
fn oversized_commands_run_again_in_narrower_rounds() {
    let mut it = pipeline(Concurrent, &["EXPIRE a 1", "EXPIRE b 1", "EXPIRE c 1"]);
    let oversized = || failed(Cause::Oversized(ROUND_BYTES));
    assert_eq!(round(&mut it, &[1; 3], vec![output(&[":1"]), oversized(), oversized()]), ":1 ");
    assert_eq!(round(&mut it, &[1], vec![output(&[":0"])]), ":0 ");
}

fn place(id: u64) -> Place {
    Place { proposer: NodeId(1), partition: Partition(0), id: PlaceId(id) }
}

/// Grants every claim, and returns the round with the keys that have a place.
fn reserved_round(pipeline: &mut Pipeline) -> (Round, Vec<bool>) {
    let end = pipeline.candidates().and_then(|candidates| {
        let answers: Vec<_> =
            (0..).map(place).map(Reservation::Granted).take(candidates.claims.len()).collect();
        pipeline.assign(&candidates, &answers)
    });
    let round = pipeline.next_round(end);
    let places = round.iter().map(|it| it.place.is_some()).collect();
    (round, places)
}

/// Runs such a round. Returns the replies that are ready, and the number of released places.
#[track_caller]
fn reserved(pipeline: &mut Pipeline, places: &[bool], returned: Vec<Returned>) -> (String, usize) {
    let ((round, found), mut out) = (reserved_round(pipeline), BytesMut::new());
    assert_eq!(found, places);
    pipeline.end_round(round, returned);
    let released = pipeline.take_spare_places().len();
    pipeline.take_replies(&mut out, |_, _| {});
    (String::from_utf8_lossy(&out).replace("\r\n", " "), released)
}

#[test]
fn places_are_claimed_for_mixed_commands_and_used_if_they_lengthen_the_round() {
    for (order, commands, places) in [
        (Runs, &["GET a", "SET b 1", "INCR c"][..], &[true, true, false][..]),
        (Runs, &["GET a", "SET b 1", "PUBLISH c m", "SET d 1"], &[true, false]),
        (Runs, &["SET a 1", "SET b 1", "SET c 1"], &[false, false]),
        (Strict, &["SET a 1", "SET b 1", "SET c 1"], &[true, true, false]),
    ] {
        assert_eq!(reserved_round(&mut pipeline(order, commands)).1, places, "{commands:?}");
    }
    let mut denied = pipeline(Runs, &["SET a 1", "SET b 1", "SET c 1", "GET d"]);
    let (candidates, mut answers) = (denied.candidates().unwrap(), [Reservation::Busy; 3]);
    answers[0] = Reservation::Granted(place(0));
    assert_eq!(denied.assign(&candidates, &answers), None);
    assert_eq!((denied.take_spare_places(), denied.next_round(None).len()), (vec![place(0)], 2));
}

/// A pipeline that calls one script on each of four keys.
fn scripts(source: &str) -> Pipeline {
    let mut it = pipeline(Runs, &[]);
    for key in 0..4 {
        let mut plan = Plan::new(Protocol::Resp2);
        plan.channels = Some(vec![Bytes::new()]);
        plan.shape = add(&mut plan, &format!("EVAL {source} 1 {key}"));
        it.push(plan);
    }
    it
}

/// Runs the next round without places, on empty keys. Returns who publishes for each request.
fn interpret(it: &mut Pipeline) -> Vec<Publisher> {
    coterie_redis::script::TEST_WAIT.set(Some(Duration::from_secs(60)));
    let limits = Limits { script_time: Duration::from_secs(60), ..LIMITS };
    let time = Time { earliest: Wall(0), latest: Wall(0) };
    let round = it.next_round(None);
    let run = |request| {
        let Operation::Run(program) = it.operation(request, limits) else { panic!("no program") };
        let output =
            (INTERPRETER.on_key)(&program.code, &RegisterState::default(), time, Effort::FULL);
        Returned::Output(output.unwrap().bytes)
    };
    let returned = round.iter().map(run).collect();
    let publishers = round.iter().map(|request| request.publisher).collect();
    it.end_round(round, returned);
    publishers
}

#[test]
fn a_script_leaves_its_run_only_once_it_has_published() {
    let mut silent = scripts("local\tpublished");
    assert_eq!(interpret(&mut silent), [Publisher::Nobody; 3]);
    assert_eq!(silent.queue.iter().filter(|it| it.is_done()).count(), 3);

    let mut it = scripts("redis.call('PUB'..'LISH','c','m')");
    assert_eq!(interpret(&mut it), [Publisher::Nobody; 3]);
    assert!(it.queue.iter().all(|it| !it.has_run()));
    assert_eq!(interpret(&mut it), [Publisher::Proposer]);
}

#[test]
fn an_expire_in_the_run_of_a_script_does_not_let_it_publish() {
    let mut it = pipeline(Runs, &[]);
    for command in (0..3).flat_map(|key| [format!("EVAL x 1 {key}"), format!("EXPIRE {key} 9")]) {
        let mut plan = Plan::new(Protocol::Resp2);
        plan.channels = command.starts_with("EVAL").then(Vec::new);
        plan.shape = add(&mut plan, &command);
        it.push(plan);
    }
    let publishers: Vec<_> = it.next_round(None).iter().map(|request| request.publisher).collect();
    assert_eq!(publishers, [Publisher::Nobody; 2]);
}

/// A pipeline whose commands on several keys are transactions.
fn transactions(order: PipelineOrder, commands: &[&str], may_split: bool) -> Pipeline {
    let mut it = pipeline(order, &[]);
    for command in commands {
        let names: Vec<Bytes> = command.split(' ').skip(1).map(|it| it.to_owned().into()).collect();
        let mut plan = Plan::new(Protocol::Resp2);
        plan.home = KeySet::of(0, names.iter()).into_target().unwrap();
        plan.may_split = may_split;
        plan.shape = add(&mut plan, command);
        it.push(plan);
    }
    it
}

#[test]
fn requests_that_share_a_key_never_share_a_round() {
    let commands = ["DEL {t}a {t}b", "DEL {t}c {t}d", "DEL {t}a {t}b", "DEL {t}e {t}d", "DEL {t}f"];
    let mut it = transactions(Concurrent, &commands, true);
    assert_eq!(round(&mut it, &[2, 1], vec![output(&[":2", ":0"]), output(&[":1"])]), ":2 :1 :0 ");
}

#[test]
fn a_transaction_that_is_too_large_runs_key_by_key_only_if_it_may() {
    let mut it = transactions(Runs, &["DEL {t}a {t}b"], true);
    assert_eq!(round(&mut it, &[1], vec![failed(Cause::TooLarge)]), "");
    assert_eq!(round(&mut it, &[1, 1], vec![output(&[":1"]), output(&[":1"])]), ":2 ");
    let mut it = transactions(Runs, &["DEL {t}a {t}b"; 2], false);
    assert_eq!(round(&mut it, &[2], vec![failed(Cause::TooLarge)]), "");
    assert_eq!(round(&mut it, &[1], vec![output(&[":2"])]), ":2 ");
    assert_eq!(round(&mut it, &[1], vec![failed(Cause::TooLarge)]), "-ERR no ");
}

#[test]
fn a_split_transaction_keeps_each_keys_order_around_a_rename() {
    let mut it = pipeline(Runs, &[]);
    let mut plan = Plan::new(Protocol::Resp2);
    let names = ["{t}a", "{t}b"].map(Bytes::from);
    plan.home = KeySet::of(0, names.iter()).into_target().unwrap();
    plan.may_split = true;
    let shapes = ["INCR {t}a", "RENAME {t}a {t}b", "INCR {t}a"].map(|it| add(&mut plan, it));
    plan.shape = Shape::Transaction(shapes.into());
    it.push(plan);
    assert_eq!(round(&mut it, &[1], vec![failed(Cause::TooLarge)]), "");
    assert_eq!(round(&mut it, &[1], vec![output(&[":7"])]), "");
    assert_eq!(round(&mut it, &[1], vec![output(&["+OK"])]), "");
    assert_eq!(round(&mut it, &[1], vec![output(&[":1"])]), "*3 :7 +OK :1 ");
}

#[test]
fn the_rest_of_a_program_runs_in_its_place_before_any_other_command() {
    let mut it = pipeline(Strict, &["INCR a", "INCR a", "INCR b", "PUBLISH c m"]);
    let partial = vec![output(&[":1"]), output(&[":5"])];
    assert_eq!(reserved(&mut it, &[true, true], partial), (":1 ".into(), 0));
    assert_eq!(reserved(&mut it, &[true], vec![output(&[":2"])]), (":2 :5 ".into(), 0));
}

#[test]
fn a_lost_command_is_repeated_unless_a_later_write_has_run() {
    let mut it = pipeline(Strict, &["INCR a", "INCR b", "INCR c", "STRLEN d"]);
    let lost = || failed(Cause::PlaceLost);
    let returned = vec![lost(), output(&[":1"]), lost(), output(&[":0"])];
    assert_eq!(reserved(&mut it, &[true, true, true, false], returned), ("-ERR no :1 ".into(), 2));
    assert_eq!(reserved(&mut it, &[false], vec![output(&[":7"])]), (":7 ".into(), 0));
    assert_eq!(reserved(&mut it, &[false], vec![output(&[":3"])]), (":3 ".into(), 0));
}

#[test]
fn the_proposer_publishes_for_a_lone_transaction_and_reports_its_receivers() {
    for (receivers, expected) in [(vec![5], "*2 :5 :1 "), (vec![], "*2 -ERR outcome unknown")] {
        let (mut it, mut plan) = (pipeline(Runs, &[]), Plan::new(Protocol::Resp2));
        plan.shape =
            Shape::Transaction(vec![add(&mut plan, "PUBLISH c m"), add(&mut plan, "SET a 1")]);
        it.push(plan);
        let round = reserved_round(&mut it).0;
        assert_matches!(it.operation(&round[0], LIMITS), Operation::Run(_));
        let Returned::Output(value) = output(&[":1"]) else { unreachable!() };
        let extras = Some(Extras { receivers, ..Extras::default() }.into());
        let answer = Answer { status: Status::Changed, version: 1, value, ttl_ms: None, extras };
        let (replies, _) = reserved(&mut it, &[false], vec![Returned::Ordered(answer)]);
        assert!(replies.starts_with(expected) && it.due_messages().is_empty(), "{replies}");
    }
}
