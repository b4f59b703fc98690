//! Whether a term may have been deposed without noticing. Safety does not depend on this.
//!
//! A candidate tells the proposer before it takes over, unless it cannot reach it. The other replicas
//! then protect the proposer, but only while it is active.

use coterie_base::Mono;

use crate::worker::services::{Context, Route};

#[derive(Debug, Default)]
pub struct Contact {
    last_win: Mono,
    /// Whether some replica has been unreachable since then.
    was_cut_off: bool,
}

impl Contact {
    /// A quorum has granted a question of this term.
    pub fn on_win(&mut self, route: &Route, cx: &Context) {
        self.last_win = cx.env.now.mono;
        self.was_cut_off = route.others().flatten().any(|node| !cx.rpc.peers.should_ask(node));
    }

    pub fn on_unreachable(&mut self) {
        self.was_cut_off = true;
    }

    pub fn is_in_doubt(&self, route: &Route, cx: &Context) -> bool {
        let is_old =
            cx.env.now.mono.micros_since(self.last_win) >= cx.env.config.tuning.replica_timeout;
        let is_quiet = |node| cx.rpc.peers.may_be_cut_off(node, &cx.env);
        is_old && (self.was_cut_off || route.others().flatten().any(is_quiet))
    }
}
