//! Samples of the messages of register partitions.

use bytes::Bytes;
use coterie_base::{Boot, Mono, NodeId, Partition, RoundNumber, Stamp, Wall};

use crate::allowance::{Allowance, Oversized};
use crate::model::register::{
    Access, Answer, Ballot, Claim, Condition, Extras, Listing, Operation, Place, PlaceId, Program,
    Query, RangeAction, Refusal, RegisterError, RegisterKey, Request, Reservation, Status,
    Transaction, TransactionBody, TransactionStep,
};
use crate::model::{Direction, Sealed, TimeRange, register};
use crate::ring::zones::{MinZones, ZoneShortage};
use crate::wire::message::{
    CallId, Confirmation, DiskCondition, Forward, Grant, PeerMessage, PlacementTag, Question,
    RegisterMessage, Session, Vote,
};

const PLACE: Place = Place { proposer: NodeId(1), partition: Partition(2), id: PlaceId(3) };

pub(super) fn all() -> Vec<PeerMessage> {
    let session = Session { boot: Boot(1), nonce: 2, now: Mono(3) };
    let time = Some(TimeRange { earliest: Wall(4), latest: Wall(5) });
    let rest = [places_and_sessions(), turn_samples(), forward_modes(), failures()].concat();
    (single_key_samples().into_iter().map(PeerMessage::Register))
        .chain([PeerMessage::Session { session, time }])
        .chain(rest.into_iter().map(PeerMessage::Register))
        .collect()
}

/// The messages of transactions and queries.
fn turn_samples() -> Vec<RegisterMessage> {
    let call = CallId(7);
    let keys = [b"{t}a", b"{t}b"].map(|name| RegisterKey::new(name).unwrap()).to_vec();
    let steps = vec![
        TransactionStep { condition: Some(Condition::Version(3)), write: None },
        TransactionStep { condition: None, write: Some(register::Write::Delete) },
    ];
    let program = Program { code: "code".into(), writes: true };
    let transactions = [TransactionBody::Steps(steps), TransactionBody::Program(program)]
        .map(|body| Request::transact(Transaction::new(keys.clone(), body).unwrap()));
    let query = Query {
        start: "a".into(),
        end: Some("b".into()),
        direction: Direction::Backward,
        limit: 5,
        keys_only: true,
        form: register::Form::Basic,
        hold: None,
    };
    let scan = Box::new(query.scan(&keys[0]));
    let queries = register::Form::ALL.map(|form| {
        Request::new(keys[0].clone(), Operation::Query(Box::new(Query { form, ..query.clone() })))
    });
    let fill = register::Write::Fill { kind: 1, value: "v".into(), ttl_ms: Some(2) };
    let steps =
        vec![TransactionStep { condition: Some(Condition::Within(-1, 2)), write: Some(fill) }; 2];
    let range = register::SortRange { start: "a".into(), end: None };
    let actions = [RangeAction::Require(5), RangeAction::RequireNoOthers, RangeAction::Delete];
    let on_ranges = actions.map(|action| register::RangeStep { range: range.clone(), action });
    let ranges = register::Ranges { group: keys[1].clone(), steps: on_ranges.into() };
    let with_ranges =
        Request::transact(Transaction::with_ranges(keys.clone(), steps, ranges).unwrap());
    let forward = |request| {
        RegisterMessage::Forward(Forward {
            call,
            session: 1,
            sequence: 2,
            start_by: Mono(3),
            timeout: 4,
            may_relay: true,
            request,
            confirmation: None,
        })
    };
    let state = Sealed::from_stored(Bytes::from_static(b"state")).unwrap();
    let commit = Question::Accept { key: RegisterKey::journal(), state, round: RoundNumber(2) };
    let listing = Some(Box::new(Listing { keys, ..Listing::default() }));
    let listed = Vote::Granted(Grant { listing, ..Grant::default() });
    (transactions.into_iter().chain(queries).chain([with_ranges]).map(forward))
        .chain([Question::List(scan), commit].map(|question| RegisterMessage::Ask {
            call,
            ballot: Ballot(4),
            question,
        }))
        .chain([RegisterMessage::Vote { call, disk: DiskCondition::Good, vote: listed }])
        .collect()
}

fn single_key_samples() -> Vec<RegisterMessage> {
    let (call, key) = (CallId(7), RegisterKey::new(b"k").unwrap());
    let state = Sealed::from_stored(Bytes::from_static(b"state")).unwrap();
    let set =
        register::Write::Set { kind: 1, value: "v".into(), ttl_ms: Some(300), keep_ttl: true };
    let add = register::Write::Increment { delta: -2, ttl_ms: None };
    let operations = [
        Operation::Get,
        Operation::Run(Program { code: "code".into(), writes: true }),
        Operation::Watch { version: 5, micros: 6 },
        Operation::Write(set, Some(Condition::Exists(false))),
        Operation::Write(add, Some(Condition::Version(9))),
        Operation::Write(register::Write::Delete, Some(Condition::Value("w".into()))),
        Operation::Write(register::Write::Expire { ttl_ms: Some(1) }, None),
    ];
    let placement = PlacementTag { number: 2, hash: 3 };
    let forward = |operation: Operation| {
        let confirmation = (operation == Operation::Get)
            .then(|| Box::new(Confirmation { promise: Ballot(4), placement }));
        let place = matches!(operation, Operation::Run(_)).then(|| Box::new(PLACE));
        let (start_by, request) =
            (Mono(3), Request { place, ..Request::new(key.clone(), operation) });
        let (session, sequence, timeout, may_relay) = (1, 2, 4, true);
        Forward { call, session, sequence, start_by, timeout, may_relay, request, confirmation }
    };
    let questions = [
        Question::Handover { disk: DiskCondition::Full, reaches: vec![NodeId(3)] },
        Question::Prepare,
        Question::Confirm,
        Question::Compare,
        Question::Read { key: key.clone(), known: Stamp(8) },
        Question::Accept { key: key.clone(), state: state.clone(), round: RoundNumber(2) },
    ];
    let votes = [
        Vote::Granted(Grant {
            time: Some(TimeRange { earliest: Wall(7), latest: Wall(9) }),
            stamp: Stamp(8),
            state: Some(state),
            round: RoundNumber(2),
            may_propose: true,
            listing: None,
        }),
        Vote::Granted(Grant::default()),
        Vote::Rejected(Ballot(4)),
        Vote::Refused,
        Vote::Abstained,
        Vote::Deferred(NodeId(3)),
        Vote::Root(6),
    ];
    let answer = |status| {
        let extras = Box::new(Extras { receivers: vec![0, 300], ..Extras::default() });
        let extras = (status == Status::Changed).then_some(extras);
        Ok(Answer { status, version: 5, value: "v".into(), ttl_ms: Some(1), extras })
    };
    let results = Status::ALL.map(answer);
    (operations.map(forward).map(RegisterMessage::Forward).into_iter())
        .chain(questions.map(|question| RegisterMessage::Ask { call, ballot: Ballot(4), question }))
        .chain(votes.map(|vote| RegisterMessage::Vote { call, disk: DiskCondition::Faulty, vote }))
        .chain(results.map(|result| RegisterMessage::Reply { call, result }))
        .collect()
}

fn places_and_sessions() -> Vec<RegisterMessage> {
    let (call, key) = (CallId(7), RegisterKey::new(b"k").unwrap());
    let claims = [Access::Read, Access::Write, Access::Replace]
        .map(|access| Claim { key: key.clone(), access });
    let answers = vec![
        Reservation::Granted(PLACE),
        Reservation::Busy,
        Reservation::TakingOver,
        Reservation::NoProposer,
    ];
    vec![
        RegisterMessage::Reserve { call, claims: claims.into() },
        RegisterMessage::Release(PLACE.id),
        RegisterMessage::Reserved { call, workers: 2, answers },
        RegisterMessage::SessionClosed,
        RegisterMessage::UnknownSession { call, uptime: 9 },
    ]
}

/// Forwards with an allowance, in each mode of relaying and zones.
fn forward_modes() -> Vec<RegisterMessage> {
    let forward = |may_relay, min_zones| {
        let fence = Request::new(RegisterKey::new(b"k").unwrap(), Operation::Fence(Ballot(5)));
        RegisterMessage::Forward(Forward {
            call: CallId(7),
            session: 1,
            sequence: 2,
            start_by: Mono(3),
            timeout: 4,
            may_relay,
            request: Request { allowance: Allowance(4096), min_zones, ..fence },
            confirmation: None,
        })
    };
    [MinZones::One, MinZones::Two].map(|zones| [false, true].map(|it| forward(it, zones))).concat()
}

fn failures() -> Vec<RegisterMessage> {
    let errors = [
        RegisterError::Unknown,
        RegisterError::NotAnInteger,
        RegisterError::Overflow,
        RegisterError::WrongType,
        RegisterError::TooLarge,
    ];
    let refusals = [
        Refusal::PlaceLost,
        Refusal::Stale,
        Refusal::NotProposer,
        Refusal::NoQuorum,
        Refusal::UncertainClock,
        Refusal::Overloaded,
        Refusal::DiskFull,
        Refusal::Zones(ZoneShortage::Unreachable),
        Refusal::Oversized(Oversized(5000)),
        Refusal::NotBootstrapped,
        Refusal::ShuttingDown,
    ];
    let all = errors.into_iter().chain(refusals.map(RegisterError::NotStarted));
    all.map(|error| RegisterMessage::Reply { call: CallId(7), result: Err(error) }).collect()
}
