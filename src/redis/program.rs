//! The format of what the port sends to a proposer, and of what the interpreter returns.
//!
//! ```text
//!   code     value limit ‖ script time ‖ block...
//!   block    0 ‖ protocol ‖ first watched version + 1, or 0 ‖ count ‖ (count ‖ argument...)...
//!            1 (watch)   2 (dump)   3 ‖ dumped value (restore)
//!            4 ‖ count ‖ channel prefix... ‖ the fields of 0
//!            5 ‖ position ‖ count ‖ message... ‖ a block whose messages keep the order of commits
//!            6 ‖ feature level ‖ the first block
//!            7 ‖ a block whose scripts must not publish
//!            8 ‖ count ‖ further watched version... ‖ a block of commands
//!   output   for each block that ran: 0 (a watched key has changed)   1 ‖ error   count + 2 ‖ reply...
//!   message  index of the command, plus 2^32 if sharded ‖ channel ‖ payload
//! ```
//!
//! Numbers are varints, and byte strings start with their length. A *block* is one command or one
//! transaction. The messages of its scripts follow its replies, and count as such.
//!
//! A *message* is a pub/sub message. A *position* numbers the ordered messages of a connection, so that one that has
//! been overtaken can be found. The tags 5 to 8 are prefixes: each adds something to the block that follows it.

use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use coterie_base::Wall;
use coterie_protocol::broadcast::publish::{Content, Position};
use coterie_protocol::codec::{DecodeError, Reader, Write as _};
use coterie_protocol::model::register::Value;

use super::reply::{Error, Protocol};
use super::{error_wire, parser};

/// What a request, or the replies of a block, may hold besides one value.
const SLACK_BYTES: usize = 8 << 20;
/// No block has this many commands, so a message's index has room for the flag.
const SHARDED: u64 = 1 << 32;
/// The feature level that every program states: that of the newest Redis command. This decoder ignores it, but it is
/// part of the released format, in which older proposers allow commands by that number.
const STATED_LEVEL: u16 = 7;

const COMMANDS: u8 = 0;
const WATCH: u8 = 1;
const DUMP: u8 = 2;
const RESTORE: u8 = 3;
const COMMANDS_WITH_CHANNELS: u8 = 4;
const ORDERED: u8 = 5;
const LEVEL: u8 = 6;
const FORBIDDEN: u8 = 7;
const FURTHER_WATCHED: u8 = 8;

/// The settings of the client's node that apply on the proposer.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub value_bytes: usize,
    pub script_time: Duration,
}

/// Only `Commands` can be part of a program on several keys.
#[derive(Clone, Debug)]
pub enum Block {
    Commands {
        protocol: Protocol,
        /// They run only if the program's first keys, or their tombstones, still have these versions.
        watched: Vec<u64>,
        commands: Vec<Vec<Bytes>>,
        /// The prefixes of the channels that scripts may publish to. `None` without a script.
        channels: Option<Vec<Bytes>>,
    },
    /// Gives the key a version, also if it has never existed. It must be the only block.
    Watch,
    /// Replies with the key's type, expiry and value, or not at all if it is absent. `Restore` stores such a reply. The
    /// port uses both to rename a key across slots.
    Dump,
    Restore(Bytes),
}

/// What happens to the pub/sub messages of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Messages {
    /// The port publishes them once it has the output.
    Deferred,
    /// The core keeps them in the order of commits, together with these.
    Ordered(Publishes),
    /// If a script publishes, the block fails with `ErrorKind::NeedsOrder`, and no later block runs.
    Forbidden,
}

/// The encoded replies of a block. `None` if a watched key has changed.
pub type Replies = Option<Vec<Bytes>>;

/// The PUBLISH commands of a transaction, and how many commands of its block precede each.
pub type Publishes = Vec<(usize, Content)>;

/// Reads a program's code, one block at a time.
pub(super) struct Decoder {
    reader: Reader,
    pub(super) limits: Limits,
    /// The position of the latest block with ordered messages.
    pub(super) sent: Position,
}

impl Block {
    /// The number of replies that precede its messages.
    pub fn commands(&self) -> usize {
        if let Self::Commands { commands, .. } = self { commands.len() } else { 1 }
    }
}

impl Limits {
    /// The most that a request, or the replies to one command or transaction, may hold.
    pub fn message_bytes(self) -> usize {
        self.value_bytes + SLACK_BYTES
    }
}

impl Decoder {
    pub(super) fn new(code: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(code);
        let value_bytes =
            usize::try_from(reader.varint()?).map_err(|_| DecodeError::Malformed("limit"))?;
        let limits = Limits { value_bytes, script_time: Duration::from_micros(reader.varint()?) };
        Ok(Self { reader, limits, sent: Position::default() })
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.reader.is_at_end()
    }

    pub(super) fn next_block(&mut self) -> Result<(Block, Messages), DecodeError> {
        let code = &mut self.reader;
        let mut messages = Messages::Deferred;
        let mut watched = Vec::new();
        let block = loop {
            match code.u8()? {
                LEVEL => _ = code.u16()?,
                ORDERED => {
                    self.sent = Position { sequence: code.u64()?, number: code.varint()? };
                    messages = Messages::Ordered(decode_messages(&decode_list(code)?).collect());
                }
                FORBIDDEN => messages = Messages::Forbidden,
                FURTHER_WATCHED => {
                    watched =
                        (0..code.count(1)?).map(|_| code.varint()).collect::<Result<_, _>>()?;
                }
                COMMANDS => break decode_commands(code, watched, None)?,
                COMMANDS_WITH_CHANNELS => {
                    let channels = decode_list(code)?;
                    break decode_commands(code, watched, Some(channels))?;
                }
                WATCH => break Block::Watch,
                DUMP => break Block::Dump,
                RESTORE => break Block::Restore(code.bytes()?),
                _ => return Err(DecodeError::Malformed("block")),
            }
        };
        Ok((block, messages))
    }
}

/// `sent` is the position of the ordered messages among all of their connection.
pub fn encode<'a>(
    limits: Limits,
    sent: Position,
    blocks: impl Iterator<Item = (&'a Block, Messages)>,
) -> Bytes {
    let mut code = Vec::new();
    code.varint(limits.value_bytes as u64);
    code.varint(u64::try_from(limits.script_time.as_micros()).unwrap_or(u64::MAX));
    code.put_u8(LEVEL);
    code.put_u16_le(STATED_LEVEL);
    for (block, messages) in blocks {
        match messages {
            Messages::Deferred => {}
            Messages::Ordered(publishes) => {
                code.put_u8(ORDERED);
                code.put_u64_le(sent.sequence);
                code.varint(sent.number);
                code.varint(publishes.len() as u64);
                publishes
                    .iter()
                    .for_each(|(at, content)| code.bytes(&encode_message(*at, content)));
            }
            Messages::Forbidden => code.put_u8(FORBIDDEN),
        }
        encode_block(block, &mut code);
    }
    code.into()
}

/// For blocks whose messages are deferred.
pub fn encode_plain(limits: Limits, blocks: &[Block]) -> Bytes {
    encode(limits, Position::default(), blocks.iter().map(|it| (it, Messages::Deferred)))
}

/// Appends the result of a block to the output of a program.
pub fn encode_result(result: &Result<Replies, Error>, output: &mut Vec<u8>) {
    match result {
        Ok(None) => output.varint(0),
        Err(error) => {
            output.varint(1);
            output.bytes(&error_wire::encode(error));
        }
        Ok(Some(replies)) => {
            output.varint(replies.len() as u64 + 2);
            replies.iter().for_each(|reply| output.bytes(reply));
        }
    }
}

/// The result of each block that ran. A block that has failed is refused, and has changed nothing.
pub fn decode_output(output: Bytes) -> Option<Vec<Result<Replies, Error>>> {
    let mut reader = Reader::new(output);
    let mut all = Vec::new();
    while all.is_empty() || !reader.is_at_end() {
        all.push(match reader.varint().ok()? {
            0 => Ok(None),
            1 => Err(error_wire::decode(reader.bytes().ok()?).ok()?),
            count => Ok(Some((2..count).map(|_| reader.bytes().ok()).collect::<Option<_>>()?)),
        });
    }
    Some(all)
}

/// What the scripts of a block have published, with the index of each one's command.
pub fn messages<'a>(
    block: &Block,
    replies: &'a [Bytes],
) -> impl Iterator<Item = (usize, Content)> + use<'a> {
    decode_messages(replies.get(block.commands()..).unwrap_or_default())
}

pub(super) fn encode_message(command: usize, content: &Content) -> Bytes {
    let mut encoded = Vec::new();
    encoded.varint(command as u64 + if content.is_sharded { SHARDED } else { 0 });
    encoded.bytes(&content.channel);
    encoded.put_slice(&content.payload);
    encoded.into()
}

pub(super) fn decode_messages(encoded: &[Bytes]) -> impl Iterator<Item = (usize, Content)> {
    encoded.iter().filter_map(|encoded| {
        let mut reader = Reader::new(encoded.clone());
        let index = reader.varint().ok()?;
        let channel = reader.bytes().ok()?;
        let content = Content { channel, payload: reader.rest(), is_sharded: index >= SHARDED };
        Some((usize::try_from(index % SHARDED).ok()?, content))
    })
}

pub(super) fn dump(Value { kind, bytes, expiry, margin_ms }: Value) -> Bytes {
    let mut dumped = vec![kind];
    dumped.varint(expiry.map_or(0, |expiry| expiry.0));
    dumped.put_u32_le(margin_ms);
    dumped.put_slice(&bytes);
    dumped.into()
}

pub fn undump(dumped: Bytes) -> Result<Value, DecodeError> {
    let mut reader = Reader::new(dumped);
    let kind = reader.u8()?;
    let expiry = Some(Wall(reader.varint()?)).filter(|expiry| expiry.0 != 0);
    let margin_ms = reader.u32()?;
    Ok(Value { kind, bytes: reader.rest(), expiry, margin_ms })
}

fn encode_block(block: &Block, code: &mut Vec<u8>) {
    match block {
        Block::Commands { protocol, watched, commands, channels } => {
            // Growing by doubling would copy large arguments several times.
            code.reserve(commands.iter().map(|args| parser::size(args)).sum());
            if let [_, further @ ..] = &watched[..]
                && !further.is_empty()
            {
                code.put_u8(FURTHER_WATCHED);
                code.varint(further.len() as u64);
                further.iter().for_each(|version| code.varint(*version));
            }
            code.put_u8(if channels.is_some() { COMMANDS_WITH_CHANNELS } else { COMMANDS });
            if let Some(prefixes) = channels {
                encode_list(prefixes, code);
            }
            code.put_u8(*protocol as u8);
            code.varint(watched.first().map_or(0, |version| version + 1));
            code.varint(commands.len() as u64);
            commands.iter().for_each(|args| encode_list(args, code));
        }
        Block::Watch => code.put_u8(WATCH),
        Block::Dump => code.put_u8(DUMP),
        Block::Restore(dumped) => {
            code.put_u8(RESTORE);
            code.bytes(dumped);
        }
    }
}

/// `watched` has all versions but the first.
fn decode_commands(
    code: &mut Reader,
    mut watched: Vec<u64>,
    channels: Option<Vec<Bytes>>,
) -> Result<Block, DecodeError> {
    let protocol = if code.u8()? == 3 { Protocol::Resp3 } else { Protocol::Resp2 };
    if let Some(first) = code.varint()?.checked_sub(1) {
        watched.insert(0, first);
    }
    let commands = (0..code.count(1)?).map(|_| decode_list(code)).collect::<Result<_, _>>()?;
    Ok(Block::Commands { protocol, watched, commands, channels })
}

fn encode_list(list: &[Bytes], code: &mut Vec<u8>) {
    code.varint(list.len() as u64);
    list.iter().for_each(|bytes| code.bytes(bytes));
}

fn decode_list(code: &mut Reader) -> Result<Vec<Bytes>, DecodeError> {
    (0..code.count(1)?).map(|_| code.bytes()).collect()
}

#[cfg(test)]
#[path = "program_tests.rs"]
mod tests;
