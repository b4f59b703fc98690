//! How gossip identifies a node.

use std::net::SocketAddr;

use coterie_base::{Boot, NodeId};
use serde::{Deserialize, Serialize};

use crate::control::interface::Identity;

/// Bits of an epoch below the generation: rejoins within one start.
const REJOIN_BITS: u32 = 16;

/// A node's identity in foca. Of two with the same node ID, the greater wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct GossipId {
    pub(crate) id: NodeId,
    /// Rises with each start and each rejoin, so that the new identity wins over one that was declared dead.
    pub(crate) epoch: u64,
    pub(crate) boot: Boot,
    pub(crate) addr: SocketAddr,
}

impl GossipId {
    /// The first identity of a process.
    pub(crate) fn of_start(identity: &Identity, addr: SocketAddr) -> Self {
        let epoch = identity.generation.0 << REJOIN_BITS;
        Self { id: identity.id, epoch, boot: identity.boot, addr }
    }
}

pub(crate) type SwimTimer = foca::Timer<GossipId>;

impl foca::Identity for GossipId {
    type Addr = NodeId;

    /// Never: the failure detector rejoins with backoff instead.
    fn renew(&self) -> Option<Self> {
        None
    }

    fn addr(&self) -> NodeId {
        self.id
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        (self.epoch, self.boot, self.addr) > (adversary.epoch, adversary.boot, adversary.addr)
    }
}
