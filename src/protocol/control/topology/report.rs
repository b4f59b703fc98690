//! The progress of a ring change, as operators see it.

use coterie_base::spelling::distance;
use coterie_base::{Mono, NodeName, Now, SmallSet};
use serde::{Deserialize, Serialize};

use super::ring::TrackerKind;
use super::state::Topology;
use crate::control::cluster::Cluster;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::not_ready::{HAS_LEFT, JOINING, NOT_A_MEMBER, WAS_REMOVED};
use crate::ring::{Member, Waiting};
use crate::wire::PlacementTag;

/// The ring change in progress. Versions are `number:hash`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeReport {
    /// The live versions, oldest first; one if no change is under way.
    pub live: Vec<String>,
    /// The version that reads use.
    pub reads: String,
    /// The newest version that all members have acknowledged.
    pub all_acked: String,
    /// The lowest replication factor of the live versions.
    pub replicas: u8,
    /// How many members the live versions have together.
    pub members: usize,
    /// How many of those have acknowledged the newest version, or were removed.
    pub acked: usize,
    /// How many have transferred their data to its replicas, or were removed.
    pub synced: usize,
    /// How many read only from it, or were removed.
    pub reading: usize,
    /// The members that the change waits for.
    pub waits: Vec<Waits>,
    /// This node's remaining work.
    pub left: Waiting,
    /// The last change of this node that lost to a concurrent one.
    pub gave_way: Option<GaveWay>,
}

/// A change whose version lost to a concurrent one. It is planned again on top of the winner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GaveWay {
    /// Its first version, which the command's answer named.
    pub version: String,
    /// Whether it has finished or was abandoned.
    pub over: bool,
    /// Why it was abandoned, and what to do.
    pub given_up: Option<String>,
}

/// A member for which a change waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waits {
    /// Its name.
    pub name: String,
    /// The awaited tracker: `ack`, `sync` or `sync-ack`.
    pub stage: String,
    /// The version that the tracker must reach.
    pub version: String,
    /// For how long, as seen here.
    pub since_ms: u64,
    /// Whether it can be reached from here.
    pub reachable: bool,
    /// What ends the wait.
    pub remedy: String,
}

pub(crate) fn change_report(
    peers: &Peers,
    topology: &Topology,
    gave_way: Option<GaveWay>,
    now: Now,
) -> ChangeReport {
    let Some((ring, member_ids)) = topology.ring() else { return ChangeReport::default() };
    let live = ring.chain.live();
    let waits = topology.stragglers().iter().map(|(name, (tag, stage, since))| {
        let reachable = topology.is_reachable(peers, name);
        Waits {
            name: name.to_string(),
            stage: in_words(*stage).to_owned(),
            version: tag.to_string(),
            since_ms: now.mono.micros_since(*since) / 1000,
            reachable,
            remedy: remedy(name, *stage, reachable),
        }
    });
    let members: SmallSet<&NodeName> =
        live.iter().flat_map(|version| &version.members).map(|member| &member.name).collect();
    let reached = |stage| {
        let newest = |name: &&&NodeName| ring.reached(name, stage, member_ids) >= live.len() - 1;
        members.iter().filter(newest).count()
    };
    ChangeReport {
        live: ring.chain.tags().into_iter().map(|tag| tag.to_string()).collect(),
        reads: live[ring.reads(member_ids)].tag.to_string(),
        all_acked: live[ring.all_acked(member_ids)].tag.to_string(),
        replicas: live.iter().map(|version| version.replicas).min().unwrap_or_default(),
        members: members.len(),
        acked: reached(TrackerKind::Ack),
        synced: reached(TrackerKind::Sync),
        reading: reached(TrackerKind::SyncAck),
        waits: waits.collect(),
        left: ring.progress.waiting,
        gave_way,
    }
}

/// The members that a change waits for, as the end of a sentence.
pub(crate) fn describe_stragglers(peers: &Peers, topology: &Topology) -> String {
    let wait = |(name, (_, stage, _)): (&NodeName, &(PlacementTag, TrackerKind, Mono))| {
        let stage = *stage;
        format!("; waiting for {name}: {}", remedy(name, stage, topology.is_reachable(peers, name)))
    };
    topology.stragglers().iter().map(wait).take(3).collect()
}

/// Why this node does not serve as a ring member, if it does not.
pub(crate) fn why_not_in_ring(env: &Env, peers: &Peers, topology: &Topology) -> Option<String> {
    let (ring, member_ids) = topology.ring()?;
    let (me, live) = (&env.identity.name, ring.chain.live());
    let named = live.iter().position(|version| version.member(me).is_some());
    let Some(place) = named else {
        if ring.own.left {
            return Some(format!("{me} {HAS_LEFT} and is handing off its remaining data"));
        }
        if is_decommissioned(env, topology.cluster()?) {
            return Some(format!(
                "{me} {NOT_A_MEMBER}: it was decommissioned, so stop it, or add it again with \
                 `coterie apply --join {me}`"
            ));
        }
        let how = check_zone(env, peers, topology, me, &env.config.zone);
        let how = how.unwrap_or_else(|| {
            if env.config.auto_join {
                "it joins once no node has connected or disconnected for membership.settle"
            } else {
                "membership.auto_join is off, so add it with `coterie apply --join`"
            }
            .to_owned()
        });
        return Some(format!("{me} {NOT_A_MEMBER}: {how}"));
    };
    let disk = topology.cluster().and_then(|cluster| cluster.ids.get(me));
    if disk != Some(&env.identity.id) {
        return Some(format!(
            "{me} {WAS_REMOVED} under another node ID: it joins as a new member after the ring \
                 change"
        ));
    }
    // A joining node is ready once all members write to its version. After a restart their trackers are unknown, but
    // its own `sync` proves it too.
    let synced = ring.chain.reached(ring.own.sync).unwrap_or(0);
    if place <= ring.all_acked(member_ids).max(synced) {
        return None;
    }
    let number = live[place].tag.number;
    let waits = describe_stragglers(peers, topology);
    Some(format!(
        "{me} {JOINING} with placement version {number}, which not all members have \
             acknowledged yet{waits}"
    ))
}

/// Whether this node joins without a command. `None` if it does not wait to join, or no join would help.
pub(crate) fn joins_by_itself(env: &Env, peers: &Peers, topology: &Topology) -> Option<bool> {
    let (cluster, me, id) = (topology.cluster()?, &env.identity.name, env.identity.id);
    let is_leaving =
        topology.ring()?.0.own.left || cluster.absences.is_out(me) || env.conditions().draining;
    if is_leaving || topology.is_in_ring(me) || !cluster.is_current(me, id) {
        return None;
    }
    let own = Member { name: me.clone(), zone: env.config.zone.clone(), weight: env.config.weight };
    let is_zone_new = joins_as(env, peers, topology, own).is_err();
    // If a detected zone is refused, the ring's zones must be corrected first, so no join command would help.
    (!is_zone_new || !env.zones_are_detected)
        .then_some(is_welcome(env, cluster, me) && !is_zone_new && !is_decommissioned(env, cluster))
}

/// Whether this node runs on a decommissioned directory. Its operator may erase it at any time, so
/// it must get no data unless somebody asks for that.
fn is_decommissioned(env: &Env, cluster: &Cluster) -> bool {
    env.was_removed && !cluster.expects(&env.identity.name)
}

/// Whether a node with this name needs no command to join.
pub(crate) fn is_welcome(env: &Env, cluster: &Cluster, name: &NodeName) -> bool {
    env.config.auto_join || cluster.absences.is_invited(name)
}

/// The member that a node becomes in an automatic join, or why its zone prevents one. A healed member
/// gets its former zone and weight back.
pub(crate) fn joins_as(
    env: &Env,
    peers: &Peers,
    topology: &Topology,
    node: Member,
) -> Result<Member, String> {
    let seat = topology.cluster().and_then(|it| it.absences.seat(&node.name)?.restore(&node));
    match seat {
        Some(member) => Ok(member),
        None => check_zone(env, peers, topology, &node.name, &node.zone).map_or(Ok(node), Err),
    }
}

/// Why a node's zone keeps it from joining automatically. A misspelt zone would count as a separate
/// failure domain, so an operator must confirm a new one. An initial member may return to its own.
fn check_zone(
    env: &Env,
    peers: &Peers,
    topology: &Topology,
    name: &NodeName,
    zone: &str,
) -> Option<String> {
    let newest = topology.newest()?;
    let zones: SmallSet<&str> = newest.members.iter().map(|m| m.zone.as_str()).collect();
    if zone.is_empty() || zones.contains("") || zones.contains(zone) {
        return None;
    }
    if env.zones_are_detected {
        // It has no typo, but an operator may have given the same zone another name.
        let others = peers.iter().filter(|(_, peer)| peer.is_reachable());
        let others = others.map(|(_, peer)| &peer.record.descriptor).map(|it| (&it.name, &it.zone));
        let (member, _) =
            others.chain([(&env.identity.name, &env.config.zone)]).find(|(name, detected)| {
                !detected.is_empty()
                    && newest.members.iter().any(|it| it.name == **name && it.zone != **detected)
            })?;
        return Some(format!(
            "no member is in its zone {zone:?}, and the ring does not use the detected zone of \
             {member}: run `coterie apply --configured-zones`"
        ));
    }
    let is_its_own = |member: &Member| member.name == *name && member.zone == zone;
    if topology.cluster()?.first.members.iter().any(is_its_own) {
        return None;
    }
    let nearest = zones.into_iter().min_by_key(|known| distance(zone, known))?;
    Some(format!(
        "no member is in its zone {zone:?}, and the closest match is {nearest:?}: correct \
             node.zone and restart it; or, if the zone is new, run `coterie apply --join {name} \
             --new-zone {zone}`"
    ))
}

fn in_words(stage: TrackerKind) -> &'static str {
    match stage {
        TrackerKind::Ack => "ack",
        TrackerKind::Sync => "sync",
        TrackerKind::SyncAck => "sync-ack",
    }
}

fn remedy(name: &NodeName, stage: TrackerKind, reachable: bool) -> String {
    if !reachable {
        return format!("start {name}; `coterie status` lists the other ways out");
    }
    match stage {
        TrackerKind::Ack => format!(
            "{name} is finishing requests that began before the change; if this takes more than \
             a few seconds, see its log"
        ),
        TrackerKind::Sync => format!(
            "{name} is streaming its data: `coterie status` shows the progress, and \
             anti_entropy.bytes_per_second limits the rate"
        ),
        TrackerKind::SyncAck => {
            format!("{name} is finishing reads of the older version, which takes a few seconds")
        }
    }
}
