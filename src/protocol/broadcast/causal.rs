//! Causal order for messages of different callers (Birman, Schiper and Stephenson's CBCAST).
//!
//! A node that has stalled reads its peers' backlogs in any order. So each publish call names its
//! *causes*, the calls that its sender had received, and a receiver holds it until it has delivered those.
//!
//! - A cause counts once the sender has received it, even if the sender still holds it.
//! - A call omits what its sender's earlier calls or its other causes imply. The list therefore grows
//!   with the number of concurrent calls, and not with the size of the cluster.
//! - Nothing is sent again, so the wait is bounded. A process that was awaited in vain is *silent*, and
//!   nothing waits for it until it is heard again.

use std::collections::VecDeque;

use coterie_base::{Boot, Mono, SmallMap};

/// Waiting is measured in checks, so that a pause of this node does not use it up.
const CHECK_MICROS: u64 = 100_000;
/// After this many checks a call is overdue. That is well before its caller's deadline.
const OVERDUE_CHECKS: u64 = 2;
/// About 2 s, which is enough to read every backlog.
const WAIT_CHECKS_MAX: u64 = 20;
/// Holds the full backlogs of several callers.
const HELD_BYTES_MAX: u64 = 32 << 20;
/// Older calls are not named. That bounds the list of a node that rarely publishes.
const AGE_MICROS_MAX: u64 = 60_000_000;
/// Several processes for each node of a large cluster. The one that was heard longest ago is forgotten.
const PROCESSES_MAX: usize = 2048;

/// A publish call, and with it all earlier ones of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallId {
    /// Boots are random, so they identify a process across nodes.
    pub(super) boot: Boot,
    pub(super) published: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cause {
    pub(super) call: CallId,
    /// How long ago the sender received it. A process that is younger cannot expect the call.
    pub(super) age_micros: u64,
}

/// The calls that this node has received since it last published, and that no other one implies.
#[derive(Default)]
pub(super) struct Frontier(SmallMap<Boot, (u64, Mono)>);

/// Releases items after their causes, and those of one process in order. Time starts with this process.
pub(super) struct HoldQueue<T> {
    processes: SmallMap<Boot, CallerProgress>,
    /// No queue is empty.
    queues: SmallMap<Boot, VecDeque<Held<T>>>,
    bytes: u64,
    checks: u64,
    check_at: Option<Mono>,
}

#[derive(Default)]
struct CallerProgress {
    released: u64,
    is_silent: bool,
    heard: Mono,
}

struct Held<T> {
    item: T,
    published: u64,
    causes: Vec<CallId>,
    bytes: u64,
    /// The number of checks when it arrived.
    since: u64,
}

impl Frontier {
    pub(super) fn note(&mut self, now: Mono, call: CallId, causes: &[Cause]) {
        for Cause { call: implied, .. } in causes {
            if self.0.get(&implied.boot).is_some_and(|it| it.0 <= implied.published) {
                self.0.remove(&implied.boot);
            }
        }
        if self.0.insert(call.boot, (call.published, now)).is_none() {
            self.forget_old(now);
        }
    }

    /// The causes of this node's next call.
    pub(super) fn take(&mut self, now: Mono) -> Vec<Cause> {
        self.forget_old(now);
        let cause = |(boot, (published, at))| Cause {
            call: CallId { boot, published },
            age_micros: now.micros_since(at),
        };
        std::mem::take(&mut self.0).into_iter().map(cause).collect()
    }

    fn forget_old(&mut self, now: Mono) {
        self.0.retain(|_, (_, at)| now.micros_since(*at) < AGE_MICROS_MAX);
    }
}

impl<T> HoldQueue<T> {
    pub(super) fn new() -> Self {
        Self {
            processes: SmallMap::new(),
            queues: SmallMap::new(),
            bytes: 0,
            checks: 0,
            check_at: None,
        }
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.check_at
    }

    /// Adds an item whose release completes `call`. Call [`Self::pop`] next.
    pub(super) fn push(&mut self, now: Mono, call: CallId, causes: &[Cause], bytes: u64, item: T) {
        self.progress(now, call.boot).is_silent = false;
        // A call from before this process started was never sent to it, so waiting for that call is useless.
        let expected = causes.iter().filter(|it| it.age_micros <= now.0).map(|it| it.call);
        let causes: Vec<CallId> = expected.filter(|it| !self.is_met(*it)).collect();
        let bytes = bytes + (size_of::<Held<T>>() + size_of_val(&causes[..])) as u64;
        let held = Held { item, published: call.published, causes, bytes, since: self.checks };
        self.queues.entry(call.boot).or_default().push_back(held);
        self.bytes += bytes;
        self.check_at.get_or_insert(now.after_micros(CHECK_MICROS));
    }

    /// The next item whose causes have been released, or that can wait no longer.
    pub(super) fn pop(&mut self, now: Mono) -> Option<T> {
        loop {
            let ready = self.queues.keys().find(|boot| self.awaited_by(**boot).is_none());
            if let Some(&boot) = ready {
                return self.release(now, boot);
            }
            let (&oldest, queue) = self.queues.iter().min_by_key(|(_, queue)| queue[0].since)?;
            if self.checks - queue[0].since <= WAIT_CHECKS_MAX && self.bytes <= HELD_BYTES_MAX {
                return None;
            }
            // Give up on the call that never arrived, not on those held behind it, so that they keep their order.
            match self.missing_for(oldest) {
                Some(missing) => self.silence(now, missing),
                None => return self.release(now, oldest),
            }
        }
    }

    /// Runs a check if one is due, and returns the items that have become overdue. Call [`Self::pop`] next.
    pub(super) fn tick(&mut self, now: Mono) -> Vec<&mut T> {
        if self.check_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.check_at = Some(now.after_micros(CHECK_MICROS));
        self.checks += 1;
        let checks = self.checks;
        let all = self.queues.values_mut().flatten();
        all.filter(|it| checks - it.since == OVERDUE_CHECKS).map(|it| &mut it.item).collect()
    }

    fn release(&mut self, now: Mono, boot: Boot) -> Option<T> {
        let queue = self.queues.get_mut(&boot)?;
        let held = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&boot);
        }
        if self.queues.is_empty() {
            self.check_at = None;
        }
        self.bytes -= held.bytes;
        let progress = self.progress(now, boot);
        progress.released = progress.released.max(held.published);
        Some(held.item)
    }

    /// Ends all waits for a process.
    fn silence(&mut self, now: Mono, boot: Boot) {
        self.progress(now, boot).is_silent = true;
        for held in self.queues.values_mut().flatten() {
            held.causes.retain(|it| it.boot != boot);
        }
    }

    fn is_met(&self, cause: CallId) -> bool {
        let progress = self.processes.get(&cause.boot);
        progress.is_some_and(|it| it.is_silent || it.released >= cause.published)
    }

    /// A process for which the first item of this one waits.
    fn awaited_by(&self, boot: Boot) -> Option<Boot> {
        let first = self.queues.get(&boot)?.front()?;
        first.causes.iter().find(|it| !self.is_met(**it)).map(|it| it.boot)
    }

    /// Follows the waits to a call that has not arrived. `None` for a cycle, which takes a faulty peer.
    fn missing_for(&self, boot: Boot) -> Option<Boot> {
        let chain = std::iter::successors(Some(boot), |boot| self.awaited_by(*boot));
        chain.take(self.queues.len() + 1).find(|boot| !self.queues.contains_key(boot))
    }

    fn progress(&mut self, now: Mono, boot: Boot) -> &mut CallerProgress {
        if self.processes.len() >= PROCESSES_MAX
            && !self.processes.contains_key(&boot)
            && let Some((&oldest, _)) = self.processes.iter().min_by_key(|(_, it)| it.heard)
        {
            self.processes.remove(&oldest);
        }
        let progress = self.processes.entry(boot).or_default();
        progress.heard = now;
        progress
    }
}
