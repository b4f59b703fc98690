//! Answers the queries of Redis Sentinel, so that its clients move to another node when theirs fails.
//!
//! Every node names itself as the master, and the other nodes as sentinels. A node that is cut off names
//! no master, so the client asks the next one. Nothing is ever published on Sentinel's channels.

use bytes::Bytes;

use super::node::Node;
use crate::api::node::NodeApi;
use crate::redis::reply::{Error, Outcome, Reply, is};

/// SENTINEL.
pub(super) fn query<B: NodeApi>(node: &Node<B>, args: &[Bytes]) -> Outcome {
    let is_any = |word: &Bytes, names: &[&str]| names.iter().any(|name| is(word, name));
    let (host, port) = &node.address;
    match &args[1..] {
        [query, _] if is_any(query, &["get-master-addr-by-name", "get-primary-addr-by-name"]) => {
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

pub(super) fn role() -> Reply {
    Reply::Array(vec![Reply::text("master"), Reply::Integer(0), Reply::Array(Vec::new())])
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

/// The other nodes that have reported an open Redis port.
fn sentinels<B: NodeApi>(node: &Node<B>) -> Vec<Reply> {
    let (status, mut vitals) = (node.backend.status(), node.backend.vitals());
    let others = status.members.into_iter().filter(|member| member.node_id != status.node_id);
    let described = others.filter_map(|member| {
        let reported = vitals.remove(&member.node_id)?;
        let ((host, port), is_up) =
            (reported.redis?, member.reachable && !reported.is_redis_closed);
        Some(Reply::map([
            ("name", Reply::text(member.name)),
            ("ip", Reply::text(host)),
            ("port", Reply::text(port.to_string())),
            ("runid", Reply::text(member.node_id)),
            ("flags", Reply::text(if is_up { "sentinel" } else { "sentinel,s_down" })),
        ]))
    });
    described.collect()
}
