//! What the seeds say before a bootstrap.
//!
//! A cluster can outgrow its initial members. If all of them then start on empty disks, as the only one
//! does when it is replaced, they would found a second cluster. So they first ask their seeds.

use std::net::SocketAddr;

use crate::collections::SmallSet;
use crate::protocol::control::env::Env;
use crate::protocol::control::rejection::{Detail, Rejection, RejectionCode};
use crate::protocol::control::wire::messages::Hello;

#[derive(Default)]
pub(crate) struct SeedAnswers {
    /// The seeds that are down, or know nothing of this cluster.
    cleared: SmallSet<SocketAddr>,
    /// A seed that knows the cluster. It counts even after it has stopped answering.
    member: Option<SocketAddr>,
}

impl SeedAnswers {
    /// Returns whether that is news.
    pub(crate) fn on_dial_failed(&mut self, seed: SocketAddr) -> bool {
        self.cleared.insert(seed)
    }

    /// An initial member speaks for itself, because a bootstrap needs its promise.
    pub(crate) fn on_hello(&mut self, env: &Env, seed: SocketAddr, hello: &Hello) {
        let knows_cluster = hello.cluster.is_some()
            && hello.cluster_name == env.config.cluster_name
            && !env.is_initial_member(&hello.record.descriptor.name);
        self.record(seed, knows_cluster);
    }

    pub(crate) fn on_rejection(&mut self, seed: SocketAddr, rejection: &Rejection) {
        match (rejection.detail, rejection.code) {
            (Some(Detail::Predecessor(_)), _) => self.record(seed, true),
            // These can end, and then the seed answers.
            (Some(Detail::Level { .. }), _) | (None, RejectionCode::Later) => {}
            (None, _) => self.record(seed, false),
        }
    }

    /// The seed that this node waits for: a member, or one of `seeds` that has not answered.
    pub(crate) fn awaited(
        &self,
        mut seeds: impl Iterator<Item = SocketAddr>,
    ) -> Option<SocketAddr> {
        self.member.or_else(|| seeds.find(|seed| !self.cleared.contains(seed)))
    }

    fn record(&mut self, seed: SocketAddr, knows_cluster: bool) {
        if knows_cluster {
            self.member = Some(seed);
        } else {
            self.cleared.insert(seed);
        }
    }
}
