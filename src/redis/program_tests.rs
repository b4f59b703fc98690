//! The bytes that older builds send and expect.

use super::*;
use crate::protocol::register::{Effort, State, Time};
use crate::redis::INTERPRETER;
use crate::redis::script::TEST_WAIT;

const LIMITS: Limits = Limits { value_bytes: 4, script_time: Duration::from_secs(60) };
const RELEASED: FeatureLevel = Capability::Reservations.level();

fn block(watched: &[u64], args: &[&'static str], channels: Option<Vec<Bytes>>) -> Block {
    let commands = vec![args.iter().copied().map(Bytes::from).collect()];
    Block::Commands { protocol: Protocol::Resp2, watched: watched.into(), commands, channels }
}

fn script(source: &'static str) -> Block {
    block(&[], &["EVAL", source, "1", "k"], Some(vec![Bytes::new()]))
}

fn output(blocks: &[Block]) -> Bytes {
    TEST_WAIT.set(Some(LIMITS.script_time));
    let code = encode_plain(LIMITS, RELEASED, blocks);
    let time = Time { earliest: Wall(1), latest: Wall(1) };
    (INTERPRETER.on_key)(&code, &State::default(), time, Effort::Full).unwrap().bytes
}

#[test]
fn the_code_of_a_released_level_keeps_its_bytes() {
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
    let expected: &[u8] = b"\x04\x80\x8e\xce\x1c\
        \x00\x02\x00\x01\x02\x03GET\x01k\
        \x05\x07\0\0\0\0\0\0\0\x08\x01\x04\x01\x01cm\x04\x01\x01p\x02\x07\x01\x02\x03DEL\x01k\
        \x01\x02\x03\x01d";
    assert_eq!(encode(LIMITS, RELEASED, sent, blocks.iter().zip(messages)), expected);
}

#[test]
fn the_output_of_a_released_level_keeps_its_bytes() {
    let blocks =
        [block(&[6], &["GET", "k"], None), script("return redis.call('publish', 'c', 'm')")];
    assert_eq!(output(&blocks), b"\x00\x04\x04:0\r\n\x04\x00\x01cm"[..]);
    for (source, why) in [
        ("redis.call('get', 'x')", "a script can access only one key, which must be KEYS[1]"),
        (
            "redis.call('rename', 'k', 'k')",
            "the 'rename' command is not allowed from scripts in Coterie",
        ),
        ("redis.call('smove', 'k')", "unknown command 'smove', or not supported by Coterie"),
        (
            "redis.call('spublish', 'c', 'm')",
            "unknown command 'spublish', or not supported by Coterie",
        ),
        ("redis.call('wait', 1, 0)", "unknown command 'wait', or not supported by Coterie"),
    ] {
        let text = format!("REFUSED {why}; nothing was changed");
        let header = [1, u8::try_from(text.len()).unwrap()];
        assert_eq!(output(&[script(source)]), [&header, text.as_bytes()].concat());
    }
}

#[test]
fn the_port_advises_an_upgrade_only_for_a_command_that_a_higher_level_has() {
    let kind = |source| {
        decode_output(output(&[script(source)]), RELEASED).unwrap().remove(0).unwrap_err().kind
    };
    assert_eq!(kind("redis.call('msetnx', 'k', 1)"), ErrorKind::NeedsUpgrade);
    assert_eq!(kind("redis.call('wait', 1, 0)"), ErrorKind::Refused);
    assert_eq!(kind("redis.call('xlen', 'k')"), ErrorKind::Refused);
}
