//! The attempts of `coterie init`. While one is open, this node may create the cluster.
//!
//! An attempt is short, and is neither stored nor sent to a peer. The command repeats it for as long
//! as the operator waits, so the consent ends with the command.

use coterie_base::{Mono, NodeId, SmallMap, SmallSet};

use super::cluster::Cluster;
use super::command::{Agreed, Refusal};
use super::env::{Env, Timer};
use super::interface::{AdminCommandId, ControlEffect};

/// A bootstrap takes four fsyncs, and a rejected node dials again within a second.
const ATTEMPT_MICROS: u64 = 2_000_000;

#[derive(Default)]
pub(crate) struct Init {
    /// When each unanswered attempt began.
    attempts: SmallMap<AdminCommandId, Mono>,
    /// The unanswered attempts have created the cluster.
    has_created: bool,
    /// The peers that have stored the cluster since.
    joined: SmallSet<NodeId>,
}

impl Init {
    pub(crate) fn begin(&mut self, env: &mut Env, id: AdminCommandId) {
        self.attempts.insert(id, env.now.mono);
        env.arm(ATTEMPT_MICROS, Timer::Reconcile);
    }

    pub(crate) fn is_asked(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub(crate) fn is_open(&self, env: &Env) -> bool {
        self.attempts.values().any(|since| env.is_within(*since, ATTEMPT_MICROS))
    }

    pub(crate) fn on_created(&mut self) {
        self.has_created = self.is_asked();
    }

    pub(crate) fn has_created(&self) -> bool {
        self.has_created
    }

    /// Notes a message from a peer that knows the cluster.
    pub(crate) fn on_joined(&mut self, id: NodeId) {
        if self.has_created {
            self.joined.insert(id);
        }
    }

    /// Reports success. A new cluster first gets the rest of the attempt to reach its other members,
    /// so that the operator's next request finds them ready.
    pub(crate) fn succeed(&mut self, env: &mut Env, cluster: &Cluster) {
        let has_joined = |id: &NodeId| *id == env.identity.id || self.joined.contains(id);
        if self.has_created && self.is_open(env) && !cluster.ids.values().all(has_joined) {
            return;
        }
        let placement = self.has_created.then_some(cluster.first.tag);
        for id in std::mem::take(self).attempts.keys() {
            env.emit(ControlEffect::Answer(*id, Ok(Agreed { placement })));
        }
    }

    /// Refuses the attempts whose time is over.
    pub(crate) fn expire(&mut self, env: &mut Env, refusal: &Refusal) {
        self.attempts.retain(|id, since| {
            let is_open = env.is_within(*since, ATTEMPT_MICROS);
            if !is_open {
                env.emit(ControlEffect::Answer(*id, Err(refusal.clone())));
            }
            is_open
        });
    }

    /// Refuses all attempts.
    pub(crate) fn refuse(&mut self, env: &mut Env, refusal: &Refusal) {
        for id in std::mem::take(self).attempts.keys() {
            env.emit(ControlEffect::Answer(*id, Err(refusal.clone())));
        }
    }
}
