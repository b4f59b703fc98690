//! The client. Its calls are in the modules for single keys, batches, scans and registers.

use std::sync::Arc;
use std::time::Duration;

use coterie_base::Consistency;
use coterie_proto as proto;

use super::error::Error;
use super::follow::{Owner, Shared};
use super::throttle::{Overload as _, Throttle};

/// A client of one cluster. Cheap to clone; clones share their connections.
///
/// Unless [`Options::pinned`](super::Options::pinned) says not to, it follows the cluster: now and then, and soon after a
/// node has failed, it asks one for the members. An address that it learns is used only once the
/// node there has answered and named the same cluster, so one that cannot be reached from here
/// costs no request anything; one that is a member no longer is forgotten. It does so beside its
/// calls, and only while there are any: a client that is idle does nothing. Dropping the last clone ends that work,
/// and closes the connections.
///
/// It also learns the ring, and sends each key to one of its replicas: see
/// [`ClientBuilder::ring_aware`](super::ClientBuilder::ring_aware).
///
/// A client stays with the cluster that it first used. If an address passes to another cluster, the
/// client skips that address. To use a cluster that was bootstrapped again, create a new client.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) shared: Arc<Shared>,
    pub(super) _owner: Arc<Owner>,
    pub(super) throttle: Option<Arc<Throttle>>,
    /// Whether a call that lacks a quorum is retried until its timeout.
    pub(super) waits_for_quorum: bool,
}

impl Client {
    /// The addresses that the client knows: those that it was given, then those that it learned.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.shared.nodes.all().iter().map(|node| node.address.clone()).collect()
    }

    /// A client for a bulk command. Its calls slow down for an overloaded cluster or a slow link, and
    /// fail for those only after `patience` without any progress. Its batches and register loads also
    /// outlast an outage. Time spent waiting does not count against their timeouts.
    #[doc(hidden)]
    #[must_use]
    pub fn throttled(self, patience: Duration) -> Self {
        Self { throttle: Some(Arc::new(Throttle::new(patience))), ..self }
    }

    /// Whether the window of a bulk command has room for so many keys, of `bytes` in all.
    #[doc(hidden)]
    pub fn window_holds(&self, keys: usize, bytes: usize) -> bool {
        self.throttle.as_ref().is_some_and(|throttle| throttle.holds(keys, bytes))
    }

    /// Whether the throttle takes over after `asked` attempts. Each node gets its chance first,
    /// because one overloaded node is no reason to slow down.
    pub(super) fn leaves_to_throttle(&self, error: &Error, asked: usize) -> bool {
        self.throttle.is_some() && error.is_overload() && asked >= self.shared.nodes.all().len()
    }

    /// Whether a call is strict, and whether it is sloppy. What the call asks for overrides the client's
    /// opposite default. Nodes refuse a call that asks for both.
    pub(super) fn mode(&self, strict: Option<bool>, sloppy: Option<bool>) -> (bool, bool) {
        let defaults = &self.shared.options;
        let strict = strict.unwrap_or(defaults.strict && sloppy != Some(true));
        (strict, sloppy.unwrap_or(defaults.sloppy && !strict))
    }

    pub(super) fn consistency(&self, asked: Option<Consistency>) -> i32 {
        number_of(asked.unwrap_or(self.shared.options.consistency)) as i32
    }
}

fn number_of(consistency: Consistency) -> proto::Consistency {
    match consistency {
        Consistency::One => proto::Consistency::One,
        Consistency::Quorum => proto::Consistency::Quorum,
        Consistency::All => proto::Consistency::All,
    }
}
