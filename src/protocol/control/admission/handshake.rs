//! Checks the identity in a peer's hello against the membership log and the connected peers.
//!
//! Two processes with one node ID (a copied data directory) differ in their boot. The newcomer is
//! told to retry while the connected process is challenged. If that answers, the newcomer must
//! stop. If it stays silent, as after a power failure, the newcomer takes its place.

use std::net::SocketAddr;

use bytes::Bytes;
use coterie_base::{NodeId, NodeName};

use crate::codec::DecodeError;
use crate::control::cluster::{Cluster, why_fenced};
use crate::control::connections::peers::{Liveness, Peers, check_cluster_id};
use crate::control::env::Env;
use crate::control::interface::{ConnId, ControlEffect, Level};
use crate::control::rejection::{Rejection, RejectionCode};
use crate::control::wire::admission::Admission;
use crate::control::wire::messages::{Hello, PeerRecord};

/// A challenged process that is silent for this long is dead.
const CHALLENGE_MICROS: u64 = 2_000_000;

/// Decodes a hello, or rejects the stream.
pub(crate) fn read_hello(
    env: &mut Env,
    peers: &mut Peers,
    conn: ConnId,
    from: SocketAddr,
    bytes: Bytes,
) -> Option<Hello> {
    let reject = |error: &DecodeError| {
        let why = format!("cannot decode its hello: {error}");
        // A caller uses another port each time.
        let source = peers
            .dialled(conn)
            .map_or_else(|| format!("a peer at {}", from.ip()), |it| it.to_string());
        env.refuse(&source, &why);
        peers.reject(env, conn, &RejectionCode::Stranger.with(why));
    };
    Hello::decode(bytes).inspect_err(reject).ok()
}

pub(crate) fn check_cluster(env: &Env, hello: &Hello) -> Result<(), Rejection> {
    let (theirs, ours) = (&hello.cluster_name, &env.config.cluster_name);
    if theirs != ours {
        return Err(Rejection::other_cluster(theirs, ours));
    }
    check_cluster_id(env, hello.cluster)
}

/// Checks that the name and node ID belong together, and that no other process has them.
pub(crate) fn check_identity(
    env: &mut Env,
    peers: &mut Peers,
    cluster: Option<&Cluster>,
    record: &PeerRecord,
) -> Result<(), Rejection> {
    let id = record.descriptor.id;
    if id == env.identity.id {
        return Err(reject_own_id(env, record));
    }
    check_name(env, peers, cluster, record)?;
    if !peers.is_connected(id) || peers.process(id) == Some(record.boot) {
        return Ok(());
    }
    // Two processes must never share a node ID: each would acknowledge writes that the other lacks.
    match peers.challenge(env, id, record.boot) {
        Liveness::Proven => {
            Err(RejectionCode::DuplicateId.with(duplicate(&record.descriptor.name, id)))
        }
        Liveness::AskedSince(since) if !env.is_within(since, CHALLENGE_MICROS) => Ok(()),
        Liveness::AskedSince(_) => Err(RejectionCode::Later
            .with("another process with this node ID is connected; checking whether it is alive")),
    }
}

/// The peer is this process or a copy. A process that a majority has confirmed keeps running: the
/// generation cannot tell a copy from a restarted original. Before bootstrap, the later start stops.
fn reject_own_id(env: &mut Env, record: &PeerRecord) -> Rejection {
    if record.boot == env.identity.boot {
        return RejectionCode::Itself.with("the node connected to itself");
    }
    let why = duplicate(&record.descriptor.name, record.descriptor.id);
    let is_later = (env.identity.generation, env.identity.boot) > (record.generation, record.boot);
    if env.conditions().confirmed || (env.cluster_id.is_none() && !is_later) {
        return RejectionCode::DuplicateId.with(why);
    }
    if env.cluster_id.is_none() {
        env.stop(ControlEffect::Stop(why.clone()));
    }
    // An unconfirmed node of an existing cluster cannot tell which of the two is the copy, so it only asks for a retry.
    RejectionCode::Later.with(why)
}

fn check_name(
    env: &mut Env,
    peers: &mut Peers,
    cluster: Option<&Cluster>,
    record: &PeerRecord,
) -> Result<(), Rejection> {
    let (name, id) = (&record.descriptor.name, record.descriptor.id);
    if let Some(cluster) = cluster {
        if let Some(admission) = cluster.fenced.get(&id) {
            return Err(reject_fenced(cluster, admission));
        }
        if let Some(other) = cluster.other_name(id, name) {
            return Err(RejectionCode::OtherNodeId.with(format!(
                "node ID {id} belongs to {other} in this cluster, not to {name}: check \
                     node.name and the data directory"
            )));
        }
        match cluster.ids.get(name).copied() {
            Some(present) if present == id => return Ok(()),
            // Several nodes may claim one name, and Paxos decides between them. But if this node is itself one of them,
            // it skips this arm, and rejects the other below for having its name.
            Some(present) if *name != env.identity.name || present == env.identity.id => {
                return check_replacement(env, peers, record, present);
            }
            Some(_) | None => {}
        }
    }
    let is_taken = peers.named(name).any(|(other, peer)| other != id && peer.is_connected());
    if *name == env.identity.name || is_taken {
        return Err(RejectionCode::Stranger.with(format!(
            "another running node is named {name}: names must be unique, so check node.name"
        )));
    }
    Ok(())
}

/// Checks a node that wants to replace the node ID `present`.
fn check_replacement(
    env: &mut Env,
    peers: &mut Peers,
    record: &PeerRecord,
    present: NodeId,
) -> Result<(), Rejection> {
    let (name, id) = (&record.descriptor.name, record.descriptor.id);
    if present == env.identity.id {
        return Err(Rejection::predecessor_runs(name, present, id));
    }
    if !peers.may_be_running(env, present) {
        return Ok(());
    }
    if peers.is_connected(present) && peers.challenge(env, present, record.boot) == Liveness::Proven
    {
        // The next attempt needs a new answer.
        peers.set_challenge(present, None);
        return Err(Rejection::predecessor_runs(name, present, id));
    }
    Err(Rejection::predecessor_may_run(name, present))
}

/// Evicts the peers whose node IDs are fenced.
pub(crate) fn evict_fenced(env: &mut Env, peers: &mut Peers, cluster: &Cluster) {
    for (id, admission) in &cluster.fenced {
        if peers.get(*id).is_some() {
            peers.evict(env, *id, &reject_fenced(cluster, admission));
        }
    }
}

/// Disconnects the peers whose node IDs have another name in a newly bootstrapped cluster.
pub(crate) fn disconnect_misnamed(env: &mut Env, peers: &mut Peers, cluster: &Cluster) {
    for id in peers.connected() {
        let name = peers.get(id).map(|peer| &peer.record.descriptor.name);
        if let Some(name) = name.filter(|name| cluster.other_name(id, name).is_some()) {
            let why = format!(
                "the node ID of {name} belongs to another member of the bootstrapped cluster"
            );
            env.log(Level::Warn, format!("disconnecting {name}: {why}"));
            peers.disconnect(env, id, &RejectionCode::OtherNodeId.with(why));
        }
    }
}

/// Rejects a node whose cluster was bootstrapped with other node IDs. `id` is its name's ID here.
pub(crate) fn reject_foreign(name: &NodeName, id: Option<NodeId>) -> Rejection {
    let disk = id.map_or("no node ID".to_owned(), |id| format!("node ID {id}"));
    RejectionCode::OtherNodeId.with(format!(
        "{name} has {disk} in this cluster, but the data directory of {name} is from a \
                 cluster that was bootstrapped with other node IDs: check cluster.name and the \
                 data directory"
    ))
}

fn reject_fenced(cluster: &Cluster, admission: &Admission) -> Rejection {
    let code = if admission.removes() { RejectionCode::Removed } else { RejectionCode::Fenced };
    Rejection { members: Some(cluster.ids.len()), ..code.with(why_fenced(admission)) }
}

fn duplicate(name: &NodeName, id: NodeId) -> String {
    format!(
        "another running process has the node ID {id} of {name}: a data directory was copied; \
         stop one of them, and start the other with its own directory"
    )
}
