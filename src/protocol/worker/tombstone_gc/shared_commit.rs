//! One commit for the steps of many rounds, in the partitions that this node does not replicate.

use coterie_base::Partition;

use super::relay;
use crate::step::Change;
use crate::worker::continuation::{Durable, Outbox, Timer, Waiter};
use crate::worker::services::{Context, Env};

/// The steps of the next commit. A timer is armed unless there are none.
#[derive(Debug, Default)]
pub struct SharedCommit {
    changes: Vec<Change>,
    steps: Vec<(Partition, Durable)>,
}

impl SharedCommit {
    /// Waits a moment for other steps, since the drains of a batch end later than its other steps.
    pub fn add(
        &mut self,
        partition: Partition,
        changes: Vec<Change>,
        step: Durable,
        env: &mut Env,
    ) {
        if self.steps.is_empty() {
            let due = env.now.mono.after_micros(relay::pause(Outbox::Own, env));
            env.arm(due, Timer::GcSharedCommit);
        }
        self.changes.extend(changes);
        self.steps.push((partition, step));
    }

    pub fn on_timer(&mut self, cx: &mut Context) {
        let Self { changes, steps } = std::mem::take(self);
        cx.store.commit(changes, Waiter::GcShared(steps), &mut cx.env);
    }
}
