//! The connections that register calls use.
//!
//! A node that is stopping or frozen, or a load balancer in front of a dead one, still accepts TCP
//! connections. A write that is sent on one has an unknown outcome. Writes therefore wait for a
//! reading of the node's clock on their connection. An ordinary channel reconnects unnoticed, so a [`Link`]
//! connects only once, and is then replaced.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use coterie_proto::register_groups_client::RegisterGroupsClient;
use coterie_proto::registers_client::RegistersClient;
use futures_util::FutureExt as _;
use tonic::transport::Endpoint;

use super::connection::{Connection, Dialer};
use super::connector::{BoxError, Check};
use super::node_clock::NodeClock;
use super::options::Options;
use super::transport::ANSWER_BYTES_MAX;

/// See [`Link::is_new`].
const NEW_FOR: Duration = Duration::from_millis(50);

pub(super) type Stub = RegistersClient<Connection>;
pub(super) type GroupStub = RegisterGroupsClient<Connection>;
type Slot = Mutex<Option<Arc<Link>>>;

/// The links to one address. They are opened on first use, and take turns.
#[derive(Debug)]
pub(super) struct Links {
    endpoint: Endpoint,
    dialer: Dialer,
    connect_timeout: Duration,
    slots: Vec<Slot>,
    /// A connection carries a limited number of calls, so watches must not share one with writes.
    watch_slots: Vec<Slot>,
    turn: AtomicUsize,
}

#[derive(Debug)]
pub(super) struct Link {
    connection: Connection,
    /// How often the channel has connected. Only the first connection is used.
    connects: Arc<AtomicUsize>,
    pub(super) clock: NodeClock,
    opened: Instant,
}

impl Links {
    pub(super) fn new(endpoint: Endpoint, dialer: &Dialer, options: &Options) -> Self {
        let slots = || (0..options.channels_per_node.max(1)).map(|_| Slot::default()).collect();
        Self {
            endpoint,
            dialer: dialer.clone(),
            connect_timeout: options.connect_timeout,
            slots: slots(),
            watch_slots: slots(),
            turn: AtomicUsize::new(0),
        }
    }

    pub(super) fn next(&self, is_watch: bool) -> Arc<Link> {
        let slots = if is_watch { &self.watch_slots } else { &self.slots };
        let mut slot = lock(&slots[self.turn.fetch_add(1, Relaxed) % slots.len()]);
        slot.take_if(|link| link.is_spent());
        slot.get_or_insert_with(|| Arc::new(self.open())).clone()
    }

    /// Makes the next call connect again, so that a load balancer can give it another node. Calls
    /// that are using the link run to their end.
    pub(super) fn retire(&self, link: &Arc<Link>) {
        for slot in self.slots.iter().chain(&self.watch_slots) {
            lock(slot).take_if(|it| Arc::ptr_eq(it, link));
        }
    }

    fn open(&self) -> Link {
        let connects = Arc::new(AtomicUsize::new(0));
        let counted = connects.clone();
        let only_once: Check = Arc::new(move || {
            let verdict = match counted.fetch_add(1, Relaxed) {
                0 => Ok(()),
                _ => Err(BoxError::from("the connection was closed")),
            };
            std::future::ready(verdict).boxed()
        });
        let (endpoint, timeout) = (self.endpoint.clone(), self.connect_timeout);
        let connection = self.dialer.checked_connection(endpoint, timeout, Some(only_once));
        Link { connection, connects, clock: NodeClock::default(), opened: Instant::now() }
    }
}

impl Link {
    pub(super) fn stub(&self) -> Stub {
        Stub::new(self.connection.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub(super) fn group_stub(&self) -> GroupStub {
        GroupStub::new(self.connection.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Whether its connection has ended, although the address accepts new ones.
    pub(super) fn is_spent(&self) -> bool {
        self.connects.load(Relaxed) > 1
    }

    /// A new link is kept despite refusals. Otherwise each refused call would open a connection.
    pub(super) fn is_new(&self) -> bool {
        self.opened.elapsed() < NEW_FOR
    }

    pub(super) fn connection(&self) -> Connection {
        self.connection.clone()
    }
}
