//! The messages that control cores exchange over streams: the hello, and control messages.
//!
//! ```text
//!  a stream opens:  hello ───────────▶      each side judges the other's: accept or reject
//!                   ◀─────────── hello
//!  then             Remember{what I know of your commits} ──▶  rollback? if not:
//!                   ◀── Recalled
//!  now and then     Digest{hash of each section} ──▶
//!                   ◀── Push{sections that differ, versions of views}
//!                   Push{sections that still differ, newer views, versions} ──▶
//!                   ◀── Push{newer views}
//! ```
//!
//! Nodes first exchange the tags of their placement versions, and then only the tables that a peer lacks:
//!
//! ```text
//!                   ◀── Push{placements: tags of my live versions}
//!  lacks some       Push{placements: mine, wanted: what I lack, tables: what you lack} ──▶
//!                   ◀── Push{tables}
//! ```
//!
//! Every decoder takes arbitrary bytes; every list is bounded.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{
    Boot, ClusterId, CommitNumber, Generation, NAME_BYTES_MAX, NodeId, NodeName, Wall,
};
use xxhash_rust::xxh3::xxh3_64;

use super::admission::{ADMISSIONS_MAX, Admission, Claim, ClaimVerdict};
use super::encoding::{
    decode_list, decode_long_list, decode_name, decode_option, decode_tag, encode_list,
    encode_option, encode_tag, put_u64, short_text,
};
use super::features::{Announcement, Requirement};
use crate::codec::{DecodeError, Reader, Write};
use crate::ring::{LIVE_MAX, Member, ZONE_BYTES_MAX};
use crate::wire::PlacementTag;

/// The version of the hello and of control messages.
pub(crate) const FORMAT: u8 = 3;
/// The version of a hello that ends with a [`Requirement`]. The first release refuses it.
const REQUIRING_FORMAT: u8 = 4;
/// The first bytes of every hello.
const HELLO_MAGIC: [u8; 4] = *b"coth";
/// Longest `host:port`: a DNS name and a port.
pub(crate) const ADDRESS_BYTES_MAX: usize = 262;
/// Longest cluster name.
pub(crate) const CLUSTER_NAME_BYTES_MAX: usize = NAME_BYTES_MAX;

/// A node's identity and addresses, which its peers relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRecord {
    pub(crate) descriptor: Descriptor,
    pub generation: Generation,
    pub boot: Boot,
    pub internal: SocketAddr,
    pub client: String,
    pub admin: String,
}

/// What bootstrap needs to know of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Descriptor {
    pub(crate) name: NodeName,
    pub(crate) id: NodeId,
    pub(crate) zone: String,
    pub(crate) weight: u32,
}

impl Descriptor {
    pub(crate) fn to_member(&self) -> Member {
        Member { name: self.name.clone(), zone: self.zone.clone(), weight: self.weight.max(1) }
    }
}

/// The first frame of a stream, in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub cluster_name: String,
    pub cluster: Option<ClusterId>,
    pub record: PeerRecord,
    /// Orders the sender's gossip identities.
    pub epoch: u64,
    pub wall: Wall,
    /// Absent from an older release that has committed to no feature level.
    pub(crate) requirement: Option<Requirement>,
}

/// The envelope of a control message: the sender's process, cluster and wall clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Said {
    pub boot: Boot,
    pub cluster: Option<ClusterId>,
    pub wall: Wall,
    pub message: ControlMessage,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlMessage {
    /// The sender's mark of the receiver's commits, for rollback detection.
    Remember(CommitMark),
    /// The answer to `Remember` if the mark shows no rollback.
    Recalled,
    /// Asks whether the receiver is alive. It carries the boot of a process that claims the receiver's ID or name, the
    /// sender's own boot, or the nonce of a clock probe.
    Challenge(Boot),
    /// The answer to a challenge, with the same value.
    Alive(Boot),
    /// Starts an exchange of cluster state.
    Digest(Digests),
    /// Sections of cluster state.
    Push(Box<Push>),
    /// A Paxos request for an entry of the membership log.
    Claim(Box<Claim>),
    /// The acceptor's reply.
    Verdict(Box<ClaimVerdict>),
    /// The sender's feature levels.
    Features(Announcement),
    /// Replaces `Alive` in the answer to a clock probe, and adds the cluster time.
    ClusterTime(Boot, Wall),
    /// Asks for the membership log from this number on.
    WantLog(u64),
    /// The answer, and the length of the whole log.
    LogPage { entries: Vec<Admission>, length: u64 },
}

/// The highest commit that a node was heard to have synced, and by which of its processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct CommitMark {
    pub generation: Generation,
    pub boot: u64,
    pub number: CommitNumber,
}

/// A hash of each section of what nodes exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Digests {
    pub records: u64,
    pub bootstrapped: u64,
    pub(crate) promises: u64,
    pub(crate) trackers: u64,
    pub views: u64,
    pub placements: u64,
}

/// Sections that differ, or are new.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Push {
    /// If set, an answer is wanted with what differs from these.
    pub digests: Option<Digests>,
    pub records: Option<Vec<PeerRecord>>,
    pub bootstrapped: Option<Bootstrapped>,
    /// In order of number. A long log has only its last entries here.
    pub admissions: Option<Vec<Admission>>,
    pub(crate) promises: Option<Vec<Promise>>,
    pub(crate) trackers: Option<Vec<Trackers>>,
    pub views: Vec<NodeView>,
    /// If set, views newer than these are wanted.
    pub versions: Option<Vec<ViewVersion>>,
    /// The sender's live placement versions, oldest first: all before the first have retired.
    pub placements: Vec<PlacementTag>,
    /// The placement versions whose tables the sender wants.
    pub wanted: Vec<PlacementTag>,
    /// Encoded placement versions, each after its parent.
    pub tables: Vec<Bytes>,
}

/// An initial member's promise to bootstrap the cluster only with this placement and these node IDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Promise {
    pub(crate) name: NodeName,
    pub(crate) id: NodeId,
    /// Counts the promises of one node ID: a later one replaces an earlier one.
    pub(crate) round: u64,
    /// The hash of the first placement version.
    pub(crate) hash: u64,
    /// Sorted by name. Promises that agree share one list.
    pub(crate) founders: Arc<[Descriptor]>,
}

/// What every member learns of the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrapped {
    /// The encoding of the first placement version.
    pub placement: Bytes,
    /// The node ID of each member at the bootstrap, sorted by name.
    pub ids: Vec<(NodeName, NodeId)>,
}

/// A member's progress through ring changes. Each tracker names a placement version by number and hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trackers {
    /// The member's name.
    pub name: NodeName,
    /// The node ID that published them.
    pub id: NodeId,
    /// Rises with each change of this node ID's trackers. The higher count wins.
    pub count: u64,
    /// None of its running requests ignores this version.
    pub ack: PlacementTag,
    /// This version's replicas have merged everything that it held when all members had acked the version.
    pub sync: PlacementTag,
    /// It reads from this version.
    pub sync_ack: PlacementTag,
    /// It has left the ring with this node ID, for good.
    pub left: bool,
}

impl Trackers {
    /// Whether they name no version, like those of a node that has never been a member.
    pub(crate) fn is_blank(&self) -> bool {
        [self.ack, self.sync, self.sync_ack] == [PlacementTag::default(); 3]
    }
}

/// How one node sees the members: for the page that shows where views differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    pub version: ViewVersion,
    /// Sorted by id.
    pub entries: Vec<Sight>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewVersion {
    pub observer: NodeId,
    pub generation: Generation,
    pub count: u64,
}

/// How a node sees one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sight {
    pub id: NodeId,
    pub state: MemberState,
    pub incarnation: u16,
    pub epoch: u64,
    pub reachable: bool,
}

/// What gossip says of a member.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// It answers.
    Alive,
    /// It has not answered, and may yet.
    Suspect,
    /// It has been declared dead.
    Down,
    /// Gossip does not know it.
    Unknown,
}

impl Hello {
    pub fn encode(&self) -> Bytes {
        let mut out = HELLO_MAGIC.to_vec();
        out.push(if self.requirement.is_some() { REQUIRING_FORMAT } else { FORMAT });
        out.bytes(self.cluster_name.as_bytes());
        encode_cluster(self.cluster, &mut out);
        encode_record(&self.record, &mut out);
        put_u64(&mut out, self.epoch);
        put_u64(&mut out, self.wall.0);
        if let Some(requirement) = self.requirement {
            requirement.encode(&mut out);
        }
        out.into()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        for byte in HELLO_MAGIC {
            if r.u8()? != byte {
                return Err(DecodeError::Malformed("hello"));
            }
        }
        let is_requiring = match r.u8()? {
            FORMAT => false,
            REQUIRING_FORMAT => true,
            other => return Err(DecodeError::Version(other)),
        };
        let hello = Self {
            cluster_name: short_text(&mut r, CLUSTER_NAME_BYTES_MAX)?,
            cluster: decode_cluster(&mut r)?,
            record: decode_record(&mut r)?,
            epoch: r.u64()?,
            wall: Wall(r.u64()?),
            requirement: is_requiring.then(|| Requirement::decode(&mut r)).transpose()?,
        };
        r.end()?;
        Ok(hello)
    }
}

impl Said {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(128);
        out.push(FORMAT);
        put_u64(&mut out, self.boot.0);
        encode_cluster(self.cluster, &mut out);
        put_u64(&mut out, self.wall.0);
        match &self.message {
            ControlMessage::Remember(mark) => {
                out.push(1);
                mark.encode(&mut out);
            }
            ControlMessage::Recalled => out.push(2),
            ControlMessage::Challenge(by) => {
                out.push(3);
                put_u64(&mut out, by.0);
            }
            ControlMessage::Alive(by) => {
                out.push(4);
                put_u64(&mut out, by.0);
            }
            ControlMessage::Digest(digests) => {
                out.push(5);
                encode_digests(digests, &mut out);
            }
            ControlMessage::Push(push) => {
                out.push(6);
                encode_push(push, &mut out);
            }
            ControlMessage::Claim(claim) => {
                out.push(7);
                claim.encode(&mut out);
            }
            ControlMessage::Verdict(verdict) => {
                out.push(8);
                verdict.encode(&mut out);
            }
            ControlMessage::ClusterTime(nonce, time) => {
                out.push(18);
                put_u64(&mut out, nonce.0);
                put_u64(&mut out, time.0);
            }
            ControlMessage::WantLog(from) => {
                out.push(19);
                put_u64(&mut out, *from);
            }
            ControlMessage::LogPage { entries, length } => {
                out.push(20);
                encode_list(entries, &mut out, Admission::encode);
                put_u64(&mut out, *length);
            }
            ControlMessage::Features(announcement) => {
                out.push(9);
                announcement.encode(&mut out);
            }
        }
        out.into()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        check_format(&mut r)?;
        let boot = Boot(r.u64()?);
        let cluster = decode_cluster(&mut r)?;
        let wall = Wall(r.u64()?);
        let message = match r.u8()? {
            1 => ControlMessage::Remember(CommitMark::decode(&mut r)?),
            2 => ControlMessage::Recalled,
            3 => ControlMessage::Challenge(Boot(r.u64()?)),
            4 => ControlMessage::Alive(Boot(r.u64()?)),
            5 => ControlMessage::Digest(decode_digests(&mut r)?),
            6 => ControlMessage::Push(Box::new(decode_push(&mut r)?)),
            7 => ControlMessage::Claim(Box::new(Claim::decode(&mut r)?)),
            8 => ControlMessage::Verdict(Box::new(ClaimVerdict::decode(&mut r)?)),
            9 => ControlMessage::Features(Announcement::decode(&mut r)?),
            18 => ControlMessage::ClusterTime(Boot(r.u64()?), Wall(r.u64()?)),
            19 => ControlMessage::WantLog(r.u64()?),
            20 => ControlMessage::LogPage { entries: decode_admissions(&mut r)?, length: r.u64()? },
            _ => return Err(DecodeError::Malformed("control message")),
        };
        r.end()?;
        Ok(Self { boot, cluster, wall, message })
    }
}

impl CommitMark {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.generation.0);
        put_u64(out, self.boot);
        put_u64(out, self.number.0);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let generation = Generation(r.u64()?);
        Ok(Self { generation, boot: r.u64()?, number: CommitNumber(r.u64()?) })
    }
}

impl Promise {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(self.name.as_str().as_bytes());
        out.extend_from_slice(&self.id.0.to_le_bytes());
        put_u64(out, self.round);
        put_u64(out, self.hash);
        encode_list(&self.founders, out, encode_descriptor);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            name: decode_name(r)?,
            id: NodeId(r.u128()?),
            round: r.u64()?,
            hash: r.u64()?,
            founders: decode_list(r, 20, decode_descriptor)?.into(),
        })
    }
}

impl Bootstrapped {
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(&self.placement);
        encode_list(&self.ids, out, |(name, id), out| {
            out.bytes(name.as_str().as_bytes());
            out.extend_from_slice(&id.0.to_le_bytes());
        });
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let placement = r.bytes()?;
        let ids = decode_list(r, 18, |r| Ok((decode_name(r)?, NodeId(r.u128()?))))?;
        Ok(Self { placement, ids })
    }
}

/// The hash of a section: of its encoding, in canonical order.
pub(crate) fn section_hash<T>(items: &[T], encode: impl Fn(&T, &mut Vec<u8>)) -> u64 {
    let mut out = Vec::with_capacity(64 * items.len());
    encode_list(items, &mut out, encode);
    xxh3_64(&out)
}

fn check_format(r: &mut Reader) -> Result<(), DecodeError> {
    match r.u8()? {
        FORMAT => Ok(()),
        other => Err(DecodeError::Version(other)),
    }
}

fn encode_cluster(cluster: Option<ClusterId>, out: &mut Vec<u8>) {
    encode_option(cluster.as_ref(), out, |cluster, out| {
        out.extend_from_slice(&cluster.0.to_le_bytes());
    });
}

fn decode_cluster(r: &mut Reader) -> Result<Option<ClusterId>, DecodeError> {
    decode_option(r, |r| r.u128().map(ClusterId))
}

fn encode_descriptor(descriptor: &Descriptor, out: &mut Vec<u8>) {
    out.bytes(descriptor.name.as_str().as_bytes());
    out.extend_from_slice(&descriptor.id.0.to_le_bytes());
    out.bytes(descriptor.zone.as_bytes());
    out.extend_from_slice(&descriptor.weight.to_le_bytes());
}

fn decode_descriptor(r: &mut Reader) -> Result<Descriptor, DecodeError> {
    Ok(Descriptor {
        name: decode_name(r)?,
        id: NodeId(r.u128()?),
        zone: short_text(r, ZONE_BYTES_MAX)?,
        weight: r.u32()?,
    })
}

pub(crate) fn encode_record(record: &PeerRecord, out: &mut Vec<u8>) {
    encode_descriptor(&record.descriptor, out);
    put_u64(out, record.generation.0);
    put_u64(out, record.boot.0);
    match record.internal.ip() {
        IpAddr::V4(ip) => {
            out.push(4);
            out.extend_from_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            out.push(6);
            out.extend_from_slice(&ip.octets());
        }
    }
    out.extend_from_slice(&record.internal.port().to_le_bytes());
    out.bytes(record.client.as_bytes());
    out.bytes(record.admin.as_bytes());
}

pub(crate) fn decode_record(r: &mut Reader) -> Result<PeerRecord, DecodeError> {
    let descriptor = decode_descriptor(r)?;
    let generation = Generation(r.u64()?);
    let boot = Boot(r.u64()?);
    let ip = match r.u8()? {
        4 => IpAddr::from(r.u32()?.to_le_bytes()),
        6 => IpAddr::from(r.u128()?.to_le_bytes()),
        _ => return Err(DecodeError::Malformed("address")),
    };
    let internal = SocketAddr::new(ip, r.u16()?);
    let client = short_text(r, ADDRESS_BYTES_MAX)?;
    let admin = short_text(r, ADDRESS_BYTES_MAX)?;
    Ok(PeerRecord { descriptor, generation, boot, internal, client, admin })
}

fn encode_digests(digests: &Digests, out: &mut Vec<u8>) {
    let Digests { records, bootstrapped, promises, trackers, views, placements } = *digests;
    for hash in [records, bootstrapped, promises, trackers, views, placements] {
        put_u64(out, hash);
    }
}

fn decode_digests(r: &mut Reader) -> Result<Digests, DecodeError> {
    Ok(Digests {
        records: r.u64()?,
        bootstrapped: r.u64()?,
        promises: r.u64()?,
        trackers: r.u64()?,
        views: r.u64()?,
        placements: r.u64()?,
    })
}

pub(crate) fn encode_trackers(trackers: &Trackers, out: &mut Vec<u8>) {
    out.bytes(trackers.name.as_str().as_bytes());
    out.extend_from_slice(&trackers.id.0.to_le_bytes());
    put_u64(out, trackers.count);
    for tag in [trackers.ack, trackers.sync, trackers.sync_ack] {
        encode_tag(tag, out);
    }
    out.bool(trackers.left);
}

pub(crate) fn decode_trackers(r: &mut Reader) -> Result<Trackers, DecodeError> {
    Ok(Trackers {
        name: decode_name(r)?,
        id: NodeId(r.u128()?),
        count: r.u64()?,
        ack: decode_tag(r)?,
        sync: decode_tag(r)?,
        sync_ack: decode_tag(r)?,
        left: r.bool()?,
    })
}

pub(crate) fn encode_version(version: &ViewVersion, out: &mut Vec<u8>) {
    out.extend_from_slice(&version.observer.0.to_le_bytes());
    put_u64(out, version.generation.0);
    out.varint(version.count);
}

fn decode_version(r: &mut Reader) -> Result<ViewVersion, DecodeError> {
    let observer = NodeId(r.u128()?);
    Ok(ViewVersion { observer, generation: Generation(r.u64()?), count: r.varint()? })
}

fn encode_view(view: &NodeView, out: &mut Vec<u8>) {
    encode_version(&view.version, out);
    encode_list(&view.entries, out, |sight, out| {
        out.extend_from_slice(&sight.id.0.to_le_bytes());
        out.push(sight.state as u8);
        out.varint(u64::from(sight.incarnation));
        out.varint(sight.epoch);
        out.bool(sight.reachable);
    });
}

fn decode_view(r: &mut Reader) -> Result<NodeView, DecodeError> {
    let version = decode_version(r)?;
    let entries = decode_list(r, 20, |r| {
        let id = NodeId(r.u128()?);
        let state = match r.u8()? {
            0 => MemberState::Alive,
            1 => MemberState::Suspect,
            2 => MemberState::Down,
            3 => MemberState::Unknown,
            _ => return Err(DecodeError::Malformed("state")),
        };
        let incarnation = u16::try_from(r.varint()?);
        let incarnation = incarnation.map_err(|_| DecodeError::Malformed("incarnation"))?;
        Ok(Sight { id, state, incarnation, epoch: r.varint()?, reachable: r.bool()? })
    })?;
    Ok(NodeView { version, entries })
}

fn decode_admissions(r: &mut Reader) -> Result<Vec<Admission>, DecodeError> {
    decode_long_list(r, 42, ADMISSIONS_MAX, Admission::decode)
}

fn encode_push(push: &Push, out: &mut Vec<u8>) {
    encode_option(push.digests.as_ref(), out, encode_digests);
    encode_option(push.records.as_ref(), out, |list, out| encode_list(list, out, encode_record));
    encode_option(push.bootstrapped.as_ref(), out, Bootstrapped::encode);
    encode_option(push.admissions.as_ref(), out, |list, out| {
        encode_list(list, out, Admission::encode);
    });
    encode_option(push.promises.as_ref(), out, |list, out| {
        encode_list(list, out, Promise::encode);
    });
    encode_option(push.trackers.as_ref(), out, |list, out| {
        encode_list(list, out, encode_trackers);
    });
    encode_list(&push.views, out, encode_view);
    encode_option(push.versions.as_ref(), out, |list, out| encode_list(list, out, encode_version));
    for tags in [&push.placements, &push.wanted] {
        encode_list(tags, out, |tag, out| encode_tag(*tag, out));
    }
    encode_list(&push.tables, out, |table, out| out.bytes(table));
}

fn decode_push(r: &mut Reader) -> Result<Push, DecodeError> {
    Ok(Push {
        digests: decode_option(r, decode_digests)?,
        records: decode_option(r, |r| decode_list(r, 46, decode_record))?,
        bootstrapped: decode_option(r, Bootstrapped::decode)?,
        admissions: decode_option(r, decode_admissions)?,
        promises: decode_option(r, |r| decode_list(r, 34, Promise::decode))?,
        trackers: decode_option(r, |r| decode_list(r, 63, decode_trackers))?,
        views: decode_list(r, 26, decode_view)?,
        versions: decode_option(r, |r| decode_list(r, 25, decode_version))?,
        placements: decode_long_list(r, 12, LIVE_MAX, decode_tag)?,
        wanted: decode_long_list(r, 12, LIVE_MAX, decode_tag)?,
        tables: decode_long_list(r, 1, LIVE_MAX, Reader::bytes)?,
    })
}
