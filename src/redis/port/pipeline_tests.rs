//! Rounds and replies, with results that a test chooses.

use std::time::Duration;

use super::super::plan::Shape;
use super::*;
use crate::protocol::codec::Write as _;
use crate::redis::reply::Protocol;

const LIMITS: Limits = Limits { value_bytes: 100, script_time: Duration::ZERO };

fn pipeline(is_ordered: bool, commands: &[&str]) -> Pipeline {
    let mut pipeline = Pipeline::new(if is_ordered { 1 } else { WIDTH_MAX });
    for command in commands {
        let mut plan = Plan::new(Protocol::Resp2);
        plan.shape = add(&mut plan, command);
        pipeline.push(plan);
    }
    pipeline
}

fn add(plan: &mut Plan, command: &str) -> Shape {
    let args: Vec<Bytes> = command.split(' ').map(|word| word.to_owned().into()).collect();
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
    Returned::Failed(Failure { error: Error::fixed("ERR no"), cause })
}

/// Runs a round, which must have this many tasks for each key. Returns the replies that are ready.
#[track_caller]
fn round(pipeline: &mut Pipeline, tasks: &[usize], returned: Vec<Returned>) -> String {
    let (round, mut out) = (pipeline.next_round(), BytesMut::new());
    assert_eq!(round.iter().map(|request| request.tasks.len()).collect::<Vec<_>>(), tasks);
    pipeline.end_round(round, returned);
    pipeline.take_replies(&mut out, |_, _| {});
    String::from_utf8_lossy(&out).replace("\r\n", " ")
}

#[test]
fn commands_for_one_key_travel_together_and_replies_keep_their_order() {
    let mut it = pipeline(false, &["INCR a", "INCR b", "INCR a", "DEL a b c"]);
    let returned = vec![output(&[":1"]), output(&[":7", ":1"]), output(&[":0"])];
    assert_eq!(round(&mut it, &[3, 2, 1], returned), ":1 :7 ");
    assert_eq!(round(&mut it, &[2], vec![output(&[":2", ":1"])]), ":2 :2 ");
    assert_eq!((it.is_empty(), it.held_bytes()), (true, 0));
}

#[test]
fn an_ordered_pipeline_runs_one_key_at_a_time() {
    let mut it = pipeline(true, &["INCR a", "INCR a", "INCR b", "INCR a"]);
    assert_eq!(round(&mut it, &[2], vec![output(&[":1", ":2"])]), ":1 :2 ");
    assert_eq!(round(&mut it, &[1], vec![output(&[":1"])]), ":1 ");
}

#[test]
fn a_full_disk_fails_only_the_commands_that_need_space() {
    let mut it = pipeline(false, &["GET a", "INCR a", "DEL a"]);
    assert_eq!(round(&mut it, &[3], vec![failed(Cause::DiskFull)]), "");
    assert_eq!(round(&mut it, &[2], vec![output(&["$-1", ":0"])]), "$-1 -ERR no :0 ");
}

#[test]
fn a_write_to_several_keys_that_fails_in_part_has_an_unknown_outcome() {
    let mut it = pipeline(false, &["MSET a 1 b 2"]);
    let reply = round(&mut it, &[1, 1], vec![failed(Cause::Unavailable), Returned::Stored]);
    assert!(reply.starts_with("-ERR outcome unknown"), "{reply}");
    let mut it = pipeline(false, &["MGET a b"]);
    assert_eq!(
        round(&mut it, &[1, 1], vec![output(&["*1\r\n$-1"]), failed(Cause::Unavailable)]),
        "-ERR no "
    );
}

#[test]
fn a_node_that_is_cut_off_fails_a_long_pipeline_after_one_round() {
    let commands: Vec<String> = (0..100).map(|key| format!("GET {key}")).collect();
    let mut it = pipeline(false, &commands.iter().map(String::as_str).collect::<Vec<_>>());
    let returned = (0..WIDTH_FIRST).map(|_| failed(Cause::CutOff)).collect();
    assert_eq!(round(&mut it, &[1; WIDTH_FIRST], returned), "-ERR no ".repeat(100));
}

#[test]
fn scripts_run_one_at_a_time_after_one_was_stopped() {
    let commands: Vec<String> = (0..9).map(|key| format!("EVAL loop 1 {key}")).collect();
    let mut it = pipeline(false, &commands.iter().map(String::as_str).collect::<Vec<_>>());
    let reply = format!("-{}", crate::redis::script::stopped(LIMITS.script_time).0);
    let stopped = |count| (0..count).map(|_| output(&[&reply])).collect();
    round(&mut it, &[1; WIDTH_FIRST], stopped(WIDTH_FIRST));
    round(&mut it, &[1], stopped(1));
    round(&mut it, &[1], vec![output(&[":1"])]);
    assert_eq!(it.next_round().len(), 2);
}

#[test]
fn only_a_lone_set_that_cannot_fail_skips_the_read() {
    let is_blind = |commands: &[&str]| {
        let it = pipeline(false, commands);
        it.operation(&it.next_round()[0], LIMITS).is_blind()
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
    let mut it = pipeline(false, &["EXPIRE a 1", "EXPIRE b 1", "EXPIRE c 1"]);
    let oversized = || failed(Cause::Oversized(ROUND_BYTES));
    assert_eq!(round(&mut it, &[1; 3], vec![output(&[":1"]), oversized(), oversized()]), ":1 ");
    assert_eq!(round(&mut it, &[1], vec![output(&[":0"])]), ":0 ");
}
