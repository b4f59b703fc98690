//! Samples of the data messages that releases after 22ef933 have added.

use bytes::Bytes;
use coterie_base::{Boot, Mono, NodeId, Partition, RoundNumber, Wall};

use super::first_messages::{CALL, PARTITION, ROUND, dot, key, name};
use crate::allowance::{Allowance, Oversized};
use crate::model::rounds::CutId;
use crate::model::tree::{LeafSet, Tree};
use crate::model::{
    BOUNDED, Consistency, Digest, Direction, Failure, Outcome, Put, QuorumKind, RangeScan, Reason,
    Receipt, Record, ScanFilter, TimeRange,
};
use crate::ring::zones::{MinZones, ZoneShortage};
use crate::wire::message::{
    Cursor, ForwardAnswer, ForwardRequest, GcBatch, GcEntry, GcRequest, GcStep, Gossip, Heartbeat,
    Hop, KeyList, Offer, OfferAnswer, OpenSessions, PeerMessage, PlacementTag, Pong, ProbeAnswer,
    ProbeRequest, RangeRequest, ReadAnswer, ReadRequest, Report, ScanRequest, SearchAnswer,
    SearchAsk, Session, Sessions, SyncAnswer, SyncAsk, SyncDifference, WriteRequest,
};

const TIME: TimeRange = TimeRange { earliest: Wall(51), latest: Wall(52) };
const ALLOWANCE: Allowance = Allowance(4096);

pub(super) fn data_messages(record: &Record) -> Vec<PeerMessage> {
    let with_record = [reads_and_offers, forwarding, anti_entropy].map(|of| of(record));
    [with_record.concat(), scans(), tombstone_gc(), heartbeats()].concat()
}

fn reads_and_offers(record: &Record) -> Vec<PeerMessage> {
    let digest = || Digest::of(record).seal(PARTITION, &key());
    let read = ReadRequest::new(CALL, key());
    let offer = |ttl_start| {
        let (call, record, round) = (CALL, record.seal(PARTITION, &key()), ROUND);
        let write =
            WriteRequest { call, key: key(), record, hint_for: None, round, from_hint: false };
        PeerMessage::Offer(Box::new(Offer { write, base: digest(), ttl_start }))
    };
    vec![
        PeerMessage::Read(ReadRequest { as_digest: true, ..read.clone() }),
        PeerMessage::ReadReply {
            call: CALL,
            round: ROUND,
            answer: ReadAnswer::Digest(digest()),
            time: Some(TIME),
        },
        PeerMessage::Read(ReadRequest { allowance: ALLOWANCE, ..read }),
        PeerMessage::Oversized { call: CALL, size: Oversized(5000) },
        offer(None),
        offer(Some(Wall(53))),
        PeerMessage::OfferReply { call: CALL, answer: OfferAnswer::Matched },
        PeerMessage::OfferReply { call: CALL, answer: OfferAnswer::Declined },
        PeerMessage::OfferReply { call: CALL, answer: OfferAnswer::Refused(digest(), ROUND) },
    ]
}

fn forwarding(record: &Record) -> Vec<PeerMessage> {
    let forward = |min_zones, allowance| {
        PeerMessage::Forward(Box::new(ForwardRequest {
            call: CALL,
            session: 11,
            sequence: 12,
            deadline: Mono(13),
            key: key(),
            put: Put { value: Some("value".into()), ..Put::default() },
            consistency: Consistency::Quorum,
            quorum: QuorumKind::Strict,
            min_zones,
            allowance,
            again: false,
            start_by: None,
        }))
    };
    let receipt = Receipt {
        dot: dot(1),
        seen: record.context(),
        partial: false,
        homes: vec![name(0)],
        hints: vec![name(3)],
        placement: 7,
        unchecked: true,
    };
    let ended =
        |outcome| PeerMessage::ForwardReply { call: CALL, answer: ForwardAnswer::Ended(outcome) };
    let failure = |shortage| Failure {
        zone_shortage: Some(shortage),
        ..Failure::before(Reason::QuorumNotReached)
    };
    let (boot, lanes) = (Boot(21), [3, 4, 63].into_iter().collect());
    let issued = vec![(3, Session { boot, nonce: 22, now: Mono(23) })];
    let rest = [4, 63].into_iter().collect();
    vec![
        PeerMessage::OpenSessions(OpenSessions { boot, lanes, sent: Mono(240) }),
        PeerMessage::Sessions(Box::new(Sessions { echo: Mono(240), issued, rest, time: TIME })),
        forward(MinZones::One, ALLOWANCE),
        forward(MinZones::Two, Allowance::UNLIMITED),
        forward(MinZones::Two, ALLOWANCE),
        ended(Outcome::Written(receipt)),
        ended(Outcome::Failed(failure(ZoneShortage::Layout))),
        ended(Outcome::Failed(failure(ZoneShortage::Unreachable))),
    ]
}

fn anti_entropy(record: &Record) -> Vec<PeerMessage> {
    let sealed = record.seal(PARTITION, &key());
    let (hash, mut tree) = (Some(sealed.hash()), Tree::default());
    tree.change(&key(), None, hash);
    let list = KeyList { round: ROUND, snapshot: Cursor(610), held: vec![(key(), hash)] };
    let records = vec![(key(), sealed)];
    let difference = SyncDifference { round: ROUND, end: Some(key()), records, wanted: vec![] };
    vec![
        PeerMessage::Search { call: CALL, ask: SearchAsk::Snapshot },
        PeerMessage::Search {
            call: CALL,
            ask: SearchAsk::Keys { leaves: LeafSet(5), before: Cursor(610), count: 62 },
        },
        PeerMessage::Search { call: CALL, ask: SearchAsk::Records(Box::new(list)) },
        PeerMessage::SearchReply { call: CALL, answer: SearchAnswer::Snapshot(tree, Cursor(610)) },
        PeerMessage::SearchReply {
            call: CALL,
            answer: SearchAnswer::Keys(vec![key()], Cursor(600)),
        },
        PeerMessage::SearchReply {
            call: CALL,
            answer: SearchAnswer::Records(vec![hash, None], difference.into()),
        },
        PeerMessage::Sync { call: CALL, ask: SyncAsk::loss_notice() },
        PeerMessage::SyncReply { call: CALL, answer: SyncAnswer::Deferred },
    ]
}

fn scans() -> Vec<PeerMessage> {
    let prefix = Bytes::from_static(b"user/");
    let filtered = |omit_values_above| {
        let filter = ScanFilter { prefix: prefix.clone(), omit_values_above };
        let (after, bytes_max) = ("user/1".into(), BOUNDED + 7);
        PeerMessage::Scan(ScanRequest { call: CALL, after, bytes_max, filter })
    };
    let range = |direction| {
        let keys = Bytes::from_static(b"a")..Bytes::from_static(b"b");
        let scan = RangeScan { keys, direction, count_max: 71, bytes_max: 72 };
        PeerMessage::Range(Box::new(RangeRequest { call: CALL, scan, allowance: ALLOWANCE }))
    };
    let partitions = vec![Partition(1), Partition(321)];
    let answer = ProbeAnswer { empty: partitions.clone(), occupied: vec![Partition(65)] };
    vec![
        filtered(None),
        filtered(Some(512)),
        range(Direction::Forward),
        range(Direction::Backward),
        PeerMessage::Probe { call: CALL, request: ProbeRequest { prefix, partitions } },
        PeerMessage::ProbeReply { call: CALL, answer },
    ]
}

fn tombstone_gc() -> Vec<PeerMessage> {
    let entry = |hop, step, members| {
        let request = GcRequest {
            driver: NodeId(81),
            placement: PlacementTag { number: 82, hash: 83 },
            is_trusted: true,
            partition: PARTITION,
            number: ROUND,
            id: CutId(84),
            step,
        };
        GcEntry { hop, request, members }
    };
    let entries = vec![
        entry(Hop::Ask, GcStep::Open(RoundNumber(299)), vec![NodeId(85), NodeId(86)]),
        entry(Hop::Request, GcStep::Drain, vec![]),
        entry(Hop::Confirm, GcStep::Close, vec![]),
        entry(Hop::Confirmed, GcStep::Close, vec![NodeId(85)]),
    ];
    vec![PeerMessage::GcBatch(GcBatch { workers: 2, entries })]
}

fn heartbeats() -> Vec<PeerMessage> {
    let reports = vec![Report { by: NodeId(91), version: 920, suspects: vec![NodeId(93)] }];
    let gossip = Some(Box::new(Gossip { activity: 940, announcements: 950, reports }));
    let ping = Heartbeat::Ping { sent: Mono(960), is_busy: true, gossip: gossip.clone() };
    let suspects = vec![NodeId(97)];
    let pong = Pong { echo: Mono(960), boot: Boot(98), disk_micros: 990, suspects, gossip };
    [ping, Heartbeat::Pong(pong)].map(PeerMessage::Heartbeat).into()
}
