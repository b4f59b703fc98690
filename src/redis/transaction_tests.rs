//! Programs on several keys, as the proposer runs them.

use std::assert_matches;

use coterie_base::metrics::Reason;
use coterie_base::{Stamp, Wall};
use coterie_protocol::broadcast::publish::Position;
use coterie_protocol::model::register::Value;

use super::*;
use crate::script::TEST_WAIT;

const NOW: u64 = 1_800_000_000_000;
const TIME: Time = Time { earliest: Wall(NOW), latest: Wall(NOW) };
const LIMITS: Limits = Limits { value_bytes: 8, script_time: Duration::from_secs(60) };

/// The keys `a`, `b` and `c`, on which each call is one program.
#[derive(Default)]
struct Keys {
    states: [RegisterState; 3],
    version: u64,
}

impl Keys {
    fn evaluate(&self, code: &Bytes) -> Output<Vec<Step>> {
        TEST_WAIT.set(Some(LIMITS.script_time));
        let keys = [b"a", b"b", b"c"].map(|name| RegisterKey::new(name).unwrap());
        (INTERPRETER.on_keys)(code, &keys, &self.states, TIME, Effort::FULL).unwrap()
    }

    fn steps(&self, commands: &str) -> Vec<Step> {
        self.evaluate(&program::encode_plain(LIMITS, &[block(&[], commands)])).step
    }

    fn run(&mut self, blocks: &[Block]) -> Vec<Result<Replies, Error>> {
        let output = self.evaluate(&program::encode_plain(LIMITS, blocks));
        self.version += 1;
        let stamp = Stamp(self.version);
        for (state, step) in self.states.iter_mut().zip(output.step) {
            if let Step::Store(value) | Step::StoreUntil(value) = step {
                *state = RegisterState { stamp, changed: stamp, value };
            }
        }
        program::decode_output(output.bytes).unwrap()
    }

    /// Each line has a block, an arrow, and its replies or the start of its error.
    #[track_caller]
    fn play(&mut self, lines: &str) {
        for (commands, expected) in lines.lines().filter_map(|line| line.split_once(" => ")) {
            let reply = match self.run(&[block(&[], commands)]).remove(0) {
                Ok(replies) => String::from_utf8(replies.unwrap().concat()).unwrap(),
                Err(refusal) => format!("-{}", refusal.text()),
            };
            let reply = reply.trim_end().replace("\r\n", " ");
            let matches =
                reply == expected || expected.starts_with('-') && reply.starts_with(expected);
            assert!(matches, "{commands} => {reply}");
        }
    }
}

/// Semicolons separate the commands, and spaces their arguments.
fn block(watched: &[u64], commands: &str) -> Block {
    let args = |command: &str| command.split_whitespace().map(|it| it.to_owned().into()).collect();
    Block::Commands {
        protocol: Protocol::Resp2,
        watched: watched.into(),
        commands: commands.split(';').map(args).collect(),
        channels: Some(vec![Bytes::new()]),
    }
}

#[test]
fn strings_and_names() {
    Keys::default().play(
        "MSETNX a 1 b => -ERR wrong number of arguments for 'msetnx'
         MSETNX a 0 b 2 a 1 => :1
         MSETNX c 3 b 3 => :0
         MGET a c b a => *4 $1 1 $-1 $1 2 $1 1
         EXISTS a a c; TOUCH b c => :2 :1
         MSET a 5 b 123456789 => -REFUSED the value would have 9 bytes
         EXPIRE a 9; EXPIRE b 5; RENAMENX a b; RENAMENX a a; RENAME a a => :1 :1 :0 :0 +OK
         RENAMENX c a => -ERR no such key
         RENAME c c => -ERR no such key
         RENAME a b; MGET a b; TTL b => +OK *2 $-1 $1 1 :9
         RENAMENX b c; MSET c 1 a 1; TTL c => :1 +OK :-1
         DEL a a b; UNLINK b c => :1 :1
         RPUSH a x y; RENAME a b; RPUSH b z => :2 +OK :3
         MGET b; LRANGE b 0 -1 => *1 $-1 *3 $1 x $1 y $1 z",
    );
}

#[test]
fn moves_between_lists() {
    Keys::default().play(
        "SET c text; RPOPLPUSH a c => +OK $-1
         LMOVE a b UP LEFT => -ERR syntax error
         RPUSH a 1 2 3 4; EXPIRE a 9 => :4 :1
         RPOPLPUSH a c => -WRONGTYPE
         RPOPLPUSH c a => -WRONGTYPE
         LMOVE a a left right; LMOVE a a LEFT LEFT; LMOVE a a RIGHT RIGHT => $1 1 $1 2 $1 1
         RPOPLPUSH a a; LRANGE a 0 -1 => $1 1 *4 $1 1 $1 2 $1 3 $1 4
         RPOPLPUSH a b; LMOVE a b LEFT RIGHT; LMOVE a b LEFT LEFT => $1 4 $1 1 $1 2
         RPOPLPUSH a a; TTL a; TTL b => $1 3 :9 :-1
         RPUSH b 5 => :4
         RPOPLPUSH a b => -REFUSED the value would have 10 bytes
         RPOP b; RPOPLPUSH a b; EXISTS a; LRANGE b 0 -1 => $1 5 $1 3 :0 *4 $1 3 $1 2 $1 4 $1 1",
    );
}

#[test]
fn moves_between_sets() {
    Keys::default().play(
        "SET c text; SMOVE a c x => +OK :0
         SADD a x y; SADD b x 12345 => :2 :2
         SMOVE a c absent => -WRONGTYPE
         SMOVE c a x => -WRONGTYPE
         SMOVE a a x; SMOVE a a z; SMOVE a b z => :1 :0 :0
         SMOVE a b y => -REFUSED the value would have 10 bytes
         SMOVE a b x; SMEMBERS a; SCARD b => :1 *1 $1 y :2
         DEL b; SMOVE a b y; EXISTS a; SMEMBERS b => :1 :1 :0 *1 $1 y",
    );
}

#[test]
fn a_renamed_key_keeps_its_margin_and_only_a_new_ttl_may_be_postponed() {
    let mut keys = Keys::default();
    keys.play("SET a v PX 1000 => +OK");
    let unextended = keys.states[0].value.clone();
    keys.states[0].value.as_mut().unwrap().extend_margin(500);
    let stored = keys.states[0].value.clone();
    assert_eq!(keys.steps("RENAME a b"), [Step::Store(None), Step::StoreUntil(stored), Step::Keep]);
    let renewed = unextended.map(|it| Value { expiry: Some(Wall(NOW + 7)), ..it });
    assert_eq!(keys.steps("PEXPIRE a 7; RENAME a b")[1], Step::Store(renewed.clone()));
    assert_eq!(keys.steps("RENAME a b; PEXPIRE b 7")[1], Step::Store(renewed.clone()));
    let until = format!("PEXPIREAT a {}; RENAME a b", NOW + 7);
    assert_eq!(keys.steps(&until)[1], Step::StoreUntil(renewed));
}

#[test]
fn a_refused_block_undoes_all_its_keys_and_spares_the_other_blocks() {
    let mut keys = Keys::default();
    let blocks = ["INCR a", "INCR a; INCR b; SET c 123456789", "MSET b 1 other 1", "INCR c"];
    let results = keys.run(&blocks.map(|commands| block(&[], commands)));
    assert_matches!(results[..], [Ok(_), Err(_), Err(_), Ok(_)], "{results:?}");
    keys.play("MGET a b c => *3 $1 1 $-1 $1 1");
    assert!(keys.run(&[Block::Dump])[0].is_err());
}

#[test]
fn every_watched_key_must_keep_its_version() {
    let mut keys = Keys::default();
    keys.play("SET a 1 => +OK\nSET b 1 => +OK");
    let mut runs = |blocks: &[Block]| keys.run(blocks).pop().unwrap().unwrap().is_some();
    assert!(runs(&[block(&[1, 2, 0], "GET c")]));
    assert!(runs(&[block(&[], "INCR c"), block(&[1, 2], "GET c")]));
    for watched in [&[2, 2][..], &[1, 1], &[1, 2, 0], &[1, 2, 4, 0]] {
        assert!(!runs(&[block(watched, "GET c")]), "{watched:?}");
    }
    assert!(!runs(&[block(&[], "INCR b"), block(&[1, 2], "GET c")]));
}

#[test]
fn a_script_reaches_only_the_keys_that_it_declares() {
    let mut keys = Keys::default();
    let script = "redis.call('mset','a',1,'b',2)redis.call('rename','b','c')";
    let refusal = keys.run(&[block(&[], &format!("EVAL {script} 2 a b"))]).remove(0).unwrap_err();
    assert_eq!(refusal.reason(), Some(Reason::SeveralKeys));
    keys.play(&format!(
        "EXISTS a b c => :0\nEVAL {script} 3 c b a; MGET a b c => $-1 *3 $1 1 $-1 $1 2"
    ));
}

#[test]
fn a_program_on_one_key_refuses_a_command_on_two() {
    TEST_WAIT.set(Some(LIMITS.script_time));
    let runs = |commands| {
        let code = program::encode_plain(LIMITS, &[block(&[], commands)]);
        let output =
            (INTERPRETER.on_key)(&code, &RegisterState::default(), TIME, Effort::FULL).unwrap();
        program::decode_output(output.bytes).unwrap()[0].is_ok()
    };
    assert!(runs("MSETNX a 1 a 2; RENAME a a; EVAL return 2 a a"));
    assert!(!runs("MSET a 1 b 2") && !runs("EVAL return 2 a b"));
}

#[test]
fn a_script_that_must_not_publish_is_undone_and_ends_its_program() {
    let publish = "EVAL redis.call('incr','b')pcall(redis.call,'pub'..'lish','news','m') 1 b";
    let blocks = ["EVAL redis.call('incr','a') 1 a", publish, "INCR c"].map(|it| block(&[], it));
    let blocks = blocks.iter().map(|block| (block, Messages::Forbidden));
    let output = Keys::default().evaluate(&program::encode(LIMITS, Position::default(), blocks));
    let results = program::decode_output(output.bytes).unwrap();
    assert_matches!(&results[..], [Ok(_), Err(error)] if error.kind == ErrorKind::NeedsOrder);
    assert_matches!(output.step[..], [Step::Store(_), Step::Keep, Step::Keep]);
    assert!(output.extras.unwrap().is_partial);
}

#[test]
fn a_message_stays_sharded_on_its_way_to_the_core_and_the_port() {
    let block = block(&[], "INCR a; EVAL redis.call('spublish','news','m') 0");
    let content = Content { channel: "news".into(), payload: "m".into(), is_sharded: true };
    let ordered = [(&block, Messages::Ordered(vec![(0, content.clone())]))].into_iter();
    let output = Keys::default().evaluate(&program::encode(LIMITS, Position::default(), ordered));
    assert_eq!(output.extras.unwrap().messages, [content.clone(), content.clone()]);
    let replies = program::decode_output(output.bytes).unwrap().remove(0).unwrap().unwrap();
    assert!(program::messages(&block, &replies).eq([(1, content)]));
}
