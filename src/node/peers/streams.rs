//! The table of a node's streams, and the choices among those of one peer.

use std::net::SocketAddr;
use std::sync::Arc;

use coterie_base::{NodeId, SmallMap};
use coterie_protocol::control::ConnId;
use tokio::sync::oneshot;

use super::link::Link;
use super::redial::Redial;
use crate::security::gossip::Session;

/// Streams that one peer may have dialled. One is usual, and more exist while old ones die.
const STREAMS_PER_PEER: usize = 4;

/// A stream that waits for the control core's verdict on its hello.
pub(super) struct Pending {
    pub(super) link: Arc<Link>,
    /// Present on a secured node.
    pub(super) session: Option<Session>,
    /// The peer, or why the hello is rejected.
    pub(super) verdict: oneshot::Sender<Result<NodeId, String>>,
}

/// The streams, by the state of their hellos.
#[derive(Default)]
pub(super) struct Streams {
    pub(super) pending: SmallMap<ConnId, Pending>,
    pub(super) accepted: SmallMap<ConnId, (NodeId, Arc<Link>)>,
    pub(super) dialling: SmallMap<SocketAddr, Redial>,
}

impl Streams {
    /// Adds an accepted stream, and closes older streams of that peer that are probably dead.
    pub(super) fn accept(&mut self, peer: NodeId, link: Arc<Link>) {
        if !link.dialled {
            let older: Vec<_> = self.of(peer).filter(|it| !it.dialled).collect();
            if older.len() >= STREAMS_PER_PEER {
                older[0].closing.cancel();
            }
            // The peer has lost its stream. An idle one in the other direction may be dead too.
            self.close_quiet(peer, |it| it.dialled);
        }
        self.accepted.insert(link.id, (peer, link));
    }

    /// The stream to send on. It prefers one that this node dialled, then one that was opened with this node's current
    /// certificate, and then the newest.
    pub(super) fn best(&self, peer: NodeId) -> Option<Arc<Link>> {
        let open = self.of(peer).filter(|link| !link.closing.is_cancelled());
        open.max_by_key(|link| (link.dialled, !link.is_outdated(), link.id)).cloned()
    }

    /// Closes the selected streams of a peer on which nothing has arrived for long.
    pub(super) fn close_quiet(&self, peer: NodeId, select: impl Fn(&Link) -> bool) {
        let quiet = self.of(peer).filter(|it| select(it) && it.liveness.is_quiet());
        quiet.for_each(|it| it.closing.cancel());
    }

    /// Drains a peer's streams that use an earlier certificate of this node, once a dialled one replaces them. An
    /// incoming one does not count, because the peer may still refuse it.
    pub(super) fn drain_outdated(&self, peer: NodeId) {
        if self.of(peer).any(|link| link.dialled && !link.is_outdated()) {
            self.of(peer).filter(|link| link.is_outdated()).for_each(|link| link.drain());
        }
    }

    /// Oldest first.
    fn of(&self, peer: NodeId) -> impl Iterator<Item = &Arc<Link>> {
        self.accepted.values().filter(move |(owner, _)| *owner == peer).map(|(_, link)| link)
    }
}
