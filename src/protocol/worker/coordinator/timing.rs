//! The lifetime of a request: its timer, its deadline and how long it waits for a silent node.

use coterie_base::Mono;

use crate::timers::TimerKey;
use crate::worker::continuation::{OpId, Timer};
use crate::worker::services::Env;

/// Replica timeouts that a write waits for a silent node. With one, a brief stall of a node would
/// fail every write forwarded to it, and make every hint stored for it count toward W.
pub const SILENCE_MAX: u64 = 3;
/// The most time that is reserved for the reply to a forwarded write, in microseconds.
const REPLY_RESERVE_MAX: u64 = 100_000;

/// The state of a request after an event.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Running,
    /// It has replied and awaits nothing more.
    Done,
    /// A put has read digests and found that it is a retry. It must start over and read the values,
    /// because a retry replicates the record as it is.
    NeedsValues,
    /// A put cannot read the local copy. It has not been applied, so another node can coordinate it.
    Declined,
}

/// The one timer of a request. It never fires later than the deadline.
#[derive(Debug)]
pub struct RequestTimer {
    op: OpId,
    deadline: Mono,
    key: TimerKey,
}

impl RequestTimer {
    /// Arms the timer to fire in `micros`.
    pub fn start(op: OpId, micros: u64, deadline: Mono, env: &mut Env) -> Self {
        let due = env.now.mono.after_micros(micros).min(deadline);
        Self { op, deadline, key: env.timers.set(due, Timer::Request(op)) }
    }

    pub fn deadline(&self) -> Mono {
        self.deadline
    }

    pub fn has_expired(&self, env: &Env) -> bool {
        env.now.mono >= self.deadline
    }

    pub fn reset(&mut self, due: Mono, env: &mut Env) {
        self.cancel(env);
        self.key = env.timers.set(due.min(self.deadline), Timer::Request(self.op));
    }

    pub fn cancel(&self, env: &mut Env) {
        env.timers.cancel(self.key);
    }
}

/// The deadline for the receiver of a forwarded write. It is up to a tenth earlier than the sender's.
/// Otherwise the error that names the missing replicas would arrive too late, and the sender would
/// blame the receiver.
pub fn forwarded_deadline(deadline: Mono, now: Mono) -> Mono {
    let left = deadline.micros_since(now);
    now.after_micros(left - (left / 10).min(REPLY_RESERVE_MAX))
}

/// When to stop waiting for a silent node: after `timeouts` replica timeouts, or halfway to the
/// deadline if that is sooner. The other half is left for another attempt.
pub fn silence_ends(timeouts: u64, deadline: Mono, env: &Env) -> Mono {
    let left = deadline.micros_since(env.now.mono);
    env.now.mono.after_micros((timeouts * env.config.tuning.replica_timeout).min(left / 2))
}
