//! Takes over partitions before their first request, where distance makes a takeover slow.
//!
//! A worker that has register requests and a distant peer *announces* that to every worker of the cluster.
//! For a while, each of them then keeps its forwarding sessions open, and takes over and settles the
//! partitions of which it is the first replica. Only client requests cause announcements, so all of this
//! stops in an idle cluster. Safety does not depend on it.

use coterie_base::{Mono, Partition};

use super::proposer::Proposer;
use crate::worker::continuation::{RegisterTimer, Timer};
use crate::worker::interface::{Activity, WorkerEffect};
use crate::worker::services::{Context, Env};

/// For how long a request or an announcement counts.
const ACTIVE_MS: u64 = 30_000;
/// After any announcement, a worker makes none for this long, or up to twice as long.
const QUIET_MS: u64 = 6_000;
/// A node starts this many takeovers or comparisons in each step. Three nodes warm 4,096 partitions in 6 s.
const STEP_PARTITIONS: usize = 32;
const STEP_MS: u64 = 125;
/// A pass waits while the takeovers of this many steps are running, as on a slow disk.
const STEPS_IN_FLIGHT: usize = 4;
/// The pause between two passes over the partitions.
const PAUSE_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub struct Warming {
    /// Until when a client request waits to be announced.
    requested_until: Mono,
    quiet_until: Mono,
    active_until: Mono,
    /// The next partition of the pass.
    next: u16,
    is_distant: bool,
    is_armed: bool,
}

impl Warming {
    pub fn on_request(&mut self, env: &mut Env) {
        self.requested_until = env.now.mono.after_millis(ACTIVE_MS);
        self.arm(0, env);
    }

    pub fn on_announcement(&mut self, env: &mut Env) {
        let now = env.now.mono;
        self.quiet_until = now.after_millis(QUIET_MS + env.random() % QUIET_MS);
        (self.requested_until, self.active_until) = (now, now.after_millis(ACTIVE_MS));
        self.arm(0, env);
    }

    pub fn on_timer(&mut self, proposer: &mut Proposer, cx: &mut Context) {
        let now = cx.env.now.mono;
        // One slow answer can make a peer seem distant. Session renewals correct that before the next step.
        let was_distant = std::mem::replace(&mut self.is_distant, cx.rpc.peers.should_warm());
        let is_due = (self.quiet_until..self.requested_until).contains(&now);
        if is_due && was_distant && self.is_distant {
            // The slow-node monitors carry the announcement, because their gossip already reaches every member.
            let activity = Activity { announces_registers: true, ..Activity::default() };
            cx.env.emit(WorkerEffect::Activity(activity));
            self.on_announcement(&mut cx.env);
        }
        self.is_armed = false;
        if now < self.active_until && self.step(proposer, cx) && self.is_distant {
            self.arm(STEP_MS, &mut cx.env);
        } else if now < self.active_until.max(self.requested_until) {
            self.arm(PAUSE_MS, &mut cx.env);
        }
    }

    /// Returns false at the end of a pass. Without a distant peer, it starts one takeover, which measures them.
    fn step(&mut self, proposer: &mut Proposer, cx: &mut Context) -> bool {
        let Some(view) = cx.env.view().cloned() else { return false };
        let workers = cx.env.config.workers;
        let share = if self.is_distant { STEP_PARTITIONS.div_ceil(workers) } else { 1 };
        let mut left = share.min((share * STEPS_IN_FLIGHT).saturating_sub(proposer.takeovers()));
        while left > 0 && self.next < view.partitions() {
            let partition = Partition(self.next).registers();
            self.next += 1;
            if cx.env.owns(partition) && view.is_replica(partition) && proposer.warm(partition, cx)
            {
                left -= 1;
            }
        }
        self.next %= view.partitions();
        left == 0
    }

    fn arm(&mut self, millis: u64, env: &mut Env) {
        if !self.is_armed && env.view().is_some() {
            self.is_armed = true;
            env.arm(env.now.mono.after_millis(millis), Timer::Register(RegisterTimer::Warming));
        }
    }
}
