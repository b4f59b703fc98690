//! A process's source of membership: the real control core, or an oracle.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use coterie_base::{CommitNumber, Mono, NodeId, SmallMap};
use coterie_protocol::control::{ConnId, Control};
use coterie_protocol::step::{Conditions, Reach};

/// What tells the workers of one process.
pub(crate) enum Brain {
    Oracle(Oracle),
    Mind(Box<Mind>),
}

/// The real control core, and what its driver keeps for it.
pub(crate) struct Mind {
    pub(crate) control: Control,
    pub(crate) connect: BTreeSet<SocketAddr>,
    /// The last stream that it opened to each address.
    pub(crate) dialled: SmallMap<SocketAddr, u64>,
    /// The newest accepted stream of each peer.
    pub(crate) streams: SmallMap<NodeId, ConnId>,
    /// The highest commit that each peer has said to have synced.
    pub(crate) synced: SmallMap<NodeId, CommitNumber>,
}

/// What a process believes of its peers.
#[derive(Debug)]
pub(crate) struct Oracle {
    /// Told to the workers, by node.
    pub(crate) reach: Vec<Reach>,
    /// Looks in a row that contradicted it.
    pub(crate) missed: Vec<u32>,
    pub(crate) conditions: Conditions,
}

impl Brain {
    pub(crate) fn oracle(nodes: usize) -> Self {
        let conditions = Conditions::default();
        Self::Oracle(Oracle { reach: vec![Reach::Away; nodes], missed: vec![0; nodes], conditions })
    }

    pub(crate) fn mind(&self) -> Option<&Mind> {
        match self {
            Self::Mind(mind) => Some(mind),
            Self::Oracle(_) => None,
        }
    }

    pub(crate) fn mind_mut(&mut self) -> Option<&mut Mind> {
        match self {
            Self::Mind(mind) => Some(mind),
            Self::Oracle(_) => None,
        }
    }

    pub(crate) fn oracle_mut(&mut self) -> Option<&mut Oracle> {
        match self {
            Self::Oracle(oracle) => Some(oracle),
            Self::Mind(_) => None,
        }
    }

    /// What the workers were last told.
    pub(crate) fn conditions(&self) -> Conditions {
        match self {
            Self::Mind(mind) => mind.control.conditions(),
            Self::Oracle(oracle) => oracle.conditions,
        }
    }

    /// When the control core wants to be stepped.
    pub(crate) fn next_timer(&self) -> Option<Mono> {
        self.mind().and_then(|mind| mind.control.next_timer())
    }
}
