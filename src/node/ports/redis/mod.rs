//! Serves Redis connections on any node. Every Redis key is a register, and its partition's proposer runs the commands,
//! which travel to it as a *program*. There are two listeners: the *standalone* one serves every key, and the
//! *cluster-mode* one redirects clients to a master, as Redis Cluster does.
//!
//! A *round* is the set of requests that a connection sends together. To run commands on several keys in one round and
//! still keep their order, it first claims a *place* in each key's queue, which holds back other requests for the key.
//!
//! ```text
//!   connection   moves bytes through its input and output, and applies backpressure
//!   session      checks each command, and keeps the connection's state
//!   plan         turns a command or a transaction into tasks: one for each key, or one for a slot
//!   queue        holds the plans that have no reply yet, each in a typed state
//!   pipeline     groups the tasks into rounds of requests, and keeps the replies in order
//!   messages     keeps published messages in order
//!   multi_reads  reads the keys of an MGET or EXISTS at one instant, in place of a round
//!   round        runs one round
//!   node         sends a request to the core
//! ```

mod awaited;
mod census;
mod cluster;
mod connection;
mod durability;
mod exclusive;
mod hello;
mod hub;
mod info;
mod input;
mod keyspace;
mod login;
mod messages;
mod multi_reads;
mod node;
mod order;
mod output;
mod pipeline;
mod plan;
mod pubsub;
mod queue;
mod refusals;
mod request;
mod reserved;
mod round;
mod routing;
mod scripts;
mod sentinel;
mod session;
mod slot_map;
mod target;
mod timing;
mod topology;
mod transaction;
mod width;

use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener as _;
use coterie_health::ClientPort;
use futures_util::FutureExt as _;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::node::Node;
pub(crate) use self::topology::{Announcement, Host};
use crate::config::Config;
use crate::config::budget::Budget;
use crate::peers::bus::Bus;
use crate::ports::node::NodeApi;
use crate::ports::transport::closing::Closing;
use crate::ports::transport::connection::{Incoming, Patience};
use crate::security::Port;

const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";
/// A stopping node redirects its cluster-mode clients for this long, unless they all disconnect.
/// Some libraries refresh their map only after MOVED.
const REDIRECT_FOR: Duration = Duration::from_secs(2);

/// The running listeners.
pub(crate) struct Server {
    standalone: Listener,
    cluster: Listener,
    /// Gives this node's slots to others.
    withdraw: CancellationToken,
    /// Ends what the listeners share.
    end: CancellationToken,
}

#[derive(Default)]
struct Listener {
    stop: CancellationToken,
    connections: TaskTracker,
}

impl Server {
    /// Serves on the current runtime.
    pub(crate) fn start(
        [standalone, cluster]: [Option<TcpListener>; 2],
        backend: impl Host,
        bus: Bus,
        settings: &Config,
    ) -> Self {
        let (withdraw, end) = (CancellationToken::new(), CancellationToken::new());
        let server =
            Self { standalone: Listener::default(), cluster: Listener::default(), withdraw, end };
        let connections_max = Budget::of(settings).files.redis;
        let capacity = backend.calls().ports().open(ClientPort::Redis, connections_max);
        // Pools keep connections open without a word.
        let incoming = |listener| {
            Incoming::new(listener, capacity.clone(), backend.pool().clone(), Patience::Endless)
                .secured(backend.security(), Port::Redis)
                .refusing_with(TOO_MANY)
        };
        let standalone = standalone.map(incoming);
        let cluster = cluster.map(incoming);
        let refusals = backend.refusals();
        let node = Arc::new(Node::new(backend, bus, refusals, settings));
        pubsub::start(&node, &server.end);
        if let Some((incoming, address)) = cluster.zip(settings.redis_cluster_address()) {
            let (backend, hub) = (node.backend.clone(), node.hub.clone());
            let routes = topology::start(backend, hub, address.clone(), server.withdraw.clone());
            pubsub::follow_slots(node.hub.clone(), routes.clone(), &server.end);
            server.cluster.serve(incoming, Arc::new(node.in_cluster_mode(address, routes)));
        }
        if let Some(incoming) = standalone {
            server.standalone.serve(incoming, node);
        }
        server
    }

    /// Closes the ports, and waits up to `limit` for the commands that have been read.
    pub(crate) async fn stop(self, limit: Duration) {
        self.withdraw.cancel();
        let cluster = async {
            self.cluster.is_idle_within(REDIRECT_FOR).await;
            self.cluster.stop(limit).await;
        };
        tokio::join!(self.standalone.stop(limit), cluster);
        self.end.cancel();
    }
}

impl Listener {
    fn serve<B: NodeApi>(&self, mut incoming: Incoming, node: Arc<Node<B>>) {
        let closing = Closing::new(&self.stop, node.backend.disconnect_signal());
        let tracker = self.connections.clone();
        let accept = async move {
            loop {
                let (stream, _) = incoming.accept().await;
                let serve =
                    connection::serve(stream, node.clone(), closing.token(), tracker.token());
                tokio::spawn(serve.boxed());
            }
        };
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(accept).boxed());
    }

    async fn is_idle_within(&self, limit: Duration) -> bool {
        self.connections.close();
        tokio::time::timeout(limit, self.connections.wait()).await.is_ok()
    }

    async fn stop(&self, limit: Duration) {
        self.stop.cancel();
        if !self.is_idle_within(limit).await {
            let connections = self.connections.len();
            tracing::warn!(connections, "aborting Redis commands that are still running");
        }
    }
}
