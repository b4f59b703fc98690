//! Node 1 of a cluster of three, for the components' unit tests.

use coterie_base::{Boot, CommitNumber, Generation, Mono, NodeId, NodeName, Now, Wall};

use crate::control::cluster::Cluster;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::{ConnId, ControlConfig, Identity};
use crate::control::topology::state::{StoredRing, Topology};
use crate::control::wire::admission::{Admission, NOBODY};
use crate::control::wire::messages::{Bootstrapped, Descriptor, Hello, PeerRecord};
use crate::ring::Placement;
use crate::step::Conditions;
use crate::wire::FeatureLevel;

pub fn name(node: u128) -> NodeName {
    NodeName::new(&format!("n{node}")).unwrap()
}

pub fn record(node: u128) -> PeerRecord {
    let descriptor =
        Descriptor { name: name(node), id: NodeId(node), zone: String::new(), weight: 1 };
    let internal = format!("127.0.0.{node}:1").parse().unwrap();
    let (client, admin) = Default::default();
    PeerRecord { descriptor, generation: Generation(1), boot: Boot(1), internal, client, admin }
}

/// The first admission of the cluster, which removes a node.
pub fn removal(node: u128) -> Admission {
    Admission { number: 1, name: name(node), id: NOBODY, predecessor: NodeId(node), note: None }
}

pub fn env() -> Env {
    let PeerRecord {
        descriptor: Descriptor { name: me, id, zone, weight },
        generation,
        boot,
        internal,
        client,
        admin,
    } = record(1);
    let config = ControlConfig {
        cluster_name: "test".into(),
        zone,
        weight,
        internal,
        client,
        admin,
        founders: (1..=3).map(name).collect(),
        automatic_bootstrap: false,
        replicas: 2,
        partitions: 16,
        skew_ms_max: 60_000,
        auto_join: true,
        settle_ms: 1_000,
        supported_level: FeatureLevel::NEWEST,
    };
    let identity = Identity { id, name: me, generation, boot, recovered: CommitNumber(0) };
    let mut env = Env::new(config, identity, 0, Now { mono: Mono(0), wall: Wall(0) });
    env.publish_conditions(Conditions { confirmed: true, ..Conditions::default() });
    env
}

/// Nodes 2 and 3, connected over streams 2 and 3.
pub fn peers() -> Peers {
    let mut peers = Peers::default();
    for node in [2, 3] {
        let (cluster_name, record) = ("test".into(), record(node.into()));
        let hello = Hello {
            cluster_name,
            cluster: None,
            record,
            epoch: 0,
            wall: Wall(0),
            requirement: None,
        };
        peers.accept(ConnId(node), &hello, Mono(0)).unwrap();
    }
    peers
}

pub fn cluster() -> Cluster {
    let members = (1..=3).map(|node| record(node).descriptor.to_member()).collect();
    let placement = Placement::bootstrap(members, 2, 16).encode().into();
    let ids = (1..=3).map(|node| (name(node), NodeId(node))).collect();
    Cluster::read(Bootstrapped { placement, ids }, "test").unwrap()
}

pub fn topology() -> Topology {
    let mut topology = Topology::default();
    topology.install(&mut env(), cluster(), StoredRing::default()).unwrap();
    topology
}
