//! Changes the healing policy, and waits until the cluster has agreed.
//!
//! *Healing* removes a member that has been down for too long. Its policy is an entry in the membership log.

use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use coterie_protocol::control::{Control, ControlInput, PolicyChange};

use crate::ports::node::PolicyFailure;
use crate::server::lifecycle::wires::Switchboard;

/// This is a little longer than the time for which the control core keeps proposing a policy.
const AGREED_WITHIN: Duration = Duration::from_secs(21);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Implements `Administration::change_policy`.
pub(crate) async fn change_policy(
    node: &Switchboard,
    change: PolicyChange,
) -> Result<(), PolicyFailure> {
    // A change can need two log entries: a new delay, and then a *resume*, which accepts the removals so far.
    let steps = lock(&node.core).policy_steps(change);
    for step in steps {
        agree_on(node, step).await?;
    }
    Ok(())
}

async fn agree_on(node: &Switchboard, change: PolicyChange) -> Result<(), PolicyFailure> {
    let now = node.clock.now();
    let (before, target) = {
        let mut core = lock(&node.core);
        (core.policy_entry(), core.request_policy(now, change).map_err(PolicyFailure::Refused)?)
    };
    // A resume may leave the policy as it is, and takes effect only with its entry.
    let is_agreed = |it: &Control| it.policy_entry() > before && it.policy() == target;
    // The request changed the core outside the gossip thread, so this wakes that thread to send the proposal.
    node.mailbox.input(ControlInput::Tick);
    let start = Instant::now();
    while !is_agreed(&lock(&node.core)) {
        if start.elapsed() > AGREED_WITHIN {
            return Err(PolicyFailure::Undecided);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(())
}
