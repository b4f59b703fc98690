//! The limit on open files, and how it is divided.
//!
//! A store that cannot open a file stops the node. Every kind of connection therefore has a bound,
//! and the bounds leave the store its share.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::threads::Threads;

/// The lowest limit with which a node starts. It suffices for [`NODES_AT_MIN`] nodes.
const LIMIT_MIN: usize = 128;
const NODES_AT_MIN: usize = 5;
/// What each further node adds to the lowest limit: two connections, and the growth of the shares
/// that are fractions of the limit.
const LIMIT_PER_NODE: usize = 4;
/// macOS reports no hard limit, and refuses a soft limit above this.
const LIMIT_FALLBACK: u64 = 10_240;

/// Standard streams, listeners, runtimes, locks, the journal, the mark, DNS and exporters, and a
/// connection that each listener has accepted only to close it.
const PROCESS_FILES: usize = 44;
/// A compaction opens one table of each run, and level 0 has fewer than 30. A higher limit
/// also leaves room for the reclaimer's samples.
const COMPACTION_FILES: (usize, usize) = (32, 64);
/// The engine accepts no fewer than ten. A thousand tables hold 32 GiB.
const TABLES: (usize, usize) = (10, 1024);
/// Each connection costs some tens of kilobytes.
const CLIENTS_MAX: usize = 8192;
/// Probes, a few people and a collector.
const ADMIN: (usize, usize) = (4, 256);
/// As many as a cluster can have members.
const PEERS_MAX: usize = 1024;
const HANDSHAKES_MAX: usize = 128;
const QUERIES: (usize, usize) = (2, 256);

/// The files and connections that each part may have open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Files {
    /// What is open besides the parts below: the process's own files, and tables that compactions
    /// and reads hold outside the store's cache.
    pub(super) reserved: usize,
    /// The store's cache of open tables.
    pub tables: usize,
    pub clients: usize,
    pub redis: usize,
    pub admin: usize,
    /// Peer connections in each direction.
    pub peers: usize,
    /// The inbound peer connections that may be in their handshake.
    pub(crate) handshakes: usize,
    /// Connections to other nodes' client ports, to ask for their status.
    pub(crate) queries: usize,
}

/// The limit on open files is too low to run a node.
#[derive(Debug, thiserror::Error)]
#[error(
    "the open files limit is {limit}, but this node needs at least {needed}: raise the hard limit \
     (ulimit -Hn, or LimitNOFILE in a systemd unit), preferably to 16384 or more"
)]
pub struct TooFewFiles {
    limit: usize,
    needed: usize,
}

impl Files {
    /// The admin port's share in this process. It depends on no setting.
    pub(crate) fn admin_here() -> usize {
        admin(limit())
    }

    /// Divides `limit` for a cluster of `nodes`. The shares fit only if [`check`] accepts the two.
    pub(super) fn of(limit: usize, nodes: usize, threads: &Threads) -> Self {
        let reserved = PROCESS_FILES
            + within(limit / 8, COMPACTION_FILES)
            + threads.readers
            + threads.scanners;
        let admin = admin(limit);
        let rest = limit.saturating_sub(reserved + admin);
        // A node dials its own address if that is a seed, and a few connections may be ending.
        let peers_min = nodes.max(NODES_AT_MIN) + 2;
        let needed = 2 * peers_min + QUERIES.0 + TABLES.0;
        // Clients get the largest share, but never what peers, queries and tables need at least.
        let clients = (limit / 2).min(rest / 3 * 2).min(rest.saturating_sub(needed));
        let clients = clients.clamp(1, CLIENTS_MAX);
        let spare = rest.saturating_sub(clients + needed);
        let tables = within(TABLES.0 + spare / 3, TABLES);
        let queries = within(QUERIES.0 + spare / 16, QUERIES);
        let peers = (rest.saturating_sub(clients + tables + queries) / 2).min(PEERS_MAX);
        let handshakes = peers.saturating_sub(nodes).min(peers / 2).clamp(1, HANDSHAKES_MAX);
        Self { reserved, tables, clients, redis: 0, admin, peers, handshakes, queries }
    }

    /// Gives the Redis port as many connections as the client port. They share them unless `limit` is high.
    pub(super) fn with_redis(self, limit: usize) -> Self {
        let each = if limit >= 4 * CLIENTS_MAX { self.clients } else { (self.clients / 2).max(1) };
        Self { clients: each, redis: each, ..self }
    }
}

/// Refuses a limit that is too low for a cluster of `nodes`.
pub(super) fn check(limit: usize, nodes: usize) -> Result<(), TooFewFiles> {
    let needed = LIMIT_MIN + LIMIT_PER_NODE * nodes.saturating_sub(NODES_AT_MIN);
    if limit < needed { Err(TooFewFiles { limit, needed }) } else { Ok(()) }
}

/// The soft limit of this process.
pub(super) fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Raises the soft limit as far as the system allows. It often starts at 1,024 or less.
pub(super) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if set(maximum).is_err() && current.is_some_and(|current| current < LIMIT_FALLBACK) {
        // If this fails too, the node divides the limit that it has.
        let _ = set(Some(LIMIT_FALLBACK));
    }
}

fn admin(limit: usize) -> usize {
    within(limit / 16, ADMIN)
}

fn within(count: usize, (min, max): (usize, usize)) -> usize {
    count.clamp(min, max)
}
