//! Bootstrap: the initial members agree unanimously on the first placement.
//!
//! 1. Each initial member collects every other's name, node ID, zone and weight.
//! 2. The one that has the operator's consent (see [`super::init`]) computes placement version 1,
//!    stores a *promise* for it, and then sends the promise. That invites the others to do the same.
//! 3. With the same promise from all, and only while it still has the consent, it stores the
//!    bootstrap record, serves, and sends the record. Promises alone create nothing.
//!
//! *Safety.* A promise names the placement hash and the node IDs, and a bootstrapped node never
//! promises again. So no two nodes bootstrap with different IDs, and a member whose disk is emptied
//! afterwards learns of the cluster instead of creating another. Two live disks that alternate under
//! one name during bootstrap are not covered: whichever differs in the end is refused.
//!
//! Any node adopts the record from any member, except an initial member that the record omits.

use std::collections::BTreeMap;
use std::sync::Arc;

use coterie_base::{NodeId, NodeName, SmallMap, SmallSet};

use super::cluster::Cluster;
use super::connections::peers::Peers;
use super::env::Env;
use super::init::Init;
use super::interface::Level;
use super::persistence::Pending;
use super::wire::encoding::put;
use super::wire::messages::{Bootstrapped, Descriptor, Promise, Push};
use crate::defect::SeededDefect;
use crate::model::majority;
use crate::ring::Placement;

pub(crate) const PROMISE_KEY: &[u8] = b"control/promise";

/// What to do about a bootstrap record from a peer.
pub(crate) enum Adoption {
    Ignore,
    /// Store this cluster, and then call [`Bootstrap::finish`].
    Store(Box<Cluster>),
    /// The peer's cluster was bootstrapped with other node IDs, and with this one for our name.
    Foreign(Option<NodeId>),
}

#[derive(Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Collecting,
    /// A promise is being written.
    Promising,
    /// The bootstrap record is being written. It came from this peer, unless this node made it.
    Storing(Option<NodeId>),
    Done,
}

#[derive(Default)]
pub(crate) struct Bootstrap {
    pub(crate) init: Init,
    phase: Phase,
    /// The initial members that have connected since startup, and this node.
    descriptors: SmallMap<NodeName, Descriptor>,
    /// This node's own entry is durable.
    promises: SmallMap<NodeName, Promise>,
    /// The round of each conflicting promise that was logged.
    logged_conflicts: BTreeMap<NodeName, u64>,
    /// The cluster was bootstrapped without this initial member.
    excluded: bool,
}

impl Bootstrap {
    pub(crate) fn new(env: &Env) -> Self {
        let me = env.own_record().descriptor;
        Self { descriptors: SmallMap::from([(me.name.clone(), me)]), ..Self::default() }
    }

    /// Restores this node's promise. If the configuration has changed, only its round counts.
    pub(crate) fn restore(&mut self, env: &Env, mut promise: Promise) {
        if promise.id != env.identity.id || promise.name != env.identity.name {
            return;
        }
        let members = &promise.founders;
        if members.is_empty() || first_placement(env, members).tag.hash != promise.hash {
            promise.founders = Arc::default();
        }
        self.promises.insert(promise.name.clone(), promise);
    }

    /// The bootstrap record is durable. Returns the peer that it came from.
    pub(crate) fn finish(&mut self) -> Option<NodeId> {
        match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Storing(source) => source,
            Phase::Collecting | Phase::Promising | Phase::Done => None,
        }
    }

    pub(crate) fn is_storing_record(&self) -> bool {
        matches!(self.phase, Phase::Storing(_))
    }

    /// Whether another initial member has promised, and has announced a build that can work with this one.
    pub(crate) fn is_invited(&self, env: &Env, peers: &Peers) -> bool {
        let mut others = self.promises.values().filter(|it| it.id != env.identity.id);
        others.any(|it| peers.get(it.id).is_some_and(|peer| peer.features.announced.is_some()))
    }

    pub(crate) fn on_connected(&mut self, env: &Env, peer: &Descriptor) {
        if env.is_initial_member(&peer.name) && peer.name != env.identity.name {
            self.descriptors.insert(peer.name.clone(), peer.clone());
        }
    }

    /// Takes a promise, which any peer may have relayed.
    pub(crate) fn on_promise(&mut self, env: &Env, promise: Promise) {
        let named = promise.founders.iter().any(|d| d.name == promise.name && d.id == promise.id);
        if promise.name == env.identity.name || !env.is_initial_member(&promise.name) || !named {
            return;
        }
        let is_newer = match self.promises.get(&promise.name) {
            Some(known) if known.id == promise.id => promise.round > known.round,
            // A relayed promise may be from a disk that is gone, so the node ID that connected last decides.
            Some(_) => self.descriptors.get(&promise.name).is_some_and(|d| d.id == promise.id),
            None => true,
        };
        if is_newer {
            self.keep(promise);
        }
    }

    /// Shares the list of an equal promise, so that comparing the two again takes no time.
    fn keep(&mut self, mut promise: Promise) {
        if let Some(equal) = self.promises.values().find(|known| agree(known, &promise)) {
            promise.founders = Arc::clone(&equal.founders);
        }
        self.promises.insert(promise.name.clone(), promise);
    }

    /// The known promises in order of name, until the cluster is bootstrapped.
    pub(crate) fn promises(&self) -> Vec<Promise> {
        self.promises.values().filter(|_| self.phase != Phase::Done).cloned().collect()
    }

    /// Writes a promise if one is due. Returns the cluster to store once all promises match, but
    /// only if `may_finish`.
    pub(crate) fn advance(&mut self, env: &mut Env, may_finish: bool) -> Option<Box<Cluster>> {
        let (name, all) = (&env.identity.name, env.config.founders.len());
        let needed =
            if env.defects.has(SeededDefect::FoundWithoutAll) { majority(all) } else { all };
        let is_ready = self.phase == Phase::Collecting && env.is_initial_member(name);
        // All initial members, not a majority: an emptied disk forgets its promise, so two majorities could
        // create two clusters.
        if !is_ready || all - self.missing(env).len() < needed {
            return None;
        }
        // A promise covers one list of descriptors. If one has changed, as after an emptied disk, a new round is due.
        let mine = self.promises.get(name);
        let Some(Promise { founders, .. }) =
            mine.filter(|mine| mine.founders.iter().eq(self.descriptors.values()))
        else {
            let founders: Arc<[Descriptor]> = self.descriptors.values().cloned().collect();
            let round = mine.map_or(0, |mine| mine.round) + 1;
            let hash = first_placement(env, &founders).tag.hash;
            let promise =
                Promise { name: name.clone(), id: env.identity.id, round, hash, founders };
            // The promise is sent only once it is durable. Peers would ignore a round that a restart used again.
            self.phase = Phase::Promising;
            let change = put(PROMISE_KEY, |out| promise.encode(out));
            env.persist(vec![change], Pending::Promise(promise));
            return None;
        };
        // Promises outlive `coterie init`. If they were enough, a failed command could create the cluster later.
        if !may_finish || all - self.disagreeing(env).len() < needed {
            return None;
        }
        let record = Bootstrapped {
            placement: first_placement(env, founders).encode().into(),
            ids: founders.iter().map(|d| (d.name.clone(), d.id)).collect(),
        };
        let cluster = Cluster::read(record, &env.config.cluster_name)?;
        self.phase = Phase::Storing(None);
        Some(Box::new(cluster))
    }

    pub(crate) fn on_promise_durable(&mut self, env: &mut Env, peers: &Peers, promise: Promise) {
        if self.phase == Phase::Promising {
            self.phase = Phase::Collecting;
        }
        peers.broadcast(env, &Push { promises: Some(vec![promise.clone()]), ..Push::default() });
        self.keep(promise);
    }

    /// Takes a bootstrap record from the peer `from`, named `by`. `known` is this node's cluster.
    pub(crate) fn on_record(
        &mut self,
        env: &mut Env,
        known: Option<&Cluster>,
        record: Bootstrapped,
        from: NodeId,
        by: &NodeName,
    ) -> Adoption {
        let me = &env.identity.name;
        let my_id = record.ids.iter().find(|(name, _)| name == me).map(|(_, id)| *id);
        if let Some(known) = known {
            return if known.record == record {
                Adoption::Ignore
            } else {
                Adoption::Foreign(my_id)
            };
        }
        match Cluster::read(record, &env.config.cluster_name) {
            None => env.refuse(by.as_str(), "cannot decode its bootstrap record"),
            Some(_) if my_id.is_none() && env.is_initial_member(me) => {
                if !std::mem::replace(&mut self.excluded, true) {
                    env.log(Level::Warn, excluded_message(env));
                }
            }
            Some(_) if self.is_storing_record() => {}
            Some(cluster) => {
                self.phase = Phase::Storing(Some(from));
                return Adoption::Store(Box::new(cluster));
            }
        }
        Adoption::Ignore
    }

    /// The initial members that have not connected since startup.
    pub(crate) fn missing<'a>(&self, env: &'a Env) -> Vec<&'a str> {
        let names = env.config.founders.iter();
        names.filter(|name| !self.descriptors.contains_key(*name)).map(NodeName::as_str).collect()
    }

    /// Why this node can never join, if the cluster was bootstrapped without it.
    pub(crate) fn exclusion(&self, env: &Env) -> Option<String> {
        (self.excluded && self.phase != Phase::Done).then(|| excluded_message(env))
    }

    pub(crate) fn not_ready(&self, env: &Env) -> Option<String> {
        match self.phase {
            Phase::Done => return None,
            Phase::Promising | Phase::Storing(_) => {
                return Some("writing the bootstrap state to disk".to_owned());
            }
            Phase::Collecting => {}
        }
        let (name, missing) = (&env.config.cluster_name, self.missing(env).join(", "));
        let waiting = self.disagreeing(env).join(", ");
        Some(if !env.is_initial_member(&env.identity.name) {
            format!("waiting to reach a member of the cluster {name:?} through bootstrap.seeds")
        } else if !missing.is_empty() {
            format!("waiting for initial members {missing}")
        } else if waiting.is_empty() {
            "waiting for the initial members to agree on a feature level".to_owned()
        } else {
            format!(
                "waiting for initial members {waiting} to propose the same placement; if they are \
                 running, see their logs"
            )
        })
    }

    /// Warns once about each promise that conflicts with this node's.
    pub(crate) fn log_conflicts(&mut self, env: &mut Env) {
        let mine = self.promises.get(&env.identity.name);
        let Some(mine) = mine.filter(|_| self.phase != Phase::Done) else { return };
        for (name, theirs) in self.promises.iter().filter(|(_, theirs)| !agree(mine, theirs)) {
            if self.logged_conflicts.insert(name.clone(), theirs.round) != Some(theirs.round) {
                env.log(Level::Warn, conflict_message(name, mine, theirs));
            }
        }
    }

    /// The initial members without a promise that matches this node's.
    fn disagreeing<'a>(&self, env: &'a Env) -> Vec<&'a str> {
        let mine = self.promises.get(&env.identity.name);
        let agrees = |name| self.promises.get(name).zip(mine).is_some_and(|(a, b)| agree(a, b));
        env.config.founders.iter().filter(|name| !agrees(*name)).map(NodeName::as_str).collect()
    }
}

fn agree(a: &Promise, b: &Promise) -> bool {
    a.hash == b.hash && (Arc::ptr_eq(&a.founders, &b.founders) || a.founders == b.founders)
}

fn first_placement(env: &Env, members: &[Descriptor]) -> Placement {
    let members = members.iter().map(Descriptor::to_member).collect();
    Placement::bootstrap(members, env.config.replicas, env.config.partitions)
}

fn excluded_message(env: &Env) -> String {
    format!(
        "the cluster {:?} was bootstrapped without {}: compare bootstrap.founders in the \
         configurations",
        env.config.cluster_name, env.identity.name
    )
}

fn conflict_message(name: &NodeName, mine: &Promise, theirs: &Promise) -> String {
    let a: SmallSet<&Descriptor> = mine.founders.iter().collect();
    let b: SmallSet<&Descriptor> = theirs.founders.iter().collect();
    let say = |d: &&Descriptor| {
        format!("{} (id {}, zone {:?}, weight {})", d.name, d.id, d.zone, d.weight)
    };
    let only = |a: &SmallSet<&Descriptor>, b: &SmallSet<&Descriptor>| {
        let lines: Vec<String> = a.difference(b).map(say).collect();
        if lines.is_empty() { "the same initial members".to_owned() } else { lines.join(", ") }
    };
    format!(
        "bootstrap is blocked: {name} proposes a different placement ({:016x}) than this \
         node ({:016x}): it has {}; this node has {}; if this persists, compare \
         bootstrap.founders, zones, weights, replicas and partitions in the configurations",
        theirs.hash,
        mine.hash,
        only(&b, &a),
        only(&a, &b),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    #[test]
    fn bootstrap_needs_a_matching_promise_from_every_initial_member() {
        let env = &mut fixtures::env();
        let mut bootstrap = Bootstrap::new(env);
        (2..=3).for_each(|n| bootstrap.on_connected(env, &fixtures::record(n).descriptor));
        assert!(bootstrap.advance(env, true).is_none());
        let Some(Pending::Promise(own)) = env.persistence.complete(1) else { panic!("no promise") };
        bootstrap.on_promise_durable(env, &Peers::default(), own.clone());
        for n in 2..=3 {
            assert!(bootstrap.advance(env, true).is_none());
            bootstrap
                .on_promise(env, Promise { name: fixtures::name(n), id: NodeId(n), ..own.clone() });
        }
        assert!(bootstrap.advance(env, false).is_none());
        assert_eq!(bootstrap.advance(env, true).unwrap().ids.len(), 3);
    }
}
