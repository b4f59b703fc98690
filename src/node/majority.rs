//! Whether a node has reached a majority of the members since it started.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::api::backend::MemberStatus;
use crate::gossip::ControlCore;

/// Whether this process has ever reached a majority of the members while it was ready.
///
/// It is never reset. Otherwise a load balancer would drop the survivors of an outage, which can
/// still serve some requests.
#[derive(Default)]
pub(super) struct MajorityLatch(AtomicBool);

impl MajorityLatch {
    /// Sets the latch if the core reaches a majority now, and returns whether it is set.
    pub(super) fn update(&self, core: &impl ControlCore) -> bool {
        if !self.0.load(Ordering::Relaxed) && core.settled() {
            self.0.store(true, Ordering::Relaxed);
        }
        self.0.load(Ordering::Relaxed)
    }
}

/// Why a ready node does not pass `/servingz` yet.
pub(super) fn no_majority(members: Vec<MemberStatus>) -> String {
    format!(
        "the node has not reached a majority of the members since it started; it cannot reach {}",
        unreachable(members).join(", ")
    )
}

pub(super) fn unreachable(members: Vec<MemberStatus>) -> Vec<String> {
    let members = members.into_iter().filter(|member| member.home && !member.reachable);
    members.map(|member| member.name).collect()
}
