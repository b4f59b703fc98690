//! CLUSTER. Any node serves any key, so none answers MOVED.
//!
//! SCAN, KEYS and DBSIZE cover the whole cluster on every node, because a cluster client's connection
//! looks like any other. The map is shaped so that libraries send them to only one node.

use std::fmt::Write as _;

use bytes::Bytes;

use super::hello::Client;
use super::node::Node;
use super::slot_map::{Server, SlotMap, Slots, padded};
use crate::api::node::NodeApi;
use crate::protocol::register::RegisterKey;
use crate::redis::reply::{Error, ErrorKind, Outcome, Reply, is};

const DOWN: Error =
    Error::of(ErrorKind::ClusterDown, "this node is not serving, or reaches no majority");

pub(super) fn command<B: NodeApi>(node: &Node<B>, client: &Client, args: &[Bytes]) -> Outcome {
    if client.detects_cluster_mode() {
        return Err(Error::fixed("This instance has cluster support disabled"));
    }
    let has_one_master =
        node.settings.single_master_clients.iter().any(|it| it == "*" || client.uses(it));
    let map = || SlotMap::of(node, has_one_master).ok_or(DOWN);
    Ok(match &args[1..] {
        [query, key] if is(query, "keyslot") => Reply::count(RegisterKey::slot(key)),
        [query] if is(query, "myid") => Reply::text(padded(&node.backend.status().node_id)),
        [query] if is(query, "info") => info(map().ok()),
        [query] if is(query, "nodes") => nodes(&map()?),
        [query] if is(query, "shards") => shards(&map()?),
        [query] if is(query, "slots") => slots(&map()?),
        _ => return Err(Error::subcommand(args)),
    })
}

fn info(map: Option<SlotMap>) -> Reply {
    let Some(map) = map else { return Reply::Text("cluster_state:fail\r\n".into()) };
    let (slots, epoch) = (RegisterKey::SLOTS, map.epoch);
    let text = format!(
        "cluster_state:ok cluster_slots_assigned:{slots} cluster_slots_ok:{slots} \
         cluster_slots_pfail:0 cluster_slots_fail:0 cluster_known_nodes:{} cluster_size:{} \
         cluster_current_epoch:{epoch} cluster_my_epoch:{epoch} ",
        map.servers.len(),
        map.masters().count()
    );
    Reply::Text(text.replace(' ', "\r\n").into())
}

fn nodes(map: &SlotMap) -> Reply {
    let (mut text, epoch) = (String::new(), map.epoch);
    for (at, Server { id, host, port }) in map.servers.iter().enumerate() {
        let (myself, master) = (if at == 0 { "myself," } else { "" }, map.master_of(at));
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

/// All other nodes are listed as replicas of slot 0's master. redis-py takes a node's role from its
/// first mention, so it scans only that master, but still routes by each range's first node.
fn slots(map: &SlotMap) -> Reply {
    let describe = |at: usize| {
        let Server { id, host, port } = &map.servers[at];
        Reply::Array(vec![Reply::text(host), Reply::count(*port), Reply::text(id)])
    };
    let range = |&Slots { first, last, master }: &Slots| {
        let mut fields = vec![Reply::count(first), Reply::count(last), describe(master)];
        if master == map.ranges[0].master {
            fields.extend((0..map.servers.len()).filter(|it| *it != master).map(describe));
        }
        Reply::Array(fields)
    };
    Reply::Array(map.ranges.iter().map(range).collect())
}
