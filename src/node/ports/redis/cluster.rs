//! CLUSTER. The cluster-mode listener gives the map on which all nodes agree.
//!
//! The standalone listener never answers MOVED, and its SCAN, KEYS and DBSIZE cover the whole cluster.
//! Its map is shaped so that most libraries send them to only one node.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::metrics::quiet::Quiet;
use coterie_protocol::model::register::RegisterKey;
use coterie_redis::{Error, Outcome, Protocol, Reply, is};

use super::hello::Client;
use super::node::Node;
use super::routing::DOWN;
use super::slot_map::{Server, SlotMap, Slots, padded};
use crate::ports::node::NodeApi;

static POINTER: Quiet = Quiet::new();

pub(super) fn command<B: NodeApi>(
    node: &Node<B>,
    client: &Client,
    from: SocketAddr,
    args: &[Bytes],
) -> Outcome {
    node.check_ready().map_err(|failure| failure.error)?;
    let is_standalone = node.routes.is_none();
    if is_standalone && client.detects_cluster_mode() {
        return Err(Error::fixed("This instance has cluster support disabled"));
    } else if is_standalone
        && asks_for_map(args)
        && let Some(suppressed) = POINTER.allow()
    {
        tracing::info!(
            client = %from, suppressed,
            "a client asked listen.redis for the slot map; use listen.redis_cluster for clients in \
             cluster mode, or they may repeat keys and miss ring changes"
        );
    }
    let map = || slot_map(node, client).ok_or(DOWN);
    Ok(match &args[1..] {
        [query, key] if is(query, "keyslot") => Reply::count(RegisterKey::slot(key)),
        [query] if is(query, "myid") => Reply::text(padded(&node.backend.status().node_id)),
        [query] if is(query, "info") => info(map().ok().as_deref()),
        [query] if is(query, "nodes") => nodes(&*map()?),
        [query] if is(query, "shards") => shards(&*map()?),
        [query] if is(query, "slots") => {
            let may_be_phpredis = client.protocol == Protocol::Resp2
                && !client.has_library()
                && args == ["CLUSTER", "SLOTS"];
            slots(&*map()?, may_be_phpredis)
        }
        _ => return Err(Error::subcommand(args)),
    })
}

pub(super) fn asks_for_map(args: &[Bytes]) -> bool {
    ["slots", "shards", "nodes"].iter().any(|it| is(&args[1], it))
}

/// `None` if this node is cut off, so that the client asks another. A node that has left still
/// answers, because some libraries ask the node that has redirected them.
fn slot_map<B: NodeApi>(node: &Node<B>, client: &Client) -> Option<Arc<SlotMap>> {
    if let Some(routes) = &node.routes {
        let routing = routes.current().filter(|it| it.is_leaving || !node.is_cut_off())?;
        return Some(routing.map.clone());
    }
    let has_one_master =
        node.settings.single_master_clients.iter().any(|it| it == "*" || client.uses(it));
    let address = (!node.is_cut_off()).then(|| node.address.clone())?;
    SlotMap::local(&node.backend, address, has_one_master).map(Arc::new)
}

fn info(map: Option<&SlotMap>) -> Reply {
    let Some(map) = map else { return Reply::Text("cluster_state:fail\r\n".into()) };
    let (slots, epoch) = (RegisterKey::SLOTS, map.epoch);
    let text = format!(
        "cluster_state:ok cluster_slots_assigned:{slots} cluster_slots_ok:{slots} \
         cluster_slots_pfail:0 cluster_slots_fail:0 cluster_known_nodes:{} cluster_size:{} \
         cluster_current_epoch:{epoch} cluster_my_epoch:{epoch} ",
        map.servers.len(),
        map.masters().filter(|it| map.ranges_of(*it).next().is_some()).count()
    );
    Reply::Text(text.replace(' ', "\r\n").into())
}

fn nodes(map: &SlotMap) -> Reply {
    let (mut text, epoch) = (String::new(), map.epoch);
    for (at, Server { id, host, port }) in map.servers.iter().enumerate() {
        let (myself, master) =
            (if map.own == Some(at) { "myself," } else { "" }, map.master_of(at));
        let (role, of) =
            if master == at { ("master", "-") } else { ("slave", map.servers[master].id.as_str()) };
        let _ = write!(text, "{id} {host}:{port}@0 {myself}{role} {of} 0 0 {epoch} connected");
        for Slots { first, last, .. } in map.ranges_of(at) {
            let _ = write!(text, " {first}-{last}");
        }
        text.push('\n');
    }
    Reply::Text(text.into())
}

fn shards(map: &SlotMap) -> Reply {
    let describe = |at: usize, role: &str| {
        let Server { id, host, port } = &map.servers[at];
        Reply::map([
            ("id", Reply::text(id)),
            ("port", Reply::count(*port)),
            ("ip", Reply::text(host)),
            ("endpoint", Reply::text(host)),
            ("role", Reply::text(role)),
            ("replication-offset", Reply::Integer(0)),
            ("health", Reply::text("online")),
        ])
    };
    let shard = |master: usize| {
        let bounds = map.ranges_of(master).flat_map(|it| [it.first, it.last]).map(Reply::count);
        let replicas =
            (0..map.servers.len()).filter(|it| *it != master && map.master_of(*it) == master);
        let mut nodes = vec![describe(master, "master")];
        nodes.extend(replicas.map(|it| describe(it, "replica")));
        Reply::map([("slots", Reply::Array(bounds.collect())), ("nodes", Reply::Array(nodes))])
    };
    Reply::Array(map.masters().map(shard).collect())
}

/// A local map lists all other nodes as replicas of slot 0's master. redis-py takes a node's role from
/// its first mention, so it scans only that master, but still routes by each range's first node.
///
/// phpredis crashes on MOVED towards a new node if the old master has no replica. For a client that
/// `needs_replica`, a shared map lists each master as its own replica in its first range.
fn slots(map: &SlotMap, needs_replica: bool) -> Reply {
    let mut lacks_replica = vec![needs_replica && map.is_shared; map.servers.len()];
    let describe = |at: usize| {
        let Server { id, host, port } = &map.servers[at];
        Reply::Array(vec![Reply::text(host), Reply::count(*port), Reply::text(id)])
    };
    let range = |&Slots { first, last, master }: &Slots| {
        let mut fields = vec![Reply::count(first), Reply::count(last), describe(master)];
        if !map.is_shared && master == map.ranges[0].master {
            fields.extend((0..map.servers.len()).filter(|it| *it != master).map(describe));
        }
        fields.extend(std::mem::take(&mut lacks_replica[master]).then(|| describe(master)));
        Reply::Array(fields)
    };
    Reply::Array(map.ranges.iter().map(range).collect())
}
