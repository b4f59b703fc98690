//! What is seen of the nodes from outside, as any client can see it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use coterie_client::Client;
use coterie_proto::StatusResponse;
use tokio::time::{Instant, timeout_at};

use crate::caller::Nodes;

/// How long nodes may take until they are ready again.
const READY_WITHIN: Duration = Duration::from_secs(90);
/// How long a disk may take to be rebuilt, or the ring to change, without getting any further: all that it
/// holds is moved.
const WHOLE_WITHIN: Duration = Duration::from_secs(240);
/// How often something is looked at that is waited for.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The nodes share a machine, so each adds to those times.
const WITHIN_PER_NODE: Duration = Duration::from_secs(1);
/// Polling many nodes must leave them the CPUs.
const PAUSE_PER_NODE: Duration = Duration::from_millis(20);
/// An error names this many of the nodes that are not well.
const NAMED_MAX: usize = 10;
/// Round trips, of which the median counts.
const ROUND_TRIPS: usize = 5;

/// How well a cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Every node is ready, and sees all others alive in a ring that does not change.
    Ready,
    /// And no disk lacks anything.
    Whole,
    /// And nobody keeps anything for others: another disk may be taken.
    Quiet,
}

/// Looks at nodes, with short timeouts and connections of its own.
#[derive(Clone, Debug)]
pub struct Watch {
    nodes: Arc<Nodes>,
}

/// Since when nothing has got better. What takes long because there is much of it does not stand still.
struct Standstill {
    since: Instant,
    /// The partitions that were still to be rebuilt, or to be moved.
    left: u64,
}

impl Standstill {
    /// How long it has lasted. Nobody knows what is left while a node is silent.
    fn lasts(&mut self, now: Instant, left: Option<u64>) -> Duration {
        if let Some(left) = left {
            if left < self.left {
                self.since = now;
            }
            self.left = left;
        }
        now.duration_since(self.since)
    }
}

/// How many partitions a node has still to rebuild, or to bring to new replicas.
fn left_of(status: &StatusResponse) -> u64 {
    let moving = status.change.as_ref().and_then(|change| change.left.as_ref());
    let lost = status.counters.unwrap_or_default().partitions_lost;
    lost + moving.map_or(0, |left| left.partitions)
}

impl Health {
    fn label(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Whole => "in sync",
            Self::Quiet => "in sync and free of hints",
        }
    }

    fn within(self) -> Duration {
        match self {
            Self::Ready => READY_WITHIN,
            Self::Whole | Self::Quiet => WHOLE_WITHIN,
        }
    }

    /// What a node's status lacks, in a cluster of so many.
    fn lacks(self, status: &StatusResponse, members: usize) -> Option<String> {
        if !status.ready {
            return Some(format!("is not ready: {}", status.not_ready_because));
        }
        let replicas = status.members.iter().filter(|member| member.home);
        let (count, alive) =
            (replicas.clone().count(), replicas.filter(|m| m.state == "alive").count());
        if (count, alive) != (members, members) {
            return Some(format!("sees {count} members ({alive} alive) instead of {members}"));
        }
        let live = status.change.as_ref().map_or(0, |change| change.live.len());
        if live != 1 {
            return Some(format!("has {live} active ring versions"));
        }
        let counters = status.counters.unwrap_or_default();
        if self >= Self::Whole && (counters.partitions_lost > 0 || !status.rebuilding.is_empty()) {
            let lost = counters.partitions_lost;
            return Some(format!("is rebuilding {lost} partitions: {}", status.rebuilding));
        }
        let hints = counters.hints_held;
        (self >= Self::Quiet && hints > 0).then(|| format!("holds {hints} hints"))
    }
}

impl Watch {
    /// For these nodes.
    pub fn new(nodes: &Arc<Nodes>) -> Self {
        Self { nodes: nodes.clone() }
    }

    /// A client of one node alone, and the address to ask it at.
    pub fn client(&self, node: usize) -> (&Client, &str) {
        self.nodes.probe(node)
    }

    /// How a node sees itself and the cluster.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn status(&self, node: usize) -> Result<StatusResponse, coterie_client::Error> {
        let (client, address) = self.client(node);
        client.status(address).await
    }

    /// Waits until these nodes, which are all members, are well. Answers with how long it took.
    ///
    /// # Errors
    /// If they are not, and get no better for a certain time: with what each lacks.
    pub async fn well(&self, members: &[usize], health: Health) -> anyhow::Result<Duration> {
        let size = u32::try_from(members.len())?;
        let (began, limit) = (Instant::now(), health.within() + WITHIN_PER_NODE * size);
        let mut standstill = Standstill { since: began, left: 0 };
        loop {
            self.nodes.init_if_new().await;
            let (mut waiting, mut left) = (Vec::new(), Some(0));
            for &node in members {
                let status = self.status(node).await;
                left = left.zip(status.as_ref().ok()).map(|(sum, status)| sum + left_of(status));
                let lacks = match status {
                    Ok(status) => health.lacks(&status, members.len()),
                    Err(error) => Some(format!("does not respond ({error})")),
                };
                waiting.extend(lacks.map(|lacks| format!("{} {lacks}", self.nodes.name(node))));
            }
            if waiting.is_empty() {
                return Ok(began.elapsed());
            }
            if standstill.lasts(Instant::now(), left) > limit {
                bail!(
                    "the cluster was not {} within {limit:?}: {}{}",
                    health.label(),
                    waiting[..waiting.len().min(NAMED_MAX)].join("; "),
                    if waiting.len() > NAMED_MAX { "; and more" } else { "" }
                );
            }
            tokio::time::sleep(LOOK_EVERY.max(PAUSE_PER_NODE * size)).await;
        }
    }

    /// Sees that these nodes, which are ready, run as other processes than at that time.
    ///
    /// # Errors
    /// If one has been up for longer, or does not tell.
    pub async fn restarted_since(&self, nodes: &[usize], then: Instant) -> anyhow::Result<()> {
        let until = Instant::now() + READY_WITHIN;
        for &node in nodes {
            let mut status = self.status(node).await;
            while status.is_err() && Instant::now() < until {
                tokio::time::sleep(LOOK_EVERY).await;
                status = self.status(node).await;
            }
            let up = Duration::from_millis(status?.uptime_ms);
            let ago = then.elapsed();
            if up > ago {
                let name = self.nodes.name(node);
                bail!(
                    "{name} has been up for {up:.1?}, so it did not restart in the last {ago:.1?}"
                );
            }
        }
        Ok(())
    }

    /// The highest version of the ring that any of these nodes knows.
    pub async fn version(&self, members: &[usize]) -> u32 {
        let mut highest = 0;
        for &node in members {
            let status = self.status(node).await;
            highest = highest.max(status.map_or(0, |status| status.placement_number));
        }
        highest
    }

    /// Whether any of these nodes sees another one in the ring.
    pub async fn in_ring(&self, members: &[usize], node: usize) -> bool {
        let name = self.nodes.name(node);
        for &member in members {
            let Ok(status) = self.status(member).await else { continue };
            if status.members.iter().any(|one| one.home && one.name == name) {
                return true;
            }
        }
        false
    }

    /// Asks a node until `until`, and answers with how long it was silent.
    ///
    /// # Errors
    /// If it has answered.
    pub async fn is_silent_until(&self, node: usize, until: Instant) -> anyhow::Result<Duration> {
        let began = Instant::now();
        while Instant::now() < until {
            if let Ok(Ok(_)) = timeout_at(until, self.status(node)).await {
                bail!("{} responded while paused", self.nodes.name(node));
            }
            tokio::time::sleep_until(until.min(Instant::now() + LOOK_EVERY)).await;
        }
        Ok(began.elapsed())
    }

    /// How long a node takes to answer.
    ///
    /// # Errors
    /// If it does not.
    pub async fn round_trip(&self, node: usize) -> anyhow::Result<Duration> {
        let mut times = Vec::new();
        let mut failed = None;
        for _ in 0..ROUND_TRIPS {
            let began = Instant::now();
            match self.status(node).await {
                Ok(_) => times.push(began.elapsed()),
                Err(error) => failed = Some(error),
            }
        }
        times.sort_unstable();
        match (times.get(times.len() / 2), failed) {
            (Some(median), _) => Ok(*median),
            (None, error) => Err(error.context("no round trip was measured")?.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto::{Change, Counters, MemberStatus};

    use super::*;

    fn well() -> StatusResponse {
        let member =
            || MemberStatus { state: "alive".to_owned(), home: true, ..MemberStatus::default() };
        StatusResponse {
            ready: true,
            members: vec![member(), member(), member()],
            change: Some(Change { live: vec!["1:a".to_owned()], ..Change::default() }),
            counters: Some(Counters::default()),
            ..StatusResponse::default()
        }
    }

    /// What a status that was made worse lacks to be ready, whole and quiet.
    fn lacks(worse: impl Fn(&mut StatusResponse)) -> [bool; 3] {
        let mut status = well();
        worse(&mut status);
        [Health::Ready, Health::Whole, Health::Quiet]
            .map(|health| health.lacks(&status, 3).is_some())
    }

    #[test]
    fn a_rebuild_that_goes_on_has_all_the_time_that_it_needs() {
        let began = Instant::now();
        let mut standstill = Standstill { since: began, left: 0 };
        let mut lasts =
            |seconds, left| standstill.lasts(began + Duration::from_secs(seconds), left).as_secs();
        let looks =
            [(1, Some(9)), (2, Some(9)), (3, Some(8)), (4, None), (5, Some(8)), (6, Some(9))];
        assert_eq!(looks.map(|(at, left)| lasts(at, left)), [1, 2, 0, 1, 2, 3]);
    }

    #[test]
    fn a_cluster_is_whole_when_no_disk_lacks_anything_and_quiet_without_hints() {
        assert_eq!(lacks(|_| {}), [false; 3]);
        assert_eq!(lacks(|status| status.ready = false), [true; 3]);
        assert_eq!(lacks(|status| status.members[1].state = "down".to_owned()), [true; 3]);
        assert_eq!(lacks(|status| drop(status.members.pop())), [true; 3]);
        let joining = |status: &mut StatusResponse| {
            status.change.as_mut().unwrap().live.push("2:b".to_owned());
        };
        assert_eq!(lacks(joining), [true; 3]);
        let counted =
            |counters| move |status: &mut StatusResponse| status.counters = Some(counters);
        let lost = Counters { partitions_lost: 1, ..Counters::default() };
        assert_eq!(lacks(counted(lost)), [false, true, true]);
        assert_eq!(lacks(|status| status.rebuilding = "disk".to_owned()), [false, true, true]);
        let hints = Counters { hints_held: 1, ..Counters::default() };
        assert_eq!(lacks(counted(hints)), [false, false, true]);
    }
}
