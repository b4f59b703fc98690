//! A [`Context`] for the unit tests of components.

use std::sync::Arc;

use coterie_base::{Boot, ClusterId, Mono, NodeId, NodeName, Now, Stamp, Wall};

use super::context::Context;
use super::env::WorkerOptions;
use crate::ring::{Member, Placement, View};
use crate::step::{Reach, Tuning};

pub fn node_id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

pub fn node_name(node: usize) -> NodeName {
    NodeName::new(&format!("node-{node}")).unwrap()
}

impl Context {
    /// Node 0 of a cluster with 64 partitions, up to three replicas, and all peers reachable.
    pub fn for_test(nodes: usize) -> Self {
        let (tuning, boot, clock) = (Tuning::default(), Boot(1), Stamp::default());
        let config = WorkerOptions {
            index: 0,
            workers: 1,
            tuning,
            recent_keys_bytes_max: 1 << 20,
            boot,
            clock,
            is_restart: false,
            seed: 1,
            defects: None.into(),
        };
        let mut cx = Self::new(config);
        let member = |node| Member { name: node_name(node), zone: String::new(), weight: 1 };
        let replicas = u8::try_from(nodes.min(3)).unwrap();
        let placement =
            Arc::new(Placement::bootstrap((0..nodes).map(member).collect(), replicas, 64));
        let ids = (0..nodes).map(|node| (node_name(node), node_id(node))).collect();
        let view = View::new(node_id(0), node_name(0), boot, ClusterId(1), placement, ids);
        cx.rpc.peers.start_serving(view.me, Mono(0));
        cx.env.set_view(Arc::new(view));
        cx.env.now = Now { mono: Mono(1_000_000), wall: Wall(1_000_000) };
        cx.env.conditions.confirmed = true;
        for node in 1..nodes {
            cx.rpc.peers.set_reach(node_id(node), Reach::Answers, cx.env.now.mono);
        }
        cx
    }
}
