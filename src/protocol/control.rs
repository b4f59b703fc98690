//! The control core of a node: bootstrap, membership, placement, failure detection, the cluster time and the feature
//! level. It informs the workers through [`ControlEffect::View`] and [`ControlEffect::Reachability`].
//!
//! [`Control`] composes components that own their state. A component borrows the shared services
//! (`env`) and components from lower rows. It returns a result instead of calling upward.
//!
//! ```text
//!   dispatch                         routes inputs, timers and durable writes
//!   healing                          replaces dead members
//!   membership                       automatic joins, admin commands, state exchange
//!   creation                         decides whether this node may create a cluster
//!   admission, recovery              handshake, Paxos; rollback detection, fencing, last-copy check
//!   topology                         membership log, placement versions, the workers' view
//!   bootstrap, init, upgrade, level_floor, clocks, failure_detection, pacing
//!   connections                      peers, streams, discovery
//!   env, persistence, cluster, wire  services, values and formats
//! ```
//!
//! The core is deterministic: the same seed and inputs give the same effects. Due timers run before
//! an input, unless the process was paused. Failure detection changes placement only through healing.
//!
//! The components share these terms:
//!
//! - A *name* is a position in the ring, and a *node ID* is one data directory. The *membership log* gives each name
//!   its current ID. Those IDs are the *voters*, and decide the log's entries, the *admissions*, with Paxos.
//! - A replaced or removed node ID is *fenced*: all members refuse it for good.
//! - A *boot* is a random number that identifies one process. The *generation* counts a directory's starts.
//! - A *mark* is the highest commit that a peer has heard of from a node. A process is *confirmed* once its peers'
//!   marks show that its disk was not rolled back.
//! - A *hello* is the first frame of a stream. A *challenge* asks a connected process whether it is alive.
//! - A *tag* names a placement version by its number and hash. During a ring change, several versions are *live*.

mod absences;
mod admission;
mod bootstrap;
mod clock_probes;
mod clocks;
mod cluster;
mod command;
mod connections;
mod creation;
mod dispatch;
mod env;
mod failure_detection;
#[cfg(test)]
mod golden_tests;
mod healing;
mod init;
mod interface;
mod level_floor;
mod membership;
mod node_reports;
mod not_ready;
mod pacing;
mod persistence;
mod recovery;
mod rejection;
mod report;
mod stored;
#[cfg(test)]
mod tests;
mod topology;
mod upgrade;
mod wire;

use std::net::SocketAddr;

use bytes::Bytes;
use coterie_base::{Boot, NodeName, Wall};

pub use self::absences::Departure;
pub use self::command::{AdminCommand, Agreed, Refusal};
pub use self::connections::discovery::{SeedKind, Site};
pub use self::dispatch::Control;
pub use self::env::Traffic;
pub use self::failure_detection::swim::DATAGRAM_BYTES_MAX;
pub use self::failure_detection::views::{Difference, Says};
pub use self::healing::guards;
pub use self::healing::policy::{PolicyChange, PolicyRefused};
pub use self::healing::status::{Activity, HealingState, HealingStatus, explain as explain_guard};
pub use self::interface::{
    AdminCommandId, ConnId, ControlConfig, ControlEffect, ControlError, ControlInput, Identity,
    Level,
};
pub use self::membership::joins::SPARE_VERSIONS;
pub use self::membership::report::MembershipReport;
pub use self::node_reports::NodeReport;
pub use self::not_ready::{Cause, NotReady};
pub use self::persistence::META_PREFIX;
pub use self::recovery::consent::{Consent, expired_consent};
pub use self::recovery::fencing::{forget, goes_on_as, was_removed};
pub use self::recovery::last_copy::may_be_last_copy;
pub use self::recovery::past::{
    Recovered, Traces, has_consent_expired, is_consent_stale, knows_cluster, may_recover,
    needs_recovery, own_fingerprint, predecessor, recovered_entries,
};
pub use self::rejection::Stranger;
pub use self::report::{GossipReport, MemberReport, Queued, TrackersReport};
pub use self::stored::{HealingStep, StoredCluster, healing_step};
pub use self::topology::report::{ChangeReport, GaveWay, Waits};
pub use self::topology::situation::{Disks, Outlook, Room, Situation};
pub use self::upgrade::{FeatureReport, level_to_store};
use self::wire::messages::ControlMessage;
pub use self::wire::messages::{Hello, MemberState, Said, Trackers};
pub use self::wire::note::Policy;
use crate::codec::DecodeError;

/// A message that asks whether a peer serves calls for its report. A build that serves them intercepts it in its
/// driver. Older builds drop it without a warning, as a message from an unknown process.
pub fn peer_call_probe() -> Bytes {
    let message = ControlMessage::Alive(Boot(u64::from_le_bytes(*b"peercall")));
    Said { boot: Boot(0), cluster: None, wall: Wall(0), message }.encode()
}

/// The name and the advertised internal address that a hello claims.
pub fn hello_sender(hello: Bytes) -> Result<(NodeName, SocketAddr), DecodeError> {
    Hello::decode(hello).map(|hello| (hello.record.descriptor.name, hello.record.internal))
}
