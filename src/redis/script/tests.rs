//! Which errors count as an exceeded limit.

use super::machine::Machine;
use super::*;
use crate::protocol::register::Time;
use crate::redis::reply::Reply;
use crate::types::Wall;

/// The error of a script that runs after a write, and whether that write is kept.
fn failure(script: &str) -> (String, bool) {
    let entry = Entry::new(None, Time { earliest: Wall(0), latest: Wall(0) }, 1 << 20);
    let source = format!("redis.call('set', KEYS[1], ('v'):rep(1e6)) {script}");
    let args = vec!["EVAL".into(), source.into(), "1".into(), "k".into()];
    let call = Call { entry, args, may_write: true, time: Duration::from_secs(60), room: 8 << 20 };
    match Machine::new().unwrap().run(call).0 {
        Ok((Reply::Error(error), entry)) => (error.0.to_string(), entry.is_changed()),
        Ok(_) => panic!("{script} has succeeded"),
        Err(error) => (error.0.to_string(), false),
    }
}

#[test]
fn an_error_of_the_script_is_not_mistaken_for_a_limit() {
    for (script, end) in [
        ("error('not enough memory', 0)", "ERR not enough memory"),
        ("error('not enough memory', 2)", "ERR not enough memory"),
        ("assert(false, 'not enough memory')", "not enough memory"),
        ("local function f() f() end f()", "stack overflow"),
        ("return debug.info", "nonexistent global variable 'debug'"),
    ] {
        let (error, is_kept) = failure(script);
        assert!(error.ends_with(end) && is_kept, "{script}: {error}");
    }
}

#[test]
fn a_failed_allocation_discards_the_writes() {
    for script in [
        "return ('a'):rep(1e9)",
        "local _, why = pcall(string.rep, 'a', 1e9) error(why, 0)",
        "local _, why = xpcall(string.rep, tostring, 'a', 1e9) error(why, 0)",
        "local s, t = ('a'):rep(6e7) while true do t = {t} end",
        "local s, t = ('a'):rep(6e7), {} for i = 1, 1e5 do t[i] = 0 end \
         for i = 1, 1e5 do t[i] = redis.sha1hex(i) end",
    ] {
        let (error, is_kept) = failure(script);
        assert!(error.contains("bytes of memory") && !is_kept, "{script}: {error}");
    }
}

#[test]
fn a_timeout_has_the_released_text() {
    let text = "ERR the script was stopped after 20ms (see redis.script_time); nothing was changed";
    assert_eq!(stopped(Duration::from_millis(20)).0, text);
    assert!(is_stopped(text.as_bytes()));
    assert!(!is_stopped(b"ERR the script was stopped after a failed check"));
}
