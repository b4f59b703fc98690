//! The arguments of [`Verb::Publish`](super::frame::Verb), and the check of the order of messages.
//!
//! Channels and payloads alternate. A last, odd argument has the positions of each message, and older
//! builds ignore it. If a message is sharded, that argument ends with one flag byte for each message.
//!
//! A message has two *positions*: in the sequence that its connection has sent, and in the versions of the register
//! whose commit published it. They let a receiver find a message that a later one has overtaken.

use bytes::{BufMut as _, Bytes};
use coterie_base::Key;

use super::frame::Counts;

/// A call takes no further message once it has this many bytes.
const CALL_BYTES: usize = 64 << 10;
/// The two positions of a message.
const POSITIONS_BYTES: usize = 32;
/// The sequences whose last position a node remembers. One is forgotten when another takes its slot.
const SEQUENCES: u16 = 16_384;

/// What a client or a script publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    pub channel: Bytes,
    pub payload: Bytes,
    /// Sharded channels have their own names and subscribers.
    pub is_sharded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub content: Content,
    /// Among the messages of its connection.
    pub sent: Position,
    /// Among those of its register.
    pub committed: Position,
}

/// Where a message stands in a sequence. Several may share a number, and zero means that it has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub sequence: u64,
    pub number: u64,
}

/// Finds messages that a later one has overtaken. That takes a failover, or a node that stalls.
#[derive(Default)]
pub struct LastPositions(Vec<Position>);

impl Position {
    pub fn of_commit(key: &Key, version: u64) -> Self {
        Self { sequence: key.hash(), number: version }
    }
}

impl LastPositions {
    /// Notes a message's position, and returns whether a later one came before.
    pub fn is_overtaken(&mut self, position: Position) -> bool {
        if position.number == 0 {
            return false;
        }
        self.0.resize(SEQUENCES.into(), Position::default());
        let slot = usize::try_from(position.sequence % u64::from(SEQUENCES)).unwrap_or(0);
        let last = &mut self.0[slot];
        let is_overtaken = last.sequence == position.sequence && last.number > position.number;
        if !is_overtaken {
            *last = position;
        }
        is_overtaken
    }
}

/// Splits messages into calls, and returns the number of messages and the arguments of each.
pub fn calls(mut messages: &[Message]) -> impl Iterator<Item = (usize, Vec<Bytes>)> {
    std::iter::from_fn(move || {
        let mut args = Vec::new();
        let mut positions = Vec::new();
        let mut flags = Vec::new();
        let mut bytes = 0;
        while bytes < CALL_BYTES
            && let Some(Message { content, sent, committed }) = messages.split_off_first()
        {
            let Content { channel, payload, is_sharded } = content;
            flags.push(u8::from(*is_sharded));
            bytes += channel.len() + payload.len();
            args.extend([channel.clone(), payload.clone()]);
            for Position { sequence, number } in [sent, committed] {
                positions.put_u64_le(*sequence);
                positions.put_u64_le(*number);
            }
        }
        if flags.contains(&1) {
            positions.extend(flags);
        }
        let count = args.len() / 2;
        (count > 0).then(|| {
            args.push(positions.into());
            (count, args)
        })
    })
}

/// The messages of a call.
pub fn messages(args: &[Bytes]) -> impl Iterator<Item = Message> {
    let (pairs, rest) = args.as_chunks::<2>();
    let trailer = rest.first().and_then(|it| it.split_at_checked(pairs.len() * POSITIONS_BYTES));
    let (positions, flags) = trailer.unwrap_or_default();
    let mut numbers = positions.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it));
    pairs.iter().enumerate().map(move |(at, [channel, payload])| {
        let mut next = || numbers.next().unwrap_or(0);
        let [sent, committed] =
            std::array::from_fn(|_| Position { sequence: next(), number: next() });
        let is_sharded = flags.get(at) == Some(&1);
        let content = Content { channel: channel.clone(), payload: payload.clone(), is_sharded };
        Message { content, sent, committed }
    })
}

/// Whether half of the members have answered. `answers` must include this node's own. A node takes seconds to notice
/// that it is cut off, and must not confirm messages meanwhile. If it then died, no subscriber would learn that they
/// were lost.
pub fn is_confirmed(answers: &[Counts], members: usize) -> bool {
    answers.len() >= members.div_ceil(2)
}

/// The sum of all nodes' counts at this position.
pub fn sum(answers: &[Counts], at: usize) -> usize {
    answers.iter().filter_map(|it| it.get(at)).fold(0, |sum, it| it.1.saturating_add(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_order_and_positions_across_calls() {
        let message = |number: u64| Message {
            content: Content {
                channel: number.to_string().into(),
                payload: vec![0; CALL_BYTES / 2].into(),
                is_sharded: number == 1,
            },
            sent: Position { sequence: 7, number },
            committed: Position { sequence: 8, number: 2 * number },
        };
        let sent: Vec<Message> = (0..5).map(message).collect();
        let (counts, args): (Vec<_>, Vec<_>) = calls(&sent).unzip();
        assert_eq!(counts, [2, 2, 1]);
        assert!(args.iter().flat_map(|it| messages(it)).eq(sent));
        assert_eq!(args[1][4].len(), 2 * POSITIONS_BYTES, "only sharded messages add flags");
        assert_eq!(messages(&args[2][..2]).next().unwrap().sent, Position::default());
    }

    #[test]
    fn only_an_earlier_position_of_the_same_sequence_is_overtaken() {
        let mut last = LastPositions::default();
        let all =
            [(1, 5), (1, 5), (2, 1), (1, 4), (1, 4), (1, 0), (1, 6), (1 + u64::from(SEQUENCES), 1)];
        let found = all.map(|(sequence, number)| last.is_overtaken(Position { sequence, number }));
        assert_eq!(found, [false, false, false, true, true, false, false, false]);
    }
}
