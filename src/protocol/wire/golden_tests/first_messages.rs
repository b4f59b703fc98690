//! Samples of records, and of the data messages that every release sends.

use coterie_base::{
    Actor, Boot, Dot, Key, Mono, NodeName, Partition, RequestId, RoundNumber, Stamp, Wall,
};

use crate::allowance::Allowance;
use crate::model::rounds::{Cut, Ghosts, Missed, PastCut};
use crate::model::tree::{LeafSet, Tree};
use crate::model::{
    Consistency, Content, ContextError, Failure, Outcome, Put, QuorumKind, Reason, Receipt, Record,
    ScanFilter, Sibling, VersionVector,
};
use crate::ring::zones::MinZones;
use crate::wire::message::{
    CallId, ForwardAnswer, ForwardRequest, Known, OpenSession, PartialRecord, PeerMessage, Reached,
    ReadAnswer, ReadRequest, Refusal, RoundMessage, ScanAnswer, ScanRequest, Session, SyncAnswer,
    SyncAsk, SyncDifference, SyncRange, WriteAnswer, WriteRequest,
};

pub(crate) const PARTITION: Partition = Partition(1027);
pub(super) const CALL: CallId = CallId(0x0102_0304_0506);
pub(super) const ROUND: RoundNumber = RoundNumber(300);

pub(crate) fn key() -> Key {
    Key::new("cart/17").unwrap()
}

pub(super) fn name(number: u8) -> NodeName {
    NodeName::new(&format!("node-{number}")).unwrap()
}

pub(super) fn dot(actor: u64) -> Dot {
    Dot::new(Actor(actor), Stamp(1_790_000_000_000 + actor))
}

/// One sibling for each combination of tombstone, TTL and request ID.
pub(super) fn siblings() -> Vec<Sibling> {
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
pub(super) fn record_of(siblings: &[Sibling]) -> Record {
    let mut seen = VersionVector::default();
    seen.add(dot(99));
    siblings.iter().for_each(|sibling| seen.add(sibling.dot));
    Record::from_parts(seen, siblings.to_vec()).unwrap()
}

pub(super) fn record() -> Record {
    record_of(&siblings()[..2])
}

/// Every data message of 22ef933, around a record.
pub(super) fn data_messages(record: &Record) -> Vec<PeerMessage> {
    let forwarding = [forwarding(record), forward_failures()].concat();
    [reads_and_writes(record), forwarding, anti_entropy(record), tombstone_gc(record)].concat()
}

fn reads_and_writes(record: &Record) -> Vec<PeerMessage> {
    let sealed = || record.seal(PARTITION, &key());
    let dots: Vec<Dot> = record.siblings().iter().map(|sibling| sibling.dot).collect();
    let known = Known { hash: sealed().hash(), dots: dots.clone() };
    let read = |hint_for, known| {
        PeerMessage::Read(ReadRequest { hint_for, known, ..ReadRequest::new(CALL, key()) })
    };
    let write = |hint_for, from_hint| {
        let (call, key, record, round) = (CALL, key(), sealed(), ROUND);
        PeerMessage::Write(WriteRequest { call, key, record, hint_for, round, from_hint })
    };
    let filter = ScanFilter::default();
    let scan = ScanRequest { call: CALL, after: "cart/1".into(), bytes_max: 1 << 18, filter };
    let page = ScanAnswer::Page { entries: vec![(key(), sealed())], done: true, round: ROUND };
    let mut all = vec![
        read(Some(name(1)), None),
        read(None, Some(known)),
        write(Some(name(1)), false),
        write(None, true),
        PeerMessage::WriteReply { call: CALL, answer: WriteAnswer::Stored(sealed().hash()) },
        PeerMessage::Scan(scan),
        PeerMessage::ScanReply { call: CALL, answer: page },
        PeerMessage::ScanReply { call: CALL, answer: ScanAnswer::NotMine },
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
    all.extend(answers.map(|answer| PeerMessage::ReadReply {
        call: CALL,
        round: ROUND,
        answer,
        time: None,
    }));
    let refusals = [
        Refusal::NotMine,
        Refusal::HintsFull,
        Refusal::PlacementOld,
        Refusal::Store,
        Refusal::RoundOver,
    ];
    all.extend(
        refusals
            .map(|why| PeerMessage::WriteReply { call: CALL, answer: WriteAnswer::Refused(why) }),
    );
    all
}

fn forwarding(record: &Record) -> Vec<PeerMessage> {
    let set = Put {
        value: Some("value".into()),
        ttl_ms: Some(60_000),
        context: Some(record.context()),
        request: Some(RequestId(*b"0123456789abcdef")),
        ..Put::default()
    };
    let delete = Put::default();
    let forward = |put, consistency, quorum, again| {
        let (call, session, sequence, deadline, key) = (CALL, 11, 12, Mono(13), key());
        let forward = ForwardRequest {
            call,
            session,
            sequence,
            deadline,
            key,
            put,
            consistency,
            quorum,
            min_zones: MinZones::One,
            allowance: Allowance::UNLIMITED,
            again,
            start_by: None,
        };
        PeerMessage::Forward(Box::new(forward))
    };
    let receipt = |partial| Receipt {
        dot: dot(1),
        seen: record.context(),
        partial,
        homes: vec![name(0), name(1)],
        hints: vec![name(3)],
        placement: 7,
        unchecked: false,
    };
    let ended =
        |outcome| PeerMessage::ForwardReply { call: CALL, answer: ForwardAnswer::Ended(outcome) };
    let session = Session { boot: Boot(21), nonce: 22, now: Mono(23) };
    vec![
        PeerMessage::OpenSession(OpenSession { boot: Boot(21) }),
        PeerMessage::Session { session, time: None },
        forward(set.clone(), Consistency::One, QuorumKind::Strict, false),
        forward(set, Consistency::Quorum, QuorumKind::Sloppy, true),
        forward(delete, Consistency::All, QuorumKind::Sloppy, false),
        PeerMessage::ForwardReply { call: CALL, answer: ForwardAnswer::NotBegun },
        PeerMessage::ForwardReply { call: CALL, answer: ForwardAnswer::NoSession },
        ended(Outcome::Written(receipt(false))),
        ended(Outcome::Written(receipt(true))),
    ]
}

fn forward_failures() -> Vec<PeerMessage> {
    let reasons = [
        Reason::NotBootstrapped,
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
    let failed = |reason| {
        let failure = Failure {
            needed: 2,
            reached: vec![name(0)],
            missing: vec![name(1), name(2)],
            maybe_applied: reason == Reason::QuorumNotReached,
            ..Failure::before(reason)
        };
        PeerMessage::ForwardReply {
            call: CALL,
            answer: ForwardAnswer::Ended(Outcome::Failed(failure)),
        }
    };
    reasons.map(failed).into()
}

fn anti_entropy(record: &Record) -> Vec<PeerMessage> {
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
    let asks = asks.into_iter().map(|ask| PeerMessage::Sync { call: CALL, ask });
    asks.chain(answers.map(|answer| PeerMessage::SyncReply { call: CALL, answer })).collect()
}

fn tombstone_gc(record: &Record) -> Vec<PeerMessage> {
    let sealed = || record.seal(PARTITION, &key());
    let cut = Cut::new(vec![(key(), sealed().hash())]).unwrap();
    let (closed, id) = (RoundNumber(299), cut.id());
    let reached = Reached { number: ROUND, closed, id };
    let past = PastCut(vec![(key(), Ghosts::of(&self::record()))]);
    let messages = [
        RoundMessage::Survey { number: ROUND, cut: cut.clone() },
        RoundMessage::Surveyed { number: ROUND, held: vec![true, false] },
        RoundMessage::Open { number: ROUND, closed, cut },
        RoundMessage::Opened { number: ROUND, id },
        RoundMessage::Drain { number: ROUND, id },
        RoundMessage::Drained { number: ROUND, id },
        RoundMessage::Close { number: ROUND, id },
        RoundMessage::Closed(ROUND),
        RoundMessage::Over(ROUND),
        RoundMessage::Behind(reached),
        RoundMessage::Wanted(ROUND),
        RoundMessage::Where(vec![PARTITION, Partition(67)]),
        RoundMessage::There(vec![(PARTITION, Some(reached)), (Partition(67), None)]),
        RoundMessage::Missed { after: RoundNumber(298), closed },
        RoundMessage::WasCut { after: closed, missed: Missed::Cut(ROUND, past) },
        RoundMessage::WasCut { after: closed, missed: Missed::Nothing(ROUND) },
        RoundMessage::WasCut { after: closed, missed: Missed::Unknown },
    ];
    messages.map(PeerMessage::Round).into()
}
