//! Reaches the parts of the control core that concern healing.

use std::any::Any;
use std::time::{Duration, Instant};

use super::reports::Reports;
use crate::api::node::PolicyFailure;
use crate::node::lifecycle::wires::Switchboard;
use crate::protocol::control::{Control, ControlInput, PolicyChange, PolicyRefused};
use crate::sync::lock;

/// A little longer than the control core proposes a policy.
const AGREED_WITHIN: Duration = Duration::from_secs(21);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Extends [`Reports`], which is released and cannot gain a method. Only the real core heals.
pub(crate) trait Healing {
    fn control(&self) -> Option<&Control>;

    fn control_mut(&mut self) -> Option<&mut Control>;
}

impl<K: Reports + 'static> Healing for K {
    fn control(&self) -> Option<&Control> {
        (self as &dyn Any).downcast_ref()
    }

    fn control_mut(&mut self) -> Option<&mut Control> {
        (self as &mut dyn Any).downcast_mut()
    }
}

/// Implements `Administration::change_policy`.
pub(crate) async fn change_policy<W, K: Reports + 'static>(
    node: &Switchboard<W, K>,
    change: PolicyChange,
) -> Result<(), PolicyFailure> {
    let steps = lock(&node.core).control().map_or(vec![change], |it| it.policy_steps(change));
    for step in steps {
        agree_on(node, step).await?;
    }
    Ok(())
}

async fn agree_on<W, K: Reports + 'static>(
    node: &Switchboard<W, K>,
    change: PolicyChange,
) -> Result<(), PolicyFailure> {
    let now = node.clock.now();
    let request = |it: &mut Control| Ok((it.policy_entry(), it.request_policy(now, change)?));
    let requested = lock(&node.core).control_mut().map(request);
    let (before, target) =
        requested.unwrap_or(Err(PolicyRefused::UpgradeRequired)).map_err(PolicyFailure::Refused)?;
    // A resume may leave the policy as it is, and takes effect only with its entry.
    let is_agreed = |it: &Control| it.policy_entry() > before && it.policy() == target;
    node.mailbox.input(ControlInput::Tick);
    let start = Instant::now();
    while !lock(&node.core).control().is_some_and(is_agreed) {
        if start.elapsed() > AGREED_WITHIN {
            return Err(PolicyFailure::Undecided);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(())
}
