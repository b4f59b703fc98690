//! This build reads and writes the same bytes as release 22ef933.
//!
//! The files in `tests/fixtures/22ef933/wire` hold what that release encoded for the samples below.
//! If a test here fails, fix the encoding and leave the file alone. Fields of the same type have
//! different values, so that swapping two of them changes the bytes.

use std::fmt::Debug;

use bytes::Bytes;

use super::context::{Context, ContextError};
use super::message::{
    CallId, DataMessage, Envelope, Known, Message, OpenSession, PartialRecord, Pass, PassAnswer,
    PlacementTag, Reached, ReadAnswer, ReadRequest, Refusal, RoundMessage, ScanAnswer, ScanRequest,
    Session, SyncAnswer, SyncAsk, SyncDifference, SyncRange, WriteAnswer, WriteRequest,
};
use super::op::{Failure, Outcome, Put, Reason, Receipt};
use super::placement::{Member, Placement};
use super::quorum::Consistency;
use super::record::{Content, Record, Sealed, Sibling, VersionVector};
use super::rounds::{Cut, Ghosts, Missed, PastCut};
use super::tree::{LeafSet, Tree};
use crate::types::{
    Actor, Boot, ClusterId, CommitNumber, Dot, Key, Mono, NodeId, NodeName, Partition, RequestId,
    RoundNumber, Stamp, TraceContext, Wall,
};

pub(super) const PARTITION: Partition = Partition(1027);
const CALL: CallId = CallId(0x0102_0304_0506);
const ROUND: RoundNumber = RoundNumber(300);

/// Checks each sample against its line of `fixture`, which is hexadecimal, in both directions.
pub(crate) fn assert_same_bytes<T: Debug + PartialEq>(
    fixture: &str,
    samples: &[T],
    encode: impl Fn(&T) -> Bytes,
    decode: impl Fn(Bytes) -> T,
) {
    assert_eq!(fixture.lines().count(), samples.len(), "one line per sample");
    for (line, sample) in fixture.lines().zip(samples) {
        let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
        let released: Bytes = (0..line.len()).step_by(2).map(byte).collect();
        assert_eq!(encode(sample), released, "the encoding of {sample:?}");
        let decoded = decode(released.clone());
        assert_eq!(&decoded, sample);
        assert_eq!(encode(&decoded), released, "the re-encoding of {sample:?}");
    }
}

pub(super) fn key() -> Key {
    Key::new("cart/17").unwrap()
}

fn name(number: u8) -> NodeName {
    NodeName::new(&format!("node-{number}")).unwrap()
}

fn dot(actor: u64) -> Dot {
    Dot::new(Actor(actor), Stamp(1_790_000_000_000 + actor))
}

/// One sibling for each combination of tombstone, TTL and request ID.
fn siblings() -> Vec<Sibling> {
    let sibling = |bits: u8| Sibling {
        dot: dot(u64::from(bits) + 1),
        content: match bits & 1 {
            0 => Content::Value(vec![b'v'; usize::from(bits) * 25].into()),
            _ => Content::Tombstone,
        },
        expiry: (bits & 2 != 0).then_some(Wall(1_800_000_000_000)),
        request: (bits & 4 != 0).then_some(RequestId(*b"0123456789abcdef")),
    };
    (0..8).map(sibling).collect()
}

/// A record with these siblings, which has also seen a superseded write.
fn record_of(siblings: &[Sibling]) -> Record {
    let mut seen = VersionVector::default();
    seen.add(dot(99));
    siblings.iter().for_each(|sibling| seen.add(sibling.dot));
    Record::from_parts(seen, siblings.to_vec()).unwrap()
}

fn record() -> Record {
    record_of(&siblings()[..2])
}

/// Every data message of the release, around a record.
pub(super) fn data_messages(record: &Record) -> Vec<DataMessage> {
    [reads_and_writes, forwarding, anti_entropy, tombstone_gc].map(|of| of(record)).concat()
}

fn reads_and_writes(record: &Record) -> Vec<DataMessage> {
    let sealed = || record.seal(PARTITION, &key());
    let dots: Vec<Dot> = record.siblings().iter().map(|sibling| sibling.dot).collect();
    let known = Known { hash: sealed().hash(), dots: dots.clone() };
    let read = |hint_for, known| {
        DataMessage::Read(ReadRequest { call: CALL, key: key(), hint_for, known })
    };
    let write = |hint_for, from_hint| {
        let (call, key, record, round) = (CALL, key(), sealed(), ROUND);
        DataMessage::Write(WriteRequest { call, key, record, hint_for, round, from_hint })
    };
    let scan = ScanRequest { call: CALL, after: "cart/1".into(), bytes_max: 1 << 18 };
    let page = ScanAnswer::Page { entries: vec![(key(), sealed())], done: true, round: ROUND };
    let mut all = vec![
        read(Some(name(1)), None),
        read(None, Some(known)),
        write(Some(name(1)), false),
        write(None, true),
        DataMessage::WriteReply(CALL, WriteAnswer::Stored(sealed().hash())),
        DataMessage::Scan(scan),
        DataMessage::ScanReply(CALL, page),
        DataMessage::ScanReply(CALL, ScanAnswer::NotMine),
    ];
    let answers = [
        ReadAnswer::Equal,
        ReadAnswer::Absent,
        ReadAnswer::Record(sealed()),
        ReadAnswer::Partial(PartialRecord::of(record, sealed().crc(), &dots[..dots.len() / 2])),
        ReadAnswer::NoHint,
        ReadAnswer::NotMine,
        ReadAnswer::Rebuilding,
    ];
    all.extend(answers.map(|answer| DataMessage::ReadReply(CALL, ROUND, answer)));
    let refusals = [
        Refusal::NotMine,
        Refusal::HintsFull,
        Refusal::PlacementOld,
        Refusal::Store,
        Refusal::RoundOver,
    ];
    all.extend(refusals.map(|why| DataMessage::WriteReply(CALL, WriteAnswer::Refused(why))));
    all
}

fn forwarding(record: &Record) -> Vec<DataMessage> {
    let set = Put {
        value: Some("value".into()),
        ttl_ms: Some(60_000),
        context: Some(record.seen().clone()),
        request: Some(RequestId(*b"0123456789abcdef")),
    };
    let delete = Put { value: None, ttl_ms: None, context: None, request: None };
    let pass = |put, consistency, strict, again| {
        let (call, session, sequence, deadline, key) = (CALL, 11, 12, Mono(13), key());
        let pass = Pass { call, session, sequence, deadline, key, put, consistency, strict, again };
        DataMessage::Pass(pass)
    };
    let receipt = |partial| Receipt {
        dot: dot(1),
        seen: record.seen().clone(),
        partial,
        homes: vec![name(0), name(1)],
        hints: vec![name(3)],
        placement: 7,
    };
    let ended = |outcome| DataMessage::PassReply(CALL, PassAnswer::Ended(outcome));
    let mut all = vec![
        DataMessage::OpenSession(OpenSession { boot: Boot(21) }),
        DataMessage::Session(Session { boot: Boot(21), nonce: 22, now: Mono(23) }),
        pass(set.clone(), Consistency::One, true, false),
        pass(set, Consistency::Quorum, false, true),
        pass(delete, Consistency::All, false, false),
        DataMessage::PassReply(CALL, PassAnswer::NotBegun),
        DataMessage::PassReply(CALL, PassAnswer::NoSession),
        ended(Outcome::Written(receipt(false))),
        ended(Outcome::Written(receipt(true))),
    ];
    let reasons = [
        Reason::NotFounded,
        Reason::QuorumNotReached,
        Reason::CoordinatorSilent,
        Reason::Context(ContextError::Ahead),
        Reason::RequestIdReused,
        Reason::TooManySiblings,
        Reason::RecordTooLarge,
        Reason::StoreRefused,
        Reason::Overloaded,
        Reason::ShuttingDown,
        Reason::NotConfirmed,
        Reason::HintsFull,
        Reason::NotMember,
        Reason::RoundsUnknown,
    ];
    all.extend(reasons.map(|reason| {
        let (reached, missing) = (vec![name(0)], vec![name(1), name(2)]);
        let maybe_applied = reason == Reason::QuorumNotReached;
        ended(Outcome::Failed(Failure { reason, needed: 2, reached, missing, maybe_applied }))
    }));
    all
}

fn anti_entropy(record: &Record) -> Vec<DataMessage> {
    let sealed = || record.seal(PARTITION, &key());
    let records = vec![(key(), sealed())];
    let mut tree = Tree::default();
    tree.change(&key(), None, Some(sealed().hash()));
    let range = SyncRange {
        round: ROUND,
        leaves: LeafSet(5),
        after: "cart/1".into(),
        end: Some(key()),
        held: vec![(key(), sealed().hash())],
    };
    let asks = [
        SyncAsk::Fold(31),
        SyncAsk::Leaves,
        SyncAsk::Page(range),
        SyncAsk::Push(ROUND, records.clone()),
        SyncAsk::Key(key()),
    ];
    let answers = [
        SyncAnswer::Equal,
        SyncAnswer::Roots(vec![(PARTITION, tree.root())]),
        SyncAnswer::Leaves(tree),
        SyncAnswer::Page(SyncDifference { round: ROUND, end: None, records, wanted: vec![key()] }),
        SyncAnswer::Stored,
        SyncAnswer::Key(ROUND, Some(sealed())),
        SyncAnswer::Key(ROUND, None),
        SyncAnswer::NotNow,
        SyncAnswer::NotMine,
    ];
    let asks = asks.into_iter().map(|ask| DataMessage::Sync(CALL, ask));
    asks.chain(answers.map(|answer| DataMessage::SyncReply(CALL, answer))).collect()
}

fn tombstone_gc(record: &Record) -> Vec<DataMessage> {
    let sealed = || record.seal(PARTITION, &key());
    let cut = Cut::new(vec![(key(), sealed().hash())]).unwrap();
    let (closed, id) = (RoundNumber(299), cut.id());
    let reached = Reached { number: ROUND, closed, id };
    let past = PastCut(vec![(key(), Ghosts::of(&self::record()))]);
    let messages = [
        RoundMessage::Survey(ROUND, cut.clone()),
        RoundMessage::Surveyed(ROUND, vec![true, false]),
        RoundMessage::Open { number: ROUND, closed, cut },
        RoundMessage::Opened(ROUND, id),
        RoundMessage::Drain(ROUND, id),
        RoundMessage::Drained(ROUND, id),
        RoundMessage::Close(ROUND, id),
        RoundMessage::Closed(ROUND),
        RoundMessage::Over(ROUND),
        RoundMessage::Behind(reached),
        RoundMessage::Wanted(ROUND),
        RoundMessage::Where(vec![PARTITION, Partition(67)]),
        RoundMessage::There(vec![(PARTITION, Some(reached)), (Partition(67), None)]),
        RoundMessage::Missed { after: RoundNumber(298), closed },
        RoundMessage::WasCut(closed, Missed::Cut(ROUND, past)),
        RoundMessage::WasCut(closed, Missed::Nothing(ROUND)),
        RoundMessage::WasCut(closed, Missed::Unknown),
    ];
    messages.map(DataMessage::Round).into()
}

#[test]
fn envelopes_and_data_messages_are_encoded_as_in_22ef933() {
    let envelope = |message| Envelope {
        from: NodeId(0x0a0b_0c0d),
        placement: PlacementTag { number: 7, hash: 8 },
        synced: CommitNumber(9),
        confirmed: true,
        trace: None,
        message,
    };
    let control = envelope(Message::Control("opaque".into()));
    let trace = Some(TraceContext { trace: 41, span: 42, flags: 1 });
    let mut samples = vec![Envelope { confirmed: false, trace, ..control }];
    let data = data_messages(&record());
    samples.extend(data.into_iter().map(|message| envelope(Message::Data(PARTITION, message))));
    let encode = |envelope: &Envelope| {
        let mut out = Vec::new();
        envelope.encode(&mut out);
        out.into()
    };
    let fixture = include_str!("../../tests/fixtures/22ef933/wire/envelopes.hex");
    assert_same_bytes(fixture, &samples, encode, |bytes| Envelope::decode(bytes).unwrap());
}

#[test]
fn records_are_encoded_as_in_22ef933() {
    let mut samples = vec![Record::default(), record_of(&[]), record_of(&siblings())];
    samples.extend(siblings().chunks(1).map(record_of));
    assert_same_bytes(
        include_str!("../../tests/fixtures/22ef933/wire/records.hex"),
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
        include_str!("../../tests/fixtures/22ef933/wire/contexts.hex"),
        &[context(VersionVector::default()), context(record().seen().clone())],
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
        include_str!("../../tests/fixtures/22ef933/wire/placements.hex"),
        &[Placement::found(equal, 3, 16), Placement::found(zoned.collect(), 3, 32)],
        |placement| placement.encode().into(),
        |bytes| Placement::decode(&bytes).unwrap(),
    );
}
