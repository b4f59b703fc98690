//! What a node without a cluster hears of an existing one, so that `coterie init` can refuse.

use std::net::SocketAddr;

use coterie_base::{Mono, SmallSet};

use crate::control::env::Env;
use crate::control::rejection::{Detail, Rejection, RejectionCode};
use crate::control::wire::messages::Hello;

/// Nodes dial each other at least once a second, so one that is silent for this long is gone.
const HEARD_MICROS: u64 = 10_000_000;

#[derive(Default)]
pub(crate) struct Survey {
    /// The dialled addresses that have answered, or are down. DNS may list one as a seed later.
    asked: SmallSet<SocketAddr>,
    /// The last node that knew a cluster of this name, and when it said so.
    member: Option<(SocketAddr, Mono)>,
}

impl Survey {
    /// Returns whether the address had not been asked before.
    pub(crate) fn on_dial_failed(&mut self, address: SocketAddr) -> bool {
        self.asked.insert(address)
    }

    /// Takes any hello, even one that is rejected. `dialled` is absent if the peer has called.
    pub(crate) fn on_hello(&mut self, env: &Env, dialled: Option<SocketAddr>, hello: &Hello) {
        if let Some(address) = dialled {
            self.asked.insert(address);
        }
        if hello.cluster.is_some() && hello.cluster_name == env.config.cluster_name {
            self.member = Some((hello.record.internal, env.now.mono));
        }
    }

    /// Other rejections, as of a certificate, leave open whether a member has sent them.
    pub(crate) fn on_rejection(&mut self, env: &Env, address: SocketAddr, rejection: &Rejection) {
        let is_member = matches!(rejection.detail, Some(Detail::Predecessor(_)));
        if is_member {
            self.member = Some((address, env.now.mono));
        }
        if is_member || rejection.code == RejectionCode::Itself || rejection.is_of_other_cluster() {
            self.asked.insert(address);
        } else {
            self.asked.remove(&address);
        }
    }

    pub(crate) fn has_asked(&self, address: SocketAddr) -> bool {
        self.asked.contains(&address)
    }

    /// The address of a running node that knows a cluster of this name.
    pub(crate) fn member(&self, env: &Env) -> Option<SocketAddr> {
        self.member.filter(|(_, at)| env.is_within(*at, HEARD_MICROS)).map(|(address, _)| address)
    }
}
