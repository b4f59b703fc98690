//! The connections that register calls use.
//!
//! A node that is stopping or frozen, or a load balancer in front of a dead one, still accepts TCP
//! connections. A write that is sent on one has an unknown outcome. Writes therefore wait until a
//! server has answered on their connection. An ordinary channel reconnects unnoticed, so a [`Link`]
//! connects only once, and is then replaced.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tonic::Status;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::connection::{Connection, Dialer};
use super::connector::{BoxError, Check};
use super::node_clock::NodeClock;
use super::options::Options;
use super::transport::{ANSWER_BYTES_MAX, silent};
use crate::base::sync::lock;
use crate::proto::register_groups_client::RegisterGroupsClient;
use crate::proto::registers_client::RegistersClient;

/// See [`Link::is_new`].
const NEW_FOR: Duration = Duration::from_millis(50);
/// The allowance for clock rates takes a fifth of a reading's age from a request's time.
const READING_AGE_MAX: Duration = Duration::from_millis(250);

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
    has_answered: AtomicBool,
    last_check: Mutex<Option<HealthCheck>>,
    opened: Instant,
}

/// A health check that a server has answered.
#[derive(Clone, Debug)]
struct HealthCheck {
    at: Instant,
    clock: Option<NodeClock>,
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
        Link {
            connection,
            connects,
            has_answered: AtomicBool::new(false),
            last_check: Mutex::default(),
            opened: Instant::now(),
        }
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

    pub(super) fn answered(&self) {
        self.has_answered.store(true, Relaxed);
    }

    /// Makes sure that a server has answered on this link. Any answer will do.
    pub(super) async fn confirm(&self, limit: Duration) -> Result<(), Status> {
        if !self.has_answered.load(Relaxed) {
            Box::pin(self.check(limit)).await?;
        }
        Ok(())
    }

    /// A recent reading of the server's clock, unless a proxy answers the health check.
    pub(super) async fn clock(&self, limit: Duration) -> Result<Option<NodeClock>, Status> {
        let last = lock(&self.last_check).clone();
        match last.filter(|it| it.at.elapsed() < READING_AGE_MAX.min(limit / 4)) {
            Some(recent) => Ok(recent.clock),
            None => Box::pin(self.check(limit)).await,
        }
    }

    async fn check(&self, limit: Duration) -> Result<Option<NodeClock>, Status> {
        let mut health = HealthClient::new(self.connection.clone());
        let answer = tokio::time::timeout(limit, health.check(HealthCheckRequest::default())).await;
        let at = Instant::now();
        let clock = match answer {
            Err(_) => return Err(silent(limit)),
            Ok(Err(status)) if std::error::Error::source(&status).is_some() => return Err(status),
            Ok(Err(_)) => None,
            Ok(Ok(response)) => NodeClock::of(response.metadata(), at.into()),
        };
        self.answered();
        *lock(&self.last_check) = Some(HealthCheck { at, clock: clock.clone() });
        Ok(clock)
    }
}
