//! The fuzz targets that run commands and scripts on one key.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::Wall;
use coterie_protocol::model::register::{Effort, Kind, Output, RegisterState, Step, Time};

use super::interpreter::INTERPRETER;
use super::program::{self, Block, Limits};
use super::reply::Protocol;
use super::table::{Command, Run};

const LIMITS: Limits = Limits { value_bytes: 1 << 10, script_time: Duration::from_secs(1) };
const TIME: Time = Time { earliest: Wall(1), latest: Wall(1) };

/// Commands on a sorted set, and Valkey's replies.
const SORTED_SET: &str = "ZADD k 3 a 1 b 1 c 2 a => :3; ZADD k GT CH 0 a 1.5 c inf d => :2;
    ZADD k NX INCR 1 a => $-1; ZINCRBY k -inf d => -ERR resulting score is not a number (NaN);
    ZADD k 1 e x f => -ERR value is not a valid float; ZMSCORE k c e => *2 $3 1.5 $-1;
    ZRANGE k 1 -2 => *2 $1 c $1 a; ZRANGE k inf (1 BYSCORE REV LIMIT 1 5 => *2 $1 a $1 c;
    ZRANGEBYSCORE k 0 9 LIMIT -1 1 => *0; ZREVRANK k a WITHSCORE => *2 :1 $1 2;
    ZSCAN k 0 MATCH [ab] NOSCORES => *2 $1 0 *2 $1 b $1 a; ZCOUNT k (1 2 => :2;
    ZPOPMAX k => *2 $1 d $3 inf; ZADD k XX 0 a -0 b 0 c 0 d => :0; ZLEXCOUNT k + - => :0;
    ZREVRANGEBYLEX k + (a => *2 $1 c $1 b; ZREMRANGEBYLEX k - [a => :1; ZREM k c x => :1;
    ZRANDMEMBER k -1 WITHSCORES => *2 $1 b $1 0; ZREMRANGEBYRANK k 0 -1 => :1; EXISTS k => :0";

/// Returns 0 for what `cjson` refuses. Encoding rounds numbers, so only the type must survive.
const ROUND_TRIP: &str = "
    local ok, value = pcall(cjson.decode, ARGV[1])
    if not ok then return 0 end
    local encoded, text = pcall(cjson.encode, value)
    if not encoded then return 0 end
    local again = cjson.decode(text)
    assert(type(again) == type(value) and (type(value) ~= 'string' or again == value))
    return 1";

pub fn command_seeds() -> Vec<Vec<u8>> {
    let sorted_set = examples().map(|it| it.0).collect::<Vec<_>>().join(";");
    let seeds = [
        sorted_set.as_str(),
        "SET k 1;INCRBYFLOAT k 1e3;APPEND k a;SETRANGE k 9 b;GETRANGE k 1 -2;EXPIRE k 9 NX",
        "SETBIT k 9 1;GETBIT k 9;BITCOUNT k 1 -1 BIT;BITPOS k 1 0 -1",
        "HSET k a 1 b 2;HINCRBYFLOAT k a .5;HRANDFIELD k -2;HSCAN k 0 MATCH a*;HDEL k a",
        "SADD k a b c;SMISMEMBER k a;SRANDMEMBER k 2;SPOP k 2",
        "RPUSH k a b;LINSERT k AFTER a c;LPOS k a RANK -1;LSET k 0 b;LREM k -1 b;LTRIM k 0 0",
        "RPUSH k a b;LMOVE k k LEFT RIGHT;RPOPLPUSH k k;RENAMENX k k;DEL k k;MSETNX k 1 k 2;MGET k k",
    ];
    seeds.map(Vec::from).into()
}

/// Runs commands that are separated by semicolons. Scripts are left out, since they may not end.
pub fn commands(input: Bytes) -> bool {
    let mut state = RegisterState::default();
    Vec::from(input).split(|byte| *byte == b';').map(words).all(|args| {
        let is_pure =
            Command::of(&args).is_ok_and(|it| matches!(it.run, Run::Pure(_) | Run::Keys(_)));
        is_pure && run(&mut state, args).is_some()
    })
}

pub fn json_seeds() -> Vec<Vec<u8>> {
    [r#"{"a":[1,-2.5e3,true,null],"b":{}}"#, r#""\u00e9\ud83d\ude00\n\/""#].map(Vec::from).into()
}

pub fn json(input: Bytes) -> bool {
    super::script::TEST_WAIT.set(Some(Duration::from_secs(60)));
    let args = vec!["EVAL".into(), ROUND_TRIP.into(), "0".into(), input];
    let Some(reply) = run(&mut RegisterState::default(), args) else { return false };
    assert!(reply.starts_with(b":"), "{reply:?}");
    reply == ":1\r\n"
}

/// Asserts that a command stores only valid values, and none if it fails. `None` if it is refused.
fn run(state: &mut RegisterState, args: Vec<Bytes>) -> Option<Bytes> {
    let (protocol, channels) = (Protocol::Resp2, Some(Vec::new()));
    let block = Block::Commands { protocol, watched: Vec::new(), commands: vec![args], channels };
    let code = program::encode_plain(LIMITS, &[block]);
    let Output { step, bytes: output, .. } =
        (INTERPRETER.on_key)(&code, state, TIME, Effort::FULL).unwrap();
    let replies = program::decode_output(output).unwrap().remove(0);
    let reply = replies.ok().map(|it| it.unwrap().remove(0));
    if let Step::Store(value) | Step::StoreUntil(value) = step {
        assert!(reply.as_ref().is_some_and(|it| !it.starts_with(b"-")), "{reply:?}");
        if let Some(value) = &value {
            assert!(value.bytes.len() <= LIMITS.value_bytes);
            Kind::from_number(value.kind).unwrap().decode(value.bytes.clone()).unwrap();
        }
        state.value = value;
    }
    reply
}

fn words(line: &[u8]) -> Vec<Bytes> {
    line.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect()
}

fn examples() -> impl Iterator<Item = (&'static str, &'static str)> {
    SORTED_SET.split(';').map(|it| it.trim().split_once(" => ").unwrap())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sorted_set_replies_as_in_valkey() {
        let mut state = RegisterState::default();
        for (line, expected) in examples() {
            let reply = run(&mut state, words(line.as_bytes())).unwrap();
            assert_eq!(
                reply.trim_ascii_end().escape_ascii().to_string().replace(r"\r\n", " "),
                expected,
                "{line}"
            );
        }
    }
}
