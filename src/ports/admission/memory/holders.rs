//! What each connection holds of the pool, and which connections are too slow to keep it.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::base::collections::ColdSort as _;
use crate::ports::admission::remote::Remote;

/// A connection that holds no more than this always gets a small charge, and is never closed.
pub(super) const OWN_BYTES: usize = 16 << 10;
/// A client is slow if it takes this long to move a quarter of the bytes that wait for it.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// It must also be found so this often, because a node that has stalled finds every client slow once.
const SIGHTINGS_MIN: u32 = 3;

/// Who must act before bytes can be released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The client, by sending the rest.
    Arriving,
    /// The node.
    Running,
    /// The client, by reading.
    Unsent,
    /// The client, by reading a stream. It may make other calls first, so these bytes hold back none of them.
    Streamed,
}

/// The counters of one connection.
#[derive(Debug, Default)]
pub(super) struct Holder {
    /// By stage.
    held: [AtomicUsize; 4],
    /// The bytes that its socket has carried. It wraps around.
    moved: AtomicUsize,
}

/// The open connections.
#[derive(Debug, Default)]
pub(super) struct Holders(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    holder: Weak<Holder>,
    remote: Weak<Remote>,
    lag: Option<Lag>,
}

/// A time during which a client has moved little of what waits for it.
#[derive(Debug)]
struct Lag {
    since: Instant,
    moved_before: usize,
    sightings: u32,
}

impl Holder {
    pub(super) fn held(&self, stage: Stage) -> &AtomicUsize {
        &self.held[stage as usize]
    }

    pub(super) fn total(&self) -> usize {
        self.held.iter().map(|it| it.load(Relaxed)).sum()
    }

    pub(super) fn traffic(&self) -> usize {
        self.moved.load(Relaxed)
    }

    pub(super) fn note_traffic(&self, bytes: usize) {
        self.moved.fetch_add(bytes, Relaxed);
    }
}

impl Holders {
    pub(super) fn add(&mut self, holder: &Arc<Holder>, remote: &Arc<Remote>) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|it| it.holder.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        let (holder, remote) = (Arc::downgrade(holder), Arc::downgrade(remote));
        self.0.push(Entry { holder, remote, lag: None });
    }

    /// Closes slow connections until the others hold at most `bytes_max`, and returns their number. Stalled ones
    /// go first, and then the newest, so that some slow clients finish.
    pub(super) fn close_slow(&mut self, now: Instant, bytes_max: usize) -> usize {
        let mut slow = Vec::new();
        for (number, entry) in self.0.iter_mut().enumerate() {
            if let Some(holder) = entry.holder.upgrade()
                && let Some(bytes) = entry.moved_if_slow(&holder, now)
            {
                slow.push(((bytes > 0, usize::MAX - number), holder.total(), entry));
            }
        }
        slow.cold_sort_by_key(|it| it.0);
        let (mut held, mut closed) = (slow.iter().map(|it| it.1).sum::<usize>(), 0);
        for (_, bytes, entry) in slow {
            if held <= bytes_max {
                break;
            }
            entry.remote.upgrade().inspect(|remote| remote.close());
            entry.holder = Weak::new();
            (held, closed) = (held - bytes, closed + 1);
        }
        closed
    }
}

impl Entry {
    /// The bytes that it has moved while it was slow.
    fn moved_if_slow(&mut self, holder: &Holder, now: Instant) -> Option<usize> {
        let stages = [Stage::Arriving, Stage::Unsent, Stage::Streamed];
        let awaited: usize = stages.iter().map(|it| holder.held(*it).load(Relaxed)).sum();
        let moved = holder.moved.load(Relaxed);
        self.lag.take_if(|lag| {
            awaited <= OWN_BYTES || moved.wrapping_sub(lag.moved_before) >= awaited / 4
        });
        if awaited <= OWN_BYTES {
            return None;
        }
        let lag = self.lag.get_or_insert(Lag { since: now, moved_before: moved, sightings: 0 });
        lag.sightings += 1;
        let is_slow = now >= lag.since + SLOW_AFTER && lag.sightings >= SIGHTINGS_MIN;
        is_slow.then_some(moved.wrapping_sub(lag.moved_before))
    }
}
