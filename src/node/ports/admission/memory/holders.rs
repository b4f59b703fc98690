//! Tracks how much of the request pool each connection holds, and closes slow clients when the pool is full.
//!
//! Only the client can free the bytes of an unfinished upload or an unread response. A full pool therefore *sweeps*
//! its connections a few times a second:
//!
//! 1. A connection with more than `OWN_BYTES` of such bytes begins to *lag*.
//! 2. The lag ends once its socket has carried a quarter of them. If it lasts for `SLOW_AFTER`, the client is *slow*.
//! 3. Slow clients are disconnected until the remaining ones hold little of the pool.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use coterie_base::ColdSort as _;

use crate::ports::admission::remote::Remote;

/// A connection that holds no more than this always gets a small charge, and is never closed.
pub(super) const OWN_BYTES: usize = 16 << 10;
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// So many sweeps must see the lag. After a stall of the node itself, one sweep would find every client slow.
const SIGHTINGS_MIN: u32 = 3;

/// Who must act before bytes can be released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChargeStage {
    /// The client, by sending the rest.
    Arriving,
    /// The node.
    Running,
    /// The client, by reading.
    Unsent,
    /// The client, by reading a stream. It may make other calls first, so unlike `Unsent` bytes, these do not
    /// delay its large reads.
    Streamed,
}

/// The counters of one connection.
#[derive(Debug, Default)]
pub(super) struct Holder {
    /// The charged bytes, indexed by `ChargeStage`.
    held: [AtomicUsize; 4],
    /// The bytes that its socket has carried. It wraps around.
    moved: AtomicUsize,
}

/// The connections of all ports, oldest first.
#[derive(Debug, Default)]
pub(super) struct Holders(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    holder: Weak<Holder>,
    remote: Weak<Remote>,
    lag: Option<Lag>,
}

#[derive(Debug)]
struct Lag {
    since: Instant,
    /// The connection's traffic counter when the lag began.
    moved_before: usize,
    /// The sweeps that have seen it.
    sightings: u32,
}

/// A connection that a sweep may close.
struct SlowClient<'a> {
    /// False if it has stalled completely.
    has_moved: bool,
    /// A newer connection has a higher index.
    index: usize,
    held_bytes: usize,
    entry: &'a mut Entry,
}

impl Holder {
    pub(super) fn held(&self, stage: ChargeStage) -> &AtomicUsize {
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
        // Closed connections are removed only when the list is full. The spare capacity keeps that rare.
        if self.0.len() == self.0.capacity() {
            self.0.retain(|it| it.holder.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        let (holder, remote) = (Arc::downgrade(holder), Arc::downgrade(remote));
        self.0.push(Entry { holder, remote, lag: None });
    }

    /// One sweep. Closes slow connections until the remaining slow ones hold at most `bytes_max`, and returns
    /// how many it has closed.
    pub(super) fn close_slow(&mut self, now: Instant, bytes_max: usize) -> usize {
        let mut slow = Vec::new();
        for (index, entry) in self.0.iter_mut().enumerate() {
            if let Some(holder) = entry.holder.upgrade()
                && let Some(moved) = entry.update_lag(&holder, now)
            {
                let held_bytes = holder.total();
                slow.push(SlowClient { has_moved: moved > 0, index, held_bytes, entry });
            }
        }
        // Stalled clients go first, and then the newest, so that some slow clients finish.
        slow.cold_sort_by_key(|it| (it.has_moved, std::cmp::Reverse(it.index)));
        let mut held_by_slow: usize = slow.iter().map(|it| it.held_bytes).sum();
        let mut closed = 0;
        for SlowClient { held_bytes, entry, .. } in slow {
            if held_by_slow <= bytes_max {
                break;
            }
            entry.remote.upgrade().inspect(|remote| remote.close());
            // Its bytes are freed only once its task runs. Later sweeps must not count them again.
            entry.holder = Weak::new();
            held_by_slow -= held_bytes;
            closed += 1;
        }
        closed
    }
}

impl Entry {
    /// Begins, continues or ends the lag. If the client is slow, returns the bytes that it has moved during the lag.
    fn update_lag(&mut self, holder: &Holder, now: Instant) -> Option<usize> {
        // `Running` bytes wait for the node, so they never make a client slow.
        let stages = [ChargeStage::Arriving, ChargeStage::Unsent, ChargeStage::Streamed];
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
