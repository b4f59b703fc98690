//! How many sessions a worker leads at a time. Each may hold a page from each side in memory.
//!
//! Every partition that is finished with a distant peer adds a session. Late steps, refusals and
//! records that are larger than a page take sessions away.

use coterie_base::{Mono, NodeId};

use super::page::PAGE_BYTES;
use crate::window::{CongestionWindow, PENALTY};
use crate::worker::continuation::Signal;
use crate::worker::services::Context;

pub const SESSIONS_MIN: usize = 16;
pub const SESSIONS_MAX: usize = 128;
const SESSION_BYTES: usize = 2 * PAGE_BYTES as usize;

#[derive(Debug, Default)]
pub struct Width {
    window: CongestionWindow,
    /// After a stall, many sessions finish at once. That does not show that there is room for more.
    grows_from: Mono,
}

impl Width {
    pub fn sessions(&self) -> usize {
        SESSIONS_MIN + self.window.extra()
    }

    /// A read, a call or a commit has ended.
    pub fn on_step(&mut self, began: Mono, peer: NodeId, ends_partition: bool, cx: &mut Context) {
        let (now, micros) = (cx.env.now.mono, cx.env.now.mono.micros_since(began));
        if self.window.shrink_if_late(micros, cx.rpc.peers.farthest(&cx.env)) {
            self.grows_from = self.grows_from.max(now.after_micros(micros));
        } else if ends_partition && now >= self.grows_from && cx.rpc.peers.distance(peer) > 0 {
            // The pages of all sessions should fit into `commit_bytes_max` together.
            let fitting = cx.env.config.tuning.commit_bytes_max / SESSION_BYTES;
            self.window.grow(fitting.clamp(SESSIONS_MIN, SESSIONS_MAX) - SESSIONS_MIN);
            cx.env.signal(Signal::SessionWanted);
        }
    }

    pub fn on_answer(&mut self, bytes: u64, is_refusal: bool) {
        let excess = usize::try_from(bytes).unwrap_or(usize::MAX) / SESSION_BYTES;
        self.window.shrink(if is_refusal { PENALTY } else { excess });
    }
}
