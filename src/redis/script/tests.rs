//! Which errors discard the writes of a script, and what its libraries return.

use coterie_base::Wall;
use coterie_protocol::model::register::Time;

use super::machine::Machine;
use super::*;
use crate::reply::Protocol;

fn eval(source: &str) -> Result<(Reply, running::Running), Error> {
    let entry = KeyEntry::new(None, Time { earliest: Wall(0), latest: Wall(0) }, 1 << 20);
    let args = vec!["EVAL".into(), source.to_owned().into(), "1".into(), "k".into()];
    let channels = vec!["a".into(), "+".into()];
    let permissions = Permissions { channels, needs_order: false };
    let time = Duration::from_secs(60);
    let allowance = Allowance {
        may_write: true,
        time,
        memory_bytes: 64 << 20,
        room: 8 << 20,
        payload_bytes: 4,
        permissions,
    };
    Machine::new().unwrap().run(Call { keyspace: Keyspace::of_one(entry), args, allowance }).0
}

/// The error of a script that runs after a write, and whether that write is kept.
fn failure(script: &str) -> (String, bool) {
    match eval(&format!("redis.call('set', KEYS[1], ('v'):rep(1e6)) {script}")) {
        Ok((Reply::Error(error), ended)) => {
            (error.text(), ended.keyspace.entries()[0].is_changed())
        }
        Ok(_) => panic!("{script} has succeeded"),
        Err(error) => (error.text(), false),
    }
}

#[test]
fn an_error_of_the_script_is_not_mistaken_for_a_limit() {
    for (script, end) in [
        ("error('not enough memory', 0)", "ERR not enough memory"),
        ("error('not enough memory', 2)", "ERR not enough memory"),
        ("assert(false, 'not enough memory')", "not enough memory"),
        ("local function f() f() end f()", "stack overflow"),
        ("return 'a' .. nil", "user_script:1: attempt to concatenate a nil value"),
        ("setmetatable(_G, {})", "Attempt to modify a readonly table"),
        ("cjson.null = 1", "Attempt to modify a readonly table"),
        ("cjson.decode('[1,]')", "Expected value but found T_ARR_END at character 4"),
        ("cjson.encode({[20] = 1})", "excessively sparse array"),
        ("cjson.encode_max_depth(1) cjson.encode({{}})", "excessive nesting (2)"),
        ("unpack({}, 1, 7998)", "too many results to unpack"),
        ("redis.call('multi')", "not allowed from script"),
        ("return debug.info", "nonexistent global variable 'debug'"),
    ] {
        let (error, is_kept) = failure(script);
        assert!(error.contains(&format!("{end} script: ")) && is_kept, "{script}: {error}");
    }
}

#[test]
fn a_failed_allocation_discards_the_writes() {
    for script in [
        "return ('a'):rep(1e9)",
        "local _, why = pcall(string.rep, 'a', 1e9) error(why, 0)",
        "local _, why = xpcall(string.rep, tostring, 'a', 1e9) error(why, 0)",
        "xpcall(error, function() return ('a'):rep(1e9) end)",
        "local s, t = ('a'):rep(6e7) while true do t = {t} end",
        "local s, t = ('a'):rep(6e7), {} for i = 1, 1e5 do t[i] = 0 end \
         for i = 1, 1e5 do t[i] = redis.sha1hex(i) end",
    ] {
        let (error, is_kept) = failure(script);
        assert!(error.contains("bytes of memory") && !is_kept, "{script}: {error}");
    }
}

#[test]
fn a_refusal_cannot_be_caught() {
    for script in [
        "redis.pcall('get', 'other')",
        "redis.pcall('xlen', 'k')",
        "redis.pcall('keys', '*')",
        "redis.pcall('wait', 1, 0)",
        "redis.pcall('append', 'k', ('v'):rep(1e6))",
        "redis.pcall('publish', 'b', '')",
        "redis.pcall('publish', 'a', 'large')",
        "redis.pcall('publish', '+switch-master', '')",
        "redis.setresp(3)",
        "cmsgpack.pack(1)",
        "string.rep('a', 1e9)",
        "cjson.encode(('a'):rep(2e7))",
    ] {
        for catch in ["pcall", "xpcall"] {
            let (error, is_kept) = failure(&format!("{catch}(function() {script} end, type)"));
            assert!(error.starts_with("REFUSED") && !is_kept, "{script}: {error}");
        }
    }
}

#[test]
fn the_libraries_return_what_those_of_redis_do() {
    let cases = r#"{double = 1.5}, {map = {a = 3}}, {set = {b = 1}} => ,1.5 %1 $1 a :3 ~1 $1 b
        math.mod(7, 3), ('a b'):gfind('%a')(), table.foreach({5}, math.max) => :1 $1 a :5
        ('a'):gsub('a', '%-%%%0') => $3 -%a :1
        1e15 .. ':' .. 0.1 + 0.2, table.concat({1e15, 2}, '/') => $9 1e+15:0.3 $7 1e+15/2
        ('%%%d/%s'):format(1e14, 1e14), string.len(1 / 3) => $22 %100000000000000/1e+14 :16
        '\x41\\x\'..' --[[ ' ]] .. [=[]]..\x]=] .. 1e15 => $19 x41\x'..]]..\x1e+15
        math.randomseed(1) or math.random(100), math.random(1, 100) => :5 :46
        1e19 => :-9223372036854775808
        bit.tobit(2.5), bit.lshift(1, 63), bit.bor(1, '2', 4), bit.bnot(0) => :2 :-2147483648 :7 :-1
        bit.tohex(-2, -3), bit.arshift(-8, 1), bit.bswap(1) => $3 FFE :-4 :16777216
        cjson.encode({{}, '/\1', {[2] = true}, {[0] = 1}}) => $35 [{},"\/\u0001",[null,true],{"0":1}]
        cjson.encode({1 / 3, 1e14, 1e-5, 100}) => $34 [0.33333333333333,1e+14,1e-05,100]
        cjson.decode(' {"a" : [0x10, null, -2e1, "\\ud83d\\ude00\\/"]} ').a => *4 :16 _ :-20 $5 😀/"#;
    for (values, expected) in cases.lines().map(|line| line.split_once(" => ").unwrap()) {
        let reply = eval(&format!("return {{{values}}}")).unwrap().0.encoded(Protocol::Resp3);
        let reply = String::from_utf8_lossy(&reply).replace("\r\n", " ");
        assert_eq!(reply[3..].trim_end(), expected, "{values}");
    }
}
