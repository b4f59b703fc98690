//! Inputs, effects and messages in the words of the field, for traces.

use std::fmt::Write as _;

use coterie_base::{Dot, Key, Partition, item};
use coterie_protocol::model::{
    Action, Content, Failure, Op, Outcome, Put, Record, Sealed, VersionVector,
};
use coterie_protocol::step::{Change, CommitId};
use coterie_protocol::wire::{
    Body, ForwardAnswer, PeerMessage, ReadAnswer, ScanAnswer, SearchAnswer, SearchAsk, SyncAnswer,
    SyncAsk, SyncDifference, WriteAnswer, WriteRequest,
};
use coterie_protocol::worker::WorkerEvent;

use super::node::SimNode;
use super::place::Place;

/// A key as text.
pub(crate) fn key(key: &Key) -> String {
    let name = item::decode(key.bytes()).map(|it| [&it.group[..], b":", &it.sort].concat());
    String::from_utf8_lossy(name.as_deref().unwrap_or(key.bytes())).into_owned()
}

/// A dot, short: the last digits of the actor are enough to tell actors of one run apart.
pub(crate) fn dot(dot: Dot) -> String {
    let stamp = dot.stamp.0;
    format!("{:04x}@{}.{}", dot.actor.0 & 0xffff, (stamp >> 16) % 10_000_000, stamp & 0xffff)
}

fn dots(record: &Record) -> String {
    let mut out = String::new();
    for (at, sibling) in record.siblings().iter().enumerate() {
        let mark = match sibling.content {
            Content::Tombstone if record.is_freed(sibling.dot) => "(freed)",
            Content::Tombstone => "†",
            Content::Value(_) => "",
        };
        let _ = write!(out, "{}{}{mark}", if at == 0 { "" } else { " " }, dot(sibling.dot));
    }
    if out.is_empty() { "nothing".into() } else { out }
}

fn seen(vector: &VersionVector) -> String {
    let entries = vector.entries().iter();
    let each = entries.map(|&(actor, stamp)| dot(Dot::new(actor, stamp)));
    each.collect::<Vec<_>>().join(" ")
}

/// A record: its siblings, and what it has seen.
pub(crate) fn record(record: &Record) -> String {
    format!("[{} | seen {}]", dots(record), seen(record.seen()))
}

fn sealed(sealed: &Sealed, partition: Partition, key: &Key) -> String {
    sealed.open(partition, key).map_or_else(|_| "[damaged]".into(), |open| record(&open))
}

fn put(put: &Put) -> String {
    let what = put.value.as_ref().map_or("delete".into(), |v| format!("put {}", text(v)));
    let context = put.context.as_ref().map(|c| format!(" over ({})", seen(c)));
    let request =
        put.request.map(|r| format!(" request {:04x}", u16::from_be_bytes([r.0[0], r.0[1]])));
    let ttl = put.ttl_ms.map(|ms| format!(" ttl {ms}ms"));
    format!(
        "{what}{}{}{}",
        context.unwrap_or_default(),
        ttl.unwrap_or_default(),
        request.unwrap_or_default()
    )
}

fn text(value: &[u8]) -> String {
    let shown = value.len().min(12);
    let printable = value[..shown].iter().all(u8::is_ascii_graphic);
    if printable {
        return String::from_utf8_lossy(&value[..shown]).into_owned();
    }
    format!("{} bytes", value.len())
}

/// A client's op.
pub(crate) fn op(op: &Op) -> String {
    let mode = match op {
        Op { strict: true, .. } => " strict",
        Op { sloppy: true, .. } => " sloppy",
        _ => "",
    };
    match &op.action {
        Action::Get => format!("get {} {:?}{mode}", key(&op.key), op.consistency),
        Action::Put(p) => format!("{} {} {:?}{mode}", key(&op.key), put(p), op.consistency),
    }
}

/// What a client is told.
pub(crate) fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Read(read) => {
            let shown: Vec<String> = read.visible.iter().map(|sibling| dot(sibling.dot)).collect();
            let conflict = if read.conflict.is_some() { ", a conflict" } else { "" };
            format!("read [{} | seen {}]{conflict}", shown.join(" "), seen(&read.seen))
        }
        Outcome::Written(receipt) => {
            let unchecked = if receipt.unchecked { ", unchecked" } else { "" };
            format!(
                "OK {} replicas {:?} hints {:?}{unchecked}",
                dot(receipt.dot),
                receipt.homes,
                receipt.hints
            )
        }
        Outcome::Failed(failed) => failure(failed),
    }
}

/// A failure.
pub(crate) fn failure(failed: &Failure) -> String {
    let maybe = if failed.maybe_applied { "maybe applied" } else { "not applied" };
    let cause = failed.zone_shortage.map_or_else(|| failed.reason.to_string(), |it| it.to_string());
    format!("failed: {cause} ({maybe}); missing {:?}", failed.missing)
}

/// A message between nodes.
pub(crate) fn body(body: &Body) -> String {
    match body {
        Body::Control(bytes) => format!("control, {} bytes", bytes.len()),
        Body::Data(partition, data) => data_message(*partition, data),
    }
}

fn write(write: &WriteRequest, partition: Partition) -> String {
    let (name, hint) = (key(&write.key), hint_for(write.hint_for.as_ref()));
    let what = sealed(&write.record, partition, &write.key);
    format!("{name} {what}{hint}, round {}, call {}", write.round.0, write.call.0)
}

fn hint_for(name: Option<&coterie_base::NodeName>) -> String {
    name.map_or_default(|name| format!(" as hint for {name}"))
}

fn data_message(partition: Partition, message: &PeerMessage) -> String {
    match message {
        PeerMessage::Read(read) => {
            let (name, hint) = (key(&read.key), hint_for(read.hint_for.as_ref()));
            let known = if read.known.is_some() { ", unless equal" } else { "" };
            let form = if read.as_digest { "digest of " } else { "" };
            format!("Read {form}{name}{hint}{known}, call {}", read.call.0)
        }
        PeerMessage::Offer(it) => format!("Offer {}", write(&it.write, partition)),
        PeerMessage::Oversized { .. } | PeerMessage::OfferReply { .. } => {
            format!("{message:?}")
        }
        PeerMessage::ReadReply { call, round, answer, .. } => {
            format!("ReadReply {}, round {}, call {}", read_answer(answer), round.0, call.0)
        }
        PeerMessage::Write(it) => format!("Write {}", write(it, partition)),
        PeerMessage::WriteReply { call, answer: WriteAnswer::Stored(_) } => {
            format!("WriteReply stored, call {}", call.0)
        }
        PeerMessage::WriteReply { call, answer: WriteAnswer::Refused(why) } => {
            format!("WriteReply refused: {why:?}, call {}", call.0)
        }
        PeerMessage::OpenSession(_) => "OpenSession".into(),
        PeerMessage::OpenSessions(_) => "OpenSessions".into(),
        PeerMessage::Sessions(sessions) => format!("{} Sessions", sessions.issued.len()),
        PeerMessage::Session { session, .. } => format!("Session {:04x}", session.nonce & 0xffff),
        PeerMessage::Forward(forward) => format!(
            "Pass {} {} {:?}, session {:04x} sequence {}, call {}",
            key(&forward.key),
            put(&forward.put),
            forward.consistency,
            forward.session & 0xffff,
            forward.sequence,
            forward.call.0
        ),
        PeerMessage::ForwardReply { call, answer } => {
            let said = match answer {
                ForwardAnswer::Ended(end) => outcome(end),
                ForwardAnswer::NotBegun => "not started".into(),
                ForwardAnswer::TooLate => "too late to start".into(),
                ForwardAnswer::NoSession => "no such session".into(),
            };
            format!("PassReply {said}, call {}", call.0)
        }
        PeerMessage::Scan(it) => format!("Scan {partition} {:?}, call {}", it.filter, it.call.0),
        PeerMessage::Range(it) => format!("Range {partition} {:?}, call {}", it.scan, it.call.0),
        PeerMessage::Probe { call, request } => format!("{request:?}, call {}", call.0),
        PeerMessage::List { .. } | PeerMessage::ListReply { .. } => {
            format!("{message:?} {partition}")
        }
        PeerMessage::ProbeReply { call, answer } => format!("{answer:?}, call {}", call.0),
        PeerMessage::ScanReply { call, answer: ScanAnswer::Page { entries, .. } } => {
            format!("ScanReply {} entries, call {}", entries.len(), call.0)
        }
        PeerMessage::ScanReply { call, answer: ScanAnswer::NotMine } => {
            format!("ScanReply not mine, call {}", call.0)
        }
        PeerMessage::Sync { call, ask } => {
            format!("Sync {partition} {}, call {}", sync_ask(ask), call.0)
        }
        PeerMessage::SyncReply { call, answer } => {
            format!("SyncReply {partition} {}, call {}", sync_answer(answer), call.0)
        }
        PeerMessage::Search { call, ask } => {
            format!("Search {partition} {}, call {}", search_ask(ask), call.0)
        }
        PeerMessage::SearchReply { call, answer } => {
            format!("SearchReply {partition} {}, call {}", search_answer(answer), call.0)
        }
        PeerMessage::Register(message) => format!("{message:?} in {partition}"),
        PeerMessage::Heartbeat(heartbeat) => format!("{heartbeat:?}"),
        PeerMessage::GcBatch(batch) => format!("{batch:?}"),
        PeerMessage::Round(round) => format!("{round:?} of {partition}"),
    }
}

fn read_answer(answer: &ReadAnswer) -> String {
    match answer {
        ReadAnswer::Record(sealed) => format!("a record of {} bytes", sealed_len(sealed)),
        ReadAnswer::Partial(partial) => format!("partly, seen ({})", seen(&partial.seen)),
        ReadAnswer::Digest(_) => "a digest".into(),
        ReadAnswer::Equal
        | ReadAnswer::Absent
        | ReadAnswer::NoHint
        | ReadAnswer::NotMine
        | ReadAnswer::Rebuilding => format!("{answer:?}"),
    }
}

fn search_ask(ask: &SearchAsk) -> String {
    match ask {
        SearchAsk::Snapshot => "snapshot?".into(),
        SearchAsk::Keys { leaves, .. } => format!("changes in {:x}?", leaves.0),
        SearchAsk::Records(list) => format!("{} keys", list.held.len()),
    }
}

fn search_answer(answer: &SearchAnswer) -> String {
    match answer {
        SearchAnswer::Snapshot(tree, _) => format!("root {:08x}", tree.root() >> 96),
        SearchAnswer::Keys(keys, _) => format!("{} changed keys", keys.len()),
        SearchAnswer::Records(_, page) => difference(page),
    }
}

fn sync_ask(ask: &SyncAsk) -> String {
    match ask {
        SyncAsk::Fold(fold) => format!("fold {:08x}", fold >> 96),
        SyncAsk::Leaves => "leaves?".into(),
        SyncAsk::Page(range) => {
            let end = range.end.as_ref().map_or("the end".into(), key);
            format!("{} keys in {:x} up to {end}", range.held.len(), range.leaves.0)
        }
        SyncAsk::Push(_, records) => format!("push {}", keys(records)),
        SyncAsk::Key(lost) => format!("lost {}", key(lost)),
    }
}

fn sync_answer(answer: &SyncAnswer) -> String {
    match answer {
        SyncAnswer::Roots(roots) => format!("{} roots", roots.len()),
        SyncAnswer::Leaves(tree) => format!("root {:08x}", tree.root() >> 96),
        SyncAnswer::Page(page) => difference(page),
        SyncAnswer::Key(_, held) => if held.is_some() { "a record" } else { "nothing" }.into(),
        SyncAnswer::Equal
        | SyncAnswer::Stored
        | SyncAnswer::Deferred
        | SyncAnswer::NotNow
        | SyncAnswer::NotMine => {
            format!("{answer:?}")
        }
    }
}

fn difference(page: &SyncDifference) -> String {
    format!("{}, wants {} keys", keys(&page.records), page.wanted.len())
}

fn keys(records: &[(Key, Sealed)]) -> String {
    records.iter().map(|record| key(&record.0)).collect::<Vec<_>>().join(" ")
}

fn sealed_len(sealed: &Sealed) -> usize {
    sealed.stored().len()
}

/// A commit on its way to the disk.
pub(crate) fn commit(id: CommitId, changes: &[Change]) -> String {
    let mut out = format!("commit {}:", id.0);
    for change in changes {
        let _ = write!(out, " {}", self::change(change));
    }
    out
}

fn change(change: &Change) -> String {
    let Some(place) = Place::of(change.space, &change.key) else {
        return format!("{:?} {}", change.space, text(&change.key));
    };
    let hint = hint_for(place.hint_for.as_ref());
    let what = match &change.value {
        None => "removed".into(),
        Some(bytes) => place.open(bytes).map_or("[damaged]".into(), |open| record(&open)),
    };
    format!("{}{hint} {what}", key(&place.key))
}

/// Something that a worker found worth telling.
pub(crate) fn event(event: &WorkerEvent, nodes: &[SimNode]) -> String {
    let name = |id| {
        let node = nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| format!("{id}"), |node| node.name.to_string())
    };
    match event {
        WorkerEvent::RecordLost(_, k) => format!("finds its copy of {} corrupt", key(k)),
        WorkerEvent::RecordRebuilt(_, k) => format!("has rebuilt {}", key(k)),
        WorkerEvent::OfferRetried(_) => "writes again: its offer was not answered".into(),
        WorkerEvent::ReadWithoutQuorum(_) => "answers a sloppy read without a quorum".into(),
        WorkerEvent::ForwardedAgain(_) => {
            "forwards a write to another replica: the first one is gone".into()
        }
        WorkerEvent::ActorEpochEnded(partition, why) => {
            format!("ends its actor epoch for {partition}: {why}")
        }
        WorkerEvent::HintUnknown { from, target, .. } => {
            format!("receives a hint from {} for {target}, which is not a member", name(*from))
        }
        WorkerEvent::HintsFull => "has full hint storage".to_owned(),
        WorkerEvent::ReplayStarted(target) => {
            format!("begins to replay hints to {}", name(*target))
        }
        WorkerEvent::ReplayDone(target, count) => {
            format!("completes hinted handoff to {} ({count} delivered)", name(*target))
        }
        WorkerEvent::Mended(peer, count) => {
            format!("has exchanged {count} records with {}", name(*peer))
        }
        WorkerEvent::PartitionRebuilt(partition, _) => format!("has rebuilt {partition}"),
        WorkerEvent::RecordRefused(peer, what) => format!("rejects {what} from {}", name(*peer)),
        WorkerEvent::SyncRefused(peer, why) | WorkerEvent::SyncStopped(peer, why) => {
            format!("aborts anti-entropy with {}: {why}", name(*peer))
        }
        WorkerEvent::TreeRebuilt(partition) => format!("rebuilds its Merkle tree of {partition}"),
        WorkerEvent::RoundOver(partition, count) => {
            format!("finishes a GC round of {partition}: {count} records removed")
        }
        WorkerEvent::RoundWaits(partition, members) => {
            format!("is still waiting for {members:?} in a GC round of {partition}")
        }
        WorkerEvent::GcWaits(members) => format!("starts no GC round without {members:?}"),
        WorkerEvent::CaughtUp(partition) => {
            format!("has caught up with the GC rounds of {partition} that it missed")
        }
        WorkerEvent::KeptAll(partition) => {
            format!("keeps its whole copy of {partition} after missing a GC round")
        }
        WorkerEvent::Quarantined(partition) => format!("quarantines its copy of {partition}"),
        WorkerEvent::QuarantineChecked { freed, kept } => {
            format!("has deleted {freed} quarantined bytes, and keeps {kept}")
        }
    }
}
