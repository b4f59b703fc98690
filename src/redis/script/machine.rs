//! A Luau virtual machine. It keeps only compiled scripts between runs.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Function, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value, VmState};

use super::convert::{error_text, to_argument, to_lua, to_reply};
use super::timeout::stopped;
use crate::redis::commands::Entry;
use crate::redis::reply::{Error, Outcome, Reply};
use crate::redis::table::{Command, Run, script_keys};
use crate::sync::pool::cpu_time;
use crate::text::hex;

/// Compiling cannot be interrupted. This much takes about ten milliseconds.
const SOURCE_BYTES_MAX: usize = 128 << 10;
/// The memory of a virtual machine.
const MEMORY_BYTES_MAX: usize = 64 << 20;
/// A machine that holds more after a run is replaced, so that the next script has the rest.
const KEPT_BYTES_MAX: usize = 8 << 20;
/// Makes the arguments local variables. It is on the first line, so line numbers stay right.
const PROLOGUE: &[u8] = b"local KEYS, ARGV = ...; ";
/// The value that Luau raises when an allocation fails. `xpcall` returns no status code.
const OUT_OF_MEMORY: &str = "not enough memory";

pub(super) struct Call {
    pub(super) entry: Entry,
    pub(super) args: Vec<Bytes>,
    pub(super) may_write: bool,
    pub(super) time: Duration,
    pub(super) room: usize,
}

pub(super) struct Machine {
    lua: Lua,
    globals: Table,
    xpcall: Function,
    on_error: Function,
    run_state: Table,
    compiled: HashMap<Vec<u8>, Function>,
    source_bytes: usize,
}

/// What a running script works on.
struct Running {
    entry: Entry,
    key: Option<Bytes>,
    may_write: bool,
    room: usize,
    timer: Timer,
}

/// Counts CPU time, so that a script is not stopped because its thread had to wait.
#[derive(Clone, Copy)]
struct Timer {
    /// The limit cannot be reached before. Unlike CPU time, this clock needs no system call.
    check_at: Instant,
    started: Duration,
    limit: Duration,
    has_run_out: bool,
}

/// The name of a script in EVALSHA.
pub(in crate::redis) fn sha1_hex(source: &[u8]) -> String {
    hex(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, source).as_ref())
}

impl Machine {
    pub(super) fn new() -> mlua::Result<Self> {
        // Scripts see only the globals that the sandbox returns, and `debug` is not among them.
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::DEBUG;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        // The optimizer would evaluate built-in functions, outside the limits and the sandbox.
        lua.set_compiler(Compiler::new().set_optimization_level(0));
        let command = lua.create_function(|lua, args: MultiValue| {
            let mut running = lua.app_data_mut::<Running>().expect("only a running script calls");
            let reply = running.command(&args).into();
            // Allocating can run the interrupt, which borrows it too.
            drop(running);
            to_lua(lua, reply)
        })?;
        let sha1hex = lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?;
        let (globals, on_error, run_state) = lua
            .load(include_str!("sandbox.lua"))
            .set_name("@redis")
            .call((command, sha1hex, OUT_OF_MEMORY))?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        lua.set_interrupt(|lua| {
            let has_run_out = lua.app_data_mut::<Running>().is_some_and(|mut it| it.timer.check());
            if has_run_out {
                Err(mlua::Error::runtime("out of time"))
            } else {
                Ok(VmState::Continue)
            }
        });
        let xpcall = lua.globals().get("xpcall")?;
        Ok(Self {
            lua,
            globals,
            xpcall,
            on_error,
            run_state,
            compiled: HashMap::new(),
            source_bytes: 0,
        })
    }

    /// Whether it is worth keeping for the next script.
    pub(super) fn is_small(&self) -> bool {
        self.lua.used_memory() + self.source_bytes <= KEPT_BYTES_MAX
    }

    pub(super) fn compile(&mut self, source: &[u8]) -> Result<Function, Error> {
        if let Some(function) = self.compiled.get(source) {
            return Ok(function.clone());
        } else if source.len() > SOURCE_BYTES_MAX {
            return Err(format!("ERR a script is limited to {SOURCE_BYTES_MAX} bytes").into());
        }
        // A line such as `#!lua flags=allow-oom` becomes a comment.
        let comment: &[u8] = if source.starts_with(b"#!lua") { b"--" } else { b"" };
        let text = [PROLOGUE, comment, source].concat();
        let chunk = self.lua.load(&text[..]).set_name("@user_script").set_mode(ChunkMode::Text);
        let function = chunk.set_environment(self.globals.clone()).into_function();
        let function = function.map_err(|error| format!("ERR Error compiling script: {error}"))?;
        self.compiled.insert(source.to_vec(), function.clone());
        self.source_bytes += source.len();
        Ok(function)
    }

    /// Returns the reply with the key after the script, and the CPU time that it took.
    pub(super) fn run(&mut self, call: Call) -> (Result<(Reply, Entry), Error>, Duration) {
        let started = cpu_time();
        (self.call(call), cpu_time().saturating_sub(started))
    }

    fn call(&mut self, call: Call) -> Result<(Reply, Entry), Error> {
        let (source, keys) = (&call.args[1], script_keys(&call.args)?);
        let (function, arguments) = (self.compile(source)?, &call.args[3 + keys.len()..]);
        let list = |all| to_lua(&self.lua, Reply::Array(Reply::bulks(all)));
        let lists = list(keys).and_then(|keys| Ok((keys, list(arguments)?)));
        self.lua.set_app_data(Running {
            entry: call.entry,
            key: keys.first().cloned(),
            may_write: call.may_write && !declares_no_writes(source),
            room: call.room,
            timer: Timer::start(call.time),
        });
        let result = lists.and_then(|(keys, arguments)| {
            self.run_state.raw_set("has_caught", false)?;
            self.xpcall.call((function, &self.on_error, keys, arguments))
        });
        let running: Running = self.lua.remove_app_data().expect("it was set above");
        if running.timer.has_run_out {
            return Err(stopped(call.time));
        }
        let discarded =
            |why: &str| Error::from(format!("ERR the script {why}; nothing was changed"));
        let out_of_memory =
            || discarded(&format!("needs more than {MEMORY_BYTES_MAX} bytes of memory"));
        let reply = match result.map_err(|_| out_of_memory())? {
            (true, value) => to_reply(&value, &mut { call.room }, 0).ok_or_else(|| {
                discarded("returned a reply that is too large or nested too deeply")
            })?,
            (false, raised) if is_out_of_memory(&raised) => return Err(out_of_memory()),
            (false, raised) => Reply::Error(error_text(&raised).into()),
        };
        Ok((reply, running.entry))
    }
}

impl Running {
    /// `redis.pcall`.
    fn command(&mut self, values: &MultiValue) -> Outcome {
        let too_large = || Error::fixed("ERR a command or its reply is too large for a script");
        let lengths = values.iter().filter_map(Value::as_string).map(|it| it.as_bytes().len());
        if lengths.sum::<usize>() > self.room {
            return Err(too_large());
        }
        let args = values.iter().map(to_argument).collect::<Result<Vec<_>, _>>()?;
        let command =
            Command::of(&args).map_err(|_| match args.first().map(|it| Command::named(it)) {
                None => Error::fixed("ERR Please specify at least one argument for this call"),
                Some(None) => Error::fixed("ERR Unknown command called from script"),
                Some(Some(_)) => {
                    Error::fixed("ERR Wrong number of args calling command from script")
                }
            })?;
        let Run::Pure(run) = command.run else {
            return Err(Error::fixed("ERR This command is not allowed from script"));
        };
        if command.keys_in(&args).any(|key| Some(key) != self.key.as_ref()) {
            return Err(Error::fixed(
                "ERR a script can access only one key, which must be KEYS[1]",
            ));
        } else if command.writes() && !self.may_write {
            return Err(Error::fixed("ERR Write commands are not allowed from read-only scripts."));
        }
        let reply = run(&mut self.entry, &args)?;
        if command.writes() || reply.size() <= self.room { Ok(reply) } else { Err(too_large()) }
    }
}

impl Timer {
    fn start(limit: Duration) -> Self {
        Self { check_at: Instant::now() + limit, started: cpu_time(), limit, has_run_out: false }
    }

    /// Whether the time has run out. It then stays so, even if the script catches the error.
    fn check(&mut self) -> bool {
        if !self.has_run_out && Instant::now() >= self.check_at {
            let left = self.limit.saturating_sub(cpu_time().saturating_sub(self.started));
            (self.check_at, self.has_run_out) = (Instant::now() + left, left.is_zero());
        }
        self.has_run_out
    }
}

/// Whether the first line is like `#!lua flags=no-writes`.
fn declares_no_writes(source: &[u8]) -> bool {
    let line =
        source.strip_prefix(b"#!lua").and_then(|rest| rest.split(|&byte| byte == b'\n').next());
    line.is_some_and(|line| String::from_utf8_lossy(line).contains("no-writes"))
}

fn is_out_of_memory(raised: &Value) -> bool {
    match raised {
        Value::String(text) => *text == OUT_OF_MEMORY,
        Value::Error(error) => {
            error.chain().any(|it| matches!(it.downcast_ref(), Some(mlua::Error::MemoryError(_))))
        }
        _ => false,
    }
}
