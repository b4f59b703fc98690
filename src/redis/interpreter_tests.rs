//! Commands, transactions and scripts on one key, as the proposer runs them.

use std::assert_matches;

use coterie_base::{Stamp, Wall};
use coterie_protocol::broadcast::publish::Position;
use coterie_protocol::model::register::{Kind, Value};

use super::*;
use crate::program::{decode_output, encode, encode_plain, messages};
use crate::script::TEST_WAIT;

const NOW: u64 = 1_800_000_000_000;

/// One key, on which each call is one program.
struct Key {
    state: RegisterState,
    limits: Limits,
}

impl Key {
    fn new() -> Self {
        TEST_WAIT.set(Some(Duration::from_secs(60)));
        let limits = Limits { value_bytes: 1 << 20, script_time: Duration::from_millis(20) };
        Self { state: RegisterState::default(), limits }
    }

    fn run(&mut self, blocks: &[Block]) -> Vec<Replies> {
        self.try_run(blocks).into_iter().map(Result::unwrap).collect()
    }

    fn try_run(&mut self, blocks: &[Block]) -> Vec<Result<Replies, Error>> {
        let time = Time { earliest: Wall(NOW), latest: Wall(NOW) };
        let code = encode_plain(self.limits, blocks);
        let Output { step, bytes: output, .. } =
            (INTERPRETER.on_key)(&code, &self.state, time, Effort::FULL).unwrap();
        if let Step::Store(value) | Step::StoreUntil(value) = step {
            let stamp = Stamp(self.state.stamp.0 + 1);
            self.state = RegisterState { stamp, changed: stamp, value };
        }
        decode_output(output).unwrap()
    }

    /// The reply, with spaces for line ends.
    fn call(&mut self, words: &[&str]) -> String {
        let replies = match self.try_run(&[block(None, &[words])]).remove(0) {
            Ok(replies) => replies.unwrap(),
            Err(refusal) => return format!("-{}", refusal.text()),
        };
        String::from_utf8_lossy(&replies[0]).replace("\r\n", " ").trim_end().to_owned()
    }

    fn eval(&mut self, script: &str) -> String {
        self.call(&["EVAL", script, "1", "k", "argument"])
    }

    /// What a script costs on an empty key. Unlike elapsed time, it does not depend on other processes.
    fn cpu_time(&self, source: &str) -> Duration {
        let (time, limits) = (Time { earliest: Wall(NOW), latest: Wall(NOW) }, self.limits);
        let mut keyspace = Keyspace::of_one(KeyEntry::new(None, time, limits.value_bytes));
        let args = ["EVAL", source, "1", "k"].map(|it| Bytes::from(it.to_owned())).into();
        let (time, room) = (limits.script_time, limits.message_bytes());
        let permissions = Permissions { channels: Vec::new(), needs_order: false };
        let allowance = Allowance {
            may_write: true,
            time,
            memory_bytes: 64 << 20,
            room,
            payload_bytes: 0,
            permissions,
        };
        script::run(&mut keyspace, args, allowance).1
    }

    /// Each line has a command, an arrow, and the start of its reply.
    #[track_caller]
    fn play(&mut self, lines: &str) {
        for (command, expected) in lines.lines().filter_map(|line| line.split_once(" => ")) {
            let reply = self.call(&command.split_whitespace().collect::<Vec<_>>());
            let matches =
                reply == expected || expected.starts_with('-') && reply.starts_with(expected);
            assert!(matches, "{command} => {reply}");
        }
    }
}

fn block(watched: Option<u64>, commands: &[&[&str]]) -> Block {
    let args = |words: &&[&str]| words.iter().map(|word| Bytes::from((*word).to_owned())).collect();
    Block::Commands {
        protocol: Protocol::Resp2,
        watched: watched.into_iter().collect(),
        commands: commands.iter().map(args).collect(),
        channels: None,
    }
}

fn news(payload: &'static str) -> Content {
    Content { channel: "news".into(), payload: payload.into(), is_sharded: false }
}

#[test]
fn strings() {
    Key::new().play(
        "SET k a XX => $-1
         SET k a nx GET => $-1
         SET k b NX GET => $1 a
         SETNX k b => :0
         SET k b NX XX => -ERR syntax error
         SET k b EX 1 KEEPTTL => -ERR syntax error
         SET k b PERSIST => -ERR syntax error
         SET k b EX 0 => -ERR invalid expire time in 'set' command
         SETEX k 9223372036854775807 b => -ERR invalid expire time in 'setex' command
         INCR k => -ERR value is not an integer
         GETSET k 9223372036854775806 => $1 a
         INCR k => :9223372036854775807
         INCRBY k 1 => -ERR increment or decrement would overflow
         DECRBY k -9223372036854775808 => -ERR decrement would overflow
         MSET k 1 k 22 => +OK
         MGET k k => *2 $2 22 $2 22
         STRLEN k => :2
         GETDEL k => $2 22
         DECR k => :-1",
    );
}

#[test]
fn expiry() {
    Key::new().play(
        "TTL k => :-2
         EXPIRE k 1 => :0
         PSETEX k 1500 1 => +OK
         INCR k => :2
         SET k v KEEPTTL => +OK
         TTL k => :2
         PEXPIRE k 1500 GT => :0
         PEXPIRE k 1400 XX LT => :1
         PEXPIRETIME k => :1800000001400
         EXPIRE k 1 NX GT => -ERR NX and XX, GT or LT
         GETEX k PERSIST => $1 v
         PERSIST k => :0
         EXPIRE k 1 GT => :0
         PEXPIREAT k 9223372036854775807 => :1
         PTTL k => :9223370236854775807
         SET k v => +OK
         TTL k => :-1
         EXPIRE k -1 => :1
         SET k v PXAT 5 => +OK
         EXISTS k => :0",
    );
}

#[test]
fn the_margin_for_clock_skew_is_not_shown() {
    let mut key = Key::new();
    key.play("SET k v PX 1000 => +OK");
    key.state.value.as_mut().unwrap().extend_margin(60_000);
    key.play("PTTL k => :1000");
}

#[test]
fn collections() {
    Key::new().play(
        "HSET k b 1 a 2 b 3 => :2
         HSET k c => -ERR wrong number of arguments
         HSETNX k a 9 => :0
         HINCRBY k a 5 => :7
         HGETALL k => *4 $1 a $1 7 $1 b $1 3
         HMGET k b c => *2 $1 3 $-1
         GET k => -WRONGTYPE
         SADD k a => -WRONGTYPE
         MGET k => *1 $-1
         HDEL k a a b c => :2
         TYPE k => +none
         SADD k b a b => :2
         EXPIRE k 9 => :1
         SREM k a c => :1
         SMEMBERS k => *1 $1 b
         TTL k => :9
         SREM k b => :1
         LPOP k 1 => *-1
         RPUSH k c d e => :3
         TTL k => :-1
         LPUSH k b a => :5
         LRANGE k -100 -4 => *2 $1 a $1 b
         LRANGE k 3 1 => *0
         LINDEX k -1 => $1 e
         RPOP k 2 => *2 $1 e $1 d
         LPOP k 0 => *0
         LTRIM k 1 9223372036854775807 => +OK
         LPOP k => $1 b
         LTRIM k 1 0 => +OK
         EXISTS k => :0",
    );
}

#[test]
fn a_value_or_a_collection_stops_at_the_limit_and_can_still_shrink() {
    let mut key = Key::new();
    key.limits.value_bytes = 8;
    key.play(
        "SET k 123456789 => -REFUSED the value would have 9 bytes, but limits.value_bytes allows 8
         HSET k a 1 b 2 => :2
         HSET k a 11 => -REFUSED the value would have 9 bytes
         HGET k a => $1 1",
    );
    key.limits.value_bytes = 1;
    key.play("HDEL k a => :1");
    assert_eq!(
        key.state.value.map(|it| (it.kind, it.bytes)),
        Some((Kind::Hash as u8, "\x01b\x012".into()))
    );
}

#[test]
fn a_watched_key_must_keep_its_version_even_if_it_is_absent() {
    let mut key = Key::new();
    key.run(&[Block::Watch]);
    let exec = [block(Some(key.state.changed.0), &[&["SET", "k", "mine"]])];
    let after_a_write = [block(None, &[&["SET", "k", "1"], &["DEL", "k"]]), exec[0].clone()];
    assert_eq!(key.run(&after_a_write)[1], None);
    assert_eq!((key.run(&exec), &key.state.value), (vec![None], &None));

    key.run(&[Block::Watch]);
    let exec = [block(Some(key.state.changed.0), &[&["SET", "k", "mine"]])];
    key.play("DEL k => :0");
    assert_eq!(key.run(&exec), [Some(vec!["+OK\r\n".into()])]);
}

#[test]
fn a_dump_restores_the_type_and_the_expiry() {
    let (mut from, mut to) = (Key::new(), Key::new());
    from.play("RPUSH k a => :1\nEXPIRE k 5 => :1");
    let dumped = from.run(&[Block::Dump]).remove(0).unwrap().remove(0);
    to.run(&[Block::Restore(dumped)]);
    assert_eq!(to.state.value, from.state.value);
}

#[test]
fn the_output_of_a_program_is_bounded() {
    let mut key = Key::new();
    key.call(&["SET", "k", &"v".repeat(600_000)]);
    assert_eq!(key.run(&vec![block(None, &[&["GET", "k"]]); 100]).len(), 2);
    let copies = block(None, &[&["STRLEN", "k"], &["PERSIST", "k"]]);
    assert_eq!(key.run(&vec![copies; 100]).len(), 2);
    let before = key.state.clone();
    for command in
        [&["GET", "k"][..], &["GETEX", "k", "EX", "9"], &["EVAL", "while true do end", "0"]]
    {
        let commands = [vec![&["EXPIRE", "k", "5"][..]], vec![command; 100]].concat();
        let results = key.try_run(&[block(None, &commands), block(None, &[&["DEL", "k"]])]);
        assert_matches!(&results[..], [Err(error)] if error.text().ends_with("nothing was changed")
        );
        assert_eq!(key.state, before);
    }
}

#[test]
fn scripts_convert_values_as_redis_does() {
    let mut key = Key::new();
    for (script, expected) in [
        (
            "return {KEYS[1], ARGV[1], 3.99, true, false, {}, nil, 1}",
            "*6 $1 k $8 argument :3 :1 $-1 *0",
        ),
        (
            "return {redis.call('get', KEYS[1]) == false, redis.call('type', KEYS[1]).ok}",
            "*2 :1 $4 none",
        ),
        (
            "redis.call('set', KEYS[1], 1700000000000) return redis.call('get', KEYS[1])",
            "$13 1700000000000",
        ),
        ("return tostring(10 / 2) .. tostring(1700000000.123456)", "$16 51700000000.1235"),
        ("return redis.pcall('lpop', KEYS[1]).err:sub(1, 9)", "$9 WRONGTYPE"),
        (
            "return select(2, pcall(redis.call, 'nosuch'))",
            "$38 ERR Unknown command called from script",
        ),
        ("local zero = 0 return redis.call('incrby', KEYS[1], -zero)", ":1700000000000"),
        ("return redis.error_reply('MINE no')", "-MINE no"),
        ("#!lua\nreturn redis.status_reply(redis.sha1hex(''):sub(1, 8))", "+da39a3ee"),
        (
            "redis.call('del', KEYS[1]) error('kept')",
            "-ERR user_script:1: kept script: 01b618561c2092a01f1e8a650ebc7de9b74b06f2, on @user_script:1.",
        ),
    ] {
        assert_eq!(key.eval(script), expected, "{script}");
    }
    assert_eq!(key.state.value, None);
}

#[test]
fn a_script_reaches_nothing_but_its_key() {
    let mut key = Key::new();
    for script in [
        "return redis.call('get', 'other')",
        "return redis.call('del', KEYS[1], 'other')",
        "return redis.call('flushall')",
        "return redis.call('eval', 'return 1', 0)",
        "return loadstring",
        "return os.time()",
        "return coroutine",
        "return getfenv()",
        "leak = 1",
        "rawset(_G, 'leak', 1)",
        "setmetatable(_G, nil)",
        "getmetatable('').__index.len = nil",
        "getmetatable('').__index = nil",
        "redis.call = nil",
        "\x1bLua",
        "#!lua flags=no-writes\nreturn redis.call('del', KEYS[1])",
    ] {
        assert!(key.eval(script).starts_with('-'), "{script}");
    }
    assert!(
        key.call(&["EVAL_RO", "return redis.call('incr', KEYS[1])", "1", "k"])
            .starts_with("-ERR Write")
    );
}

#[test]
fn the_longest_expressions_do_not_overflow_the_stack() {
    for link in ["+a", ".b", "()"] {
        let source = format!(
            "local a = 1 return {}a{}",
            "(".repeat(70),
            (link.repeat(900) + ")").repeat(70)
        );
        let reply = Key::new().eval(&source);
        assert!(reply == ":63001" || link != "+a" && reply.starts_with("-ERR"), "{reply}");
    }
}

#[test]
fn a_script_without_loops_or_calls_cannot_block_its_caller() {
    let mut key = Key::new();
    TEST_WAIT.set(None);
    key.limits.script_time = Duration::from_secs(60);
    let source = format!("local a, x = ('1'):rep(4e6) {}", "x = a + a ".repeat(500));
    assert!(key.eval(&source).starts_with("-REFUSED the script was stopped after 1s"));
    assert_eq!(Key::new().eval("return 1"), ":1");
}

#[test]
fn a_script_that_exceeds_a_limit_is_stopped_and_changes_nothing() {
    let mut key = Key::new();
    let usual = key.limits.script_time;
    for (script, why) in [
        ("while true do end", "redis.script_time"),
        ("while true do pcall(function() while true do end end) end", "redis.script_time"),
        ("local function f() xpcall(f, f) f() end f()", "redis.script_time"),
        ("return (('a'):rep(500)):find(('.-'):rep(9) .. 'b')", "redis.script_time"),
        (
            "local s, t = ('a'):rep(1e6), {} for i = 1, 3e4 do t[i] = s .. i % 2 end table.sort(t)",
            "script",
        ),
        ("return ('a'):rep(1e9)", "memory"),
        ("local t = {} t[1] = t return t", "nested too deeply"),
        ("local s = ('a'):rep(1e6) return {s, s, s, s, s, s, s, s, s, s}", "too large"),
    ] {
        // The other limits must not race with the time limit.
        key.limits.script_time =
            if why.contains("script") { usual } else { Duration::from_secs(60) };
        let reply = key.eval(&format!("redis.call('rpush', KEYS[1], 1) {script}"));
        assert!(reply.contains(why) && reply.ends_with("nothing was changed"), "{script}: {reply}");
        assert!(key.cpu_time(script) < Duration::from_secs(2), "{script}");
        assert_eq!(key.state.value, None);
    }
    key.limits.script_time = usual;
    assert!(
        key.eval("local s = ('a'):rep(1e6) return s:find(s .. 'b', 1, true)").contains("too long")
    );
    assert_eq!(
        key.try_run(&vec![block(None, &[&["EVAL", "while true do end", "0"]]); 100]).len(),
        1
    );
    assert_eq!(key.eval("return redis.call('rpush', KEYS[1], 1)"), ":1");
}

#[test]
fn a_program_has_no_result_until_its_scripts_get_enough_effort() {
    let (key, time) = (Key::new(), Time { earliest: Wall(NOW), latest: Wall(NOW) });
    let ends = |command: &[&str], effort| {
        let code = encode_plain(key.limits, &[block(None, &[&["INCR", "k"], command])]);
        (INTERPRETER.on_key)(&code, &key.state, time, effort).is_some()
    };
    let endless = ["EVAL", "while true do end", "0"];
    assert!(
        ends(&["GET", "k"], Effort::Inline) && !ends(&["EVAL", "return 1", "0"], Effort::Inline)
    );
    assert!(!ends(&endless, Effort::Quick) && ends(&endless, Effort::FULL));
}

#[test]
fn a_slow_script_gets_the_memory_of_its_effort() {
    let (key, time) = (Key::new(), Time { earliest: Wall(NOW), latest: Wall(NOW) });
    let limits = Limits { script_time: Duration::from_secs(60), ..key.limits };
    let code = encode_plain(limits, &[block(None, &[&["EVAL", "return #('a'):rep(5e6)", "0"]])]);
    let run = |effort| Some((INTERPRETER.on_key)(&code, &key.state, time, effort)?.bytes);
    let text =
        |script_bytes| run(Effort::Full { script_bytes }).unwrap().escape_ascii().to_string();
    assert!(text(4 << 20).contains("more than 4194304 bytes of memory"));
    assert!(text(16 << 20).contains(":5000000"));
}

#[test]
fn a_script_that_needs_megabytes_leaves_the_quick_lane() {
    let (key, time) = (Key::new(), Time { earliest: Wall(NOW), latest: Wall(NOW) });
    let limits = Limits { script_time: Duration::from_secs(60), ..key.limits };
    // It copies few, long pieces, so that its time does not decide.
    let script = ["EVAL", "return #('a'):rep(1500):rep(1500)", "0"];
    let code = encode_plain(limits, &[block(None, &[&script])]);
    let ends = |effort| (INTERPRETER.on_key)(&code, &key.state, time, effort).is_some();
    assert!(!ends(Effort::Quick) && ends(Effort::FULL));
}

#[test]
fn a_refusal_undoes_its_transaction_and_only_a_commit_has_messages() {
    let mut key = Key::new();
    key.limits = Limits { value_bytes: 4, script_time: Duration::from_secs(60) };
    let publish = ["EVAL", "redis.pcall('publish', 'news', 'm')", "0"];
    let mut blocks = [
        block(None, &[&["INCR", "k"], &publish]),
        block(None, &[&["INCR", "k"], &publish, &["SET", "k", "large"]]),
        block(None, &[&["INCR", "k"], &publish, &["LPOP", "k"]]),
    ];
    for block in &mut blocks[1..] {
        let Block::Commands { channels, .. } = block else { unreachable!() };
        *channels = Some(vec!["n".into()]);
    }
    let results = key.try_run(&blocks);
    let [Err(denied), Err(_), Ok(Some(replies))] = &results[..] else { panic!("{results:?}") };
    assert!(denied.why().contains("no write role"), "{denied:?}");
    assert!(messages(&blocks[2], replies).eq([(1, news("m"))]));
    key.play("GET k => $1 1");
}

#[test]
fn the_core_gets_the_messages_of_ordered_blocks_in_the_order_of_their_commands() {
    let key = Key::new();
    let script = ["EVAL", "redis.call('publish', 'news', 'script')", "0"];
    let mut block = block(None, &[&["INCR", "k"], &script]);
    let Block::Commands { channels, .. } = &mut block else { unreachable!() };
    *channels = Some(vec![Bytes::new()]);
    let publishes = vec![(0, news("before")), (2, news("after"))];
    let limits = Limits { script_time: Duration::from_secs(60), ..key.limits };
    let code = encode(
        limits,
        Position { sequence: 7, number: 8 },
        [(&block, Messages::Deferred), (&block, Messages::Ordered(publishes))].into_iter(),
    );
    let time = Time { earliest: Wall(NOW), latest: Wall(NOW) };
    let extras =
        (INTERPRETER.on_key)(&code, &key.state, time, Effort::FULL).unwrap().extras.unwrap();
    assert_eq!(
        extras.messages.iter().map(|it| &it.payload).collect::<Vec<_>>(),
        ["before", "script", "after"]
    );
    assert_eq!((extras.is_partial, extras.sent.sequence, extras.sent.number), (false, 7, 8));
}

#[test]
fn an_uncertain_time_affects_only_positive_ttls() {
    let mut key = Key::new();
    key.play("SET k v => +OK");
    let step = |command: &[&str]| {
        let code = encode_plain(key.limits, &[block(None, &[command])]);
        let time = Time { earliest: Wall(NOW), latest: Wall(NOW + 5_000) };
        (INTERPRETER.on_key)(&code, &key.state, time, Effort::FULL).unwrap().step
    };
    let until = |ms| key.state.value.clone().map(|it| Value { expiry: Some(Wall(NOW + ms)), ..it });
    assert_eq!(step(&["EXPIRE", "k", "0"]), Step::Store(None));
    assert_eq!(step(&["EXPIRE", "k", "-1"]), Step::Store(None));
    assert_eq!(step(&["EXPIRE", "k", "1"]), Step::Store(until(6_000)));
    assert_eq!(step(&["SET", "k", "v", "EXAT", "1800000002"]), Step::StoreUntil(until(2_000)));
}
