//! Prefers the nodes in the client's zone.
//!
//! A node that is cut off from the other zones still answers, with refusals or unchecked writes. Either
//! demotes it. Only the background refresh restores it, so no call is spent on a probe.
//!
//! A node is *local* if it is in the client's zone, and *suspect* after such a sign or a failure. A node that is both
//! is *demoted*. An *alias* is a second address of a node, which may be a load balancer.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use coterie_proto::StatusResponse;
use futures_util::FutureExt as _;

use super::identity::Report;
use super::nodes::{Node, Nodes};
use super::options::Options;
use super::ring::fetch_ring;

/// Calls that fail within this time share one new connection to a load balancer.
const RECONNECT_MS: u64 = 200;
/// How many connections a refresh opens to a load balancer to find a node in the zone.
const DIALS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Zone {
    name: String,
    /// The hash of a ring, and its members in this zone. A status has only the configured zones,
    /// which `coterie apply` can override.
    members: Mutex<(String, Vec<String>)>,
    reconnected: AtomicU64,
}

impl Zone {
    pub(super) fn new(name: String) -> Self {
        Self { name, members: Mutex::default(), reconnected: AtomicU64::new(0) }
    }

    /// The best working node that a call has not `tried`. Retries alternate between this zone and the
    /// others, because the client cannot tell on which side of a cut it is.
    pub(super) fn pick(all: &[Arc<Node>], tried: &[usize]) -> Option<usize> {
        let was_local = tried.last().map(|&at| all[at].is_local());
        let is_usable =
            |node: &Node| !(node.broke() || node.is_reserve() || node.alias.load(Relaxed));
        // In the sort key, `false` comes first. A retry changes sides, then avoids demoted nodes, and only then prefers
        // local ones.
        (0..all.len()).filter(|&at| !tried.contains(&at) && is_usable(&all[at])).min_by_key(|&at| {
            let is_local = all[at].is_local();
            (Some(is_local) == was_local, all[at].is_demoted(), !is_local, rand::random::<u16>())
        })
    }

    /// Lets a load balancer replace a suspect node.
    pub(super) fn fail_over(&self, only: &Node, nodes: &Nodes, options: &Options) {
        // Periods count from 1, because `reconnected` starts at 0. Only the first caller of a period raises it.
        let period = nodes.now() / RECONNECT_MS + 1;
        if only.is_suspect()
            && self.reconnected.fetch_max(period, Relaxed) < period
            && let Some(new) = redial(only, nodes, options)
        {
            only.adopt(new);
        }
    }

    /// Marks the nodes in this zone, given the status that `source` has reported, and checks them.
    pub(super) async fn update(
        &self,
        source: &Node,
        seen: &StatusResponse,
        nodes: &Nodes,
        options: &Options,
    ) {
        let is_outdated = lock(&self.members).0 != seen.placement_hash;
        let ring = if is_outdated { fetch_ring(source).await } else { None };
        if let Some(ring) = ring {
            let local = ring.members.into_iter().filter(|member| member.zone == self.name);
            *lock(&self.members) = (ring.hash, local.map(|member| member.name).collect());
        }
        let names = lock(&self.members).1.clone();
        let all = nodes.all();
        // A single address that is not the node's own may be a load balancer. The only way to reach the zone through it
        // is to reconnect.
        if let [only] = &*all {
            let is_direct = seen
                .members
                .iter()
                .any(|it| it.name == seen.name && it.client_address == only.address);
            if !is_direct && !names.is_empty() && !is_preferred(seen, &names) {
                search(only, &names, nodes, options).await;
            }
            return;
        }
        let mut checks = tokio::task::JoinSet::new();
        for node in &*all {
            let member = seen.members.iter().find(|it| node.has_id(&it.node_id));
            let direct =
                member.and_then(|it| all.iter().find(|other| other.address == it.client_address));
            let is_alias = direct.is_some_and(|direct| !Arc::ptr_eq(direct, node));
            node.alias.store(is_alias, Relaxed);
            node.set_local(!is_alias && member.is_some_and(|it| names.contains(&it.name)));
            if node.is_local() {
                let (node, names) = (node.clone(), names.clone());
                checks.spawn(async move { node.set_suspect(!check(&node, &names).await) }.boxed());
            }
        }
        while checks.join_next().await.is_some() {}
    }
}

/// Reconnects to a load balancer until it gives a preferred node.
async fn search(only: &Node, local: &[String], nodes: &Nodes, options: &Options) {
    for _ in 0..DIALS_MAX {
        let Some(new) = redial(only, nodes, options) else { return };
        if check(&new, local).await {
            return only.adopt(new);
        }
    }
}

fn redial(node: &Node, nodes: &Nodes, options: &Options) -> Option<Node> {
    Node::new(node.address.clone(), true, &nodes.cluster, &nodes.dialer, options).ok()
}

async fn check(node: &Node, local: &[String]) -> bool {
    let report = Report::ask(node.channel(), &node.address).await;
    report.is_some_and(|report| is_preferred(&report.status, local))
}

/// Whether a node is one of the `local` members, and reaches another zone if there is one.
fn is_preferred(status: &StatusResponse, local: &[String]) -> bool {
    let distant = status.members.iter().filter(|it| it.home && !local.contains(&it.name));
    // The maximum is `Some(false)` only if there are distant ring members, and it reaches none of them.
    let is_cut_off = distant.map(|it| it.reachable).max() == Some(false);
    local.contains(&status.name) && !is_cut_off
}
