//! Golden bytes: this build reads and writes exactly what a release wrote for the same samples.
//!
//! The files are in `tests/fixtures/RELEASE/wire`. If a test here fails, fix the encoding and leave the
//! file alone. Fields of the same type have different values, so that swapping two of them changes the bytes.

mod first_messages;
mod later_messages;
mod level_8_messages;
mod register_messages;

use bytes::Bytes;
use coterie_base::{ClusterId, CommitNumber, NodeId, TraceContext};

pub(crate) use self::first_messages::{PARTITION, key};
use self::first_messages::{name, record, record_of, siblings};
use super::assert_same_bytes;
use super::message::{Body, Header, Packet, PeerMessage, PlacementTag};
use crate::model::{Context, Record, Sealed, VersionVector};
use crate::ring::{Member, Placement};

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
fn the_messages_of_level_8_are_encoded_as_in_b6b42fbb() {
    assert_same_packets(
        include_str!("../../../../tests/fixtures/b6b42fbb/wire/messages.hex"),
        &packets(level_8_messages::all()),
    );
}

#[test]
fn contexts_with_cutoffs_are_encoded_as_in_b6b42fbb() {
    let (cluster, seen) =
        (ClusterId(0x0c0d_0e0f), level_8_messages::record_with_cutoffs().context());
    assert_same_bytes(
        include_str!("../../../../tests/fixtures/b6b42fbb/wire/contexts.hex"),
        &[Context { cluster, key_hash: key().hash(), partial: false, seen }],
        Context::encode,
        |bytes| Context::decode(bytes, cluster, &key()).unwrap(),
    );
}
