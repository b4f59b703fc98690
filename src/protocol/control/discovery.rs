//! Whether a node may use the peer addresses that are stored in its data directory.
//!
//! A copy of a data directory has the node ID of the original and the addresses of its peers. If it
//! dialled them, it could take the original's place. So a node uses the stored addresses only if
//! one of these holds:
//!
//! - It runs at the address that it recorded.
//! - Its seeds name other nodes, and all of them are at stored addresses.
//! - It has no seeds, had none before, and runs in the same directory. Directories of older releases
//!   have no record of that, and pass.
//!
//! Otherwise it deletes them and learns all addresses through its seeds. The rules compare resolved
//! addresses, because one DNS name can mean different nodes in different environments.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Level;
use super::rejection::{Rejection, RejectionCode};
use super::settle::put;
use super::state::{Control, PEER_PREFIX};
use super::wire::{Hello, PeerRecord, decode_option, encode_option, put_u64};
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

/// Where a node ran when it stored its peers' addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    address: SocketAddr,
    /// The file ID of the data directory, if the node had no seeds.
    seedless_directory: Option<u64>,
}

impl Location {
    fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        out.bytes(self.address.to_string().as_bytes());
        encode_option(self.seedless_directory.as_ref(), &mut out, |id, out| put_u64(out, *id));
        out
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let address = r.text()?.parse().map_err(|_| DecodeError::Malformed("address"))?;
        Ok(Self { address, seedless_directory: decode_option(r, Reader::u64)? })
    }
}

/// The stored peer addresses, and what decides whether they are used.
#[derive(Default)]
pub(super) struct Discovery {
    seeds: SeedKind,
    directory: u64,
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
    /// Takes what is stored. Returns the records that can be used at once.
    pub(super) fn restore(
        &mut self,
        recorded: Option<Location>,
        records: Vec<PeerRecord>,
        own: SocketAddr,
    ) -> Vec<PeerRecord> {
        self.recorded = recorded;
        if records.is_empty() || recorded.is_some_and(|location| location.address == own) {
            return records;
        }
        if records.iter().any(|record| record.internal == own) {
            let peer = |record: &PeerRecord| (record.descriptor.id, record.internal);
            self.former_peers = records.iter().map(peer).collect();
        }
        self.may_have_moved = true;
        self.undecided = Some(records);
        Vec::new()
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
            others.peek().is_some() && others.all(is_stored)
        } else {
            self.recorded.is_none_or(|location| location.seedless_directory == Some(self.directory))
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
        let seedless_directory = (!self.has_seeds()).then_some(self.directory);
        let location = Location { address: own, seedless_directory };
        if is_member && self.recorded.replace(location) != Some(location) {
            notes.push(put(LOCATION_KEY, location.encode()));
        }
    }
}

impl Control {
    /// Describes the configured seeds, and gives the file ID of the data directory, which a copy of
    /// the directory does not share. Call it before the first step.
    pub(crate) fn describe_start(&mut self, seeds: SeedKind, directory: u64) {
        (self.discovery.seeds, self.discovery.directory) = (seeds, directory);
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
        if self.discovery.drop_undecided() {
            let line = "this data directory may have been moved or copied, so its stored peer \
                        addresses are not used; the node finds its peers through bootstrap.seeds";
            self.log(Level::Info, line.to_owned());
        }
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
