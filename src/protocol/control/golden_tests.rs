//! Golden bytes of hellos, control messages and gossip datagrams. Each file is named for the release
//! whose encoding it holds. If a test here fails, fix the encoding and leave the file alone.

use bytes::Bytes;
use coterie_base::{Boot, ClusterId, CommitNumber, Generation, NodeId, NodeName, Wall};
use foca::{Codec as _, PostcardCodec};

use super::failure_detection::swim::DatagramHeader;
use super::wire::admission::{Admission, Ballot, Claim, ClaimVerdict, Ruling};
use super::wire::features::{Announcement, Requirement, Steps};
use super::wire::gossip_id::GossipId;
use super::wire::messages::{
    Bootstrapped, CommitMark, ControlMessage, Descriptor, Digests, Hello, MemberState, NodeView,
    PeerRecord, Promise, Push, Said, Sight, Trackers, ViewVersion,
};
use super::wire::note::{Note, Policy, Seat};
use crate::wire::{FeatureLevel, PlacementTag, assert_same_bytes};

const CLUSTER: ClusterId = ClusterId(0x0c0d_0e0f);
const WALL: Wall = Wall(1_790_000_000_000);
const BALLOT: Ballot = Ballot { round: 51, boot: 52 };
const DIGESTS: Digests =
    Digests { records: 1, bootstrapped: 2, promises: 3, trackers: 4, views: 5, placements: 6 };

fn name() -> NodeName {
    NodeName::new("node-1").unwrap()
}

fn tag(number: u32) -> PlacementTag {
    PlacementTag { number, hash: 1000 + u64::from(number) }
}

fn descriptor() -> Descriptor {
    Descriptor { name: name(), id: NodeId(11), zone: "east".into(), weight: 100 }
}

fn peer(internal: &str) -> PeerRecord {
    PeerRecord {
        descriptor: descriptor(),
        generation: Generation(12),
        boot: Boot(13),
        internal: internal.parse().unwrap(),
        client: "node-1.example:7400".into(),
        admin: "node-1.example:7402".into(),
    }
}

fn admission() -> Admission {
    Admission { number: 21, name: name(), id: NodeId(22), predecessor: NodeId(23), note: None }
}

/// A push with every section.
fn full_push() -> Push {
    let version = ViewVersion { observer: NodeId(31), generation: Generation(32), count: 333 };
    let sight = |(id, state)| {
        let (id, reachable) = (NodeId(id), state == MemberState::Alive);
        Sight { id, state, incarnation: 34, epoch: 35 << 16, reachable }
    };
    let states =
        [MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Unknown];
    let (id, founders) = (NodeId(41), vec![descriptor()]);
    let (ack, sync, sync_ack) = (tag(3), tag(2), tag(1));
    Push {
        digests: Some(DIGESTS),
        records: Some(vec![peer("192.0.2.1:7401")]),
        bootstrapped: Some(Bootstrapped { placement: "first".into(), ids: vec![(name(), id)] }),
        admissions: Some(vec![admission()]),
        promises: Some(vec![Promise {
            name: name(),
            id,
            round: 42,
            hash: 43,
            founders: founders.into(),
        }]),
        trackers: Some(vec![Trackers {
            name: name(),
            id,
            count: 44,
            ack,
            sync,
            sync_ack,
            left: true,
        }]),
        views: vec![NodeView { version, entries: (1..).zip(states).map(sight).collect() }],
        versions: Some(vec![version]),
        placements: vec![tag(2), tag(3)],
        wanted: vec![tag(4)],
        tables: vec!["second".into()],
    }
}

#[test]
fn hellos_are_encoded_as_in_22ef933() {
    let hello = |cluster, internal| {
        let record = peer(internal);
        Hello {
            cluster_name: "coterie".into(),
            cluster,
            record,
            epoch: 12 << 16,
            wall: WALL,
            requirement: None,
        }
    };
    assert_same_bytes(
        include_str!("../../../tests/fixtures/22ef933/wire/hellos.hex"),
        &[hello(None, "192.0.2.1:7401"), hello(Some(CLUSTER), "[2001:db8::1]:7401")],
        Hello::encode,
        |bytes| Hello::decode(bytes).unwrap(),
    );
}

#[test]
fn control_messages_are_encoded_as_in_22ef933() {
    let claim = |accept, commanded| {
        let claim =
            Claim { ballot: BALLOT, admission: admission(), accept, newest: tag(3), commanded };
        ControlMessage::Claim(Box::new(claim))
    };
    let mark = CommitMark { generation: Generation(61), boot: 62, number: CommitNumber(63) };
    let mut messages = vec![
        ControlMessage::Remember(mark),
        ControlMessage::Recalled,
        ControlMessage::Challenge(Boot(64)),
        ControlMessage::Alive(Boot(65)),
        ControlMessage::Digest(DIGESTS),
        ControlMessage::Push(Box::default()),
        ControlMessage::Push(Box::new(full_push())),
        claim(true, false),
        claim(false, true),
    ];
    let other = Ballot { round: 53, boot: 54 };
    let rulings = [
        Ruling::Promised(None),
        Ruling::Promised(Some((other, admission()))),
        Ruling::Accepted,
        Ruling::Outbid(other),
        Ruling::Lives(NodeId(55)),
        Ruling::IsMember,
        Ruling::NotYet,
    ];
    let verdict = |ruling| Box::new(ClaimVerdict { number: 21, ballot: BALLOT, ruling });
    messages.extend(rulings.map(verdict).map(ControlMessage::Verdict));
    let said = |message| Said { boot: Boot(13), cluster: Some(CLUSTER), wall: WALL, message };
    let samples: Vec<Said> = messages.into_iter().map(said).collect();
    assert_same_bytes(
        include_str!("../../../tests/fixtures/22ef933/wire/control.hex"),
        &samples,
        Said::encode,
        |bytes| Said::decode(bytes).unwrap(),
    );
}

#[test]
fn a_hello_with_a_requirement_is_encoded_as_in_bd75b339() {
    let hello = Hello {
        cluster_name: "coterie".into(),
        cluster: Some(CLUSTER),
        record: peer("[2001:db8::1]:7401"),
        epoch: 12 << 16,
        wall: WALL,
        requirement: Some(Requirement { level: FeatureLevel(7), envelope: 8 }),
    };
    assert_same_bytes(
        include_str!("../../../tests/fixtures/bd75b339/wire/hellos.hex"),
        &[hello],
        Hello::encode,
        |bytes| Hello::decode(bytes).unwrap(),
    );
}

/// The messages and the notes of log entries that came after 22ef933.
#[test]
fn later_control_messages_are_encoded_as_in_bd75b339() {
    let [supported, offered, prepared, committed, active] = [11, 10, 9, 8, 7].map(FeatureLevel);
    let steps = Steps { prepared, committed, active };
    let member = descriptor().to_member();
    let notes = [
        Note::Policy(Policy { after_ms: 71, hold_until: Wall(72) }),
        Note::Out(None),
        Note::Out(Some(Seat::new(&member, None))),
        Note::Forced(Seat::new(&member, Some(&member))),
        Note::Healed { at: Wall(73), last_contact: Wall(74) },
        Note::HandedOff,
    ];
    let entries = notes.map(|note| Admission { note: Some(note), ..admission() }).to_vec();
    let messages = [
        ControlMessage::Features(Announcement { supported, offered, steps }),
        ControlMessage::Alive(super::upgrade::PROBE),
        ControlMessage::ClusterTime(Boot(66), Wall(67)),
        ControlMessage::WantLog(68),
        ControlMessage::LogPage { entries, length: 69 },
    ];
    let said = |message| Said { boot: Boot(13), cluster: Some(CLUSTER), wall: WALL, message };
    assert_same_bytes(
        include_str!("../../../tests/fixtures/bd75b339/wire/control.hex"),
        &messages.map(said),
        Said::encode,
        |bytes| Said::decode(bytes).unwrap(),
    );
}

/// foca defines most of these bytes, so this test also guards upgrades of that crate.
#[test]
fn gossip_datagrams_are_encoded_as_in_22ef933() {
    let addr = "192.0.2.1:7401".parse().unwrap();
    let who = |id| GossipId { id: NodeId(id), epoch: 12 << 16, boot: Boot(13), addr };
    let messages = [
        foca::Message::Ping(1),
        foca::Message::Ack(2),
        foca::Message::PingReq { target: who(3), probe_number: 4 },
        foca::Message::IndirectPing { origin: who(3), probe_number: 4 },
        foca::Message::IndirectAck { target: who(3), probe_number: 4 },
        foca::Message::ForwardedAck { origin: who(3), probe_number: 4 },
        foca::Message::Announce,
        foca::Message::Feed,
        foca::Message::Gossip,
        foca::Message::TurnUndead,
    ];
    let states = [foca::State::Alive, foca::State::Suspect, foca::State::Down];
    let sample = |(message, state)| {
        let ours = DatagramHeader::new("coterie", Some(CLUSTER), NodeId(1), Boot(13));
        let header = foca::Header { src: who(1), src_incarnation: 5, dst: who(2), message };
        (ours, header, foca::Member::new(who(6), 7, state))
    };
    let samples: Vec<_> =
        messages.into_iter().zip(states.into_iter().cycle()).map(sample).collect();
    assert_same_bytes(
        include_str!("../../../tests/fixtures/22ef933/wire/datagrams.hex"),
        &samples,
        |(ours, header, member)| {
            let mut payload = Vec::new();
            PostcardCodec.encode_header(header, &mut payload).unwrap();
            PostcardCodec.encode_member(member, &mut payload).unwrap();
            ours.wrap(&payload)
        },
        |bytes: Bytes| {
            let (ours, mut payload) = DatagramHeader::unwrap(bytes).unwrap();
            let header = PostcardCodec.decode_header(&mut payload).unwrap();
            (ours, header, PostcardCodec.decode_member(&mut payload).unwrap())
        },
    );
}
