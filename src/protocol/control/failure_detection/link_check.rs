//! Tests all links once the periodic exchange has found one that does not answer.
//!
//! The transport closes a stream only if a message goes unanswered. A node that is cut off would
//! otherwise need one exchange for each peer to notice it.

use coterie_base::{Mono, NodeId};

use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::wire::messages::ControlMessage;

/// The pause after a check, for each peer. One frozen peer therefore causes few of them.
const PAUSE_PER_PEER_MS: u64 = 250;
/// So many unanswered exchanges in a row start a check in spite of the pause.
const UNANSWERED_MAX: u32 = 3;

#[derive(Default)]
pub(crate) struct LinkCheck {
    /// The partner of the last exchange, and when that began.
    last_exchange: Option<(NodeId, Mono)>,
    /// Exchanges in a row.
    unanswered: u32,
    paused_until: Mono,
}

impl LinkCheck {
    /// A new exchange begins. If the last one had no answer, this challenges every peer that has been
    /// just as silent.
    pub(crate) fn on_exchange(&mut self, env: &mut Env, peers: &Peers, partner: NodeId) {
        let now = env.now.mono;
        let Some((last, began)) = self.last_exchange.replace((partner, now)) else { return };
        let is_silent = |id: &NodeId| {
            peers.get(*id).is_some_and(|it| it.is_connected() && it.last_message < Some(began))
        };
        self.unanswered = if is_silent(&last) { self.unanswered.saturating_add(1) } else { 0 };
        if (self.unanswered > 0 && now >= self.paused_until) || self.unanswered == UNANSWERED_MAX {
            let silent: Vec<NodeId> = peers.connected().into_iter().filter(is_silent).collect();
            self.paused_until = now.after_millis(PAUSE_PER_PEER_MS * silent.len() as u64);
            for id in silent {
                peers.send(env, id, ControlMessage::Challenge(env.identity.boot));
            }
        }
    }
}
