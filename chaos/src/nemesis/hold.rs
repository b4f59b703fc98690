//! How each fault is brought about and held, and what must be seen of it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, bail};
use coterie_proto::{ApplyRequest, PlanRequest, RemoveRequest, RingChange};
use tokio::time::{Instant, sleep_until};

use super::clock::{Probes, reported_skew};
use super::{Director, Health, Strike};
use crate::caller::{Caller, Subject};
use crate::fault::Fault;
use crate::partition::Wire;
use crate::scenario::{Nemesis, WorkloadKind};
use crate::stock::Change;
use crate::target::Target;

/// The cluster refuses to remove a node until it has declared it down.
const REMOVABLE_WITHIN: Duration = Duration::from_secs(90);
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// After the last write, a node still stores its peers' commit numbers for over half a second.
const IDLE_BEFORE_PROBE: Duration = Duration::from_millis(1200);

impl<T: Target> Director<'_, T> {
    /// Brings it about, and answers with what was seen of it after its time.
    pub(super) async fn hold(
        &mut self,
        number: u32,
        strike: &Strike<'_>,
    ) -> anyhow::Result<String> {
        let Strike { nemesis, nodes, .. } = strike;
        let until = Instant::now() + nemesis.lasts;
        let name = self.nodes.name(nodes[0]).to_owned();
        match nemesis.fault {
            Fault::Kill => {
                let seen = self.target.kill(nodes).await?;
                self.down_since_us = Some(self.recorder.now_us());
                sleep_until(until).await;
                Ok(seen)
            }
            Fault::PowerCut => self.hold_power_cut(nemesis).await,
            Fault::Wipe => {
                let seen = self.target.wipe(nodes[0]).await?;
                sleep_until(until).await;
                Ok(seen)
            }
            Fault::Pause => self.hold_pause(nodes, until).await,
            Fault::Partition => self.hold_partition(&strike.wires, until).await,
            Fault::ZoneLoss => {
                let mut seen = vec![self.hold_partition(&strike.wires, until).await?];
                for &node in nodes {
                    seen.push(self.target.wipe(node).await?);
                }
                Ok(seen.join("; "))
            }
            Fault::Network => self.hold_network(strike, until).await,
            Fault::HoldPackets => self.hold_packets(nodes[0], until).await,
            Fault::FullDisk => {
                let seen = self.target.fill(nodes[0]).await?;
                sleep_until(until).await;
                Ok(format!("{name}: {seen}"))
            }
            Fault::FillVolumes => self.hold_fill(strike).await,
            Fault::SlowDisk => {
                let seen = self.target.stall(nodes[0], nemesis.lasts).await?;
                Ok(format!("{name}: {seen}"))
            }
            Fault::ClockJump => self.hold_clock(number, strike).await,
            Fault::RollingRestart => self.hold_restart(strike).await,
            Fault::Upgrade => self.hold_upgrade(strike).await,
            Fault::Backup => self.hold_backup(nodes[0], until).await,
            Fault::EnableSecurity => self.hold_enable_security(strike).await,
            Fault::RotateSecrets => self.hold_rotation(strike).await,
            Fault::Join => self.hold_join(nodes[0], until).await,
            Fault::Leave => self.hold_leave(nodes[0], until).await,
            Fault::Remove => self.hold_remove(nodes[0], until).await,
            Fault::Die => self.hold_death(nodes[0], nemesis.lasts).await,
            Fault::ReturnLate => self.hold_late_return(nodes[0], nemesis.lasts).await,
            Fault::ZoneCut => self.hold_zone_cut(&strike.wires, until).await,
        }
    }

    async fn hold_power_cut(&mut self, nemesis: &Nemesis) -> anyhow::Result<String> {
        let has_probe = !nemesis.hung_syncs.is_zero();
        let before_probe = if has_probe { IDLE_BEFORE_PROBE } else { Duration::ZERO };
        let idle = nemesis.idle_registers.max(before_probe);
        let switches =
            self.idle_switches.iter().chain(self.load_switch.iter().filter(|_| has_probe));
        let switches: Vec<_> = switches.cloned().collect();
        if !idle.is_zero() {
            for switch in &switches {
                switch.store(true, Relaxed);
            }
            tokio::time::sleep(idle).await;
        }
        let until = Instant::now() + nemesis.hung_syncs + nemesis.lasts;
        // An idle cluster puts the probe into the first hung batch of every replica.
        let number = self.next_fault;
        let mut caller = Caller::new(self.nodes.clone(), self.recorder.clone(), number);
        let probe = async {
            if has_probe {
                let key = format!("set/power-cut/{number}");
                let (value, request_id) = (Some(key.clone()), u128::from(number).to_be_bytes());
                let change = Change { value, request_id, ..Change::default() };
                caller.write(&Subject { workload: WorkloadKind::Set, key: &key }, &change).await;
            }
            std::future::pending::<anyhow::Result<String>>().await
        };
        // In this order, the syncs hang before the probe begins. The cut ends an unanswered probe.
        let seen = tokio::select! {
            biased;
            seen = self.target.cut_power(nemesis.hung_syncs) => seen,
            never = probe => never,
        };
        for switch in &switches {
            switch.store(false, Relaxed);
        }
        sleep_until(until).await;
        seen
    }

    pub(super) async fn hold_partition(
        &mut self,
        wires: &[Wire],
        until: Instant,
    ) -> anyhow::Result<String> {
        self.target.cut(wires).await?;
        self.down_since_us = Some(self.recorder.now_us());
        sleep_until(until).await;
        let counts = self.target.dropped(wires).await?;
        if let Some(at) = counts.iter().position(|count| *count == 0) {
            let (from, to) = (self.nodes.name(wires[at].from), self.nodes.name(wires[at].to));
            bail!("no packets were dropped from {from} to {to}");
        }
        let sum: u64 = counts.iter().sum();
        Ok(format!("{sum} packets were dropped on {} links", wires.len()))
    }

    async fn hold_network(
        &mut self,
        strike: &Strike<'_>,
        until: Instant,
    ) -> anyhow::Result<String> {
        let (network, node) = (strike.nemesis.network, strike.nodes[0]);
        let before = self.watch.round_trip(node).await?;
        self.target.shape(Some(network)).await?;
        sleep_until(until).await;
        let during = self.watch.round_trip(node).await?;
        if during < before.max(network.delay / 2) && during < network.delay {
            bail!("the round-trip time is {during:.1?}, and was {before:.1?} before the fault");
        }
        let seen = self.target.shaped(network).await?;
        Ok(format!("{seen}; the round-trip time went from {before:.1?} to {during:.1?}"))
    }

    async fn hold_packets(&mut self, node: usize, until: Instant) -> anyhow::Result<String> {
        let proxy = self.proxies.get(node).context("the node has no proxy")?;
        proxy.hold();
        sleep_until(until).await;
        let (segments, name) = (proxy.release().await, self.nodes.name(node));
        if segments == 0 {
            bail!("no client sent anything to {name}");
        }
        Ok(format!("{segments} segments were held back, and then delivered to {name}"))
    }

    async fn hold_pause(&mut self, nodes: &[usize], until: Instant) -> anyhow::Result<String> {
        let mut seen = Vec::new();
        for &node in nodes {
            seen.push(self.target.pause(node).await?);
        }
        self.down_since_us = Some(self.recorder.now_us());
        // All at the same time: each must be silent until the end.
        let mut watched = tokio::task::JoinSet::new();
        for &node in nodes {
            let watch = self.watch.clone();
            watched.spawn(async move { (node, watch.is_silent_until(node, until).await) });
        }
        while let Some(ended) = watched.join_next().await {
            let (node, silent) = ended?;
            seen.push(format!("{} did not respond for {:.1?}", self.nodes.name(node), silent?));
        }
        Ok(seen.join("; "))
    }

    async fn hold_clock(&mut self, number: u32, strike: &Strike<'_>) -> anyhow::Result<String> {
        let (node, jump_s, lasts) = (strike.nodes[0], strike.jump_s, strike.nemesis.lasts);
        let mut others = self.nodes.members();
        others.retain(|member| *member != node);
        let probes = Probes::write(&self.watch, number, &others, jump_s, lasts).await;
        let until = Instant::now() + lasts;
        self.target.set_clock(node, jump_s).await?;
        sleep_until(until).await;
        let seen = match probes.seen(&self.watch, node).await {
            Ok(seen) => seen,
            Err(error) => {
                let address = self.target.admin_address(node)?;
                reported_skew(&address, self.nodes.credentials(), jump_s).await.ok_or(error)?
            }
        };
        Ok(format!("clock of {} shifted by {jump_s:+} s: {seen}", self.nodes.name(node)))
    }

    /// Each is down for the fault's time, and the next one goes when all are ready.
    pub(super) async fn hold_restart(&mut self, strike: &Strike<'_>) -> anyhow::Result<String> {
        let mut seen = Vec::new();
        for &node in &strike.nodes {
            seen.push(self.target.stop(node).await?);
            tokio::time::sleep(strike.nemesis.lasts).await;
            self.target.start(node).await?;
            self.watch.well(&strike.nodes, Health::Ready).await?;
        }
        Ok(seen.join(", "))
    }

    /// A cluster that started with fewer nodes than replicas has as many now.
    async fn raise_replicas(&self, members: &[usize]) -> anyhow::Result<()> {
        let (client, address) = self.nodes.client(members[0]);
        let change =
            Some(RingChange { replicas: u32::try_from(self.replicas)?, ..RingChange::default() });
        let plan = client
            .plan(address, PlanRequest { change: change.clone(), ..PlanRequest::default() })
            .await?;
        client.apply(address, ApplyRequest { change, parent: plan.parent, tag: plan.tag }).await?;
        self.watch.well(members, Health::Whole).await.map(drop)
    }

    async fn hold_join(&mut self, node: usize, until: Instant) -> anyhow::Result<String> {
        let members = self.nodes.members();
        let before = self.watch.version(&members).await;
        self.target.join(node).await?;
        let all: Vec<usize> = members.iter().copied().chain([node]).collect();
        let well = self.watch.well(&all, Health::Whole).await;
        // Whether or not it came to an end: who is in the ring is a member.
        let joined = well.is_ok() || self.watch.in_ring(&members, node).await;
        self.nodes.set_member(node, joined);
        let (took, name) = (well?, self.nodes.name(node));
        if all.len() == self.replicas {
            self.raise_replicas(&all).await?;
        }
        let after = self.watch.version(&all).await;
        if after <= before {
            bail!("{name} joined, but the ring is still at version {before}");
        }
        sleep_until(until).await;
        let took = took.as_secs_f64();
        Ok(format!("{name} joined and was in sync after {took:.1} s (ring version {after})"))
    }

    /// The node stays a dead member until `until`.
    async fn hold_remove(&mut self, node: usize, until: Instant) -> anyhow::Result<String> {
        let mut others = self.nodes.members();
        others.retain(|member| *member != node);
        let killed = self.target.kill(&[node]).await?;
        sleep_until(until).await;
        let name = self.nodes.name(node).to_owned();
        let request = RemoveRequest { name: name.clone(), force: true, accept_loss: false };
        let (client, address) = self.nodes.client(others[0]);
        while let Err(error) = client.remove(address, request.clone()).await {
            // An attempt that timed out may still have had its effect.
            if !self.watch.in_ring(&others, node).await {
                break;
            }
            if until.elapsed() > REMOVABLE_WITHIN {
                return Err(error).with_context(|| format!("cannot remove {name}"));
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
        self.nodes.set_member(node, false);
        let took = self.watch.well(&others, Health::Whole).await?.as_secs_f64();
        Ok(format!("{killed} and removed; the other nodes were in sync after {took:.1} s"))
    }

    async fn hold_leave(&mut self, node: usize, until: Instant) -> anyhow::Result<String> {
        let mut others = self.nodes.members();
        others.retain(|member| *member != node);
        let before = self.watch.version(&others).await;
        let name = self.nodes.name(node).to_owned();
        let (client, address) = self.nodes.client(others[0]);
        let order = client.decommission(address, name.clone()).await;
        order.with_context(|| format!("cannot decommission {name}"))?;
        let ended = self.target.left(node).await;
        let stays = ended.is_err() && self.watch.in_ring(&others, node).await;
        self.nodes.set_member(node, stays);
        let ended = ended?;
        let took = self.watch.well(&others, Health::Whole).await?.as_secs_f64();
        let after = self.watch.version(&others).await;
        if after <= before {
            bail!("{name} left, but the ring is still at version {before}");
        }
        sleep_until(until).await;
        Ok(format!(
            "{ended}; the other nodes were in sync at ring version {after} after {took:.1} s"
        ))
    }
}
