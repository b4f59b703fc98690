//! What the seeds say before a bootstrap.
//!
//! A cluster can outgrow its initial members. If all of them then start on empty disks, as the only one
//! does when it is replaced, they would bootstrap a second cluster. So they first ask their seeds.

use std::net::SocketAddr;

use crate::base::collections::SmallSet;
use crate::protocol::control::env::Env;
use crate::protocol::control::rejection::{Detail, Rejection, RejectionCode};
use crate::protocol::control::wire::messages::Hello;

#[derive(Default)]
pub(crate) struct SeedAnswers {
    /// The dialled addresses that are down, or know nothing of this cluster. DNS may list one later.
    cleared: SmallSet<SocketAddr>,
    /// Those that know the cluster. They count even after they have stopped answering.
    members: SmallSet<SocketAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AwaitedSeed {
    Unresolved,
    At(SocketAddr),
}

impl AwaitedSeed {
    pub(crate) fn explain(self, env: &Env) -> String {
        match self {
            Self::Unresolved => "resolving bootstrap.seeds".to_owned(),
            Self::At(seed) => format!(
                "waiting for the seed {seed}, which may belong to the cluster {:?} already; if it \
                 refuses this node, the log says why",
                env.config.cluster_name
            ),
        }
    }
}

impl SeedAnswers {
    /// Returns whether that is news.
    pub(crate) fn on_dial_failed(&mut self, address: SocketAddr) -> bool {
        self.cleared.insert(address)
    }

    /// An initial member speaks for itself, because a bootstrap needs its promise.
    pub(crate) fn on_hello(&mut self, env: &Env, address: SocketAddr, hello: &Hello) {
        let is_member = hello.cluster.is_some()
            && hello.cluster_name == env.config.cluster_name
            && !env.is_initial_member(&hello.record.descriptor.name);
        if is_member { &mut self.members } else { &mut self.cleared }.insert(address);
    }

    /// Other rejections, as of a certificate, leave open whether a member has sent them.
    pub(crate) fn on_rejection(&mut self, address: SocketAddr, rejection: &Rejection) {
        if let Some(Detail::Predecessor(_)) = rejection.detail {
            self.members.insert(address);
        } else if rejection.code == RejectionCode::Itself || rejection.is_of_other_cluster() {
            self.cleared.insert(address);
        }
    }

    /// Whether a seed is or may be a member of a running cluster.
    pub(crate) fn may_be_member(&self, seed: SocketAddr) -> bool {
        self.members.contains(&seed) || !self.cleared.contains(&seed)
    }
}
