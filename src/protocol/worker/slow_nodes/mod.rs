//! Finds the nodes that respond much more slowly than the others, whatever the cause.
//!
//! ```text
//!   every worker ── Activity ──▶ monitor (worker 0) ◀── Ping, Pong ──▶ the monitors of a few peers
//!   every worker ◀─ SlowNodes ─────┘
//! ```
//!
//! A node's *response time* is the round trip of a ping beyond the shortest one, plus its current wait
//! for the disk. Each monitor *suspects* the watched nodes whose times stand out. Gossip on
//! the pings spreads the suspects, and all monitors derive one verdict from them.
//!
//! A slow node remains a replica and gets every write. It is the last choice as a proposer, a coordinator and a source
//! of reads, and a request waits for it only if it must. Safety does not depend on any of this.

mod history;
mod monitor;
mod reports;
mod verdict;
mod watch_list;

use std::mem;

use self::monitor::{INTERVAL_MS, Monitor};
use super::continuation::Timer;
use super::interface::{Activity, WorkerEffect};
use super::services::Context;

/// One worker's part in the measurement.
#[derive(Debug, Default)]
pub struct SlowNodes {
    /// Only the first worker's monitor gets inputs.
    pub monitor: Monitor,
    has_clients: bool,
    is_report_due: bool,
}

impl SlowNodes {
    /// Schedules a report if the step has served a client or has left work for the disk.
    pub fn after_step(&mut self, was_request: bool, cx: &mut Context) {
        self.has_clients |= was_request;
        if !self.is_report_due
            && (self.has_clients || cx.store.is_waiting())
            && cx.env.view().is_some()
        {
            self.is_report_due = true;
            cx.env.arm(cx.env.now.mono.after_millis(INTERVAL_MS), Timer::Activity);
        }
    }

    pub fn report(&mut self, cx: &mut Context) {
        self.is_report_due = false;
        // Announcements of registers only share the monitor's gossip. `registers/warming.rs` sends its own reports.
        let activity = Activity {
            has_clients: mem::take(&mut self.has_clients),
            announces_registers: false,
            commit_micros: cx.store.commit_watch.take_peak(cx.env.now.mono),
            read_micros: cx.store.take_read_peak(&cx.env),
        };
        cx.env.emit(WorkerEffect::Activity(activity));
    }
}
