//! A Luau virtual machine. It keeps only the latest compiled scripts between runs.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_base::text::hex;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Function, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value, VmState};

use super::convert::{shortened, to_lua, to_reply};
use super::held::Held;
use super::json;
use super::running::{Allowance, Running, check_limits, cpu_time};
use super::source::translated;
use crate::commands::Keyspace;
use crate::reply::{Error, Reply, quoted};
use crate::table::script_keys;

/// Compiling cannot be interrupted. This much takes about ten milliseconds.
const SOURCE_BYTES_MAX: usize = 128 << 10;
/// A machine that holds more after a run is replaced. Its compiled scripts take less.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// The weight of one generation of compiled scripts: about 200 short ones.
const GENERATION_BYTES_MAX: usize = 512 << 10;
/// What a short script takes once it is compiled.
const SCRIPT_BYTES: usize = 2 << 10;
/// Makes the arguments local variables. It is on the first line, so line numbers stay right.
const PROLOGUE: &[u8] = b"local KEYS, ARGV = ...; ";

pub(super) struct Call {
    pub(super) keyspace: Keyspace,
    pub(super) args: Vec<Bytes>,
    pub(super) allowance: Allowance,
}

pub(super) struct Machine {
    lua: Lua,
    globals: Table,
    /// Calls a script and catches its error.
    start: Function,
    /// A script that is used moves to the first generation. When that is full, it replaces the second.
    compiled: [Generation; 2],
    held: Held,
}

#[derive(Default)]
struct Generation {
    functions: HashMap<Vec<u8>, Function>,
    bytes: usize,
}

/// The name of a script in EVALSHA.
pub fn sha1_hex(source: &[u8]) -> String {
    hex(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, source).as_ref())
}

impl Machine {
    pub(super) fn new() -> mlua::Result<Self> {
        // Scripts see only the globals that the sandbox returns, and `debug` is not among them.
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::BIT | StdLib::DEBUG;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        // The optimizer would evaluate built-in functions, outside the limits and the sandbox.
        lua.set_compiler(Compiler::new().set_optimization_level(0));
        let command = lua.create_function(|lua, args: MultiValue| {
            let mut running = lua.app_data_mut::<Running>().expect("only a running script calls");
            let reply = running.call(&args);
            // Allocating can run the interrupt, which borrows it too.
            drop(running);
            to_lua(lua, reply)
        })?;
        let sha1hex = lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?;
        // Takes the name of what Coterie lacks, or nothing after a failed allocation.
        let refuse = lua.create_function(|lua, what: Option<String>| {
            let lacks = |what| {
                Error::refusal(format!("{what} is not supported by Coterie"))
                    .because(Reason::Unsupported)
            };
            if let Some(mut running) = lua.app_data_mut::<Running>() {
                let bytes = running.allowance.memory_bytes;
                let refusal = || what.map_or_else(|| Error::out_of_memory(bytes), lacks);
                running.refusal.get_or_insert_with(refusal);
            }
            check_limits(lua)
        })?;
        let clock = lua.create_function(|_, ()| Ok(cpu_time().as_secs_f64()))?;
        let (encode, decode) =
            (lua.create_function(json::encode)?, lua.create_function(json::decode)?);
        let load = |source: &'static str| lua.load(source).set_name("@redis");
        let added: MultiValue =
            load(include_str!("libraries.lua")).call((encode, decode, Value::NULL, &refuse))?;
        let (globals, start) =
            load(include_str!("sandbox.lua")).call((command, sha1hex, clock, refuse, added))?;
        lua.set_interrupt(|lua| check_limits(lua).map(|()| VmState::Continue));
        Ok(Self { lua, globals, start, compiled: Default::default(), held: Held::default() })
    }

    /// Returns it if it is worth keeping for the next script.
    pub(super) fn kept(mut self) -> Option<Self> {
        self.held.set(self.lua.used_memory());
        (self.held.bytes() <= KEPT_BYTES_MAX).then_some(self)
    }

    /// Compiles a script, unless it has run recently.
    fn function(&mut self, source: &[u8]) -> Result<Function, Error> {
        if let Some(function) = self.compiled[0].functions.get(source) {
            return Ok(function.clone());
        }
        let older = self.compiled[1].functions.remove(source);
        let function = older.map_or_else(|| self.compile(source), Ok)?;
        let [recent, older] = &mut self.compiled;
        if recent.bytes >= GENERATION_BYTES_MAX {
            *older = std::mem::take(recent);
        }
        recent.functions.insert(source.to_vec(), function.clone());
        recent.bytes += SCRIPT_BYTES + source.len();
        Ok(function)
    }

    pub(super) fn compile(&self, source: &[u8]) -> Result<Function, Error> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(Error::refusal(format!("a script is limited to {SOURCE_BYTES_MAX} bytes")));
        }
        declares_no_writes(source)?;
        // A line such as `#!lua flags=allow-oom` becomes a comment.
        let comment: &[u8] = if source.starts_with(b"#!lua") { b"--" } else { b"" };
        let text = translated(&[PROLOGUE, comment, source].concat());
        let chunk = self.lua.load(&text[..]).set_name("@user_script").set_mode(ChunkMode::Text);
        let function = chunk.set_environment(self.globals.clone()).into_function();
        function.map_err(|error| {
            let why = match error {
                mlua::Error::SyntaxError { message, .. } => message,
                other => other.to_string(),
            };
            format!("Error compiling script (new function): {why}").into()
        })
    }

    /// Returns the reply with the effects of the script, and the CPU time that it took.
    pub(super) fn run(&mut self, call: Call) -> (Result<(Reply, Running), Error>, Duration) {
        let started = cpu_time();
        let result = self.call(call);
        // A limit of 0 means none. The next script is compiled without one, because `SOURCE_BYTES_MAX` bounds that.
        let _ = self.lua.set_memory_limit(0);
        (result, cpu_time().saturating_sub(started))
    }

    fn call(&mut self, mut call: Call) -> Result<(Reply, Running), Error> {
        let (source, keys) = (&call.args[1], script_keys(&call.args)?);
        let (function, arguments) = (self.function(source)?, &call.args[3 + keys.len()..]);
        let bytes = call.allowance.memory_bytes;
        let out_of_memory = || Error::out_of_memory(bytes);
        self.lua.set_memory_limit(self.lua.used_memory() + bytes).map_err(|_| out_of_memory())?;
        let list = |all| to_lua(&self.lua, Reply::Array(Reply::bulks(all)));
        let lists = list(keys).and_then(|keys| Ok((keys, list(arguments)?)));
        call.allowance.may_write &= !declares_no_writes(source)?;
        call.keyspace.check(keys.iter())?;
        self.lua.set_app_data(Running::start(call.keyspace, keys, call.allowance));
        let result: mlua::Result<(bool, Value)> =
            lists.and_then(|(keys, arguments)| self.start.call((function, keys, arguments)));
        let running: Running = self.lua.remove_app_data().expect("it was set above");
        if let Some(refusal) = running.refusal {
            return Err(refusal);
        }
        // `start` catches the script's errors, and refusals have returned above, so only an allocation can have failed.
        let reply = match result.map_err(|_| out_of_memory())? {
            (true, value) => {
                to_reply(&value, &mut { running.allowance.room }, 0).ok_or_else(|| {
                    Error::refusal(
                        "the script returned a reply that is too large or nested too deeply",
                    )
                })?
            }
            (false, raised) => Reply::Error(uncaught(&raised, source).ok_or_else(out_of_memory)?),
        };
        Ok((reply, running))
    }
}

/// Reads the result of the sandbox's error handler. `None` after a failed allocation.
fn uncaught(raised: &Value, source: &[u8]) -> Option<Error> {
    let table = raised.as_table()?;
    let text = shortened(&table.raw_get::<LuaString>(1).ok()?.as_bytes());
    let line: i64 = table.raw_get(2).ok()?;
    Some(Error::verbatim(format!("{text} script: {}, on @user_script:{line}.", sha1_hex(source))))
}

/// Checks a first line like `#!lua flags=no-writes`, and returns whether it has that flag.
fn declares_no_writes(source: &[u8]) -> Result<bool, Error> {
    const FLAGS: &str = "allow-cross-slot-keys allow-oom allow-stale no-cluster no-writes";
    let line = source.strip_prefix(b"#!").and_then(|rest| rest.split(|&byte| byte == b'\n').next());
    let line = String::from_utf8_lossy(line.unwrap_or_default());
    let invalid = |why, word: &str| Err(format!("{why}: {}", quoted(word.as_bytes())).into());
    let mut words = line.split_whitespace();
    if let Some(engine) = words.next().filter(|it| *it != "lua") {
        return invalid("Unexpected engine in script shebang", engine);
    }
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return invalid("Unknown lua shebang option", word);
        };
        let is_known = |flag: &str| FLAGS.split(' ').any(|it| it == flag);
        if let Some(flag) = flags.split_terminator(',').find(|flag| !is_known(flag)) {
            return invalid("Unexpected flag in script shebang", flag);
        }
    }
    Ok(line.contains("no-writes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_new_scripts_neither_grows_a_machine_nor_displaces_a_script_in_use() {
        let mut machine = Machine::new().unwrap();
        let in_use = machine.function(b"return 1").unwrap();
        for number in 0..5_000 {
            machine.function(format!("return '{number:0500}'").as_bytes()).unwrap();
            assert_eq!(machine.function(b"return 1").unwrap(), in_use);
            let bytes = machine.lua.used_memory();
            assert!(bytes < 3 << 20, "{bytes} bytes after {number} scripts");
        }
    }
}
