//! Peer discovery: decides which addresses to dial, and stores peers' addresses for the next start.
//!
//! A copy of a data directory has the node ID of the original and the addresses of its peers. If it
//! dialled them, it could take the original's place. So a node uses the stored addresses only if
//! one of these holds:
//!
//! - It runs at the address that it recorded, with the same seeds or in the same directory.
//! - Its seeds lead to a stored address. A DNS name that lists all nodes must lead to nothing else,
//!   because such addresses are reused.
//! - It has no seeds, and an older release wrote its directory without recording an address.
//!
//! Otherwise it deletes them and learns all addresses through its seeds. The rules compare resolved
//! addresses, because one DNS name can mean different nodes in different environments. A copy that
//! still advertises the original's address stops, because the other copies would dial that address.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use coterie_base::{InsertAll as _, NodeId, NodeName, SmallMap, SmallSet};

use super::peers::Peers;
use super::survey::Survey;
use crate::codec::{DecodeError, Reader, Write};
use crate::control::cluster::Cluster;
use crate::control::env::Env;
use crate::control::interface::{ControlEffect, Level};
use crate::control::rejection::{Rejection, RejectionCode};
use crate::control::wire::encoding::{delete, put, put_u64};
use crate::control::wire::gossip_id::GossipId;
use crate::control::wire::messages::{Hello, PeerRecord, encode_record};
use crate::ring::MEMBERS_MAX;
use crate::step::Change;

/// Where a node stores its [`Location`]. Older releases ignore the key.
pub(crate) const LOCATION_KEY: &[u8] = b"control/location";
/// A starting node normally meets its peers through its seeds within this time. Until then, refusing
/// a peer that dialled first is not worth a warning.
const QUIET_MICROS: u64 = 10_000_000;
/// Seeds that resolve to nothing delay a bootstrap for this long, because a lookup may have failed.
const RESOLVE_MICROS: u64 = 10_000_000;

/// What `bootstrap.seeds` contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SeedKind {
    /// Nothing.
    #[default]
    None,
    /// Single hosts only.
    Hosts,
    /// A DNS name that lists all nodes.
    Dns,
}

/// What the seeds say about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    Seed,
    NoSeeds,
    /// The seeds name other hosts.
    Unlisted,
    /// The DNS name of all nodes omits it, so it may have passed to another cluster.
    Reassigned,
}

impl Listing {
    pub(crate) fn is_unlisted(self) -> bool {
        matches!(self, Self::Unlisted | Self::Reassigned)
    }
}

/// What a copy of a data directory is unlikely to share with its original.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// A hash of `bootstrap.seeds`.
    pub seeds: u64,
    /// A hash of the inode number and path of the data directory, and of `listen.internal`.
    pub directory: u64,
}

/// Where a node ran when it stored its peers' addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    address: SocketAddr,
    site: Site,
}

/// The prefix of the stored peer records. The node's name follows.
pub(crate) const PEER_PREFIX: &[u8] = b"control/peer/";

impl Location {
    fn encode(self, out: &mut Vec<u8>) {
        out.bytes(self.address.to_string().as_bytes());
        put_u64(out, self.site.seeds);
        put_u64(out, self.site.directory);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let address = r.text()?.parse().map_err(|_| DecodeError::Malformed("address"))?;
        Ok(Self { address, site: Site { seeds: r.u64()?, directory: r.u64()? } })
    }
}

#[derive(Default)]
pub(crate) struct Discovery {
    seed_kind: SeedKind,
    seeds: Vec<SocketAddr>,
    has_resolved: bool,
    survey: Survey,
    /// Seed addresses that lead to a node which advertises another address.
    aliases: SmallMap<SocketAddr, NodeId>,
    /// The addresses that the driver was last told to dial.
    targets: BTreeSet<SocketAddr>,
    /// Names whose records are still to be stored.
    unsaved: SmallSet<NodeName>,
    site: Site,
    recorded: Option<Location>,
    /// This process started at another address than the recorded one, or none was recorded.
    may_have_moved: bool,
    /// The stored records, until they are used or dropped.
    undecided: Option<Vec<PeerRecord>>,
    /// Names whose stored records are still to be deleted.
    obsolete: Vec<NodeName>,
    /// The former peers, if this node has moved to the address of one. They still dial it.
    former_peers: SmallSet<(NodeId, SocketAddr)>,
}

impl Discovery {
    pub(crate) fn restore(
        &mut self,
        env: &Env,
        recorded: Option<Location>,
        records: Vec<PeerRecord>,
    ) {
        self.recorded = recorded;
        if records.iter().any(|record| record.internal == env.config.internal) {
            self.former_peers = records.iter().map(|it| (it.descriptor.id, it.internal)).collect();
        }
        self.may_have_moved = !records.is_empty();
        self.undecided = self.may_have_moved.then_some(records);
    }

    pub(crate) fn describe_start(&mut self, seed_kind: SeedKind, site: Site) {
        (self.seed_kind, self.site) = (seed_kind, site);
    }

    /// Uses the stored records if the node runs where it ran before.
    pub(crate) fn start(&mut self, env: &Env, peers: &mut Peers) {
        peers.mark_addresses_changed();
        let Site { seeds, directory } = self.site;
        if self.recorded.is_some_and(|Location { address, site }| {
            address == env.config.internal && (site.seeds == seeds || site.directory == directory)
        }) {
            self.may_have_moved = false;
            self.use_stored_addresses(peers);
        }
    }

    pub(crate) fn may_have_moved(&self) -> bool {
        self.may_have_moved
    }

    pub(crate) fn listing(&self, address: SocketAddr) -> Listing {
        match self.seed_kind {
            _ if self.seeds.contains(&address) => Listing::Seed,
            SeedKind::None => Listing::NoSeeds,
            SeedKind::Hosts => Listing::Unlisted,
            SeedKind::Dns => Listing::Reassigned,
        }
    }

    /// Takes the resolved seeds. Returns whether they made the stored records usable.
    pub(crate) fn on_seeds(
        &mut self,
        env: &mut Env,
        peers: &mut Peers,
        seeds: Vec<SocketAddr>,
    ) -> bool {
        peers.mark_addresses_changed();
        self.has_resolved = true;
        self.aliases.retain(|address, _| seeds.contains(address));
        self.seeds = seeds.into_iter().take(MEMBERS_MAX).collect();
        if !self.seeds.is_empty() && self.seed_kind == SeedKind::None {
            self.seed_kind = SeedKind::Hosts;
        }
        let Some(records) = &self.undecided else { return false };
        let is_stored = |seed: &SocketAddr| {
            records.iter().any(|record| record.internal == *seed)
                || self.recorded.is_some_and(|location| location.address == *seed)
        };
        let mut others = self.seeds.iter().filter(|seed| **seed != env.config.internal).peekable();
        let is_usable = match self.seed_kind {
            SeedKind::None => self.recorded.is_none(),
            SeedKind::Hosts => others.any(is_stored),
            SeedKind::Dns => others.peek().is_some() && others.all(is_stored),
        };
        if is_usable {
            self.use_stored_addresses(peers);
        } else if !self.seeds.is_empty() || self.seed_kind == SeedKind::None {
            self.drop_stored_addresses(env);
        }
        is_usable
    }

    fn use_stored_addresses(&mut self, peers: &mut Peers) {
        self.former_peers.clear();
        for record in self.undecided.take().into_iter().flatten() {
            peers.learn(record);
        }
    }

    /// Drops the stored addresses unless they are in use.
    pub(crate) fn drop_stored_addresses(&mut self, env: &mut Env) {
        let Some(records) = self.undecided.take() else { return };
        self.obsolete = records.into_iter().map(|record| record.descriptor.name).collect();
        let own = env.config.internal;
        if self.recorded.is_some_and(|location| location.address == own) {
            return env.stop(ControlEffect::Stop(format!(
                "this data directory looks like a copy, but it still advertises the original's \
                 address {own}: give a copy its own advertise.internal; if this is the original, \
                 add a running member to bootstrap.seeds"
            )));
        }
        // After a known move this is routine. An older release may have run with stale seeds.
        let level = if self.recorded.is_some() { Level::Info } else { Level::Warn };
        let line = "this data directory may have been moved or copied, so its stored peer \
                    addresses are not used; the node finds its peers through bootstrap.seeds";
        env.log(level, line.to_owned());
    }

    /// Where to note what other nodes say, while this node knows no cluster.
    pub(crate) fn survey(&mut self, env: &Env) -> Option<&mut Survey> {
        env.cluster_id.is_none().then_some(&mut self.survey)
    }

    /// The address of a running node that knows a cluster of this name.
    pub(crate) fn known_member(&self, env: &Env) -> Option<SocketAddr> {
        self.survey.member(env)
    }

    /// Whether the configured seeds have given no address yet, and still may.
    pub(crate) fn is_resolving(&self, env: &Env) -> bool {
        let may_resolve = !self.has_resolved || env.is_within(env.started_at, RESOLVE_MICROS);
        self.seeds.is_empty() && self.seed_kind != SeedKind::None && may_resolve
    }

    /// A seed that has not said whether it knows a cluster, and is not known to be down.
    pub(crate) fn unasked_seed(&self, env: &Env, peers: &Peers) -> Option<SocketAddr> {
        self.seeds.iter().copied().find(|&seed| {
            seed != env.config.internal
                && !self.survey.has_asked(seed)
                && !peers.at(seed).into_iter().any(|id| peers.is_connected(id))
        })
    }

    /// Notes which node answered at an address that this node dialled.
    pub(crate) fn on_answer(&mut self, address: SocketAddr, record: &PeerRecord) {
        if self.seeds.contains(&address) && address != record.internal {
            self.aliases.insert(address, record.descriptor.id);
        }
    }

    pub(crate) fn on_dialled_self(&mut self, env: &Env, peers: &mut Peers, address: SocketAddr) {
        self.aliases.insert(address, env.identity.id);
        peers.mark_addresses_changed();
    }

    /// Checks a peer that dialled this node. It may be looking for the previous owner of this
    /// address, so in two cases the seeds must lead to it first.
    pub(crate) fn check_caller(
        &self,
        env: &Env,
        peers: &Peers,
        hello: &Hello,
    ) -> Result<(), Rejection> {
        let (id, address) = (hello.record.descriptor.id, hello.record.internal);
        let is_known = peers.get(id).is_some_and(|peer| peer.record.internal == address);
        if is_known || self.seeds.contains(&address) || hello.record.boot == env.identity.boot {
            return Ok(());
        }
        // In the first case, this node may be a copy at the address of a former peer, and the caller one of the
        // originals. In the second, it is empty, and a cluster that its seeds do not name would recruit it.
        let former = &self.former_peers;
        let is_original =
            former.contains(&(id, address)) || (id == env.identity.id && !former.is_empty());
        let would_recruit =
            env.cluster_id.is_none() && hello.cluster.is_some() && self.seeds_name_others(env);
        if !is_original && !would_recruit {
            return Ok(());
        }
        let is_starting = env.is_within(env.started_at, QUIET_MICROS);
        let code = if is_starting { RejectionCode::Later } else { RejectionCode::Stranger };
        Err(code.with(format!(
            "the bootstrap.seeds of {} at {} do not lead to {address}; if both nodes belong to one \
             cluster, add a running member to those seeds",
            env.identity.name, env.config.internal
        )))
    }

    fn seeds_name_others(&self, env: &Env) -> bool {
        let is_other = |seed: &SocketAddr| {
            *seed != env.config.internal && self.aliases.get(seed) != Some(&env.identity.id)
        };
        match self.seed_kind {
            SeedKind::None => false,
            SeedKind::Hosts => self.seeds.is_empty() || self.seeds.iter().any(is_other),
            SeedKind::Dns => true,
        }
    }

    /// Tells the driver to dial all known nodes, dead or alive, and the seeds that lead to none yet.
    pub(crate) fn publish_targets(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        cluster: Option<&Cluster>,
        gossiped: impl Iterator<Item = GossipId>,
    ) {
        let known = peers.iter().map(|(_, peer)| peer.record.internal);
        let unmet = gossiped.filter(|who| {
            peers.get(who.id).is_none() && cluster.is_none_or(|it| !it.fenced.contains_key(&who.id))
        });
        let is_known = |id: &NodeId| *id == env.identity.id || peers.get(*id).is_some();
        let seeds = self.seeds.iter().filter(|seed| !self.aliases.get(*seed).is_some_and(is_known));
        let mut targets: BTreeSet<_> =
            known.chain(unmet.map(|who| who.addr)).chain(seeds.copied()).insert_all();
        targets.remove(&env.config.internal);
        if targets != self.targets {
            self.targets.clone_from(&targets);
            env.emit(ControlEffect::Connect(targets));
        }
    }

    /// Takes a record that a peer has relayed. Returns whether it was valid and new.
    pub(crate) fn on_record(
        &mut self,
        env: &Env,
        peers: &mut Peers,
        cluster: Option<&Cluster>,
        record: PeerRecord,
    ) -> bool {
        let (name, id) = (record.descriptor.name.clone(), record.descriptor.id);
        let is_own = id == env.identity.id || name == env.identity.name;
        let fits =
            cluster.is_none_or(|it| it.is_current(&name, id) && it.other_name(id, &name).is_none());
        let is_new = !is_own && fits && peers.learn(record);
        if is_new {
            self.save_later(name);
        }
        is_new
    }

    /// Queues the record of a name for the next batch of notes.
    pub(crate) fn save_later(&mut self, name: NodeName) {
        if self.unsaved.len() < MEMBERS_MAX {
            self.unsaved.insert(name);
        }
    }

    pub(crate) fn has_notes(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Adds the queued records to a batch of notes.
    pub(crate) fn add_notes(
        &mut self,
        env: &Env,
        peers: &Peers,
        cluster: Option<&Cluster>,
        notes: &mut Vec<Change>,
    ) {
        let key = |name: &NodeName| [PEER_PREFIX, name.as_str().as_bytes()].concat();
        for name in std::mem::take(&mut self.unsaved) {
            let is_current = |id| cluster.is_none_or(|cluster| cluster.is_current(&name, id));
            if let Some((_, peer)) = peers.named(&name).find(|(id, _)| is_current(*id)) {
                notes.push(put(key(&name), |out| encode_record(&peer.record, out)));
            } else if cluster.is_some_and(|cluster| cluster.removed.contains(&name)) {
                notes.push(delete(key(&name)));
            }
        }
        // The location must wait until the stored records are used or dropped, or the next start would use them
        // unchecked.
        if self.undecided.is_some() || notes.is_empty() {
            return;
        }
        // One batch must hold the deletions and the location, or the next start would use the
        // dropped records.
        for key in std::mem::take(&mut self.obsolete).iter().map(key) {
            if !notes.iter().any(|note| note.key == key) {
                notes.push(delete(key));
            }
        }
        let location = Location { address: env.config.internal, site: self.site };
        if cluster.is_some() && self.recorded.replace(location) != Some(location) {
            notes.push(put(LOCATION_KEY, |out| location.encode(out)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    #[test]
    fn init_waits_for_dns_and_for_a_seed_that_refuses_without_naming_another_cluster() {
        let (env, peers) = (&mut fixtures::env(), &mut Peers::default());
        let (mut discovery, seed) = (Discovery::default(), fixtures::record(9).internal);
        env.cluster_id = None;
        discovery.describe_start(SeedKind::Dns, Site::default());
        discovery.on_seeds(env, peers, Vec::new());
        assert!(discovery.is_resolving(env));
        env.now.mono = env.now.mono.after_millis(RESOLVE_MICROS / 1000);
        assert!(!discovery.is_resolving(env));

        discovery.on_seeds(env, peers, vec![seed]);
        let refusal = RejectionCode::Stranger.with("plaintext is refused");
        discovery.survey.on_dial_failed(seed);
        assert_eq!(discovery.unasked_seed(env, peers), None);
        discovery.survey.on_rejection(env, seed, &refusal);
        assert_eq!(discovery.unasked_seed(env, peers), Some(seed));
        discovery.survey.on_rejection(env, seed, &Rejection::other_cluster("a", "b"));
        assert_eq!(discovery.unasked_seed(env, peers), None);
    }

    #[test]
    fn stored_addresses_are_used_only_if_a_seed_leads_to_one() {
        for (seed, is_used) in [(2, true), (9, false)] {
            let (env, mut peers) = (&mut fixtures::env(), Peers::default());
            let mut discovery = Discovery::default();
            discovery.restore(env, None, vec![fixtures::record(2)]);
            discovery.on_seeds(env, &mut peers, vec![fixtures::record(seed).internal]);
            assert_eq!(peers.get(NodeId(2)).is_some(), is_used);
        }
    }
}
