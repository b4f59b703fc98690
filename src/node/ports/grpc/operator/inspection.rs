//! Builds the response to `Inspect`: this node's own record of a key, and the hints that it holds for the key.

use bytes::Bytes;
use coterie_base::Wall;
use coterie_proto as proto;
use coterie_proto::stored_copy::State;
use coterie_proto::stored_sibling::Kind;
use coterie_protocol::model::{Record, Sealed, Sibling};
use coterie_protocol::ring::View;
use coterie_protocol::worker::inspect::{Inspection, StoredCopy};

/// `now` is the time by which values count as expired.
pub(super) fn told(view: &View, found: Inspection, now: Wall) -> proto::InspectResponse {
    let (hidden, in_conflict) = match &found.own {
        StoredCopy::Whole(_, record) => (hidden(record, now), record.conflict(now).is_some()),
        StoredCopy::Absent | StoredCopy::Damaged => (vec![], false),
    };
    let hints = found.hints.into_iter().map(|(target, hint)| proto::HintCopy {
        target: target.to_string(),
        copy: Some(copy(hint, now)),
    });
    proto::InspectResponse {
        name: view.name.to_string(),
        node_id: view.me.to_string(),
        partition: found.partition.0.into(),
        home: found.home,
        rebuilding: found.rebuilding,
        own: Some(copy(found.own, now)),
        hints: hints.collect(),
        hidden,
        in_conflict,
    }
}

/// The positions of the live values that no read returns.
fn hidden(record: &Record, now: Wall) -> Vec<u64> {
    let visible = record.visible(now);
    let is_hidden =
        |it: &Sibling| it.is_live(now) && !visible.iter().any(|shown| shown.dot == it.dot);
    let siblings = (0..).zip(record.siblings());
    siblings.filter_map(|(at, sibling)| is_hidden(sibling).then_some(at)).collect()
}

fn copy(copy: StoredCopy, now: Wall) -> proto::StoredCopy {
    let without_record =
        |state: State| proto::StoredCopy { state: state.into(), ..Default::default() };
    match copy {
        StoredCopy::Absent => without_record(State::Absent),
        StoredCopy::Damaged => without_record(State::Damaged),
        StoredCopy::Whole(sealed, record) => whole(&sealed, &record, now),
    }
}

fn whole(sealed: &Sealed, record: &Record, now: Wall) -> proto::StoredCopy {
    let seen = record.seen().entries().iter();
    let seen = seen.map(|&(actor, stamp)| proto::Seen { actor: actor.0, stamp: stamp.0 });
    proto::StoredCopy {
        state: State::Record.into(),
        hash: sealed.hash().to_string(),
        stored_bytes: sealed.stored().len() as u64,
        seen: seen.collect(),
        siblings: record.siblings().iter().map(|one| sibling(one, record, now)).collect(),
    }
}

fn sibling(sibling: &Sibling, record: &Record, now: Wall) -> proto::StoredSibling {
    let kind = match (sibling.value(), sibling.is_live(now)) {
        // An expired value whose bytes were freed has no value left, but nobody has deleted it.
        (None, _) if record.is_freed(sibling.dot) => Kind::Expired,
        (None, _) => Kind::Tombstone,
        (Some(_), true) => Kind::Value,
        (Some(_), false) => Kind::Expired,
    };
    let request = sibling.request.map(|request| Bytes::copy_from_slice(&request.0));
    proto::StoredSibling {
        actor: sibling.dot.actor.0,
        stamp: sibling.dot.stamp.0,
        kind: kind.into(),
        value_bytes: sibling.value().map_or(0, |value| value.len() as u64),
        written_ms: sibling.dot.stamp.wall().0,
        expires_ms: sibling.expiry.map_or(0, |expiry| expiry.0),
        request_id: request.unwrap_or_default(),
    }
}
