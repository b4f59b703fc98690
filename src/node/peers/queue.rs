//! The bytes that wait to be written to one stream.
//!
//! Consecutive data messages share a frame, its checksum and the header of
//! their envelope. The reads or writes of a batch then travel together. Nothing waits for that: the
//! writer takes the queue as it is.

use bytes::BytesMut;
use coterie_protocol::wire::{Header, Packet};

use super::frame::{self, MessageTooLarge};

/// A frame of this size takes no more messages. Any one of them keeps all of it in the receiver's
/// memory.
const SHARED_BYTES_MAX: usize = 4 << 10;

/// Encoded frames. The last one may still grow.
#[derive(Debug, Default)]
pub(super) struct Queue {
    bytes: BytesMut,
    /// Where the unfinished frame starts, and the header of its messages.
    open: Option<(usize, Header)>,
}

impl Queue {
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a message. If it is too large, it is dropped with those that share its frame.
    pub(super) fn push(&mut self, packet: &Packet) -> Result<(), MessageTooLarge> {
        // A control message has no partition, and never shares a frame.
        let header = packet.partition().map(|_| packet.header);
        let start = match self.open {
            Some((start, open)) if Some(open) == header => {
                packet.encode_body(&mut self.bytes);
                start
            }
            _ => {
                let start = frame::begin_message(self.frames());
                packet.encode(&mut self.bytes);
                start
            }
        };
        let has_room = self.bytes.len() - start < SHARED_BYTES_MAX;
        self.open = header.filter(|_| has_room).map(|header| (start, header));
        if self.open.is_some() { Ok(()) } else { frame::end_message(&mut self.bytes, start) }
    }

    /// Finishes the last frame, and returns all of them.
    pub(super) fn frames(&mut self) -> &mut BytesMut {
        if let Some((start, _)) = self.open.take() {
            frame::end_message(&mut self.bytes, start).expect("an unfinished frame is small");
        }
        &mut self.bytes
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::{CommitNumber, Key, NodeId, Partition, RoundNumber};
    use coterie_protocol::model::Sealed;
    use coterie_protocol::wire::{Body, CallId, PeerMessage, PlacementTag, WriteRequest};

    use super::*;
    use crate::peers::frame::{Decoder, Frame, PREAMBLE};

    fn write(bytes: usize) -> Packet {
        let write = WriteRequest {
            call: CallId(bytes as u64),
            key: Key::new("k").unwrap(),
            record: Sealed::from_stored(vec![7; bytes].into()).unwrap(),
            hint_for: None,
            round: RoundNumber(0),
            from_hint: false,
        };
        let (placement, synced) = (PlacementTag::default(), CommitNumber(0));
        let header = Header { from: NodeId(1), placement, synced, confirmed: true, trace: None };
        Packet { header, body: Body::Data(Partition(1), PeerMessage::Write(write)) }
    }

    /// Checks that the messages arrive as they were sent, and returns how many each frame held.
    fn frame_sizes(sent: &[Packet]) -> Vec<usize> {
        let mut queue = Queue::default();
        queue.frames().extend_from_slice(&PREAMBLE);
        sent.iter().for_each(|packet| queue.push(packet).unwrap());
        let (mut decoder, mut received, mut sizes) = (Decoder::default(), vec![], vec![]);
        decoder.trust();
        while let Some(Frame::Message(bytes)) = decoder.next(queue.frames()).unwrap() {
            let before = received.len();
            Packet::decode_all(bytes, &mut received).unwrap();
            sizes.push(received.len() - before);
        }
        assert!(received == sent, "the messages have changed");
        sizes
    }

    #[test]
    fn only_data_messages_with_one_header_share_a_frame() {
        let control = Packet { body: Body::Control("c".into()), ..write(8) };
        let mut later = write(8);
        later.header.synced = CommitNumber(1);
        let sent = [write(8), write(9), control.clone(), control, write(8), later.clone(), later];
        assert_eq!(frame_sizes(&sent), [2, 1, 1, 1, 2]);
    }

    #[test]
    fn a_full_frame_takes_no_more_and_a_large_one_is_chunked() {
        let sent = [8, SHARED_BYTES_MAX, 8, 3 << 20, 8].map(write);
        assert_eq!(frame_sizes(&sent), [2, 2, 1]);
    }
}
