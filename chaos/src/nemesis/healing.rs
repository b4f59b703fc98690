//! Faults that the cluster must handle without an admin command. If it does not, the run fails.

use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, sleep};

use super::{Director, Health};
use crate::partition::Wire;
use crate::target::Target;

impl<T: Target> Director<'_, T> {
    /// Kills a node, waits until the others have removed it, and then waits for `absence`.
    pub(super) async fn hold_death(
        &mut self,
        node: usize,
        absence: Duration,
    ) -> anyhow::Result<String> {
        let mut others = self.nodes.members();
        others.retain(|member| *member != node);
        let killed = self.target.kill(&[node]).await?;
        let healed = self.watch.well(&others, Health::Whole).await;
        // A node that is still a member is started again when the fault ends.
        let stays = healed.is_err() && self.watch.in_ring(&others, node).await;
        self.nodes.set_member(node, stays);
        let what = format!("the cluster did not heal without {}", self.nodes.name(node));
        let took = self.require(&what, healed)?.as_secs_f64();
        sleep(absence).await;
        Ok(format!("{killed}; the other nodes had removed it and were in sync after {took:.1} s"))
    }

    /// Starts a node on its old data, `absence` after the others have removed it.
    pub(super) async fn hold_late_return(
        &mut self,
        node: usize,
        absence: Duration,
    ) -> anyhow::Result<String> {
        let members = self.nodes.members();
        let removed = self.hold_death(node, absence).await?;
        self.target.start(node).await?;
        let rejoined = self.watch.well(&members, Health::Whole).await;
        let is_member = rejoined.is_ok() || self.watch.in_ring(&self.nodes.members(), node).await;
        self.nodes.set_member(node, is_member);
        let what = format!("{} did not rejoin", self.nodes.name(node));
        let took = self.require(&what, rejoined)?.as_secs_f64();
        Ok(format!("{removed}; it rejoined {took:.1} s after its return"))
    }

    /// Compares ring versions, because a member that was wrongly removed would rejoin after the cut.
    pub(super) async fn hold_zone_cut(
        &mut self,
        wires: &[Wire],
        until: Instant,
    ) -> anyhow::Result<String> {
        let members = self.nodes.members();
        let before = self.watch.version(&members).await;
        let dropped = self.hold_partition(wires, until).await?;
        self.target.mend().await?;
        let recovered = self.watch.well(&members, Health::Ready).await;
        self.require("the zone did not return", recovered)?;
        let after = self.watch.version(&members).await;
        if after != before {
            let what = format!("the ring went from version {before} to {after} during a zone cut");
            self.crashes.push(what.clone());
            bail!(what);
        }
        Ok(format!("{dropped}; the ring stayed at version {before}"))
    }

    /// Makes an error fail the run. An unconfirmed fault alone would only make it invalid.
    fn require<V>(&mut self, what: &str, result: anyhow::Result<V>) -> anyhow::Result<V> {
        result.inspect_err(|error| self.crashes.push(format!("{what}: {error:#}")))
    }
}
