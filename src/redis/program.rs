//! What the port sends to a key's proposer, and the interpreter that runs it there.
//!
//! ```text
//!   code     value limit ‖ script time ‖ block...
//!   block    0 ‖ protocol ‖ watched version + 1, or 0 ‖ count ‖ (count ‖ argument...)...
//!            1 (watch)   2 (dump)   3 ‖ dumped value (restore)
//!   output   for each block that ran: 0 (watched key has changed)   1 ‖ error   count + 2 ‖ reply...
//! ```
//!
//! Numbers are varints, and byte strings start with their length. A *block* is one command or one
//! transaction. A program blocks its key and its output travels in one message, so it stops early
//! if it has used much of either. The port then sends the remaining blocks again.

use std::time::Duration;

use bytes::{BufMut as _, Bytes};

use super::commands::Entry;
use super::reply::{Error, Outcome, Protocol, Reply};
use super::script;
use super::table::{Command, Run};
use crate::protocol::codec::{DecodeError, Reader, Write as _};
use crate::protocol::register::{Effort, Interpreter, State, Step, Time, Value};
use crate::types::Wall;

/// No further block starts once a program has replied or copied this much.
const WORK_BYTES: usize = 1 << 20;
/// What a request, or the replies of a block, may hold besides one value.
const SLACK_BYTES: usize = 8 << 20;
/// The scripts of one transaction may together run this many times as long as one may.
const SCRIPTS_PER_BLOCK: u32 = 5;

pub(crate) const INTERPRETER: Interpreter = Interpreter(|code, state, time, effort| {
    // The port reports an empty output as an error.
    interpret(code.clone(), state, time, effort).unwrap_or(Some((Step::Keep, Bytes::new())))
});

/// The settings of the client's node that apply on the proposer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) value_bytes: usize,
    pub(super) script_time: Duration,
}

#[derive(Clone, Debug)]
pub(super) enum Block {
    Commands {
        protocol: Protocol,
        /// They run only if the key, or its tombstone, still has this version.
        watched: Option<u64>,
        commands: Vec<Vec<Bytes>>,
    },
    /// Gives the key a version, also if it has never existed. It must be the only block.
    Watch,
    /// Replies with the key's type, expiry and value, or not at all if it is absent.
    Dump,
    Restore(Bytes),
}

/// The encoded replies of a block. `None` if its watched key has changed.
pub(super) type Replies = Option<Vec<Bytes>>;

struct Machine {
    entry: Entry,
    limits: Limits,
    script_time_used: Duration,
    /// `None` once a script has needed more. The program then has no result.
    effort: Option<Effort>,
    /// The bytes of all replies so far, also of those that were too large, and of all copies for undoing.
    work: usize,
}

impl Limits {
    /// The most that a request, or the replies to one command or transaction, may hold.
    pub(super) fn message_bytes(self) -> usize {
        self.value_bytes + SLACK_BYTES
    }
}

pub(super) fn encode<'a>(limits: Limits, blocks: impl IntoIterator<Item = &'a Block>) -> Bytes {
    let mut code = Vec::new();
    code.varint(limits.value_bytes as u64);
    code.varint(u64::try_from(limits.script_time.as_micros()).unwrap_or(u64::MAX));
    for block in blocks {
        match block {
            Block::Commands { protocol, watched, commands } => {
                code.put_slice(&[0, *protocol as u8]);
                code.varint(watched.map_or(0, |version| version + 1));
                code.varint(commands.len() as u64);
                for args in commands {
                    code.varint(args.len() as u64);
                    args.iter().for_each(|argument| code.bytes(argument));
                }
            }
            Block::Watch => code.put_u8(1),
            Block::Dump => code.put_u8(2),
            Block::Restore(dumped) => {
                code.put_u8(3);
                code.bytes(dumped);
            }
        }
    }
    code.into()
}

/// The result of each block that ran. A block that has failed has changed nothing.
pub(super) fn decode_output(output: Bytes) -> Option<Vec<Result<Replies, Error>>> {
    let (mut reader, mut all) = (Reader::new(output), Vec::new());
    while all.is_empty() || !reader.is_at_end() {
        all.push(match reader.varint().ok()? {
            0 => Ok(None),
            1 => Err(reader.text().ok()?.into()),
            count => Ok(Some((2..count).map(|_| reader.bytes().ok()).collect::<Option<_>>()?)),
        });
    }
    Some(all)
}

/// Whether a script in the block with this result has run out of time.
pub(super) fn has_timed_out(result: &Result<Replies, Error>) -> bool {
    match result {
        Ok(replies) => {
            let mut errors = replies.iter().flatten().filter_map(|reply| reply.strip_prefix(b"-"));
            errors.any(|line| script::is_stopped(line.trim_ascii_end()))
        }
        Err(error) => script::is_stopped(error.0.as_bytes()),
    }
}

fn interpret(
    code: Bytes,
    state: &State,
    time: Time,
    effort: Effort,
) -> Result<Option<(Step, Bytes)>, DecodeError> {
    let mut code = Reader::new(code);
    let value_bytes =
        usize::try_from(code.varint()?).map_err(|_| DecodeError::Malformed("limit"))?;
    let limits = Limits { value_bytes, script_time: Duration::from_micros(code.varint()?) };
    let entry = Entry::new(state.value.clone(), time, value_bytes);
    let mut machine =
        Machine { entry, limits, script_time_used: Duration::ZERO, effort: Some(effort), work: 0 };
    let mut output = Vec::new();
    while !code.is_at_end()
        && machine.effort.is_some()
        && machine.work < WORK_BYTES
        && machine.script_time_used <= limits.script_time
    {
        match machine.run(decode_block(&mut code)?, state.changed.0) {
            Ok(None) => output.varint(0),
            Err(error) => {
                output.varint(1);
                output.bytes(error.0.as_bytes());
            }
            Ok(Some(replies)) => {
                output.varint(replies.len() as u64 + 2);
                replies.iter().for_each(|reply| output.bytes(reply));
            }
        }
    }
    Ok(machine.effort.map(|_| (machine.entry.into_step(), output.into())))
}

fn decode_block(code: &mut Reader) -> Result<Block, DecodeError> {
    Ok(match code.u8()? {
        0 => {
            let protocol = if code.u8()? == 3 { Protocol::Resp3 } else { Protocol::Resp2 };
            let (watched, count) = (code.varint()?.checked_sub(1), code.count(1)?);
            let args = |code: &mut Reader| (0..code.count(1)?).map(|_| code.bytes()).collect();
            let commands = (0..count).map(|_| args(code)).collect::<Result<_, _>>()?;
            Block::Commands { protocol, watched, commands }
        }
        1 => Block::Watch,
        2 => Block::Dump,
        3 => Block::Restore(code.bytes()?),
        _ => return Err(DecodeError::Malformed("block")),
    })
}

impl Machine {
    /// `version` is that of the state before the program.
    fn run(&mut self, block: Block, version: u64) -> Result<Replies, Error> {
        let mut replies = Vec::new();
        match block {
            Block::Commands { watched: Some(watched), .. }
                if watched != version || self.entry.is_changed() =>
            {
                return Ok(None);
            }
            Block::Commands { protocol, commands, .. } => {
                replies = self.run_all(commands, protocol)?;
            }
            // Without a tombstone, a key that is created and deleted again could look unchanged.
            Block::Watch if version == 0 => self.entry.replace(None),
            Block::Watch => {}
            Block::Dump => replies.extend(self.entry.stored().map(dump)),
            Block::Restore(dumped) => {
                self.entry.replace(Some(undump(dumped).map_err(|why| format!("ERR {why}"))?));
            }
        }
        Ok(Some(replies))
    }

    /// Runs a command or a transaction whole, or else undoes it.
    fn run_all(
        &mut self,
        commands: Vec<Vec<Bytes>>,
        protocol: Protocol,
    ) -> Result<Vec<Bytes>, Error> {
        // Undoing a write copies its collection. One write returns no more than the key has held.
        let is_one_write =
            matches!(&commands[..], [args] if Command::of(args).is_ok_and(Command::writes));
        let before = (!is_one_write).then(|| self.entry.clone());
        if commands.len() > 1 {
            self.work += self.entry.size();
        }
        let bytes_max = self.limits.message_bytes();
        let (bytes_end, time_max) =
            (self.work + bytes_max, self.limits.script_time * SCRIPTS_PER_BLOCK);
        let mut replies = Vec::with_capacity(commands.len());
        for args in commands {
            let reply = Reply::from(self.run_command(args));
            self.work += reply.size();
            let is_late = self.script_time_used > time_max;
            if let Some(before) = before.as_ref().filter(|_| is_late || self.work > bytes_end) {
                self.entry = before.clone();
                return Err(if is_late {
                    script::stopped(time_max)
                } else {
                    format!("ERR the reply would exceed {bytes_max} bytes; nothing was changed")
                        .into()
                });
            }
            replies.push(reply.encoded(protocol));
        }
        Ok(replies)
    }

    fn run_command(&mut self, args: Vec<Bytes>) -> Outcome {
        let command = Command::of(&args)?;
        match command.run {
            Run::Pure(run) => run(&mut self.entry, &args),
            Run::Script => self.run_script(args, command.writes()),
            Run::Connection(_) | Run::Transaction(_) | Run::Exclusive(_) => {
                Err(Error::fixed("ERR this command cannot run on a key"))
            }
        }
    }

    fn run_script(&mut self, args: Vec<Bytes>, may_write: bool) -> Outcome {
        let (limit, room) = (self.limits.script_time, self.limits.message_bytes());
        let time = match self.effort {
            Some(Effort::Full) => limit,
            Some(Effort::Quick) => Effort::SLICE.min(limit),
            Some(Effort::Inline) | None => {
                self.effort = None;
                return Ok(Reply::Null);
            }
        };
        let (outcome, took) = script::run(&mut self.entry, args, may_write, time, room);
        self.script_time_used = self.script_time_used.saturating_add(took);
        if outcome.as_ref().is_err_and(|error| *error == script::stopped(time)) {
            self.effort.take_if(|effort| *effort == Effort::Quick);
        }
        outcome
    }
}

fn dump(Value { kind, bytes, expiry, margin_ms }: Value) -> Bytes {
    let mut dumped = vec![kind];
    dumped.varint(expiry.map_or(0, |expiry| expiry.0));
    dumped.put_u32_le(margin_ms);
    dumped.put_slice(&bytes);
    dumped.into()
}

fn undump(dumped: Bytes) -> Result<Value, DecodeError> {
    let mut reader = Reader::new(dumped);
    let (kind, expiry, margin_ms) = (reader.u8()?, reader.varint()?, reader.u32()?);
    Ok(Value {
        kind,
        bytes: reader.rest(),
        expiry: (expiry != 0).then_some(Wall(expiry)),
        margin_ms,
    })
}

/// For the fuzz target: whether a stored value decodes. If so, it must encode to the same bytes.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_stored(kind: u8, bytes: Bytes) -> bool {
    let value = Some(Value { kind, bytes, expiry: None, margin_ms: 0 });
    let mut entry = Entry::new(value.clone(), Time { earliest: Wall(0), latest: Wall(0) }, 0);
    let is_valid = entry.decode().is_ok();
    assert_eq!(entry.stored(), value);
    is_valid
}

#[cfg(test)]
#[path = "program_tests.rs"]
mod tests;
