//! Wraps foca, an implementation of SWIM gossip, in a deterministic state machine.
//!
//! ```text
//!   datagram ─▶ unwrap ─▶ foca ─▶ wrap ─▶ datagram       due timers come before inputs
//!                          │  └▶ timers ─▶ the core's heap
//!                          └▶ members: alive, suspect, down
//! ```
//!
//! *Identities.* A gossip identity is a node ID, an address and an *epoch*, which orders the identities of one ID.
//! Each start derives a new epoch from its generation. A node that was declared down rejoins above every epoch that
//! it has heard for itself. foca would renew an identity each time it hears that it is down. Here a timer with
//! backoff does that, so that a disagreement about a node cannot become a storm of rejoins.
//!
//! SWIM decides only liveness, never placement.

use std::collections::BTreeSet;
use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use coterie_base::{Boot, ClusterId, ColdSort as _, NodeId};
use foca::{
    AccumulatingRuntime, Codec, Config, Foca, Member, NoCustomBroadcast, OwnedNotification,
    PeriodicParams, PostcardCodec, State,
};
use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{DecodeError, Reader};
use crate::control::wire::gossip_id::{GossipId, SwimTimer};
use crate::control::wire::messages::MemberState;

/// The first bytes of every datagram.
const MAGIC: [u8; 4] = *b"cotg";
/// The version of a datagram.
const FORMAT: u8 = 1;
/// Bytes before foca's own.
const HEADER_BYTES: usize = 4 + 1 + 8 + 16 + 16 + 8 + 8;
/// No network fragments a datagram that fits the smallest MTU of IPv6, which is 1,280 bytes. The IPv6
/// and UDP headers take 48 of them, and encryption 60.
pub const DATAGRAM_BYTES_MAX: usize = 1280 - 48 - 60;
const PAYLOAD_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEADER_BYTES;
/// Each update is transmitted at least this often. foca's default is 2 for three nodes.
const TRANSMISSIONS_MIN: u8 = 5;
/// Changes are gossiped this often while there are any: a death reaches all within a second.
const GOSSIP_PERIOD: Duration = Duration::from_millis(500);
/// With up to ten nodes, a suspect is declared down after this long. Add up to 3 s until some node probes it, 1 s
/// for the probe and 1 s for gossip, and a failure is known within 8 s.
const SUSPICION: Duration = Duration::from_secs(3);
/// The most node IDs that a process accepts from gossip. It bounds the memory that a peer can make this node use.
const IDS_MAX: usize = 4096;

/// The Postcard codec, with a limit on the number of node IDs.
struct BoundedCodec {
    ids: BTreeSet<NodeId>,
}

#[derive(Debug, thiserror::Error)]
enum CodecError {
    #[error("not a gossip message")]
    Postcard(#[from] foca_postcard::Error),
    #[error("gossip names more than {IDS_MAX} ids")]
    TooManyIds,
}

/// The error type of [`PostcardCodec`], whose crate is not a direct dependency.
mod foca_postcard {
    pub(crate) type Error = <foca::PostcardCodec as foca::Codec<super::GossipId>>::Error;
}

impl BoundedCodec {
    fn admit(&mut self, id: NodeId) -> Result<(), CodecError> {
        if !self.ids.contains(&id) {
            if self.ids.len() >= IDS_MAX {
                return Err(CodecError::TooManyIds);
            }
            self.ids.insert(id);
        }
        Ok(())
    }
}

impl Codec<GossipId> for BoundedCodec {
    type Error = CodecError;

    fn encode_header(
        &mut self,
        header: &foca::Header<GossipId>,
        buf: impl BufMut,
    ) -> Result<(), CodecError> {
        Ok(PostcardCodec.encode_header(header, buf)?)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<foca::Header<GossipId>, CodecError> {
        let header: foca::Header<GossipId> = PostcardCodec.decode_header(buf)?;
        self.admit(header.src.id)?;
        Ok(header)
    }

    fn encode_member(
        &mut self,
        member: &Member<GossipId>,
        buf: impl BufMut,
    ) -> Result<(), CodecError> {
        Ok(PostcardCodec.encode_member(member, buf)?)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<Member<GossipId>, CodecError> {
        let member: Member<GossipId> = PostcardCodec.decode_member(buf)?;
        self.admit(member.id().id)?;
        Ok(member)
    }
}

fn header(payload: &[u8]) -> Option<foca::Header<GossipId>> {
    PostcardCodec.decode_header(payload).ok()
}

/// The sender, if this message tells its receiver that it was declared dead.
fn told_dead(payload: &[u8]) -> Option<GossipId> {
    let header = header(payload)?;
    (header.message == foca::Message::TurnUndead).then_some(header.src)
}

/// A member as foca sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sighting {
    pub(crate) who: GossipId,
    pub(crate) state: MemberState,
    pub(crate) incarnation: u16,
}

/// An effect of foca.
pub(crate) enum Wish {
    Send(GossipId, Bytes),
    Schedule(Duration, SwimTimer),
    /// Members have changed: look at [`Swim::members`].
    Changed,
    /// The others have declared this node dead. Call [`Swim::rejoin`] after a delay.
    Dead,
}

pub(crate) struct Swim {
    foca: Foca<GossipId, BoundedCodec, ChaCha8Rng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<GossipId>,
    members_tuned_for: u32,
    left: bool,
    /// Who said, in the datagram that is being handled, that this node is dead.
    told_dead_by: Option<GossipId>,
    /// This node's incarnation, which foca shows only in the messages that it sends.
    pub(crate) incarnation: u16,
    /// Messages that foca could not use.
    pub(crate) refused: u64,
}

impl Swim {
    pub(crate) fn new(me: GossipId, seed: u64) -> Self {
        let codec = BoundedCodec { ids: BTreeSet::from([me.id]) };
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Self {
            foca: Foca::new(me, tuning(3), rng, codec),
            runtime: AccumulatingRuntime::new(),
            members_tuned_for: 3,
            left: false,
            told_dead_by: None,
            incarnation: 0,
            refused: 0,
        }
    }

    pub(crate) fn me(&self) -> GossipId {
        *self.foca.identity()
    }

    /// Handles the payload of a datagram.
    ///
    /// foca answers any message from a dead member with `TurnUndead`, even a `TurnUndead`. Two nodes that consider each
    /// other dead would exchange those for ever, so `wishes` drops that reply.
    pub(crate) fn datagram(&mut self, payload: &[u8]) {
        self.told_dead_by = told_dead(payload);
        let result = self.foca.handle_data(payload, &mut self.runtime);
        self.refused += u64::from(result.is_err());
    }

    pub(crate) fn timer(&mut self, timer: SwimTimer) {
        let result = self.foca.handle_timer(timer, &mut self.runtime);
        // foca recovers by itself from a probe cycle that late timers have left incomplete.
        self.refused += u64::from(result.is_err());
    }

    /// Asks a node for its members. Its epoch need not be known.
    pub(crate) fn announce(&mut self, to: GossipId) {
        if !self.left && to.id != self.me().id {
            let result = self.foca.announce(to, &mut self.runtime);
            self.refused += u64::from(result.is_err());
        }
    }

    /// Tells foca what became known by other means, such as a stream.
    pub(crate) fn tell(&mut self, who: GossipId, incarnation: u16, state: MemberState) {
        let state = match state {
            MemberState::Alive => State::Alive,
            MemberState::Suspect => State::Suspect,
            MemberState::Down => State::Down,
            MemberState::Unknown => return,
        };
        if who.id == self.me().id || self.left {
            return;
        }
        let update = Member::new(who, incarnation, state);
        // `true` makes foca gossip the update to the other members.
        let result = self.foca.apply_many(std::iter::once(update), true, &mut self.runtime);
        self.refused += u64::from(result.is_err());
    }

    /// Knows these members from the beginning, and does not gossip of them.
    #[cfg(test)]
    pub(crate) fn know(&mut self, members: impl Iterator<Item = GossipId>) {
        let alive = members.map(|who| Member::new(who, 0, State::Alive));
        self.foca.apply_many(alive, false, &mut self.runtime).unwrap();
    }

    /// Rejoins with an epoch above both `heard` and the current one.
    pub(crate) fn rejoin(&mut self, heard: u64) {
        if self.left {
            return;
        }
        let me = self.me();
        let next = GossipId { epoch: me.epoch.max(heard).saturating_add(1), ..me };
        let changed = self.foca.change_identity(next, &mut self.runtime);
        // An empty update makes foca probe again at once, if it has anyone to probe.
        let woken = self.foca.apply_many(std::iter::empty(), true, &mut self.runtime);
        self.refused += u64::from(changed.is_err()) + u64::from(woken.is_err());
    }

    /// Announces a shutdown, so that the others need not detect it.
    pub(crate) fn leave(&mut self) {
        if !self.left {
            self.left = true;
            let result = self.foca.leave_cluster(&mut self.runtime);
            self.refused += u64::from(result.is_err());
        }
    }

    /// All members but this node, in order of id.
    pub(crate) fn members(&self) -> Vec<Sighting> {
        let each = |member: &Member<GossipId>| Sighting {
            who: *member.id(),
            state: match member.state() {
                State::Alive => MemberState::Alive,
                State::Suspect => MemberState::Suspect,
                State::Down => MemberState::Down,
            },
            incarnation: member.incarnation(),
        };
        let me = self.me().id;
        let mut members: Vec<Sighting> = self.foca.iter_membership_state().map(each).collect();
        members.retain(|sighting| sighting.who.id != me);
        members.cold_sort_by_key(|sighting| sighting.who.id);
        members
    }

    /// All other nodes that gossip knows, alive or not, in no order.
    pub(crate) fn known(&self) -> impl Iterator<Item = GossipId> {
        let me = self.me().id;
        self.foca.iter_membership_state().map(|member| *member.id()).filter(move |who| who.id != me)
    }

    /// Fits suspicion and repetition to the number of members.
    pub(crate) fn tune(&mut self, members: u32) {
        if members != self.members_tuned_for && self.foca.set_config(tuning(members)).is_ok() {
            self.members_tuned_for = members;
        }
    }

    /// How long a suspect has to refute the suspicion.
    pub(crate) fn suspicion(&self) -> Duration {
        tuning(self.members_tuned_for).suspect_to_down_after
    }

    /// The number of updates that are still being retransmitted.
    pub(crate) fn backlog(&self) -> usize {
        self.foca.updates_backlog()
    }

    /// Takes foca's pending effects.
    pub(crate) fn wishes(&mut self) -> Vec<Wish> {
        let mut wishes = Vec::new();
        let told_dead_by = self.told_dead_by.take();
        while let Some((to, payload)) = self.runtime.to_send() {
            self.incarnation = header(&payload).map_or(self.incarnation, |it| it.src_incarnation);
            let is_echo = told_dead_by.is_some_and(|by| by.id == to.id);
            if !is_echo || told_dead(&payload).is_none() {
                wishes.push(Wish::Send(to, payload));
            }
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            wishes.push(Wish::Schedule(after, timer));
        }
        while let Some(notification) = self.runtime.to_notify() {
            wishes.push(match notification {
                OwnedNotification::MemberUp(_)
                | OwnedNotification::MemberDown(_)
                | OwnedNotification::Rename(..)
                | OwnedNotification::Active
                | OwnedNotification::Idle
                | OwnedNotification::Rejoin(_) => Wish::Changed,
                OwnedNotification::Defunct => Wish::Dead,
            });
        }
        wishes
    }
}

fn tuning(members: u32) -> Config {
    let mut config = Config::new_lan(NonZeroU32::new(members.max(1)).unwrap_or(NonZeroU32::MIN));
    let least = NonZeroU8::new(TRANSMISSIONS_MIN).unwrap_or(NonZeroU8::MIN);
    config.max_transmissions = config.max_transmissions.max(least);
    // Scale foca's default, which is 4 s for up to ten members and then grows logarithmically.
    config.suspect_to_down_after =
        config.suspect_to_down_after.mul_f64(SUSPICION.as_secs_f64() / 4.0);
    config.max_packet_size = NonZeroUsize::new(PAYLOAD_BYTES_MAX).unwrap_or(NonZeroUsize::MIN);
    config.notify_down_members = true;
    // A node that is down is remembered: it comes back with a higher epoch.
    config.remove_down_after = None;
    // Our own timer announces, to members that are down too, and never stops.
    config.periodic_announce = None;
    config.periodic_announce_to_down_members = None;
    let three = NonZeroUsize::new(3).unwrap_or(NonZeroUsize::MIN);
    config.periodic_gossip = Some(PeriodicParams { frequency: GOSSIP_PERIOD, num_members: three });
    config
}

/// What every datagram says of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatagramHeader {
    /// The hash of `cluster.name`.
    pub(crate) cluster_name: u64,
    /// 0 before the bootstrap.
    pub(crate) cluster: u128,
    pub(crate) from: NodeId,
    pub(crate) boot: Boot,
}

impl DatagramHeader {
    pub(crate) fn new(name: &str, cluster: Option<ClusterId>, from: NodeId, boot: Boot) -> Self {
        let cluster = cluster.map_or(0, |cluster| cluster.0);
        Self { cluster_name: xxh3_64(name.as_bytes()), cluster, from, boot }
    }

    pub(crate) fn wrap(&self, payload: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(HEADER_BYTES + payload.len());
        out.extend_from_slice(&MAGIC);
        out.push(FORMAT);
        out.extend_from_slice(&self.cluster_name.to_le_bytes());
        out.extend_from_slice(&self.cluster.to_le_bytes());
        out.extend_from_slice(&self.from.0.to_le_bytes());
        out.extend_from_slice(&self.boot.0.to_le_bytes());
        out.extend_from_slice(&xxh3_64(payload).to_le_bytes());
        out.extend_from_slice(payload);
        out.into()
    }

    /// Splits a datagram into its header and foca's payload, and verifies the checksum.
    pub(crate) fn unwrap(datagram: Bytes) -> Result<(Self, Bytes), DecodeError> {
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return Err(DecodeError::Malformed("datagram"));
        }
        let mut r = Reader::new(datagram);
        for byte in MAGIC {
            if r.u8()? != byte {
                return Err(DecodeError::Malformed("datagram"));
            }
        }
        match r.u8()? {
            FORMAT => {}
            other => return Err(DecodeError::Version(other)),
        }
        let cluster_name = r.u64()?;
        let cluster = r.u128()?;
        let from = NodeId(r.u128()?);
        let boot = Boot(r.u64()?);
        let checksum = r.u64()?;
        let payload = r.rest();
        if xxh3_64(&payload) != checksum {
            return Err(DecodeError::Checksum);
        }
        Ok((Self { cluster_name, cluster, from, boot }, payload))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn who(id: u128, epoch: u64) -> GossipId {
        let addr = SocketAddr::from(([127, 0, 0, 1], 7401));
        GossipId { id: NodeId(id), epoch, boot: Boot(1), addr }
    }

    #[test]
    fn a_node_comes_back_above_every_epoch_that_it_heard_of_for_itself() {
        let mut swim = Swim::new(who(1, 5), 1);
        swim.rejoin(900);
        assert_eq!(swim.me().epoch, 901);
        let mut other = Swim::new(who(2, 5), 2);
        other.tell(who(1, 900), 0, MemberState::Down);
        other.tell(who(1, 6), 0, MemberState::Alive);
        assert_eq!(other.members()[0].state, MemberState::Down, "an older epoch is no news");
        other.tell(swim.me(), 0, MemberState::Alive);
        assert_eq!(other.members()[0].state, MemberState::Alive);
    }

    #[test]
    fn nodes_that_hold_each_other_for_dead_do_not_tell_each_other_for_ever() {
        let mut nodes = [Swim::new(who(1, 5), 1), Swim::new(who(2, 5), 2)];
        nodes[0].tell(who(2, 5), 0, MemberState::Down);
        nodes[1].tell(who(1, 5), 0, MemberState::Down);
        nodes.iter_mut().for_each(|node| drop(node.wishes()));
        nodes[0].announce(who(2, 5));
        let (mut datagrams, mut told) = (0, 0);
        let mut quiet = false;
        while !quiet {
            quiet = true;
            for from in 0..2 {
                for wish in nodes[from].wishes() {
                    match wish {
                        Wish::Send(_, payload) => {
                            nodes[1 - from].datagram(&payload);
                            datagrams += 1;
                            quiet = false;
                        }
                        Wish::Dead => told += 1,
                        Wish::Schedule(..) | Wish::Changed => {}
                    }
                }
            }
            assert!(datagrams < 10, "they go on and on");
        }
        assert!(told > 0, "who announced itself is told that it is held for dead");
    }

    /// An identity with the longest encoding.
    fn longest(number: u128) -> GossipId {
        let addr = SocketAddr::from(([0xffff; 8], u16::MAX));
        GossipId { id: NodeId(u128::MAX - number), epoch: 1 << 63, boot: Boot(u64::MAX), addr }
    }

    fn sent(swim: &mut Swim) -> Vec<Bytes> {
        let payload = |wish| if let Wish::Send(_, payload) = wish { Some(payload) } else { None };
        swim.wishes().into_iter().filter_map(payload).collect()
    }

    #[test]
    fn news_of_a_thousand_members_spread_in_datagrams_that_fit_the_smallest_mtu() {
        let (mut teller, mut listener) = (Swim::new(longest(0), 1), Swim::new(longest(1), 2));
        (2..1000).for_each(|number| teller.tell(longest(number), u16::MAX, MemberState::Down));
        teller.tell(listener.me(), 0, MemberState::Alive);
        let header = DatagramHeader::new(&"n".repeat(1000), None, teller.me().id, Boot(1));
        let mut largest = 0;
        while teller.backlog() > 0 {
            teller.foca.gossip(&mut teller.runtime).unwrap();
            for payload in sent(&mut teller) {
                largest = largest.max(header.wrap(&payload).len());
                listener.datagram(&payload);
            }
        }
        assert!((1100..=1172).contains(&largest), "{largest}");
        assert_eq!((listener.members().len(), listener.refused), (999, 0));
    }

    #[test]
    fn gossip_of_ever_more_ids_is_bounded() {
        let mut codec = BoundedCodec { ids: BTreeSet::new() };
        let admitted = (0..10_000).filter(|&id| codec.admit(NodeId(id)).is_ok()).count();
        assert_eq!(admitted, IDS_MAX);
        assert!(codec.admit(NodeId(0)).is_ok(), "those that are known go on");
    }
}
