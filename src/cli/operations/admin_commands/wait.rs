//! Polls the members until the ring change of an admin command has finished.

use std::time::{Duration, Instant};

use clap::Args;
use coterie_client::{Client, Error};
use coterie_health::capacity::stall;
use coterie_health::{UnderWay, check_identity};
use coterie_proto::{
    Capacity, CollectRequest, GaveWay, MemberStatus, RingResponse, StatusResponse,
};

use crate::support::exit::{Coded, Exit};
use crate::support::nodes::{ask_any, health};
use crate::support::term::Output;
use crate::support::{args, term};

/// Between two looks.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// What is left is told again after this, if nothing else has changed.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Whether to wait, and how long.
#[derive(Args, Debug)]
pub(super) struct WaitArgs {
    /// Wait for the change to finish, and report progress
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait; the change continues after a timeout
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "1h",
        value_parser = args::duration,
        requires = "wait",
    )]
    timeout: Duration,
}

/// What is waited for.
pub(super) struct Goal {
    /// The version that was made; empty if any will do.
    tag: String,
    /// The name that must no longer be in the ring.
    gone: Option<String>,
    /// The node whose process must have exited by then.
    exits: Option<MemberStatus>,
}

/// The nodes that can report progress.
pub(super) struct Watchers {
    pub(super) client: Client,
    pub(super) cluster_id: String,
    /// The members whose addresses came from the member list. Another node may have one by now.
    pub(super) learned: Vec<MemberStatus>,
}

impl Goal {
    /// Waits until this version, or a later one, is the only live version.
    pub(super) fn version(tag: &str) -> Self {
        Self { tag: tag.to_owned(), gone: None, exits: None }
    }

    /// Also waits until the ring has no member of this name, and the node in `exits` has exited.
    pub(super) fn without(self, name: &str, exits: Option<MemberStatus>) -> Self {
        Self { gone: Some(name.to_owned()), exits, ..self }
    }

    pub(super) fn removes(&self, name: &str) -> bool {
        self.gone.as_deref() == Some(name)
    }

    /// The fate of the version, if it lost a conflict with a concurrent change. The node that created it retries the
    /// change on top of the winner, and reports on that.
    ///
    /// # Errors
    /// If it was given up.
    fn gave_way(&self, statuses: &[StatusResponse]) -> anyhow::Result<Option<GaveWay>> {
        let mut told =
            statuses.iter().filter_map(|status| status.change.as_ref()?.gave_way.as_ref());
        let Some(gave_way) = told.find(|gave_way| gave_way.version == self.tag) else {
            return Ok(None);
        };
        let GaveWay { version, given_up, .. } = gave_way;
        if given_up.is_empty() {
            return Ok(Some(gave_way.clone()));
        }
        let message = format!(
            "version {version} conflicted with a concurrent ring change, and was abandoned \
             because it is no longer valid: {given_up}"
        );
        Err(Coded::error(Exit::Error, message))
    }

    /// Whether it is reached, as a node sees it.
    fn is_reached(
        &self,
        status: &StatusResponse,
        ring: &RingResponse,
        gave_way: Option<&GaveWay>,
    ) -> bool {
        let live = status.change.as_ref().map_or_default(|change| change.live.as_slice());
        let [only] = live else { return false };
        // An empty tag counts as number 0, so any single live version satisfies it.
        let number = |tag: &str| -> u32 {
            tag.split(':').next().and_then(|number| number.parse().ok()).unwrap_or(0)
        };
        // After a lost conflict, a higher number may belong to the winner, so only the report on the retry counts.
        let made = match gave_way {
            Some(gave_way) => gave_way.over,
            None => *only == self.tag || number(only) > number(&self.tag),
        };
        let is_there = |name: &String| ring.members.iter().any(|member| member.name == *name);
        made && !self.gone.as_ref().is_some_and(is_there)
    }
}

impl WaitArgs {
    pub(super) fn is_asked(&self) -> bool {
        self.wait
    }

    /// The same options, less the time that has passed since `began`.
    pub(super) fn remaining(&self, began: Instant) -> Self {
        Self { wait: self.wait, timeout: self.timeout.saturating_sub(began.elapsed()) }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.timeout.is_zero()
    }

    /// Waits until the goal is reached.
    ///
    /// # Errors
    /// If it is not in time, or was given up.
    pub(super) async fn until(
        &self,
        watchers: &Watchers,
        goal: &Goal,
        output: Output,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        let until = began + self.timeout;
        let (mut told, mut was_reached) = (Told::default(), false);
        let (mut capacity, mut checked) = (Capacity::default(), began);
        loop {
            let seen = look(watchers).await;
            let gave_way = match &seen {
                Ok(seen) => goal.gave_way(&seen.statuses)?,
                Err(_) => None,
            };
            let waits = match seen {
                Ok(Seen { statuses, ring, .. })
                    if goal.is_reached(&statuses[0], &ring, gave_way.as_ref()) =>
                {
                    was_reached = true;
                    if watchers.has_exited(goal, &statuses[0].members, began).await {
                        return Ok(());
                    }
                    told.tell(output, "the node is shutting down", "");
                    "the node has not exited".to_owned()
                }
                Ok(Seen { change: Some(change), .. }) => {
                    if checked.elapsed() >= TELL_EVERY || Instant::now() >= until {
                        (capacity, checked) = (watchers.capacity().await, Instant::now());
                    }
                    let change = change.explained_by(&capacity);
                    let causes = change.away().chain(stall(&capacity));
                    let stage: Vec<String> = [change.stage()].into_iter().chain(causes).collect();
                    let stage = stage.join("; ");
                    told.tell(output, &stage, &change.left());
                    let waits: Vec<String> = change.waits().collect();
                    waits.join("; ")
                }
                Ok(Seen { change: None, .. }) => {
                    "the next placement version has not been published yet".to_owned()
                }
                Err(error) if !was_reached && is_denied(&error) => {
                    return Err(error.context("cannot follow the ring change, which continues"));
                }
                Err(error) => {
                    // The only reachable node may have been the one that left.
                    if was_reached && watchers.has_exited(goal, &[], began).await {
                        return Ok(());
                    }
                    told.tell(output, &error.to_string(), "");
                    error.to_string()
                }
            };
            if Instant::now() >= until {
                let message =
                    format!("timed out waiting, but the change is still in progress: {waits}");
                return Err(Coded::error(Exit::Degraded, message));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// A failed handshake does not count, because a certificate may lack an address that was learned.
fn is_denied(error: &anyhow::Error) -> bool {
    let mut calls = error.chain().filter_map(|cause| cause.downcast_ref::<Error>());
    calls.any(|call| call.is_an_answer() && call.is_denial())
}

/// What was told last, so that nothing is told twice.
#[derive(Default)]
struct Told {
    stage: String,
    at: Option<Instant>,
}

impl Told {
    fn tell(&mut self, output: Output, stage: &str, left: &str) {
        let due = self.at.is_none_or(|at| at.elapsed() >= TELL_EVERY) && !left.is_empty();
        if output == Output::Json || (stage == self.stage && !due) {
            return;
        }
        let left = if left.is_empty() { String::new() } else { format!("; remaining: {left}") };
        term::note(format_args!("waiting: {stage}{left}"));
        (self.stage, self.at) = (stage.to_owned(), Some(Instant::now()));
    }
}

/// How far it is, as one node and all that it knows see it.
struct Seen {
    /// The first is that of the node which was asked first.
    statuses: Vec<StatusResponse>,
    ring: RingResponse,
    change: Option<UnderWay>,
}

async fn look(watchers: &Watchers) -> anyhow::Result<Seen> {
    let ask = |client: Client, address: String| {
        let expected = watchers.learned.iter().find(|it| it.client_address == address).cloned();
        let cluster_id = watchers.cluster_id.clone();
        async move {
            let request = CollectRequest { ring: true, ..CollectRequest::default() };
            let view = client.collect(&address, request).await?;
            // A given address can lead to any node of the cluster.
            let node_id = view.asked().node_id.clone();
            let expected = expected.unwrap_or(MemberStatus { node_id, ..MemberStatus::default() });
            match check_identity(&expected, &cluster_id, view.asked()) {
                Ok(()) => Ok(view),
                Err(why) => {
                    Err(Error::from_status(tonic::Status::unavailable(why), &address, false))
                }
            }
        }
    };
    let view = ask_any(&watchers.client, ask).await?;
    let others = view.statuses().filter(|other| other.node_id != view.asked().node_id);
    let statuses: Vec<_> = [view.asked()].into_iter().chain(others).cloned().collect();
    let change = UnderWay::of(&statuses[0], &statuses);
    Ok(Seen { statuses, ring: view.ring.unwrap_or_default(), change })
}

impl Watchers {
    /// What may explain a slow change. It is empty if no node answers.
    async fn capacity(&self) -> Capacity {
        health(&self.client).await.ok().and_then(|it| it.capacity).unwrap_or_default()
    }

    /// Whether the leaving node has exited: `members` shows no connection to it, and its process
    /// does not respond at its address. That address may be unreachable from here.
    async fn has_exited(&self, goal: &Goal, members: &[MemberStatus], began: Instant) -> bool {
        let Some(leaver) = &goal.exits else { return true };
        if members.iter().any(|member| member.node_id == leaver.node_id && member.reachable) {
            return false;
        }
        self.client.status(&leaver.client_address).await.ok().is_none_or(|status| {
            // A service manager may restart the node at once. A process younger than the wait shows that it exited.
            let has_restarted = Duration::from_millis(status.uptime_ms) < began.elapsed();
            status.node_id != leaver.node_id || has_restarted
        })
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto::{Change, RingMember};

    use super::*;

    fn status(live: &[&str]) -> StatusResponse {
        let live = live.iter().map(|tag| (*tag).to_owned()).collect();
        let change = Some(Change { live, ..Change::default() });
        StatusResponse { change, ..StatusResponse::default() }
    }

    fn ring(members: &[&str]) -> RingResponse {
        let member = |name: &&str| RingMember { name: (*name).to_owned(), ..RingMember::default() };
        RingResponse { members: members.iter().map(member).collect(), ..RingResponse::default() }
    }

    #[test]
    fn a_version_is_reached_when_it_or_one_after_it_lives_alone() {
        let goal = Goal::version("3:0a");
        let reached = |live: &[&str]| goal.is_reached(&status(live), &ring(&["a"]), None);
        assert!(reached(&["3:0a"]) && reached(&["4:0c"]));
        assert!(!reached(&["2:09"]), "not heard of yet");
        assert!(!reached(&["2:09", "3:0a"]), "under way");
        assert!(!reached(&["3:0b"]), "a rival has stayed");
    }

    #[test]
    fn a_version_that_gave_way_is_reached_when_who_made_it_says_so() {
        let goal = Goal::version("3:0a");
        let told = |version: &str, over| {
            let gave_way = GaveWay { version: version.to_owned(), over, ..GaveWay::default() };
            let change = Change { gave_way: Some(gave_way), ..Change::default() };
            [status(&["3:0b"]), StatusResponse { change: Some(change), ..status(&[]) }]
        };
        let reached = |live: &str, told: &[StatusResponse]| {
            goal.is_reached(&status(&[live]), &ring(&["a"]), goal.gave_way(told).unwrap().as_ref())
        };
        assert!(reached("3:0b", &told("3:0a", true)), "the other one has done it, too");
        assert!(!reached("4:0c", &told("3:0a", false)), "that is somebody else's");
        assert!(reached("4:0c", &told("2:07", false)), "so is what gave way");
    }

    #[test]
    fn a_name_is_gone_when_the_only_version_does_not_name_it() {
        let goal = Goal::version("").without("b", None);
        let reached =
            |live: &[&str], members: &[&str]| goal.is_reached(&status(live), &ring(members), None);
        assert!(reached(&["2:0a"], &["a"]));
        assert!(!reached(&["1:0a"], &["a", "b"]), "the version without it follows");
        assert!(!reached(&["1:0a", "2:0b"], &["a"]), "the version with it is live");
    }
}
