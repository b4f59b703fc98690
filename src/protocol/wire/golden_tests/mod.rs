//! Golden bytes: this build reads and writes exactly what a release wrote for the same samples.
//!
//! The files are in `tests/fixtures/RELEASE/wire`. If a test here fails, fix the encoding and leave the
//! file alone. Fields of the same type have different values, so that swapping two of them changes the bytes.

mod first_messages;
mod later_messages;
mod register_messages;

use std::fmt::Debug;

use bytes::Bytes;

pub(crate) use self::first_messages::{PARTITION, key};
use self::first_messages::{name, record, record_of, siblings};
use super::message::{Body, ForwardAnswer, Header, Packet, PeerMessage, PlacementTag};
use crate::base::types::{ClusterId, CommitNumber, Mono, NodeId, TraceContext};
use crate::protocol::model::context::Context;
use crate::protocol::model::quorum::QuorumKind;
use crate::protocol::model::record::{Record, Sealed, VersionVector};
use crate::protocol::ring::placement::{Member, Placement};

/// Checks each sample against its line of `fixture`, which is hexadecimal, in both directions.
pub(crate) fn assert_same_bytes<T: Debug + PartialEq>(
    fixture: &str,
    samples: &[T],
    encode: impl Fn(&T) -> Bytes,
    decode: impl Fn(Bytes) -> T,
) {
    let hex = |sample| format!("{:x}", encode(sample));
    let all = || samples.iter().map(hex).collect::<Vec<_>>().join("\n");
    assert_eq!(fixture.lines().count(), samples.len(), "one line per sample:\n{}\n", all());
    for (line, sample) in fixture.lines().zip(samples) {
        let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
        let released: Bytes = (0..line.len()).step_by(2).map(byte).collect();
        assert_eq!(encode(sample), released, "the encoding of {sample:?}");
        let decoded = decode(released.clone());
        assert_eq!(&decoded, sample);
        assert_eq!(encode(&decoded), released, "the re-encoding of {sample:?}");
    }
}

/// A sample of every message between workers. Those that carry a record carry this one.
pub(crate) fn peer_messages(record: &Record) -> Vec<PeerMessage> {
    let data = [first_messages::data_messages(record), later_messages::data_messages(record)];
    [data.concat(), register_messages::all()].concat()
}

pub(crate) fn packet(body: Body) -> Packet {
    let header = Header {
        from: NodeId(0x0a0b_0c0d),
        placement: PlacementTag { number: 7, hash: 8 },
        synced: CommitNumber(9),
        confirmed: true,
        trace: None,
    };
    Packet { header, body }
}

pub(crate) fn encoded(packet: &Packet) -> Bytes {
    let mut out = Vec::new();
    packet.encode(&mut out);
    out.into()
}

fn packets(messages: Vec<PeerMessage>) -> Vec<Packet> {
    messages.into_iter().map(|message| packet(Body::Data(PARTITION, message))).collect()
}

fn assert_same_packets(fixture: &str, samples: &[Packet]) {
    assert_same_bytes(fixture, samples, encoded, |bytes| Packet::decode(bytes).unwrap());
}

#[test]
fn headers_and_data_messages_are_encoded_as_in_22ef933() {
    let mut control = packet(Body::Control("opaque".into()));
    control.header.confirmed = false;
    control.header.trace = Some(TraceContext { trace: 41, span: 42, flags: 1 });
    assert_same_packets(
        include_str!("../../../../tests/fixtures/22ef933/wire/envelopes.hex"),
        &[vec![control], packets(first_messages::data_messages(&record()))].concat(),
    );
}

#[test]
fn later_data_messages_are_encoded_as_in_bd75b339() {
    assert_same_packets(
        include_str!("../../../../tests/fixtures/bd75b339/wire/data-messages.hex"),
        &packets(later_messages::data_messages(&record())),
    );
}

#[test]
fn forwarded_contexts_and_receipts_keep_their_cutoffs() {
    let sibling = siblings().remove(0);
    let (dot, mut record) =
        (sibling.dot, Record::default().write_with_history(None, false, sibling));
    record.set_cutoffs(dot, true, None);
    assert!(record.context().has_heritage());
    for packet in packets(peer_messages(&record)) {
        assert_eq!(Packet::decode(encoded(&packet)).unwrap(), packet);
    }
}

#[test]
fn register_messages_are_encoded_as_in_bd75b339() {
    assert_same_packets(
        include_str!("../../../../tests/fixtures/bd75b339/wire/register-messages.hex"),
        &packets(register_messages::all()),
    );
}

#[test]
fn records_are_encoded_as_in_22ef933() {
    let mut samples = vec![Record::default(), record_of(&[]), record_of(&siblings())];
    samples.extend(siblings().chunks(1).map(record_of));
    assert_same_bytes(
        include_str!("../../../../tests/fixtures/22ef933/wire/records.hex"),
        &samples,
        |record| record.seal(PARTITION, &key()).stored().clone(),
        |bytes| Sealed::from_stored(bytes).unwrap().open(PARTITION, &key()).unwrap(),
    );
}

#[test]
fn contexts_are_encoded_as_in_22ef933() {
    let cluster = ClusterId(0x0c0d_0e0f);
    let context = |seen| Context { cluster, key_hash: key().hash(), partial: false, seen };
    assert_same_bytes(
        include_str!("../../../../tests/fixtures/22ef933/wire/contexts.hex"),
        &[context(VersionVector::default().into()), context(record().context())],
        Context::encode,
        |bytes| Context::decode(bytes, cluster, &key()).unwrap(),
    );
}

/// Initial members must compute the same first placement, whichever builds they run.
#[test]
fn first_placements_are_computed_and_encoded_as_in_22ef933() {
    let member =
        |number, zone: &str, weight| Member { name: name(number), zone: zone.into(), weight };
    let equal = (0..3).map(|number| member(number, "", 100)).collect();
    let zoned = (0..5).map(|n| member(n, ["a", "b", "c"][usize::from(n % 3)], 100 + u32::from(n)));
    assert_same_bytes(
        include_str!("../../../../tests/fixtures/22ef933/wire/placements.hex"),
        &[Placement::bootstrap(equal, 3, 16), Placement::bootstrap(zoned.collect(), 3, 32)],
        |placement| placement.encode().into(),
        |bytes| Placement::decode(&bytes).unwrap(),
    );
}

#[test]
fn forwarded_writes_of_feature_level_8_are_decoded_as_they_were_sent() {
    let late = PeerMessage::ForwardReply(first_messages::CALL, ForwardAnswer::TooLate);
    let forwards = peer_messages(&record()).into_iter().filter_map(|message| {
        let PeerMessage::Forward(mut forward) = message else { return None };
        (forward.quorum, forward.start_by) = (QuorumKind::Replicas, Some(Mono(14)));
        Some(PeerMessage::Forward(forward))
    });
    for sample in packets(forwards.chain([late]).collect()) {
        assert_eq!(Packet::decode(encoded(&sample)).unwrap(), sample);
    }
}

#[test]
fn listings_are_decoded_as_they_were_sent() {
    use crate::protocol::model::names::{Listing, Name, NamePage};
    use crate::protocol::model::scan::{Direction, RangeScan};
    use crate::protocol::wire::message::ListAnswer;

    let (call, partition) = (first_messages::CALL, first_messages::PARTITION);
    let keys = Bytes::from("a")..Bytes::from("b");
    let scan = RangeScan { keys, direction: Direction::Backward, count_max: 7, bytes_max: 8 };
    let key = first_messages::key();
    let page = NamePage { end: Some(key.clone()), names: vec![Name { key, partition }] };
    let listing = Listing { page, covered: [partition].into_iter().collect() };
    let answers = [ListAnswer { listing, workers: 4 }, ListAnswer::default()];
    let answers = answers.map(|it| PeerMessage::ListReply(call, it.into()));
    for sample in packets([&[PeerMessage::List(call, scan.into())][..], &answers].concat()) {
        assert_eq!(Packet::decode(encoded(&sample)).unwrap(), sample);
    }
}
