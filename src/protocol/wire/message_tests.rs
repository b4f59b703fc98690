//! Messages survive a round trip, and damaged input never panics the decoder.

use bytes::Bytes;
use coterie_base::{Dot, RoundNumber, TraceContext};
use proptest::prelude::*;

use super::message::{Body, CallId, Packet, PartialRecord, PeerMessage, ReadAnswer};
use crate::codec::DecodeError;
use crate::model::{Record, histories};
use crate::wire::golden_tests::{PARTITION, encoded, key, packet, peer_messages};

fn traced(body: Body) -> Packet {
    let mut packet = packet(body);
    packet.header.trace = Some(TraceContext { trace: 1, span: 2, flags: 1 });
    packet
}

/// The golden samples, and a partial record that leaves out the other half of the values.
fn samples(record: &Record) -> Vec<Packet> {
    let mut all = peer_messages(record);
    let dots: Vec<Dot> = record.siblings().iter().map(|sibling| sibling.dot).collect();
    let crc = record.seal(PARTITION, &key()).crc();
    let partial = ReadAnswer::Partial(PartialRecord::of(record, crc, &dots[dots.len() / 2..]));
    all.push(PeerMessage::ReadReply {
        call: CallId(5),
        round: RoundNumber(300),
        answer: partial,
        time: None,
    });
    all.into_iter().map(|message| traced(Body::Data(PARTITION, message))).collect()
}

proptest! {
    #[test]
    fn every_message_comes_back(records in histories()) {
        for sent in samples(&records[0]) {
            prop_assert_eq!(Packet::decode(encoded(&sent)), Ok(sent));
        }
    }

    #[test]
    fn messages_that_share_a_header_come_back_in_order(records in histories()) {
        let sent = samples(&records[0]);
        let mut shared = encoded(&sent[0]).to_vec();
        sent[1..].iter().for_each(|next| next.encode_body(&mut shared));
        let mut received = vec![];
        prop_assert_eq!(Packet::decode_all(shared.into(), &mut received), Ok(()));
        prop_assert_eq!(received, sent);
    }

    #[test]
    fn arbitrary_bytes_never_panic(input: Vec<u8>) {
        let _ = Packet::decode(input.into());
    }

    #[test]
    fn a_damaged_or_cut_message_never_panics(
        records in histories(),
        at: prop::sample::Index,
        bit in 0..8u8,
    ) {
        for packet in samples(&records[0]) {
            let mut damaged = encoded(&packet).to_vec();
            let at = at.index(damaged.len());
            let _ = Packet::decode(Bytes::copy_from_slice(&damaged[..at]));
            damaged[at] ^= 1 << bit;
            let _ = Packet::decode(damaged.into());
        }
    }

    #[test]
    fn what_was_left_out_is_filled_in_or_refused(records in histories()) {
        let key = key();
        // A record with write history is always sent whole.
        let whole = Record::from_parts(records[0].seen().clone(), records[0].siblings().to_vec());
        let (whole, own) = (&whole.unwrap(), &records[1]);
        let crc = whole.seal(PARTITION, &key).crc();
        // A reader does not offer its freed values, and a freed one counts as history.
        let dots = own.siblings().iter().map(|sibling| sibling.dot);
        let dots: Vec<Dot> = dots.filter(|&it| !own.is_freed(it) && !records[0].is_freed(it)).collect();
        let partial = PartialRecord::of(whole, crc, &dots);
        let filled = partial.clone().fill(PARTITION, &key, own);
        prop_assert_eq!(filled.as_ref(), Ok(whole));
        let damaged = PartialRecord { crc: crc ^ 1, ..partial };
        prop_assert!(damaged.fill(PARTITION, &key, own).is_err());
    }
}

#[test]
fn no_part_of_a_message_is_accepted() {
    for packet in samples(&Record::default()) {
        let bytes = encoded(&packet);
        assert!(
            (0..bytes.len()).all(|end| Packet::decode(bytes.slice(..end)).is_err()),
            "{packet:?}"
        );
    }
}

#[test]
fn a_control_message_comes_back_and_a_newer_format_is_named() {
    let sent = traced(Body::Control(Bytes::from_static(b"hello")));
    assert_eq!(Packet::decode(encoded(&sent)), Ok(sent.clone()));
    let mut newer = encoded(&sent).to_vec();
    newer[0] = 9;
    assert_eq!(Packet::decode(newer.into()), Err(DecodeError::Version(9)));
}
