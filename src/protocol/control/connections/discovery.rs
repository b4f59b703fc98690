//! Whether a node may use the peer addresses that are stored in its data directory.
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

use super::Level;
use super::rejection::{Rejection, RejectionCode};
use super::settle::put;
use super::state::{Control, PEER_PREFIX};
use super::wire::{Hello, PeerRecord, put_u64};
use crate::protocol::codec::{DecodeError, Reader, Write};
use crate::protocol::step::{Change, Space};
use crate::types::{NodeId, NodeName};

/// Where a node stores its [`Location`]. Older releases ignore the key.
pub(super) const LOCATION_KEY: &[u8] = b"control/location";
/// A starting node normally meets its peers through its seeds within this time. Until then, refusing
/// a peer that dialled first is not worth a warning.
const QUIET_MICROS: u64 = 10_000_000;

/// What `bootstrap.seeds` contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SeedKind {
    /// Nothing.
    #[default]
    None,
    /// Single hosts only.
    Hosts,
    /// A DNS name that lists all nodes.
    Dns,
}

/// What a copy of a data directory is unlikely to share with its original.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Site {
    /// A hash of `bootstrap.seeds`.
    pub seeds: u64,
    /// The file ID of the data directory.
    pub directory: u64,
}

/// Where a node ran when it stored its peers' addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    address: SocketAddr,
    site: Site,
}

impl Location {
    fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        out.bytes(self.address.to_string().as_bytes());
        put_u64(&mut out, self.site.seeds);
        put_u64(&mut out, self.site.directory);
        out
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let address = r.text()?.parse().map_err(|_| DecodeError::Malformed("address"))?;
        Ok(Self { address, site: Site { seeds: r.u64()?, directory: r.u64()? } })
    }
}

/// The stored peer addresses, and what decides whether they are used.
#[derive(Default)]
pub(super) struct Discovery {
    seeds: SeedKind,
    site: Site,
    recorded: Option<Location>,
    /// This process started at another address than the recorded one, or none was recorded.
    may_have_moved: bool,
    /// The stored records, until they are used or dropped.
    undecided: Option<Vec<PeerRecord>>,
    /// Names whose stored records are still to be deleted.
    obsolete: Vec<NodeName>,
    /// The former peers, if this node has moved to the address of one. They still dial it.
    former_peers: BTreeSet<(NodeId, SocketAddr)>,
}

impl Discovery {
    /// Takes what is stored.
    pub(super) fn restore(
        &mut self,
        recorded: Option<Location>,
        records: Vec<PeerRecord>,
        own: SocketAddr,
    ) {
        self.recorded = recorded;
        if records.is_empty() {
            return;
        }
        if records.iter().any(|record| record.internal == own) {
            let peer = |record: &PeerRecord| (record.descriptor.id, record.internal);
            self.former_peers = records.iter().map(peer).collect();
        }
        self.may_have_moved = true;
        self.undecided = Some(records);
    }

    /// Returns the stored records if the node runs where it ran before.
    pub(super) fn take_if_unmoved(&mut self, own: SocketAddr) -> Vec<PeerRecord> {
        let Site { seeds, directory } = self.site;
        let is_unmoved = self.recorded.is_some_and(|Location { address, site }| {
            address == own && (site.seeds == seeds || site.directory == directory)
        });
        if !is_unmoved {
            return Vec::new();
        }
        self.may_have_moved = false;
        self.former_peers.clear();
        self.undecided.take().unwrap_or_default()
    }

    pub(super) fn may_have_moved(&self) -> bool {
        self.may_have_moved
    }

    /// Whether the node has seeds, resolved or not.
    pub(super) fn has_seeds(&self) -> bool {
        self.seeds != SeedKind::None
    }

    /// Takes the resolved seeds. Returns the stored records if they can be used after all.
    fn resolved(&mut self, seeds: &[SocketAddr], own: SocketAddr) -> Option<Vec<PeerRecord>> {
        if !seeds.is_empty() && !self.has_seeds() {
            self.seeds = SeedKind::Hosts;
        }
        let records = self.undecided.as_ref()?;
        let is_usable = if self.has_seeds() {
            let is_stored = |seed: &SocketAddr| {
                records.iter().any(|record| record.internal == *seed)
                    || self.recorded.is_some_and(|location| location.address == *seed)
            };
            let mut others = seeds.iter().filter(|seed| **seed != own).peekable();
            if self.seeds == SeedKind::Dns {
                others.peek().is_some() && others.all(is_stored)
            } else {
                others.any(is_stored)
            }
        } else {
            self.recorded.is_none()
        };
        if !is_usable {
            return None;
        }
        self.former_peers.clear();
        self.undecided.take()
    }

    /// Drops the stored records if they are not in use. Returns whether there were any.
    fn drop_undecided(&mut self) -> bool {
        let Some(records) = self.undecided.take() else { return false };
        self.obsolete = records.into_iter().map(|record| record.descriptor.name).collect();
        true
    }

    /// Adds the deletion of dropped records, and the location of a member, to a batch of notes. One
    /// batch must hold both, or the next start would use the dropped records.
    pub(super) fn add_notes(&mut self, own: SocketAddr, is_member: bool, notes: &mut Vec<Change>) {
        if self.undecided.is_some() || notes.is_empty() {
            return;
        }
        for name in std::mem::take(&mut self.obsolete) {
            let key = [PEER_PREFIX, name.as_str().as_bytes()].concat();
            if !notes.iter().any(|note| note.key == key) {
                notes.push(Change { space: Space::Meta, key: key.into(), value: None });
            }
        }
        let location = Location { address: own, site: self.site };
        if is_member && self.recorded.replace(location) != Some(location) {
            notes.push(put(LOCATION_KEY, location.encode()));
        }
    }
}

impl Control {
    /// Describes the configured seeds and the data directory. Call it before the first step.
    pub(crate) fn describe_start(&mut self, seeds: SeedKind, site: Site) {
        (self.discovery.seeds, self.discovery.site) = (seeds, site);
    }

    /// Decides on the stored addresses once the seeds are known.
    pub(super) fn seeds_resolved(&mut self) {
        if let Some(records) = self.discovery.resolved(&self.seeds, self.config.internal) {
            for record in records {
                self.peers.hearsay(record);
            }
            self.refresh_view();
        } else if !self.seeds.is_empty() || !self.discovery.has_seeds() {
            self.drop_stored_addresses();
        }
    }

    /// Drops the stored addresses unless they are in use.
    pub(super) fn drop_stored_addresses(&mut self) {
        if !self.discovery.drop_undecided() {
            return;
        }
        let own = self.config.internal;
        if self.discovery.recorded.is_some_and(|location| location.address == own) {
            return self.stop(format!(
                "this data directory looks like a copy, but it still advertises the original's \
                 address {own}: give a copy its own advertise.internal; if this is the original, \
                 add a running member to bootstrap.seeds"
            ));
        }
        // After a known move this is routine. An older release may have run with stale seeds.
        let level = if self.discovery.recorded.is_some() { Level::Info } else { Level::Warn };
        let line = "this data directory may have been moved or copied, so its stored peer \
                    addresses are not used; the node finds its peers through bootstrap.seeds";
        self.log(level, line.to_owned());
    }

    /// Judges a peer that dialled this node. It may be looking for the previous owner of this
    /// address, so in two cases the seeds must lead to it first.
    pub(super) fn judge_caller(&self, hello: &Hello) -> Result<(), Rejection> {
        let (id, address) = (hello.record.descriptor.id, hello.record.internal);
        let is_known = self.peers.get(id).is_some_and(|peer| peer.record.internal == address);
        if is_known || self.seeds.contains(&address) || hello.record.boot == self.identity.boot {
            return Ok(());
        }
        let former = &self.discovery.former_peers;
        let is_original =
            former.contains(&(id, address)) || (id == self.identity.id && !former.is_empty());
        let would_recruit =
            self.cluster().is_none() && hello.cluster.is_some() && self.seeds_name_others();
        if !is_original && !would_recruit {
            return Ok(());
        }
        let is_starting = self.now.mono.micros_since(self.began) < QUIET_MICROS;
        let code = if is_starting { RejectionCode::Later } else { RejectionCode::Stranger };
        Err(code.with(format!(
            "the bootstrap.seeds of {} at {} do not lead to {address}; if both nodes belong to one \
             cluster, add a running member to those seeds",
            self.identity.name, self.config.internal
        )))
    }

    fn seeds_name_others(&self) -> bool {
        let is_other = |seed: &SocketAddr| {
            *seed != self.config.internal && self.aliases.get(seed) != Some(&self.identity.id)
        };
        match self.discovery.seeds {
            SeedKind::None => false,
            SeedKind::Hosts => self.seeds.is_empty() || self.seeds.iter().any(is_other),
            SeedKind::Dns => true,
        }
    }
}
