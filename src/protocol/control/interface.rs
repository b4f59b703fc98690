//! The inputs, effects and configuration of the control core.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Boot, CommitNumber, Generation, NodeId, NodeName};

use super::command::{AdminCommand, Agreed, Refusal};
use super::wire::messages::{ADDRESS_BYTES_MAX, CLUSTER_NAME_BYTES_MAX};
use crate::ring::{MEMBERS_MAX, RingProgress, View, ZONE_BYTES_MAX};
use crate::step::{Change, Conditions, Reach};
use crate::wire::FeatureLevel;

/// The driver's ID for one admin command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AdminCommandId(pub u64);

/// The driver's ID for one stream to or from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

/// The identity of this node and process, read from its disk and configuration at startup.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The node ID.
    pub id: NodeId,
    /// The name, from the configuration.
    pub name: NodeName,
    /// Raised and fsynced before this start.
    pub generation: Generation,
    /// A random number that identifies this process.
    pub boot: Boot,
    /// The commit number that recovery ended at.
    pub recovered: CommitNumber,
}

/// The settings that the control core needs.
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// `cluster.name`. Nodes with another one are refused.
    pub cluster_name: String,
    /// This node's failure domain; may be empty.
    pub zone: String,
    /// This node's share of the data, relative to the others'.
    pub weight: u32,
    /// Where peers reach this node: gossip over UDP, streams over TCP.
    pub internal: SocketAddr,
    /// Where clients reach this node, as `host:port`.
    pub client: String,
    /// The address of its admin HTTP server, as `host:port`.
    pub admin: String,
    /// `bootstrap.founders`, sorted.
    pub founders: Vec<NodeName>,
    /// `bootstrap.automatic`: this node creates the cluster without [`AdminCommand::Init`].
    pub automatic_bootstrap: bool,
    /// The replication factor.
    pub replicas: u8,
    /// The number of partitions.
    pub partitions: u16,
    /// How far clocks may differ, in milliseconds.
    pub skew_ms_max: u64,
    /// `membership.auto_join`: whether new nodes join without a command.
    pub auto_join: bool,
    /// `membership.settle`: automatic joins wait until no peer has connected or disconnected for this long.
    pub settle_ms: u64,
    /// The highest feature level of this build. Only tests give another than [`FeatureLevel::NEWEST`].
    pub supported_level: FeatureLevel,
}

/// An input of the control core.
#[derive(Clone, Debug)]
pub enum ControlInput {
    /// The addresses of the seeds, as resolved just now.
    Seeds(Vec<SocketAddr>),
    /// A gossip datagram has arrived.
    Datagram(SocketAddr, Bytes),
    /// A stream to an address of [`ControlEffect::Connect`] was opened; comes before its hello.
    Dialled(ConnId, SocketAddr),
    /// The first frame of a stream has arrived: its source, and the peer's hello (see [`ControlEffect::Accept`]).
    Hello(ConnId, SocketAddr, Bytes),
    /// A peer rejected our hello and closed; its reason, as [`ControlEffect::Reject`] gave it.
    Rejected(ConnId, String),
    /// A control message has arrived on an accepted stream.
    Message(NodeId, Bytes),
    /// A commit number was seen in an envelope of this peer.
    Synced(NodeId, CommitNumber),
    /// An accepted stream has ended.
    Broken(ConnId),
    /// An address of [`ControlEffect::Connect`] refused or did not answer.
    DialFailed(SocketAddr),
    /// A worker has found a peer silent (timeouts in a row), or answering again.
    Answering(NodeId, bool),
    /// Changes of [`ControlEffect::Persist`] are durable; the numbers come in order.
    Persisted(u64),
    /// The progress of all workers with the live placement versions.
    Progress(RingProgress),
    /// An admin command, which is answered by [`ControlEffect::Answer`].
    AdminCommand(AdminCommandId, AdminCommand),
    /// An operator accepts a rollback that was found late, or that no witness has ruled out yet.
    AcceptRollback,
    /// The node begins to stop.
    Draining,
    /// A timer may be due: see `next_timer`.
    Tick,
}

/// An effect of the control core. The driver carries them out in order.
#[derive(Clone, Debug)]
pub enum ControlEffect {
    /// Send a datagram.
    SendDatagram(SocketAddr, Bytes),
    /// Send a control message on the stream to a peer.
    Send(NodeId, Bytes),
    /// Keep a stream to each of these addresses, dialling again for ever; drop others.
    Connect(BTreeSet<SocketAddr>),
    /// The hello was accepted, and the stream belongs to this peer. A newer stream replaces an older one.
    Accept(ConnId, NodeId),
    /// The hello was refused: send this as the reason, and close.
    Reject(ConnId, String),
    /// Make changes durable; answered by [`ControlInput::Persisted`] with the number.
    Persist(u64, Vec<Change>),
    /// Store these changes within a second, without an answer.
    ///
    /// A commit that holds only notes must not raise the commit number that this node announces. Its peers would
    /// store that number in turn, and idle nodes would never stop writing. The announced number is therefore the
    /// highest synced commit that held anything else, which still covers every acknowledged write.
    Note(Vec<Change>),
    /// Give all workers a new view of the cluster.
    View(Arc<View>),
    /// Tell all workers whether a peer is reachable.
    Reachability(NodeId, Reach),
    /// Tell all workers this node's conditions.
    Conditions(Conditions),
    /// Write a line to the log.
    Log(Level, String),
    /// Stop the node, because continuing could lose data. The text says why, and what to do.
    Stop(String),
    /// Restart the node at once, to be rebuilt under a new node ID (see `goes_on_as` and `was_removed`). The text
    /// says why.
    ComeBack(String),
    /// The decommission is complete, and the process exits.
    Decommissioned(String),
    /// The result of an admin command.
    Answer(AdminCommandId, Result<Agreed, Refusal>),
}

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// An operator should check this.
    Warn,
    /// No action is needed.
    Info,
}

/// Why a control core cannot start. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The configuration cannot be used.
    #[error("{0}")]
    Config(String),
    /// What is stored cannot be read.
    #[error(
        "the stored entry `{0}` is damaged: restore the data directory, or start with an empty \
         one"
    )]
    Damaged(String),
    /// The data directory is another cluster's.
    #[error(
        "this data directory does not belong to the cluster {0:?}: check cluster.name and \
         node.data"
    )]
    OtherCluster(String),
    /// The data directory is another node's.
    #[error(
        "this data directory does not belong to {name} ({why}): check node.name and node.data; \
         to replace a disk, start with an empty directory"
    )]
    OtherNode {
        /// The configured name.
        name: NodeName,
        /// What the directory says.
        why: String,
    },
    /// The data directory's node ID was replaced.
    #[error("{0}")]
    Fenced(String),
}

/// Checks the limits that the wire format and placement need.
pub(crate) fn check_config(config: &ControlConfig) -> Result<(), ControlError> {
    let error = |sentence: String| Err(ControlError::Config(sentence));
    let plain = |text: &str| !text.chars().any(char::is_control);
    let name = &config.cluster_name;
    if name.is_empty() || name.len() > CLUSTER_NAME_BYTES_MAX || !plain(name) {
        return error(format!(
            "cluster.name must have 1 to {CLUSTER_NAME_BYTES_MAX} printable bytes"
        ));
    }
    if config.zone.len() > ZONE_BYTES_MAX || !plain(&config.zone) {
        return error(format!("node.zone is limited to {ZONE_BYTES_MAX} printable bytes"));
    }
    for (key, address) in [("client", &config.client), ("admin", &config.admin)] {
        if address.len() > ADDRESS_BYTES_MAX || !plain(address) {
            return error(format!("the {key} address is limited to {ADDRESS_BYTES_MAX} bytes"));
        }
    }
    if config.weight == 0 || config.replicas == 0 || config.partitions == 0 {
        return error(
            "node.weight, replication.replicas and replication.partitions must be at least 1"
                .to_owned(),
        );
    }
    if config.founders.len() > MEMBERS_MAX {
        return error(format!("bootstrap.founders is limited to {MEMBERS_MAX} nodes"));
    }
    Ok(())
}
