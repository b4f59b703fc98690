//! Closes the connections of clients that have vanished while data was on its way to them.
//!
//! Keep-alive probes cover only idle connections. `TCP_USER_TIMEOUT` covers the others, but it also
//! drops a live client that has paused reading, such as a busy Redis subscriber. Linux tells the two
//! apart in its table of sockets, which counts the packets in a row that got no answer. Other systems
//! have no such table, and are left to their own limit on retransmissions.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use futures_util::FutureExt as _;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::net::TcpStream;

use crate::ports::admission::remote::Remote;

const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
const LOOK_EVERY: Duration = Duration::from_secs(20);
/// A connection is closed once every check has found it unanswered for this long.
const UNANSWERED_FOR: Duration = Duration::from_secs(90);
/// The answer to a single packet may just be on its way.
const UNANSWERED_PACKETS_MIN: u32 = 2;

/// The open connections of a port, by the inodes of their sockets.
#[derive(Default)]
pub(super) struct Lookout(Mutex<FxHashMap<u64, WatchedConnection>>);

struct WatchedConnection {
    remote: Arc<Remote>,
    unanswered_since: Option<Instant>,
}

/// Keeps a connection in a [`Lookout`] until it is dropped.
pub(super) struct Watched {
    lookout: Arc<Lookout>,
    inode: u64,
}

impl Lookout {
    /// Must be called within a tokio runtime.
    pub(super) fn start() -> Arc<Self> {
        let lookout = Arc::default();
        tokio::spawn(keep_looking(Arc::downgrade(&lookout)).boxed());
        lookout
    }

    /// `remote` is closed if the client of `tcp` vanishes.
    pub(super) fn watch(self: &Arc<Self>, tcp: &TcpStream, remote: Arc<Remote>) -> Option<Watched> {
        let inode = rustix::fs::fstat(tcp).ok()?.st_ino;
        lock(&self.0).insert(inode, WatchedConnection { remote, unanswered_since: None });
        Some(Watched { lookout: self.clone(), inode })
    }

    fn close_vanished(&self, unanswered: &FxHashSet<u64>, now: Instant) {
        for (inode, entry) in &mut *lock(&self.0) {
            if !unanswered.contains(inode) {
                entry.unanswered_since = None;
            } else if now - *entry.unanswered_since.get_or_insert(now) >= UNANSWERED_FOR {
                entry.remote.close();
            }
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        lock(&self.lookout.0).remove(&self.inode);
    }
}

async fn keep_looking(lookout: Weak<Lookout>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(lookout) = lookout.upgrade() else { return };
        let has_connections = !lock(&lookout.0).is_empty();
        if has_connections && let Ok(found) = tokio::task::spawn_blocking(unanswered).await {
            lookout.close_vanished(&found, Instant::now());
        }
    }
}

/// The inodes of the sockets whose other ends do not answer.
fn unanswered() -> FxHashSet<u64> {
    let is_unanswered = |it: &Row| it.unanswered_packets >= UNANSWERED_PACKETS_MIN;
    rows().filter(is_unanswered).map(|it| it.inode).collect()
}

fn rows() -> impl Iterator<Item = Row> {
    let tables = TABLES.into_iter().filter_map(|path| File::open(path).ok());
    let lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    lines.filter_map(|line| Row::parse(&line))
}

#[derive(Debug, PartialEq, Eq)]
struct Row {
    inode: u64,
    /// Retransmissions, and probes of an idle connection or a closed window.
    unanswered_packets: u32,
}

impl Row {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let retransmissions = u32::from_str_radix(fields.nth(6)?, 16).ok()?;
        let probes: u32 = fields.nth(1)?.parse().ok()?;
        let inode = fields.next()?.parse().ok()?;
        Some(Self { inode, unanswered_packets: retransmissions.max(probes) })
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn retransmissions_and_probes_both_count_as_unanswered() {
        let row = |counts: &str| {
            let start = "  7: 0100007F:18EB 0100007F:D2F0 01 00000400:00000000 01:00000190";
            Row::parse(&format!("{start} {counts} 4711 2 0000000000000000 20 4 1 10 -1"))
        };
        let expected = |unanswered_packets| Some(Row { inode: 4711, unanswered_packets });
        assert_eq!(row("0000000A  1000        0"), expected(10));
        assert_eq!(row("00000000  1000        3"), expected(3));
        assert_eq!(row("00000000  1000        0"), expected(0));
        assert_eq!(row("retrnsmt   uid  timeout"), None);
    }

    #[tokio::test]
    async fn a_connection_is_closed_only_if_it_stays_unanswered() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (lookout, remote) = (Arc::new(Lookout::default()), Remote::unknown());
        let watched = lookout.watch(&tcp, remote.clone()).unwrap();
        let start = Instant::now();
        let is_closed_at = |seconds, unanswered: &[u64]| {
            let unanswered = unanswered.iter().copied().collect();
            lookout.close_vanished(&unanswered, start + Duration::from_secs(seconds));
            remote.poll_closed(&Context::from_waker(Waker::noop()))
        };
        let own = [watched.inode];
        assert!(!is_closed_at(0, &own) && !is_closed_at(80, &own));
        assert!(!is_closed_at(100, &[watched.inode + 1]), "it has answered");
        assert!(!is_closed_at(120, &own) && !is_closed_at(200, &own));
        assert!(is_closed_at(220, &own));
        drop(watched);
        assert!(lock(&lookout.0).is_empty());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_lists_a_live_connection_under_its_inode() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let watched = Arc::new(Lookout::default()).watch(&tcp, Remote::unknown()).unwrap();
        let expected = Row { inode: watched.inode, unanswered_packets: 0 };
        // A table that changes while it is read can leave a row out.
        assert!((0..10).any(|_| rows().any(|row| row == expected)));
    }
}
