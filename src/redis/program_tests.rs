//! The bytes that 0.1.5 sends and expects.

use coterie_protocol::model::register::{Effort, RegisterState, Time};

use super::*;
use crate::INTERPRETER;
use crate::script::TEST_WAIT;

const LIMITS: Limits = Limits { value_bytes: 4, script_time: Duration::from_secs(60) };

fn block(watched: &[u64], args: &[&'static str], channels: Option<Vec<Bytes>>) -> Block {
    let commands = vec![args.iter().copied().map(Bytes::from).collect()];
    Block::Commands { protocol: Protocol::Resp2, watched: watched.into(), commands, channels }
}

fn script(source: &'static str) -> Block {
    block(&[], &["EVAL", source, "1", "k"], Some(vec![Bytes::new()]))
}

fn output(blocks: &[Block]) -> Bytes {
    run(&encode_plain(LIMITS, blocks))
}

fn run(code: &Bytes) -> Bytes {
    TEST_WAIT.set(Some(LIMITS.script_time));
    let time = Time { earliest: Wall(1), latest: Wall(1) };
    (INTERPRETER.on_key)(code, &RegisterState::default(), time, Effort::FULL).unwrap().bytes
}

#[test]
fn the_code_keeps_its_bytes() {
    let content = Content { channel: "c".into(), payload: "m".into(), is_sharded: false };
    let blocks = [
        block(&[], &["GET", "k"], None),
        block(&[6], &["DEL", "k"], Some(vec!["p".into()])),
        Block::Watch,
        Block::Dump,
        Block::Restore("d".into()),
    ];
    let mut messages = vec![Messages::Deferred; blocks.len()];
    messages[1] = Messages::Ordered(vec![(1, content)]);
    let sent = Position { sequence: 7, number: 8 };
    let expected: &[u8] = b"\x04\x80\x8e\xce\x1c\x06\x07\x00\
        \x00\x02\x00\x01\x02\x03GET\x01k\
        \x05\x07\0\0\0\0\0\0\0\x08\x01\x04\x01\x01cm\x04\x01\x01p\x02\x07\x01\x02\x03DEL\x01k\
        \x01\x02\x03\x01d";
    assert_eq!(encode(LIMITS, sent, blocks.iter().zip(messages)), expected);
}

#[test]
fn the_output_keeps_its_bytes() {
    let blocks =
        [block(&[6], &["GET", "k"], None), script("return redis.call('publish', 'c', 'm')")];
    assert_eq!(output(&blocks), b"\x00\x04\x04:0\r\n\x04\x00\x01cm"[..]);
    for (source, header, why) in [
        (
            "redis.call('get', 'x')",
            &b"\x01\x40\x00\x00\x02\x01\x00\x3a"[..],
            "a script can access only the keys that it declares in KEYS",
        ),
        (
            "redis.call('wait', 1, 0)",
            b"\x01\x3e\x00\x00\x03\x01\x01\x04wait\x33",
            "unknown command 'wait', or not supported by Coterie",
        ),
    ] {
        assert_eq!(output(&[script(source)]), [header, why.as_bytes()].concat());
    }
}

/// A 0.1.5 node states level 6 for as long as a connection lasts that began at that level.
#[test]
fn a_program_that_states_level_6_runs() {
    let code = b"\x04\x80\x8e\xce\x1c\x06\x06\x00\x00\x02\x00\x01\x02\x03GET\x01k";
    assert_eq!(run(&Bytes::from_static(code)), b"\x03\x05$-1\r\n"[..]);
}
