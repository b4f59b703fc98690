//! What a running script works on, and the commands that it calls.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_protocol::broadcast::publish::Content;
use mlua::{Lua, MultiValue, Value};
use rustix::time::{ClockId, clock_gettime};

use super::convert::to_argument;
use crate::channels::check_channel;
use crate::commands::{Keyspace, check_size};
use crate::reply::{Error, ErrorKind, Outcome, Reply, is};
use crate::table::{Command, ConnectionCommand, Run};
use crate::unsupported::{unknown_command, unknown_data_command};

const TOO_LARGE: Error =
    Error::of(ErrorKind::Refused, "a command or its reply is too large for a script");
const READ_ONLY: Error = Error::fixed("Write commands are not allowed from read-only scripts.");
const NEEDS_ORDER: Error =
    Error::of(ErrorKind::NeedsOrder, "the script publishes, so it must run in order");
/// Commands that only Redis lets a script call.
const SERVER_COMMANDS: &str = "cluster command commandlog dbsize flushall flushdb info keys \
    lastsave lolwut memory pubsub scan select slowlog";
/// What a message takes besides its channel and payload.
const MESSAGE_BYTES: usize = 64;

/// What a script may do.
pub(crate) struct Allowance {
    pub(crate) may_write: bool,
    pub(crate) time: Duration,
    /// What it may allocate in its virtual machine.
    pub(crate) memory_bytes: usize,
    /// Bounds the bytes of its reply and messages together, and of each command that it runs.
    pub(crate) room: usize,
    pub(crate) payload_bytes: usize,
    pub(crate) permissions: Permissions,
}

/// What the port allows the scripts of one block.
#[derive(Clone)]
pub(crate) struct Permissions {
    /// The prefixes of the channels that they may publish to.
    pub(crate) channels: Vec<Bytes>,
    /// Whether a script that publishes is refused, so that the port can repeat it in order.
    pub(crate) needs_order: bool,
}

pub(super) struct Running {
    pub(super) keyspace: Keyspace,
    pub(super) allowance: Allowance,
    pub(super) messages: Vec<Content>,
    /// Ends the script and discards its effects. Unlike a Lua error, it cannot be caught.
    pub(super) refusal: Option<Error>,
    /// The names in KEYS.
    declared: BTreeSet<Bytes>,
    timer: Timer,
}

/// Counts CPU time, so that a script is not stopped because its thread had to wait.
#[derive(Clone, Copy)]
struct Timer {
    /// The limit cannot be reached before. Unlike CPU time, this clock needs no system call.
    check_at: Instant,
    started: Duration,
    limit: Duration,
}

/// Fails once the running script has been refused or has used up its time.
pub(super) fn check_limits(lua: &Lua) -> mlua::Result<()> {
    let Some(mut running) = lua.app_data_mut::<Running>() else { return Ok(()) };
    if running.refusal.is_none() && running.timer.has_run_out() {
        running.refusal = Some(Error::stopped(running.timer.limit));
    }
    if running.refusal.is_some() { Err(mlua::Error::runtime("stopped")) } else { Ok(()) }
}

impl Running {
    pub(super) fn start(keyspace: Keyspace, keys: &[Bytes], allowance: Allowance) -> Self {
        let limit = allowance.time;
        let timer = Timer { check_at: Instant::now() + limit, started: cpu_time(), limit };
        let declared = keys.iter().cloned().collect();
        Self { keyspace, allowance, messages: Vec::new(), refusal: None, declared, timer }
    }

    /// `redis.pcall`.
    pub(super) fn call(&mut self, values: &MultiValue) -> Reply {
        let outcome = self.command(values);
        if let Some(error) = outcome.as_ref().err().filter(|error| error.is_refusal()) {
            self.refusal.get_or_insert_with(|| error.clone());
        }
        outcome.into()
    }

    fn command(&mut self, values: &MultiValue) -> Outcome {
        let lengths = values.iter().filter_map(Value::as_string).map(|it| it.as_bytes().len());
        if lengths.sum::<usize>() > self.allowance.room {
            return Err(TOO_LARGE);
        }
        let args = values.iter().map(to_argument).collect::<Result<Vec<_>, _>>()?;
        let Some(name) = args.first() else {
            return Err(Error::fixed("Please specify at least one argument for this call"));
        };
        let command = Command::called(Some(find(name)?), &args)
            .map_err(|_| Error::fixed("Wrong number of args calling command from script"))?;
        if (command.writes() || command.is_publish()) && !self.allowance.may_write {
            return Err(READ_ONLY);
        } else if command.is_publish() {
            let is_sharded = command.name == "spublish";
            let content =
                Content { channel: args[1].clone(), payload: args[2].clone(), is_sharded };
            return self.publish(content);
        } else if !command.is_for_scripts() {
            return Err(unavailable(name));
        } else if command.keys_in(&args).any(|key| !self.declared.contains(key)) {
            return Err(undeclared_key());
        }
        let reply = command.run_on(&mut self.keyspace, &args)?;
        // The reply to a write needs no limit, because it holds no more than its keys did.
        let fits = command.writes() || reply.size() <= self.allowance.room;
        if fits { Ok(reply) } else { Err(TOO_LARGE) }
    }

    /// The message is sent after the commit, so it has no receivers yet.
    fn publish(&mut self, content: Content) -> Outcome {
        let Content { channel, payload, .. } = &content;
        let Allowance { permissions, room, payload_bytes, .. } = &mut self.allowance;
        if !permissions.channels.iter().any(|prefix| channel.starts_with(prefix)) {
            return Err(Error::refusal("the user has no write role on the script's channel"));
        }
        check_channel(channel)?;
        check_size(payload.len(), *payload_bytes)?;
        if permissions.needs_order {
            return Err(NEEDS_ORDER);
        }
        *room = room.checked_sub(MESSAGE_BYTES + channel.len() + payload.len()).ok_or(TOO_LARGE)?;
        self.messages.push(content);
        Ok(Reply::Integer(0))
    }
}

/// WAIT and WAITAOF are in the table for connections only. In a script they get a refusal, which cannot be caught.
fn find(name: &[u8]) -> Result<&'static Command, Error> {
    let command = Command::named(name).ok_or_else(|| unavailable(name))?;
    let is_wait = matches!(command.run, Run::Connection(ConnectionCommand::Wait));
    if is_wait { Err(unknown_data_command(name)) } else { Ok(command) }
}

/// The error for a command that a script cannot call. It is a refusal if Redis would run it.
fn unavailable(name: &[u8]) -> Error {
    let unknown = unknown_command(name);
    if let Some(name) = SERVER_COMMANDS.split(' ').find(|it| is(name, it)) {
        Error::refusal(format!("the '{name}' command is not allowed from scripts in Coterie"))
            .because(Reason::Unsupported)
    } else if Command::named(name).is_some() {
        Error::fixed("This Redis command is not allowed from script")
    } else if unknown.is_refusal() {
        unknown
    } else {
        Error::fixed("Unknown command called from script")
    }
}

fn undeclared_key() -> Error {
    let why = "a script can access only the keys that it declares in KEYS";
    Error::refusal(why).because(Reason::SeveralKeys)
}

impl Timer {
    fn has_run_out(&mut self) -> bool {
        if Instant::now() < self.check_at {
            return false;
        }
        let left = self.limit.saturating_sub(cpu_time().saturating_sub(self.started));
        self.check_at = Instant::now() + left;
        left.is_zero()
    }
}

/// The CPU time that the calling thread has used.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
