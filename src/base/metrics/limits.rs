//! Counts and logs each time that a caller reaches one of the node's limits.
//!
//! The counters belong to the process, as the log does, so any layer can report a limit in one call.

use std::sync::atomic::{AtomicU64, Ordering};

use super::page::{Kind, Page};
use super::quiet::Quiet;

static TALLIES: [Tally; Limit::ALL.len()] =
    [const { Tally { count: AtomicU64::new(0), quiet: Quiet::new() } }; Limit::ALL.len()];

/// A limit that rejects or delays callers. `docs/limits.md` lists the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    ClientConnections,
    ClientHandshakes,
    AdminConnections,
    PeerConnections,
    PeerHandshakes,
    PeerQueue,
    OpenFiles,
    ConnectionStreams,
    RequestsInFlight,
    RequestBuffer,
    RequestSize,
    Overload,
    Scans,
    HealthWatches,
    RegisterWatches,
    RedisReplies,
    SlowClients,
}

struct Tally {
    count: AtomicU64,
    quiet: Quiet,
}

impl Limit {
    const ALL: [Self; 17] = [
        Self::ClientConnections,
        Self::ClientHandshakes,
        Self::AdminConnections,
        Self::PeerConnections,
        Self::PeerHandshakes,
        Self::PeerQueue,
        Self::OpenFiles,
        Self::ConnectionStreams,
        Self::RequestsInFlight,
        Self::RequestBuffer,
        Self::RequestSize,
        Self::Overload,
        Self::Scans,
        Self::HealthWatches,
        Self::RegisterWatches,
        Self::RedisReplies,
        Self::SlowClients,
    ];

    /// Counts one occurrence and logs it, at most once every 10 s for each limit. `max` is the
    /// value of the limit, if the caller knows it.
    pub fn reached(self, max: impl Into<Option<usize>>) {
        let tally = &TALLIES[self as usize];
        tally.count.fetch_add(1, Ordering::Relaxed);
        if let Some(suppressed) = tally.quiet.allow() {
            let ((limit, message), max) = (self.describe(), max.into());
            tracing::warn!(limit, max, suppressed, "{message}");
        }
    }

    /// The metric label and the log message.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::ClientConnections => (
                "client_connections",
                "refused a connection: too many client connections; the limit is at most half of \
                 the open files limit (ulimit -n), and at most 8192",
            ),
            Self::ClientHandshakes => (
                "client_handshakes",
                "too many client connections have not finished their handshake or authenticated: \
                 closed the oldest",
            ),
            Self::AdminConnections => (
                "admin_connections",
                "too many admin connections: closed the one that was idle for longest",
            ),
            Self::PeerConnections => (
                "peer_connections",
                "refused or postponed a peer connection: too many connections on the internal port",
            ),
            Self::PeerHandshakes => (
                "peer_handshakes",
                "too many connections on the internal port have not completed their handshake: \
                 closed the oldest one of the busiest address",
            ),
            Self::PeerQueue => {
                ("peer_queue", "dropped a message: the send queue to a peer is full")
            }
            Self::OpenFiles => (
                "open_files",
                "cannot accept connections: too many open files; raise the limit (ulimit -n)",
            ),
            Self::ConnectionStreams => (
                "connection_streams",
                "a client connection is using all of its HTTP/2 streams, so its further calls \
                 wait; use more connections",
            ),
            Self::RequestsInFlight => (
                "requests_in_flight",
                "refused a request: too many requests in flight (limits.in_flight)",
            ),
            Self::RequestBuffer => (
                "request_buffer",
                "refused a request: the memory pool for requests is full (memory.budget)",
            ),
            Self::RequestSize => ("request_size", "refused a request: it is too large"),
            Self::Overload => {
                ("overload", "refused a request: this node or a replica is overloaded")
            }
            Self::Scans => ("scans", "refused a scan: too many concurrent scans"),
            Self::RegisterWatches => {
                ("register_watches", "refused a watch of a register: too many are running")
            }
            Self::RedisReplies => {
                ("redis_replies", "closed a Redis connection: its client does not read its replies")
            }
            Self::SlowClients => (
                "slow_clients",
                "closed a connection: its client sends or reads slowly, and other requests need \
                 the memory that it held (memory.budget)",
            ),
            Self::HealthWatches => (
                "health_watches",
                "refused a health watch: too many watches beyond the first of each connection",
            ),
        }
    }

    /// Reports a failed `accept` if the cause is the open files limit, and returns whether it is.
    pub fn report_if_out_of_files(error: &std::io::Error) -> bool {
        use rustix::io::Errno;
        let out_of_files = matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE));
        if out_of_files {
            Self::OpenFiles.reached(None);
        }
        out_of_files
    }

    /// Writes a series for every limit, including those that were never reached.
    pub fn write_all(page: &mut Page) {
        let help = "Connections, requests and messages that reached a limit of this node.";
        let family = page.family("coterie_limit_reached_total", Kind::Counter, help);
        for limit in Self::ALL {
            let count = TALLIES[limit as usize].count.load(Ordering::Relaxed);
            family.sample(&[("limit", limit.describe().0)], count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_has_its_own_counter_and_a_row_in_the_manual() {
        let manual = include_str!("../../../docs/limits.md");
        for (index, limit) in Limit::ALL.into_iter().enumerate() {
            assert_eq!(limit as usize, index);
            assert!(manual.contains(&format!("| `{}` |", limit.describe().0)), "{limit:?}");
        }
    }
}
