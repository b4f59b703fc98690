//! What a node knows of the ring and keeps for others, as JSON.

use coterie_proto::{Change, StatusResponse};
use coterie_protocol::ring::View;
use serde_json::{Map, Value, json};

use crate::ports::held_hints::HintsHeld;

/// The newest placement, with the replicas of each partition, and how far a change of it is, and the rebuilding
/// of what this node has lost.
pub(super) fn ring(view: &View, status: &StatusResponse) -> Value {
    let version = view.newest();
    let placement = &version.placement;
    let members = placement.members.iter().zip(placement.loads()).map(|(member, load)| {
        json!({
            "name": member.name,
            "zone": member.zone,
            "weight": member.weight,
            "partitions": load.partitions,
            "primaries": load.primaries,
        })
    });
    let table = placement.table.chunks(usize::from(placement.replicas)).enumerate();
    let replicas = table.map(|(partition, replicas)| {
        let names: Vec<&str> =
            replicas.iter().map(|&replica| version.member_name(replica).as_str()).collect();
        json!({ "partition": partition, "homes": names })
    });
    let repair = status.repair.clone().unwrap_or_default();
    let waits_for = repair.waits_for.into_iter().zip(repair.waiting_partitions);
    let waits_for = waits_for.map(|(name, partitions)| (name, partitions.into()));
    json!({
        "node": view.name,
        "number": placement.tag.number,
        "hash": format!("{:016x}", placement.tag.hash),
        "replicas": placement.replicas,
        "partitions": placement.partitions,
        "change": change(status.change.clone().unwrap_or_default()),
        "rebuild": {
            "partitions": repair.partitions,
            "left": status.counters.unwrap_or_default().partitions_lost,
            "waits_for": waits_for.collect::<Map<_, _>>(),
        },
        "members": members.collect::<Vec<_>>(),
        "homes": replicas.collect::<Vec<_>>(),
    })
}

fn change(change: Change) -> Value {
    let left = change.left.unwrap_or_default();
    let waits = change.waits.iter().map(|it| {
        json!({
            "name": it.name,
            "stage": it.stage,
            "version": it.version,
            "since_ms": it.since_ms,
            "reachable": it.reachable,
            "remedy": it.remedy,
        })
    });
    let gave_way = change.gave_way.map(|it| {
        let given_up = Some(it.given_up).filter(|why| !why.is_empty());
        json!({ "version": it.version, "over": it.over, "given_up": given_up })
    });
    json!({
        "live": change.live,
        "reads": change.reads,
        "all_acked": change.all_acked,
        "replicas": change.replicas,
        "members": change.members,
        "acked": change.acked,
        "synced": change.synced,
        "reading": change.reading,
        "waits": waits.collect::<Value>(),
        "left": {
            "ops": left.operations,
            "reads": left.reads,
            "exchanges": left.partitions,
            "hints": left.hints,
        },
        "gave_way": gave_way,
    })
}

/// The hints by target.
pub(super) fn hints(node: &str, held: &HintsHeld) -> Value {
    let targets = held.targets.iter().map(|held| {
        json!({
            "target": held.target,
            "hints": held.hints,
            "bytes": held.bytes,
            "damaged": held.damaged,
            "oldest_write_ms": held.oldest_write.map(|wall| wall.0),
        })
    });
    json!({ "node": node, "complete": held.complete, "targets": targets.collect::<Vec<_>>() })
}
