//! The arguments of [`Verb::Publish`](super::frame::Verb), and the check of the order of messages.
//!
//! Channels and payloads alternate. A last, odd argument has the positions of each message, and older
//! builds ignore it.

use bytes::{BufMut as _, Bytes};

use super::frame::Counts;
use crate::types::Key;

/// A call takes no further message once it has this many bytes.
const CALL_BYTES: usize = 64 << 10;
/// The sequences whose last position a node remembers. One is forgotten when another takes its slot.
const SEQUENCES: u16 = 16_384;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
    /// Among the messages of its connection.
    pub(crate) sent: Position,
    /// Among those of its register.
    pub(crate) committed: Position,
}

/// Where a message stands in a sequence. Several may share a number, and zero means that it has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) sequence: u64,
    pub(crate) number: u64,
}

/// Finds messages that a later one has overtaken. That takes a failover, or a node that stalls.
#[derive(Default)]
pub(crate) struct LastPositions(Vec<Position>);

impl Position {
    pub(crate) fn of_commit(key: &Key, version: u64) -> Self {
        Self { sequence: key.hash(), number: version }
    }
}

impl LastPositions {
    /// Notes a message's position, and returns whether a later one came before.
    pub(crate) fn is_overtaken(&mut self, position: Position) -> bool {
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
pub(crate) fn calls(mut messages: &[Message]) -> impl Iterator<Item = (usize, Vec<Bytes>)> {
    std::iter::from_fn(move || {
        let (mut args, mut positions, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < CALL_BYTES
            && let Some(Message { channel, payload, sent, committed }) = messages.split_off_first()
        {
            bytes += channel.len() + payload.len();
            args.extend([channel.clone(), payload.clone()]);
            for Position { sequence, number } in [sent, committed] {
                positions.put_u64_le(*sequence);
                positions.put_u64_le(*number);
            }
        }
        let count = args.len() / 2;
        (count > 0).then(|| {
            args.push(positions.into());
            (count, args)
        })
    })
}

/// The channel, payload and positions of each message of a call.
pub(crate) fn messages(args: &[Bytes]) -> impl Iterator<Item = (&Bytes, &Bytes, [Position; 2])> {
    let (pairs, rest) = args.as_chunks::<2>();
    let mut numbers = rest.iter().flat_map(|it| it.as_chunks().0).map(|it| u64::from_le_bytes(*it));
    pairs.iter().map(move |[channel, payload]| {
        let mut next = || numbers.next().unwrap_or(0);
        (channel, payload, std::array::from_fn(|_| Position { sequence: next(), number: next() }))
    })
}

/// Whether half of the members have answered. A node takes seconds to notice that it is cut off, and
/// must not confirm messages meanwhile: if it then dies, nobody sees their gap.
pub(crate) fn is_confirmed(answers: &[Counts], members: usize) -> bool {
    answers.len() >= members.div_ceil(2)
}

/// The sum of all nodes' counts at this position.
pub(crate) fn sum(answers: &[Counts], at: usize) -> usize {
    answers.iter().filter_map(|it| it.get(at)).fold(0, |sum, it| it.1.saturating_add(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_order_and_positions_across_calls() {
        let message = |number: u64| Message {
            channel: number.to_string().into(),
            payload: vec![0; CALL_BYTES / 2].into(),
            sent: Position { sequence: 7, number },
            committed: Position { sequence: 8, number: 2 * number },
        };
        let sent: Vec<Message> = (0..5).map(message).collect();
        let (counts, args): (Vec<_>, Vec<_>) = calls(&sent).unzip();
        assert_eq!(counts, [2, 2, 1]);
        let sent = sent.iter().map(|it| (&it.channel, &it.payload, [it.sent, it.committed]));
        assert!(args.iter().flat_map(|it| messages(it)).eq(sent));
        assert_eq!(messages(&args[2][..2]).next().unwrap().2, [Position::default(); 2]);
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
