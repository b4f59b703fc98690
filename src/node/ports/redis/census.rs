//! Counts the cluster's keys for INFO. A count is a scan, so it is cached and its time is rationed.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_base::{Partition, SmallMap};
use coterie_protocol::model::Consistency;
use coterie_protocol::model::register::{RegisterKey, RegisterState};
use futures_util::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;

use crate::ports::node::DataPath;
use crate::ports::scan::pager::{Order, Pager, Position, Selection, group_prefix};

/// After this time, a count starts no further partition and extrapolates.
const COUNT_TIME: Duration = Duration::from_secs(1);
/// On average, a node counts for at most this part of the time.
const TIME_DIVISOR: u32 = 25;
/// A caller that asks for the count by name waits this long, and may use as much time in advance.
const BURST: Duration = Duration::from_secs(2);
/// Other callers wait this long. Many clients send INFO when they connect.
const BRIEF_WAIT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Census {
    /// Whether each partition counts. `None` for all.
    wanted: Option<Arc<[bool]>>,
    last: Arc<Mutex<Option<Count>>>,
    /// When the ration allows the next count. A running count holds the lock.
    due: Arc<tokio::sync::Mutex<Option<Instant>>>,
    task: Mutex<Option<AbortOnDropHandle<()>>>,
}

#[derive(Clone)]
pub(super) struct Count {
    pub(super) databases: SmallMap<u8, Database>,
    pub(super) began: Instant,
    pub(super) is_estimate: bool,
}

#[derive(Clone, Default)]
pub(super) struct Database {
    pub(super) keys: u64,
    pub(super) expiring: u64,
    pub(super) mean_ttl_ms: f64,
}

impl Census {
    pub(super) fn within(wanted: Arc<[bool]>) -> Self {
        Self { wanted: Some(wanted), ..Self::default() }
    }

    /// `None` before the first count, and after one that failed.
    pub(super) fn last(&self) -> Option<Count> {
        lock(&self.last).clone()
    }

    /// Counts again if the ration allows it. A count that outlasts the wait continues.
    pub(super) async fn refresh(&self, backend: &impl DataPath, timeout: Duration, is_named: bool) {
        // `is_named` says that INFO has asked for the keyspace section explicitly. A count that takes one second moves
        // `due` on by `TIME_DIVISOR` seconds, so `advance` is `BURST` of counting time on that scale.
        let (wait, advance) =
            if is_named { (BURST, BURST * TIME_DIVISOR) } else { (BRIEF_WAIT, Duration::ZERO) };
        let refresh = async {
            let due = self.due.clone();
            let due =
                if is_named { Some(due.lock_owned().await) } else { due.try_lock_owned().ok() };
            let Some(mut due) = due else { return };
            let now = Instant::now();
            let from = due.unwrap_or(now).max(now);
            if from > now + advance {
                return;
            }
            let (backend, last, wanted) = (backend.clone(), self.last.clone(), self.wanted.clone());
            let counting = async move {
                let count = count(backend, wanted, timeout).await;
                *lock(&last) = count;
                *due = Some(from + now.elapsed() * TIME_DIVISOR);
            };
            // The handle is stored before the next count can store its own.
            lock(&self.task).replace(AbortOnDropHandle::new(tokio::spawn(counting.boxed())));
            // The task holds this lock until its count has ended.
            drop(self.due.lock().await);
        };
        let _ = tokio::time::timeout(wait, refresh).await;
    }
}

async fn count(
    backend: impl DataPath,
    wanted: Option<Arc<[bool]>>,
    timeout: Duration,
) -> Option<Count> {
    let (began, now) = (Instant::now(), backend.cluster_time());
    let partitions = backend.view()?.partitions();
    let selection = Selection {
        registers: true,
        prefix: Bytes::new(),
        values: false,
        consistency: Consistency::Quorum,
        partial: false,
        order: Order::Interleaved,
        timeout,
        partitions,
        within: wanted.clone(),
    };
    let mut pager = Pager::new(backend, selection, Position::start_of(Partition(0)));
    let mut databases = SmallMap::<u8, Database>::new();
    while let Some(page) = pager.next().await.ok()? {
        // Like DBSIZE, it leaves out the items of register groups.
        let entries = page.entries.into_iter().filter(|it| group_prefix(it.0.bytes()).is_none());
        for (key, record) in entries {
            let Some(key) = RegisterKey::from_stored(key) else {
                continue;
            };
            let Some(value) = RegisterState::of(&record).value else { continue };
            let database = databases.entry(key.database()).or_default();
            database.keys += 1;
            if let Some(expiry) = value.expiry {
                database.expiring += 1;
                let excess = expiry.0.saturating_sub(now.0) as f64 - database.mean_ttl_ms;
                database.mean_ttl_ms += excess / database.expiring as f64;
            }
        }
        if began.elapsed() > COUNT_TIME {
            pager.wind_down();
        }
    }
    let is_wanted = |at: &u16| wanted.as_ref().is_none_or(|it| it[usize::from(*at)]);
    // A count that has stopped early is scaled from the partitions that it has read to all wanted ones.
    let [read, all] = [pager.position().partition.0.min(partitions), partitions]
        .map(|end| (0..end).filter(is_wanted).count().max(1) as u64);
    for number in databases.values_mut().flat_map(|it| [&mut it.keys, &mut it.expiring]) {
        *number = *number * all / read;
    }
    Some(Count { databases, began, is_estimate: read < all })
}
