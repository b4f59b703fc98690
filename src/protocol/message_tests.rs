//! Messages survive a round trip, and damaged input never panics the decoder.

use bytes::Bytes;
use proptest::prelude::*;

use super::codec::DecodeError;
use super::compat_tests::{PARTITION, data_messages, key};
use super::message::{
    CallId, DataMessage, Envelope, Message, PartialRecord, PassAnswer, PlacementTag, ProbeAnswer,
    ProbeRequest, ReadAnswer, ScanRequest,
};
use super::op::{Outcome, Receipt};
use super::record::Record;
use super::record::digest::Digest;
use super::record::tests::histories;
use super::scan::ScanFilter;
use crate::types::{CommitNumber, Dot, NodeId, Partition, RoundNumber, TraceContext};

fn envelope(message: Message) -> Envelope {
    let trace = TraceContext { trace: 1, span: 2, flags: 1 };
    Envelope {
        from: NodeId(7),
        placement: PlacementTag { number: 1, hash: 9 },
        synced: CommitNumber(3),
        confirmed: true,
        trace: Some(trace),
        message,
    }
}

fn bytes(envelope: &Envelope) -> Bytes {
    let mut out = Vec::new();
    envelope.encode(&mut out);
    out.into()
}

/// The released messages, and the variants that they lack.
fn samples(record: &Record) -> Vec<DataMessage> {
    let mut all = data_messages(record);
    let dots: Vec<Dot> = record.siblings().iter().map(|sibling| sibling.dot).collect();
    let crc = record.seal(PARTITION, &key()).crc();
    let partial = PartialRecord::of(record, crc, &dots[dots.len() / 2..]);
    all.push(DataMessage::ReadReply(CallId(5), RoundNumber(300), ReadAnswer::Partial(partial)));
    let digest = Digest::of(record).seal(PARTITION, &key());
    all.push(DataMessage::ReadReply(CallId(5), RoundNumber(300), ReadAnswer::Digest(digest)));
    all.extend(prefix_scans());
    for message in all.clone() {
        if let DataMessage::Read(read) = &message {
            all.push(DataMessage::ReadDigest(read.clone()));
        }
        if let DataMessage::PassReply(call, PassAnswer::Ended(Outcome::Written(receipt))) = message
        {
            let receipt = Receipt { hints: vec![], ..receipt };
            all.push(DataMessage::PassReply(call, PassAnswer::Unchecked(receipt)));
        }
    }
    all
}

fn prefix_scans() -> [DataMessage; 3] {
    let (call, prefix) = (CallId(6), Bytes::from_static(b"user/"));
    let scan = ScanRequest { call, after: "user/1".into(), bytes_max: 7 };
    let filter = ScanFilter { prefix: prefix.clone(), omit_values_above: Some(512) };
    let partitions = vec![Partition(1), Partition(321)];
    let answer = ProbeAnswer { empty: partitions.clone(), occupied: vec![Partition(65)] };
    [
        DataMessage::FilteredScan(scan, filter),
        DataMessage::Probe(call, ProbeRequest { prefix, partitions }),
        DataMessage::ProbeReply(call, answer),
    ]
}

proptest! {
    #[test]
    fn every_message_comes_back(records in histories()) {
        for message in samples(&records[0]) {
            let sent = envelope(Message::Data(PARTITION, message));
            prop_assert_eq!(Envelope::decode(bytes(&sent)), Ok(sent));
        }
    }

    #[test]
    fn messages_that_share_a_header_come_back_in_order(records in histories()) {
        let messages = samples(&records[0]).into_iter();
        let sent: Vec<_> = messages.map(|it| envelope(Message::Data(PARTITION, it))).collect();
        let mut shared = bytes(&sent[0]).to_vec();
        let sent: Vec<_> = sent.into_iter().map(super::message::Packet::from).collect();
        sent[1..].iter().for_each(|next| next.encode_body(&mut shared));
        let mut received = vec![];
        prop_assert_eq!(super::message::Packet::decode_all(shared.into(), &mut received), Ok(()));
        prop_assert_eq!(received, sent);
    }

    #[test]
    fn arbitrary_bytes_never_panic(input: Vec<u8>) {
        let _ = Envelope::decode(input.into());
    }

    #[test]
    fn a_damaged_or_cut_message_never_panics(
        records in histories(),
        at: prop::sample::Index,
        bit in 0..8u8,
    ) {
        for message in samples(&records[0]) {
            let mut damaged = bytes(&envelope(Message::Data(PARTITION, message))).to_vec();
            let at = at.index(damaged.len());
            let _ = Envelope::decode(Bytes::copy_from_slice(&damaged[..at]));
            damaged[at] ^= 1 << bit;
            let _ = Envelope::decode(damaged.into());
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
fn a_control_message_comes_back_and_a_newer_format_is_named() {
    let sent = envelope(Message::Control(Bytes::from_static(b"hello")));
    assert_eq!(Envelope::decode(bytes(&sent)), Ok(sent.clone()));
    let mut newer = bytes(&sent).to_vec();
    newer[0] = 9;
    assert_eq!(Envelope::decode(newer.into()), Err(DecodeError::Version(9)));
}
