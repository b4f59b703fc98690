//! What the port sends to a key's proposer, and the interpreter that runs it there.
//!
//! ```text
//!   code     value limit ‖ script time ‖ block...
//!   block    0 ‖ protocol ‖ watched version + 1, or 0 ‖ count ‖ (count ‖ argument...)...
//!            1 (watch)   2 (dump)   3 ‖ dumped value (restore)
//!            4 ‖ count ‖ channel prefix... ‖ the fields of 0
//!            5 ‖ position ‖ count ‖ message... ‖ a block whose messages keep the order of commits
//!   output   for each block that ran: 0 (watched key has changed)   1 ‖ error   count + 2 ‖ reply...
//!   message  index of the command ‖ channel ‖ payload; these follow the replies, and count as such
//! ```
//!
//! Numbers are varints, and byte strings start with their length. A *block* is one command or one
//! transaction. A program blocks its key and its output travels in one message, so it stops early
//! if it has used much of either. The port then sends the remaining blocks again.

use std::time::Duration;

use bytes::{BufMut as _, Bytes};

use super::commands::Entry;
use super::error_wire;
use super::reply::{Error, ErrorKind, Protocol, Reply};
use super::script::{self, Allowance, Message};
use super::table::{Command, Run};
use crate::protocol::broadcast::publish::Position;
use crate::protocol::codec::{DecodeError, Reader, Write as _};
use crate::protocol::register::{Effort, Extras, Interpreter, Output, State, Step, Time, Value};
use crate::types::Wall;

/// No further block starts once a program has replied or copied this much.
const WORK_BYTES: usize = 1 << 20;
/// What a request, or the replies of a block, may hold besides one value.
const SLACK_BYTES: usize = 8 << 20;
/// The scripts of one transaction may together run this many times as long as one may.
const SCRIPTS_PER_BLOCK: u32 = 5;
const ORDERED: u8 = 5;

pub(crate) const INTERPRETER: Interpreter = Interpreter(|code, state, time, effort| {
    // The port reports an empty output as an error.
    interpret(code.clone(), state, time, effort)
        .unwrap_or(Some(Output::new(Step::Keep, Bytes::new())))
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
        /// The prefixes of the channels that scripts may publish to. `None` below feature level 4,
        /// whose commands they then cannot call.
        channels: Option<Vec<Bytes>>,
    },
    /// Gives the key a version, also if it has never existed. It must be the only block.
    Watch,
    /// Replies with the key's type, expiry and value, or not at all if it is absent.
    Dump,
    Restore(Bytes),
}

/// The encoded replies of a block. `None` if its watched key has changed.
pub(super) type Replies = Option<Vec<Bytes>>;

/// The PUBLISH commands of a transaction: how many commands of its block precede each, its channel and
/// its payload.
pub(super) type Publishes = Vec<(usize, Bytes, Bytes)>;

/// The position and the encoded [`Publishes`] of a block whose messages keep the order of commits.
type Order = (Position, Vec<Bytes>);

struct Machine {
    entry: Entry,
    limits: Limits,
    script_time_used: Duration,
    /// `None` once a script has needed more. The program then has no result.
    effort: Option<Effort>,
    /// The bytes of all replies so far, also of those that were too large, and of all copies for undoing.
    work: usize,
}

impl Block {
    fn commands(&self) -> usize {
        if let Self::Commands { commands, .. } = self { commands.len() } else { 1 }
    }
}

impl Limits {
    /// The most that a request, or the replies to one command or transaction, may hold.
    pub(super) fn message_bytes(self) -> usize {
        self.value_bytes + SLACK_BYTES
    }
}

pub(super) fn encode<'a>(limits: Limits, blocks: impl IntoIterator<Item = &'a Block>) -> Bytes {
    encode_ordered(limits, Position::default(), blocks.into_iter().map(|block| (block, None)))
}

/// The core keeps the messages of a block in the order of commits if it comes with [`Publishes`]. That
/// needs feature level 5. `sent` is their position among the messages of their connection.
pub(super) fn encode_ordered<'a>(
    limits: Limits,
    sent: Position,
    blocks: impl Iterator<Item = (&'a Block, Option<Publishes>)>,
) -> Bytes {
    let mut code = Vec::new();
    code.varint(limits.value_bytes as u64);
    code.varint(u64::try_from(limits.script_time.as_micros()).unwrap_or(u64::MAX));
    for (block, publishes) in blocks {
        if let Some(publishes) = publishes {
            code.put_u8(ORDERED);
            code.put_u64_le(sent.sequence);
            code.varint(sent.number);
            let encoded = publishes
                .into_iter()
                .map(|(at, channel, payload)| encode_message(at, (channel, payload)));
            encode_list(&encoded.collect::<Vec<_>>(), &mut code);
        }
        match block {
            Block::Commands { protocol, watched, commands, channels } => {
                code.put_u8(if channels.is_some() { 4 } else { 0 });
                if let Some(prefixes) = channels {
                    encode_list(prefixes, &mut code);
                }
                code.put_u8(*protocol as u8);
                code.varint(watched.map_or(0, |version| version + 1));
                code.varint(commands.len() as u64);
                commands.iter().for_each(|args| encode_list(args, &mut code));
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

/// The name of a program's first command, as the command table spells it.
pub(crate) fn first_command(code: &Bytes) -> Option<&'static str> {
    let mut code = Reader::new(code.clone());
    decode_limits(&mut code).ok()?;
    let (_, Block::Commands { commands, .. }) = decode_block(&mut code).ok()? else { return None };
    Some(Command::named(commands.first()?.first()?)?.name)
}

fn encode_list(list: &[Bytes], code: &mut Vec<u8>) {
    code.varint(list.len() as u64);
    list.iter().for_each(|bytes| code.bytes(bytes));
}

fn decode_list(code: &mut Reader) -> Result<Vec<Bytes>, DecodeError> {
    (0..code.count(1)?).map(|_| code.bytes()).collect()
}

fn encode_message(command: usize, (channel, payload): Message) -> Bytes {
    let mut encoded = Vec::new();
    encoded.varint(command as u64);
    encoded.bytes(&channel);
    encoded.put_slice(&payload);
    encoded.into()
}

/// What the scripts of a block have published: the index of the command, the channel and the payload.
pub(super) fn messages<'a>(
    block: &Block,
    replies: &'a [Bytes],
) -> impl Iterator<Item = (usize, Bytes, Bytes)> + use<'a> {
    decode_messages(replies.get(block.commands()..).unwrap_or_default())
}

fn decode_messages(encoded: &[Bytes]) -> impl Iterator<Item = (usize, Bytes, Bytes)> {
    encoded.iter().filter_map(|encoded| {
        let mut reader = Reader::new(encoded.clone());
        Some((usize::try_from(reader.varint().ok()?).ok()?, reader.bytes().ok()?, reader.rest()))
    })
}

/// The result of each block that ran. A block that has failed is refused, and has changed nothing.
pub(super) fn decode_output(output: Bytes) -> Option<Vec<Result<Replies, Error>>> {
    let (mut reader, mut all) = (Reader::new(output), Vec::new());
    while all.is_empty() || !reader.is_at_end() {
        all.push(match reader.varint().ok()? {
            0 => Ok(None),
            1 => Err(error_wire::decode(&reader.text().ok()?)?),
            count => Ok(Some((2..count).map(|_| reader.bytes().ok()).collect::<Option<_>>()?)),
        });
    }
    Some(all)
}

/// Whether a script in the block with this result has run out of time.
pub(super) fn has_timed_out(result: &Result<Replies, Error>) -> bool {
    match result {
        Ok(replies) => replies.iter().flatten().any(|reply| error_wire::is_stopped(reply)),
        Err(error) => error.kind == ErrorKind::Stopped,
    }
}

fn interpret(
    code: Bytes,
    state: &State,
    time: Time,
    effort: Effort,
) -> Result<Option<Output>, DecodeError> {
    let mut code = Reader::new(code);
    let limits = decode_limits(&mut code)?;
    let entry = Entry::new(state.value.clone(), time, limits.value_bytes);
    let mut machine =
        Machine { entry, limits, script_time_used: Duration::ZERO, effort: Some(effort), work: 0 };
    let (mut output, mut extras) = (Vec::new(), Extras::default());
    while !code.is_at_end()
        && machine.effort.is_some()
        && machine.work < WORK_BYTES
        && machine.script_time_used <= limits.script_time
    {
        let (order, block) = decode_block(&mut code)?;
        let (sent, publishes) = order.unzip();
        extras.sent = sent.unwrap_or(extras.sent);
        let commands = block.commands();
        match machine.run(block, state.changed.0) {
            Ok(None) => output.varint(0),
            Err(error) => {
                output.varint(1);
                output.bytes(error_wire::encode(&error).as_bytes());
            }
            Ok(Some(replies)) => {
                output.varint(replies.len() as u64 + 2);
                replies.iter().for_each(|reply| output.bytes(reply));
                if let (Some(publishes), Some(of_scripts)) = (publishes, replies.get(commands..)) {
                    let mut own: Vec<_> =
                        decode_messages(&publishes).chain(decode_messages(of_scripts)).collect();
                    own.sort_by_key(|it| it.0);
                    extras
                        .messages
                        .extend(own.into_iter().map(|(_, channel, payload)| (channel, payload)));
                }
            }
        }
    }
    extras.is_partial = !code.is_at_end();
    let extras = (extras.is_partial || !extras.messages.is_empty()).then(|| Box::new(extras));
    Ok(machine.effort.map(|_| Output {
        step: machine.entry.into_step(),
        bytes: output.into(),
        extras,
    }))
}

fn decode_limits(code: &mut Reader) -> Result<Limits, DecodeError> {
    let value_bytes =
        usize::try_from(code.varint()?).map_err(|_| DecodeError::Malformed("limit"))?;
    Ok(Limits { value_bytes, script_time: Duration::from_micros(code.varint()?) })
}

fn decode_block(code: &mut Reader) -> Result<(Option<Order>, Block), DecodeError> {
    let (order, tag) = match code.u8()? {
        ORDERED => {
            let sent = Position { sequence: code.u64()?, number: code.varint()? };
            (Some((sent, decode_list(code)?)), code.u8()?)
        }
        tag => (None, tag),
    };
    let block = match tag {
        0 | 4 => {
            let channels = (tag == 4).then(|| decode_list(code)).transpose()?;
            let protocol = if code.u8()? == 3 { Protocol::Resp3 } else { Protocol::Resp2 };
            let (watched, count) = (code.varint()?.checked_sub(1), code.count(1)?);
            let commands = (0..count).map(|_| decode_list(code)).collect::<Result<_, _>>()?;
            Block::Commands { protocol, watched, commands, channels }
        }
        1 => Block::Watch,
        2 => Block::Dump,
        3 => Block::Restore(code.bytes()?),
        _ => return Err(DecodeError::Malformed("block")),
    };
    Ok((order, block))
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
            Block::Commands { protocol, commands, channels, .. } => {
                replies = self.run_all(commands, protocol, channels.as_deref())?;
            }
            // Without a tombstone, a key that is created and deleted again could look unchanged.
            Block::Watch if version == 0 => self.entry.replace(None),
            Block::Watch => {}
            Block::Dump => replies.extend(self.entry.stored().map(dump)),
            Block::Restore(dumped) => {
                self.entry.replace(Some(undump(dumped).map_err(|why| why.to_string())?));
            }
        }
        Ok(Some(replies))
    }

    /// Runs a command or a transaction whole, or else undoes it.
    fn run_all(
        &mut self,
        commands: Vec<Vec<Bytes>>,
        protocol: Protocol,
        channels: Option<&[Bytes]>,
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
        let (mut replies, mut messages) = (Vec::with_capacity(commands.len()), Vec::new());
        let mut commands = commands.into_iter();
        let refusal = loop {
            let Some(args) = commands.next() else {
                replies.append(&mut messages);
                return Ok(replies);
            };
            let (reply, published) = match self.run_command(args, channels) {
                Ok(result) => result,
                Err(error) if error.is_refusal() => break error,
                Err(error) => (Reply::Error(error), Vec::new()),
            };
            for message in published {
                let encoded = encode_message(replies.len(), message);
                self.work += size_of::<Bytes>() + encoded.len();
                messages.push(encoded);
            }
            self.work += reply.size();
            if !is_one_write && self.script_time_used > time_max {
                break error_wire::stopped(time_max);
            } else if !is_one_write && self.work > bytes_end {
                break Error::refusal(format!("the reply would exceed {bytes_max} bytes"));
            }
            replies.push(reply.encoded(protocol));
        };
        if let Some(before) = before {
            self.entry = before;
        }
        let refusal = refusal.unchanged();
        self.work += error_wire::encode(&refusal).len();
        Err(refusal)
    }

    fn run_command(
        &mut self,
        args: Vec<Bytes>,
        channels: Option<&[Bytes]>,
    ) -> Result<(Reply, Vec<Message>), Error> {
        let command = Command::of(&args)?;
        match command.run {
            Run::Pure(run) => Ok((run(&mut self.entry, &args)?, Vec::new())),
            Run::Script => self.run_script(args, command.writes(), channels),
            Run::Connection(_) | Run::Transaction(_) | Run::Exclusive(_) => {
                Err(Error::refusal("this command cannot run on a key"))
            }
        }
    }

    fn run_script(
        &mut self,
        args: Vec<Bytes>,
        may_write: bool,
        channels: Option<&[Bytes]>,
    ) -> Result<(Reply, Vec<Message>), Error> {
        let (limit, room) = (self.limits.script_time, self.limits.message_bytes());
        let time = match self.effort {
            Some(Effort::Full) => limit,
            Some(Effort::Quick) => Effort::SLICE.min(limit),
            Some(Effort::Inline) | None => {
                self.effort = None;
                return Ok((Reply::Null, Vec::new()));
            }
        };
        let (payload_bytes, channels) = (self.limits.value_bytes, channels.map(<[Bytes]>::to_vec));
        let allowance = Allowance { may_write, time, room, payload_bytes, channels };
        let (outcome, took) = script::run(&mut self.entry, args, allowance);
        self.script_time_used = self.script_time_used.saturating_add(took);
        // An abandoned script has used up all time, and must not run again.
        if took != Duration::MAX && outcome.as_ref().is_err_and(|it| it.kind == ErrorKind::Stopped)
        {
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

pub(super) fn undump(dumped: Bytes) -> Result<Value, DecodeError> {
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
    let known = crate::protocol::register::Kind::from_number(kind);
    let is_canonical = known.is_none_or(|kind| kind.decode(bytes.clone()).is_ok());
    let value = Some(Value { kind, bytes, expiry: None, margin_ms: 0 });
    let mut entry = Entry::new(value.clone(), Time { earliest: Wall(0), latest: Wall(0) }, 0);
    let is_valid = entry.decode().is_ok() && is_canonical;
    assert_eq!(entry.stored(), value);
    is_valid
}

#[cfg(test)]
#[path = "program_tests.rs"]
mod tests;
