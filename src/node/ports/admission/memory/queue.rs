//! The requests that wait for memory, oldest first.
//!
//! Many requests can each hold a part and wait for more. Two rules keep them from a deadlock:
//!
//! - One request at a time, the *lead*, may use a part of the pool that is closed to the others.
//! - If the oldest does not fit even after all running requests have ended, the youngest ones that hold
//!   memory are refused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// A lead that has asked for nothing for this long may be waiting for another request.
const LEAD_FOR: Duration = Duration::from_millis(500);

/// The rank of a request that has had to wait. It lasts until the request ends, so later waits keep that rank.
#[derive(Debug)]
pub(super) struct Seat {
    number: u64,
    /// The large charge that it holds meanwhile.
    pub(super) held: AtomicUsize,
}

/// The number of a seat, and that of one of its waits.
pub(super) type Position = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Queue {
    waits: BTreeMap<Position, Wait>,
    last_number: u64,
    /// The seat of the lead, and when it last got memory.
    lead: Option<(u64, Instant)>,
}

#[derive(Debug)]
struct Wait {
    seat: Arc<Seat>,
    bytes: usize,
    /// Dropping it refuses the request.
    grant: oneshot::Sender<()>,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.waits.len()
    }

    pub(super) fn seat(&mut self, held: usize) -> Arc<Seat> {
        self.last_number += 1;
        Arc::new(Seat { number: self.last_number, held: held.into() })
    }

    pub(super) fn leave(&mut self, seat: &Seat) {
        self.lead.take_if(|lead| lead.0 == seat.number);
    }

    pub(super) fn is_lead(&self, seat: &Seat) -> bool {
        self.lead.is_some_and(|lead| lead.0 == seat.number)
    }

    pub(super) fn push(
        &mut self,
        seat: Arc<Seat>,
        bytes: usize,
    ) -> (Position, oneshot::Receiver<()>) {
        self.last_number += 1;
        let (position, (grant, granted)) = ((seat.number, self.last_number), oneshot::channel());
        self.waits.insert(position, Wait { seat, bytes, grant });
        (position, granted)
    }

    pub(super) fn remove(&mut self, position: Position) {
        self.waits.remove(&position);
    }

    /// Serves the oldest requests while `take` finds room for their bytes. For the lead, `take` also gets the
    /// bytes that the request already holds.
    pub(super) fn serve(&mut self, now: Instant, take: impl Fn(usize, Option<usize>) -> bool) {
        while let Some(first) = self.waits.first_entry() {
            let (number, bytes) = (first.key().0, first.get().bytes);
            if !take(bytes, None) {
                // Only an older request displaces an active lead. If all could use the reserve, none might finish.
                let may_lead = self.lead.is_none_or(|it| number <= it.0 || now >= it.1 + LEAD_FOR);
                if !(may_lead && take(bytes, Some(first.get().seat.held.load(Relaxed)))) {
                    return;
                }
                self.lead = Some((number, now));
            }
            // This cannot fail, because a waiter leaves the queue before it drops its receiver.
            let _ = first.remove().grant.send(());
        }
    }

    /// Refuses the youngest waiting requests that hold memory, until the oldest fits beside the rest.
    /// `room` maps the total that the oldest needs to the limit on all large charges.
    pub(super) fn break_deadlock(&mut self, room: impl FnOnce(usize) -> usize) {
        let Some((&(oldest, _), &Wait { ref seat, bytes, .. })) = self.waits.first_key_value()
        else {
            return;
        };
        let room = room(seat.held.load(Relaxed) + bytes);
        let seats = self.waits.values().map(|it| (it.seat.number, it.seat.held.load(Relaxed)));
        let mut holders: Vec<_> = seats.filter(|it| it.1 > 0).collect();
        holders.dedup_by_key(|it| it.0);
        let mut needed = bytes + holders.iter().map(|it| it.1).sum::<usize>();
        while needed > room
            && let Some((number, held)) = holders.pop().filter(|it| it.0 != oldest)
        {
            self.waits.extract_if((number, 0)..(number + 1, 0), |_, _| true).for_each(drop);
            needed -= held;
        }
    }
}
