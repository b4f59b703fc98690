//! Samples of what release 0.2.0 has added: cutoffs, default quorums, listings, snapshots and closed units.

use bytes::Bytes;
use coterie_base::{Mono, RoundNumber, Stamp, Wall};

use super::first_messages::{CALL, PARTITION, key, record, siblings};
use crate::allowance::Allowance;
use crate::model::register::{
    Form, Hold, Operation, Query, RangeAction, RangeStep, Ranges, RegisterError, RegisterKey,
    Request, SnapshotId, SortRange, Transaction,
};
use crate::model::{Direction, Listing, Name, NamePage, Outcome, QuorumKind, RangeScan, Record};
use crate::ring::zones::MinZones;
use crate::wire::message::{Forward, ForwardAnswer, ListAnswer, PeerMessage, RegisterMessage};

pub(super) fn all() -> Vec<PeerMessage> {
    let registers = registers().into_iter().map(PeerMessage::Register).collect();
    [with_cutoffs(), forwarding(), listings(), registers].concat()
}

pub(super) fn record_with_cutoffs() -> Record {
    let sibling = siblings().remove(0);
    let dot = sibling.dot;
    let mut record = Record::default().write_with_history(None, false, sibling);
    record.set_cutoffs(dot, true, None, None);
    assert!(record.context().has_heritage());
    record
}

/// The earlier samples that carry a record or a context.
fn with_cutoffs() -> Vec<PeerMessage> {
    let without = super::peer_messages(&record());
    let mut messages = super::peer_messages(&record_with_cutoffs());
    messages.retain(|message| !without.contains(message));
    messages
}

fn forwarding() -> Vec<PeerMessage> {
    let changed = super::peer_messages(&record()).into_iter().filter_map(|mut message| {
        match &mut message {
            PeerMessage::Forward(forward)
                if forward.min_zones == MinZones::One
                    && forward.allowance == Allowance::UNLIMITED =>
            {
                (forward.quorum, forward.start_by) = (QuorumKind::Replicas, Some(Mono(14)));
            }
            PeerMessage::ForwardReply {
                answer: ForwardAnswer::Ended(Outcome::Failed(failure)),
                ..
            } if failure.zone_shortage.is_none() => {
                failure.sloppy_would_work = true;
            }
            _ => return None,
        }
        Some(message)
    });
    changed
        .chain([PeerMessage::ForwardReply { call: CALL, answer: ForwardAnswer::TooLate }])
        .collect()
}

fn listings() -> Vec<PeerMessage> {
    let keys = Bytes::from("a")..Bytes::from("b");
    let scan = RangeScan { keys, direction: Direction::Backward, count_max: 7, bytes_max: 8 };
    let page =
        NamePage { end: Some(key()), names: vec![Name { key: key(), partition: PARTITION }] };
    let listing = Listing { page, covered: [PARTITION].into_iter().collect() };
    vec![
        PeerMessage::List { call: CALL, scan: scan.into() },
        PeerMessage::ListReply { call: CALL, answer: ListAnswer { listing, workers: 4 }.into() },
        PeerMessage::ListReply { call: CALL, answer: Box::default() },
    ]
}

fn registers() -> Vec<RegisterMessage> {
    let group = RegisterKey::new(b"{t}").unwrap();
    let query = |form, id| {
        let hold = Hold { id, keys: Bytes::from("c")..Bytes::from("d"), page_items: 6 };
        let query = Query {
            start: "a".into(),
            end: Some("b".into()),
            direction: Direction::Backward,
            limit: 5,
            keys_only: true,
            form,
            hold: Some(hold),
        };
        Request::new(group.clone(), Operation::Query(query.into()))
    };
    let on_unit = |action| {
        let steps = vec![RangeStep { range: SortRange::default(), action }];
        let ranges = Ranges { group: group.clone(), steps };
        Request::transact(Transaction::with_ranges(vec![], vec![], ranges).unwrap())
    };
    let id = SnapshotId { stamp: Stamp(300), round: RoundNumber(8), time: Wall(9) };
    let requests = [
        query(Form::Page, None),
        query(Form::LargePage, Some(id)),
        query(Form::Kept, Some(id)),
        on_unit(RangeAction::Close(10)),
        on_unit(RangeAction::Reopen(11)),
        Request { is_restore: true, ..Request::new(group.clone(), Operation::Get) },
    ];
    let forwards = requests.map(|request| {
        RegisterMessage::Forward(Forward {
            call: CALL,
            session: 1,
            sequence: 2,
            start_by: Mono(3),
            timeout: 4,
            may_relay: true,
            request,
            confirmation: None,
        })
    });
    let errors = [RegisterError::SnapshotLost, RegisterError::Restoring];
    forwards
        .into_iter()
        .chain(errors.map(|it| RegisterMessage::Reply { call: CALL, result: Err(it) }))
        .collect()
}
