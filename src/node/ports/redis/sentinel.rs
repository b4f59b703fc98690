//! Answers the queries of Redis Sentinel, so that its clients move to another node when theirs fails.
//!
//! Every node names itself as the master, and the other nodes as sentinels. A node that is cut off names
//! no master, so the client asks the next one. Nothing is ever published on Sentinel's channels.
//!
//! A client that polls all sentinels needs one answer from them, and gets the first ready node by name.
//! Other clients do not, because a node that has just answered is one that they can reach.

use bytes::Bytes;
use coterie_redis::{Error, Outcome, Reply, is};

use super::hello::Client;
use super::node::Node;
use crate::ports::node::NodeApi;

/// A node that has reported an open Redis port.
struct Sentinel {
    name: String,
    id: String,
    address: (String, u16),
    is_own: bool,
    is_up: bool,
    /// It is also true with a full disk, because such a node still forwards every command.
    is_ready: bool,
}

/// SENTINEL.
pub(super) fn query<B: NodeApi>(node: &Node<B>, client: &Client, args: &[Bytes]) -> Outcome {
    let is_any = |word: &Bytes, names: &[&str]| names.iter().any(|name| is(word, name));
    match &args[1..] {
        [query, _] if is_any(query, &["get-master-addr-by-name", "get-primary-addr-by-name"]) => {
            let shared = client.polls_sentinels(query).then(|| shared_master(node)).flatten();
            let (host, port) = shared.as_ref().unwrap_or(&node.address);
            let address = Reply::Array(vec![Reply::text(host), Reply::text(port.to_string())]);
            Ok(if node.is_cut_off() { Reply::NullArray } else { address })
        }
        [query, name] if is_any(query, &["master", "primary"]) => Ok(master(node)(name.clone())),
        [query] if is_any(query, &["masters", "primaries"]) => {
            let names = node.settings.sentinel_names.iter().cloned();
            Ok(Reply::Array(names.map(Bytes::from).map(master(node)).collect()))
        }
        [query, _] if is(query, "sentinels") => Ok(Reply::Array(sentinels(node))),
        [query, _] if is_any(query, &["replicas", "slaves"]) => Ok(Reply::Array(Vec::new())),
        _ => Err(Error::subcommand(args)),
    }
}

pub(super) fn role<B: NodeApi>(node: &Node<B>) -> Reply {
    Reply::Array(if node.is_master() {
        vec![Reply::text("master"), Reply::Integer(0), Reply::Array(Vec::new())]
    } else {
        let (host, port, offset) = (Reply::text("?"), Reply::Integer(0), Reply::Integer(-1));
        vec![Reply::text("slave"), host, port, Reply::text("connect"), offset]
    })
}

/// The reply to PING while a RESP2 connection is subscribed.
pub(super) fn pong(args: &[Bytes]) -> Reply {
    Reply::Array(vec![Reply::text("pong"), Reply::Bulk(args.get(1).cloned().unwrap_or_default())])
}

/// Describes this node as the master of any name.
fn master<B: NodeApi>(node: &Node<B>) -> impl Fn(Bytes) -> Reply {
    let ((host, port), others) = (node.address.clone(), sentinels(node).len());
    let flags = if node.is_cut_off() { "master,s_down,o_down" } else { "master" };
    move |name| {
        Reply::map([
            ("name", Reply::Bulk(name)),
            ("ip", Reply::text(&host)),
            ("port", Reply::text(port.to_string())),
            ("flags", Reply::text(flags)),
            ("role-reported", Reply::text("master")),
            ("num-slaves", Reply::text("0")),
            ("num-other-sentinels", Reply::text(others.to_string())),
            ("quorum", Reply::text("1")),
        ])
    }
}

/// The address that all nodes of a healthy cluster name.
fn shared_master<B: NodeApi>(node: &Node<B>) -> Option<(String, u16)> {
    let candidates = all_sentinels(node).into_iter().filter(|it| it.is_up && it.is_ready);
    candidates.min_by(|a, b| a.name.cmp(&b.name)).map(|it| it.address)
}

/// Describes the other sentinels.
fn sentinels<B: NodeApi>(node: &Node<B>) -> Vec<Reply> {
    let describe = |Sentinel { name, id, address: (host, port), is_up, .. }| {
        Reply::map([
            ("name", Reply::text(name)),
            ("ip", Reply::text(host)),
            ("port", Reply::text(port.to_string())),
            ("runid", Reply::text(id)),
            ("flags", Reply::text(if is_up { "sentinel" } else { "sentinel,s_down" })),
        ])
    };
    all_sentinels(node).into_iter().filter(|it| !it.is_own).map(describe).collect()
}

fn all_sentinels<B: NodeApi>(node: &Node<B>) -> Vec<Sentinel> {
    let (status, mut reports) = (node.backend.status(), node.backend.last_reports());
    let all = status.members.into_iter().filter_map(|member| {
        let (reported, is_own) =
            (reports.remove(&member.node_id)?, member.node_id == status.node_id);
        Some(Sentinel {
            name: member.name,
            id: member.node_id,
            address: reported.redis_address()?,
            is_own,
            is_up: (is_own || member.reachable) && !reported.is_redis_closed(),
            is_ready: reported.is_up(),
        })
    });
    all.collect()
}
