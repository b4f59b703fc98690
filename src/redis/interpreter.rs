//! Runs a [program] on the proposer, on one key or on the keys of a transaction.
//!
//! A program blocks its keys and its output travels in one message, so it stops early if it has used
//! much of either. The port then sends the remaining blocks again.
//!
//! The node first runs a program with little `Effort`. If a script needs more, the program has no result, and the node
//! runs it again from the start with more.

use std::time::Duration;

use bytes::Bytes;
use coterie_protocol::broadcast::publish::Content;
use coterie_protocol::codec::DecodeError;
use coterie_protocol::model::register::{
    Effort, Extras, Interpreter, Output, RegisterKey, RegisterState, Step, Time,
};

use super::commands::{KeyEntry, Keyspace};
use super::program::{self, Block, Decoder, Limits, Messages, Publishes, Replies};
use super::reply::{Error, ErrorKind, Protocol, Reply};
use super::script::{self, Allowance, Permissions};
use super::table::{Command, Run};

/// No further block starts once a program has replied or copied this much.
const WORK_BYTES: usize = 1 << 20;
/// The scripts of one transaction may together run this many times as long as one may.
const SCRIPTS_PER_BLOCK: u32 = 5;

/// Code that does not decode has an empty output, which the port reports as an error.
pub const INTERPRETER: Interpreter = Interpreter {
    on_key: |code, state, time, effort| {
        on_key(code, state, time, effort).unwrap_or(Some(Output::new(Step::Keep, Bytes::new())))
    },
    on_keys: |code, keys, states, time, effort| {
        on_keys(code, keys, states, time, effort)
            .unwrap_or(Some(Output::new(Vec::new(), Bytes::new())))
    },
};

struct Machine<'a> {
    keyspace: Keyspace,
    /// Those of the keys before the program.
    states: &'a [RegisterState],
    limits: Limits,
    /// The CPU time of all scripts of the program so far.
    script_time_used: Duration,
    /// `None` once a script has needed more. The program then has no result.
    effort: Option<Effort>,
    /// The bytes of all replies so far, also of those that were too large, and of all copies for undoing.
    work: usize,
}

fn on_key(
    code: &Bytes,
    state: &RegisterState,
    time: Time,
    effort: Effort,
) -> Result<Option<Output>, DecodeError> {
    let code = Decoder::new(code.clone())?;
    let keyspace =
        Keyspace::of_one(KeyEntry::new(state.value.clone(), time, code.limits.value_bytes));
    let machine = Machine::new(keyspace, std::slice::from_ref(state), code.limits, effort);
    machine.run(code, |keyspace| {
        keyspace.into_entries().next().map_or(Step::Keep, KeyEntry::into_step)
    })
}

fn on_keys(
    code: &Bytes,
    keys: &[RegisterKey],
    states: &[RegisterState],
    time: Time,
    effort: Effort,
) -> Result<Option<Output<Vec<Step>>>, DecodeError> {
    let code = Decoder::new(code.clone())?;
    // Commands name their keys without the database.
    if keys.windows(2).any(|pair| pair[0].database() != pair[1].database()) {
        return Err(DecodeError::Malformed("databases"));
    }
    let entry =
        |state: &RegisterState| KeyEntry::new(state.value.clone(), time, code.limits.value_bytes);
    let named = keys.iter().map(RegisterKey::name).zip(states.iter().map(entry));
    let keyspace = Keyspace::of_named(named).ok_or(DecodeError::Malformed("keys"))?;
    let machine = Machine::new(keyspace, states, code.limits, effort);
    machine.run(code, |keyspace| keyspace.into_entries().map(KeyEntry::into_step).collect())
}

impl<'a> Machine<'a> {
    fn new(
        keyspace: Keyspace,
        states: &'a [RegisterState],
        limits: Limits,
        effort: Effort,
    ) -> Self {
        let script_time_used = Duration::ZERO;
        Self { keyspace, states, limits, script_time_used, effort: Some(effort), work: 0 }
    }

    /// `None` if a script needs more effort.
    fn run<S>(
        mut self,
        mut code: Decoder,
        into_step: impl FnOnce(Keyspace) -> S,
    ) -> Result<Option<Output<S>>, DecodeError> {
        let mut output = Vec::new();
        let mut extras = Extras::default();
        while !code.is_at_end() && self.may_continue() {
            let (block, messages) = code.next_block()?;
            let commands = block.commands();
            let result = self.run_block(block, matches!(messages, Messages::Forbidden));
            program::encode_result(&result, &mut output);
            // After `NeedsOrder`, the port sends the block again. Later blocks must not run before it, so the program
            // ends.
            match (result, messages) {
                (Ok(Some(replies)), Messages::Ordered(publishes)) => {
                    let of_scripts = replies.get(commands..).unwrap_or_default();
                    extras.messages.extend(in_command_order(publishes, of_scripts));
                }
                (Err(error), _) if error.kind == ErrorKind::NeedsOrder => break,
                _ => {}
            }
        }
        extras.sent = code.sent;
        extras.is_partial = !code.is_at_end();
        let extras = (extras.is_partial || !extras.messages.is_empty()).then(|| Box::new(extras));
        Ok(self.effort.map(|_| Output {
            step: into_step(self.keyspace),
            bytes: output.into(),
            extras,
        }))
    }

    fn may_continue(&self) -> bool {
        self.effort.is_some()
            && self.work < WORK_BYTES
            && self.script_time_used <= self.limits.script_time
    }

    /// `Ok(None)` if a watched key has changed. With `needs_order`, a script that publishes fails with `NeedsOrder`,
    /// because the port cannot keep this block's messages in the order of commits.
    fn run_block(&mut self, block: Block, needs_order: bool) -> Result<Replies, Error> {
        let mut replies = Vec::new();
        match block {
            Block::Commands { watched, .. } if !self.has_versions(&watched) => return Ok(None),
            Block::Commands { protocol, commands, channels, .. } => {
                let channels = channels.unwrap_or_default();
                let permissions = Permissions { channels, needs_order };
                replies = self.run_all(commands, protocol, &permissions)?;
            }
            _ if self.states.len() > 1 => return Err(Error::refusal("this block takes one key")),
            // Without a tombstone, a key that is created and deleted again could look unchanged.
            // Version 0 means that the key has no record, so this stores a tombstone to give it a version.
            Block::Watch if self.states[0].changed.0 == 0 => self.keyspace.first().replace(None),
            Block::Watch => {}
            Block::Dump => replies.extend(self.keyspace.first().stored().map(program::dump)),
            Block::Restore(dumped) => {
                let value = program::undump(dumped).map_err(|why| why.to_string())?;
                self.keyspace.first().replace(Some(value));
            }
        }
        Ok(Some(replies))
    }

    /// Whether the first keys had these versions, and no earlier block has changed them.
    fn has_versions(&self, watched: &[u64]) -> bool {
        let mut keys = self.states.iter().zip(self.keyspace.entries());
        watched.iter().all(|version| {
            keys.next()
                .is_some_and(|(state, entry)| state.changed.0 == *version && !entry.is_changed())
        })
    }

    /// Runs a command or a transaction whole, or else undoes it.
    fn run_all(
        &mut self,
        commands: Vec<Vec<Bytes>>,
        protocol: Protocol,
        permissions: &Permissions,
    ) -> Result<Vec<Bytes>, Error> {
        // The copy for undoing would make a write copy its whole collection. A single write needs none: if it is
        // refused it has changed nothing, and its reply is exempt from the limits below, since it returns no more than
        // its keys held.
        let is_one_write =
            matches!(&commands[..], [args] if Command::of(args).is_ok_and(Command::writes));
        let before = (!is_one_write).then(|| self.keyspace.clone());
        if commands.len() > 1 {
            self.work += self.keyspace.size();
        }
        let bytes_max = self.limits.message_bytes();
        let bytes_end = self.work + bytes_max;
        let time_max = self.limits.script_time * SCRIPTS_PER_BLOCK;
        let mut replies = Vec::with_capacity(commands.len());
        let mut messages = Vec::new();
        let mut commands = commands.into_iter();
        let refusal = loop {
            let Some(args) = commands.next() else {
                replies.append(&mut messages);
                return Ok(replies);
            };
            let (reply, published) = match self.run_command(args, permissions) {
                Ok(result) => result,
                Err(error) if error.is_refusal() => break error,
                Err(error) => (Reply::Error(error), Vec::new()),
            };
            for content in published {
                let encoded = program::encode_message(replies.len(), &content);
                self.work += size_of::<Bytes>() + encoded.len();
                messages.push(encoded);
            }
            self.work += reply.size();
            if !is_one_write && self.script_time_used > time_max {
                break Error::stopped(time_max);
            } else if !is_one_write && self.work > bytes_end {
                break Error::refusal(format!("the reply would exceed {bytes_max} bytes"));
            }
            replies.push(reply.encoded(protocol));
        };
        if let Some(before) = before {
            self.keyspace = before;
        }
        let refusal = refusal.unchanged();
        self.work += refusal.size();
        Err(refusal)
    }

    fn run_command(
        &mut self,
        args: Vec<Bytes>,
        permissions: &Permissions,
    ) -> Result<(Reply, Vec<Content>), Error> {
        let command = Command::of(&args)?;
        if matches!(command.run, Run::Script) {
            return self.run_script(args, command.writes(), permissions);
        }
        Ok((command.run_on(&mut self.keyspace, &args)?, Vec::new()))
    }

    fn run_script(
        &mut self,
        args: Vec<Bytes>,
        may_write: bool,
        permissions: &Permissions,
    ) -> Result<(Reply, Vec<Content>), Error> {
        let script_time = self.limits.script_time;
        let (time, memory_bytes) = match self.effort {
            Some(Effort::Full { script_bytes }) => (script_time, script_bytes),
            Some(Effort::Quick) => (Effort::SLICE.min(script_time), Effort::QUICK_BYTES),
            // An inline run holds the worker's lock, and must not start a script. Clearing `effort` discards the
            // program's result, so this reply is never sent.
            Some(Effort::Inline) | None => {
                self.effort = None;
                return Ok((Reply::Null, Vec::new()));
            }
        };
        let allowance = Allowance {
            may_write,
            time,
            memory_bytes,
            room: self.limits.message_bytes(),
            payload_bytes: self.limits.value_bytes,
            permissions: permissions.clone(),
        };
        let (outcome, took) = script::run(&mut self.keyspace, args, allowance);
        self.script_time_used = self.script_time_used.saturating_add(took);
        // A script that has hit the reduced limits of `Effort::Quick` runs again with full effort. The exception is one
        // whose thread was abandoned, which `Duration::MAX` indicates.
        if took != Duration::MAX && outcome.as_ref().is_err_and(|it| it.kind == ErrorKind::Stopped)
        {
            self.effort.take_if(|effort| *effort == Effort::Quick);
        }
        outcome
    }
}

/// The PUBLISH commands of a block, merged with the encoded messages of its scripts.
fn in_command_order(mut all: Publishes, of_scripts: &[Bytes]) -> impl Iterator<Item = Content> {
    all.extend(program::decode_messages(of_scripts));
    all.sort_by_key(|(command, _)| *command);
    all.into_iter().map(|(_, content)| content)
}

/// For the fuzz target: whether a stored value decodes. If so, it must encode to the same bytes.
pub fn check_stored(kind: u8, bytes: Bytes) -> bool {
    use coterie_base::Wall;
    use coterie_protocol::model::register::{Kind, Value};

    let is_canonical = Kind::from_number(kind).is_none_or(|it| it.decode(bytes.clone()).is_ok());
    let value = Some(Value { kind, bytes, expiry: None, margin_ms: 0 });
    let mut entry = KeyEntry::new(value.clone(), Time { earliest: Wall(0), latest: Wall(0) }, 0);
    let is_valid = entry.decode().is_ok() && is_canonical;
    assert_eq!(entry.stored(), value);
    is_valid
}

#[cfg(test)]
#[path = "interpreter_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "transaction_tests.rs"]
mod transaction_tests;
