//! INFO. Key counts cover the cluster or the master's slots, and all other fields this node.
//! What is not measured is left out.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::metrics::{CommandMeters, ProcessUsage};
use coterie_redis::{Reply, integer, is};

use super::census::{Census, Count, Database};
use super::hello::REDIS_VERSION;
use super::node::Node;
use super::plan::Plan;
use crate::ports::admission::access::Grant;
use crate::ports::node::NodeApi;

/// Like [`report`], but it may count the keys first.
pub(super) async fn fresh_report<B: NodeApi>(
    node: &Node<B>,
    grant: &Grant,
    args: &[Bytes],
) -> Reply {
    if includes(args, "Keyspace")
        && shows_keys(node, grant)
        && let Some(census) = census(node)
    {
        census.refresh(&node.backend, node.timeout, is_named(args, "Keyspace")).await;
    }
    report(node, grant, args)
}

pub(super) fn report<B: NodeApi>(node: &Node<B>, grant: &Grant, args: &[Bytes]) -> Reply {
    let (meters, usage) = (&node.meters, ProcessUsage::own());
    let count = census(node).and_then(|it| it.last()).filter(|_| shows_keys(node, grant));
    let (channels, patterns, subscribers) = node.hub.counts();
    let (port, uptime) = (node.address.1, meters.uptime().as_secs());
    let server = format!(
        "redis_version:{REDIS_VERSION} server_name:coterie coterie_version:{} redis_mode:{} \
         process_id:{} tcp_port:{port} uptime_in_seconds:{uptime} uptime_in_days:{}",
        env!("CARGO_PKG_VERSION"),
        node.mode(),
        std::process::id(),
        uptime / 86_400
    );
    let clients = format!(
        "connected_clients:{} maxclients:{} blocked_clients:0 pubsub_clients:{subscribers}",
        meters.connections(),
        node.clients_max
    );
    let memory = usage.as_ref().map_or_else(String::new, |usage| {
        let (bytes, mebibytes) = (usage.resident_bytes, usage.resident_bytes as f64 / 1_048_576.0);
        format!("used_memory:{bytes} used_memory_human:{mebibytes:.2}M used_memory_rss:{bytes}")
    });
    let cpu = usage.map_or_else(String::new, |usage| {
        format!("used_cpu_sys:{:.6} used_cpu_user:{:.6}", usage.system_seconds, usage.user_seconds)
    });
    let totals = meters.totals().map(|(name, total)| format!("{name}:{total}")).join(" ");
    let stats =
        format!("{totals} evicted_keys:0 pubsub_channels:{channels} pubsub_patterns:{patterns}");
    // Parsers expect only databases in the section Keyspace.
    let accuracy = count.as_ref().map_or_else(String::new, |count| {
        let (age, estimated) = (count.began.elapsed().as_secs(), u8::from(count.is_estimate));
        format!("keyspace_age_seconds:{age} keyspace_estimated:{estimated}")
    });
    let persistence = format!(
        "loading:{} rdb_bgsave_in_progress:0 aof_rewrite_in_progress:0",
        u8::from(node.backend.is_loading())
    );
    let replication = if node.is_master() {
        "role:master"
    } else {
        "role:slave master_host:? master_port:0 master_link_status:down"
    };
    let sections = [
        ("Server", server),
        ("Clients", clients),
        ("Memory", format!("{memory} maxmemory:0 maxmemory_policy:noeviction")),
        ("Persistence", persistence),
        ("Stats", format!("{stats} {accuracy}")),
        ("Replication", format!("{replication} connected_slaves:0")),
        ("CPU", cpu),
        ("Commandstats", command_stats(meters)),
        ("Cluster", format!("cluster_enabled:{}", u8::from(node.routes.is_some()))),
        ("Keyspace", count.map_or_else(String::new, keyspace)),
    ];
    let mut text = String::new();
    for (name, fields) in sections.iter().filter(|(name, _)| includes(args, name)) {
        let gap = if text.is_empty() { "" } else { "\r\n" };
        text.extend([gap, "# ", *name, "\r\n"]);
        text.extend(fields.split_whitespace().flat_map(|field| [field, "\r\n"]));
    }
    Reply::Text(text.into())
}

/// Counts the hits and misses of a finished GET or MGET.
pub(super) fn count_lookups(meters: &CommandMeters, plan: &Plan) {
    if !plan.counted.is_some_and(|(command, _)| matches!(command.name, "get" | "mget")) {
        return;
    }
    let replies =
        plan.tasks.iter().filter_map(|task| task.result.as_ref()?.as_ref().ok()?.as_ref());
    for reply in replies.flatten() {
        match reply.first() {
            Some(b'*') => count_array(meters, reply),
            _ => meters.lookup(is_hit(reply)),
        }
    }
}

fn count_array(meters: &CommandMeters, array: &[u8]) {
    let mut rest = array;
    while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
        let (line, after) = rest.split_at(end + 1);
        if !line.starts_with(b"*") {
            meters.lookup(is_hit(line));
        }
        let length = line.strip_prefix(b"$").and_then(|it| integer(it.trim_ascii_end()).ok());
        let length = length.and_then(|length| usize::try_from(length).ok());
        rest = after.get(length.map_or(0, |length| length + 2)..).unwrap_or_default();
    }
}

/// Whether a reply is anything but the null of RESP2 or RESP3.
fn is_hit(reply: &[u8]) -> bool {
    !matches!(reply, [b'_', ..] | [b'$', b'-', ..])
}

/// `None` on the cluster-mode listener while it has no slot map, or the nodes disagree on it.
fn census<B>(node: &Node<B>) -> Option<Arc<Census>> {
    match &node.routes {
        Some(routes) => {
            routes.current().filter(|it| !it.is_disputed).map(|it| it.shard.census.clone())
        }
        None => Some(node.census.clone()),
    }
}

fn is_named(args: &[Bytes], section: &str) -> bool {
    args[1..].iter().any(|asked| is(asked, section) || is(asked, "all") || is(asked, "everything"))
}

fn includes(args: &[Bytes], section: &str) -> bool {
    let wants_default = args.len() == 1 || is_named(args, "default");
    is_named(args, section) || wants_default && section != "Commandstats"
}

fn shows_keys<B: NodeApi>(node: &Node<B>, grant: &Grant) -> bool {
    (grant.may_monitor() || grant.may_read(b"")) && node.is_ready() && !node.is_cut_off()
}

/// The Prometheus exporter reads these fields by position.
fn command_stats(meters: &CommandMeters) -> String {
    let mut text = String::new();
    for (name, durations, results) in meters.used() {
        let (micros, succeeded, calls) = (durations.sum(), durations.count(), results.total());
        let (mean, failed) = (micros as f64 / succeeded.max(1) as f64, results.errors());
        let _ = write!(
            text,
            "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={mean:.2},\
             rejected_calls=0,failed_calls={failed} "
        );
    }
    text
}

fn keyspace(count: Count) -> String {
    let mut text = String::new();
    for (number, Database { keys, expiring, mean_ttl_ms }) in count.databases {
        let _ = write!(text, "db{number}:keys={keys},expires={expiring},avg_ttl={mean_ttl_ms:.0} ");
    }
    text
}
