//! The timer queue of a state machine. Its driver asks when the next timer is due, and passes the time in.
//!
//! A timer that is no longer needed may be cancelled. Otherwise its handler must find nothing to do.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use coterie_base::Mono;

/// Cancelled keys are purged from the heap once they outnumber the others by this many.
const CANCELLED_SLACK: usize = 64;

/// Identifies a timer for cancelling: when it is due, its number, and its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimerKey(Mono, u64, usize);

/// All timers of a core, in the order in which they are due; those of one moment in the order
/// in which they were set.
///
/// Nearly every timer is cancelled, so cancelling only empties its slot. Its key stays in the heap for a while.
#[derive(Debug)]
pub struct Timers<T> {
    /// The first key is never that of a cancelled timer.
    heap: BinaryHeap<Reverse<TimerKey>>,
    /// Each timer with its number.
    slots: Vec<Option<(u64, T)>>,
    free: Vec<usize>,
    last: u64,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), slots: Vec::new(), free: Vec::new(), last: 0 }
    }
}

impl<T> Timers<T> {
    /// Sets a timer.
    pub fn set(&mut self, at: Mono, timer: T) -> TimerKey {
        self.last += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some((self.last, timer));
        let key = TimerKey(at, self.last, slot);
        self.heap.push(Reverse(key));
        key
    }

    /// Cancels a timer, unless it has already fired.
    pub fn cancel(&mut self, key: TimerKey) {
        self.take(key);
    }

    /// When the first is due.
    pub fn next(&self) -> Option<Mono> {
        self.heap.peek().map(|Reverse(key)| key.0)
    }

    /// Removes and returns the first timer that is due by `now`.
    pub fn pop(&mut self, now: Mono) -> Option<T> {
        let &Reverse(first) = self.heap.peek().filter(|Reverse(key)| key.0 <= now)?;
        self.take(first)
    }

    /// How many are set.
    pub fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Postpones all timers.
    pub fn delay(&mut self, micros: u64) {
        let later = |Reverse(TimerKey(at, number, slot))| {
            Reverse(TimerKey(at.after_micros(micros), number, slot))
        };
        self.heap = self.heap.drain().map(later).collect();
    }

    fn take(&mut self, TimerKey(_, number, slot): TimerKey) -> Option<T> {
        // Slots are reused, so the number must match. Otherwise a stale key would cancel another timer.
        let (_, timer) = self.slots.get_mut(slot)?.take_if(|(held, _)| *held == number)?;
        self.free.push(slot);
        let (count, slots) = (self.count(), &self.slots);
        let is_set = |Reverse(key): &Reverse<TimerKey>| {
            slots[key.2].as_ref().is_some_and(|(number, _)| *number == key.1)
        };
        if self.heap.len() > 2 * count + CANCELLED_SLACK {
            self.heap.retain(is_set);
        }
        while self.heap.peek().is_some_and(|first| !is_set(first)) {
            self.heap.pop();
        }
        Some(timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_order_unless_they_are_cancelled() {
        let mut timers = Timers::default();
        let late = timers.set(Mono(20), "late");
        timers.set(Mono(10), "first");
        timers.set(Mono(20), "last");
        assert_eq!(timers.next(), Some(Mono(10)));
        assert_eq!(timers.pop(Mono(9)), None);
        assert_eq!(timers.pop(Mono(10)), Some("first"));
        assert_eq!(timers.next(), Some(Mono(20)));
        timers.cancel(late);
        timers.delay(10);
        assert_eq!((timers.pop(Mono(29)), timers.count()), (None, 1));
        assert_eq!(timers.pop(Mono(30)), Some("last"));
        assert_eq!((timers.pop(Mono(30)), timers.next()), (None, None));
    }

    #[test]
    fn cancelled_timers_do_not_pile_up_and_their_keys_cancel_no_later_one() {
        let mut timers = Timers::default();
        timers.set(Mono(1), 0);
        let first = timers.set(Mono(2), 0);
        timers.cancel(first);
        for at in 3..10_000 {
            let key = timers.set(Mono(at), at);
            timers.cancel(first);
            assert_eq!(timers.count(), 2);
            timers.cancel(key);
        }
        assert!(timers.heap.len() < 2 * CANCELLED_SLACK && timers.slots.len() == 2);
    }
}
