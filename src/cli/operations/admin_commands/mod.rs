//! `apply`, `decommission` and `remove`: admin commands that change the ring.
//!
//! ```text
//!   who takes it: a member that is ready ─▶ the command, once ─▶ begun ─▶ --wait: looks at any member
//! ```
//!
//! An admin command is sent once, to one node: the *taker*. If a slow taker had started the change, a second node would
//! refuse the command because of that change.
//!
//! A *tag* names a placement version, as `NUMBER:HASH`. Several versions are *live* while the ring changes, and only
//! one otherwise. A member's `home` field says whether a live version includes it.
//!
//! For a Kubernetes `StatefulSet`, `--and-above` decommissions the *surplus* nodes, whose ordinals a scale-down drops.
//! `--rejoin` adds those again after a scale-up, because a decommissioned node joins only on command.

mod planned;
mod rejoin;
pub(crate) mod space;
mod surplus;
mod wait;

use std::time::{Duration, Instant};

use clap::Args;
use coterie_base::ColdSort as _;
use coterie_base::text::count;
use coterie_client::{Client, Error, Options};
use coterie_health::{check_identity, removal_risks};
use coterie_proto::{
    Act, ApplyRequest, ClusterView, CollectRequest, MemberStatus, OrderResponse, OutlookRequest,
    PlanRequest, Problem, RemoveRequest, RingChange, StatusResponse,
};
use planned::Planned;
use serde::Serialize;
use space::SpaceArgs;
use surplus::Surplus;
use tokio::task::JoinSet;
use wait::{Goal, LOOK_EVERY, WaitArgs, Watchers};

use super::plan::{ChangeArgs, PlanDocument, print as print_plan, running_change};
use crate::support::args::Show;
use crate::support::exit::{Coded, Exit};
use crate::support::failure::{Advised, is_denial};
use crate::support::nodes::{ask_any, client, impatient};
use crate::support::term::Output;
use crate::support::{exit, term};

/// A little more than the time that a node allows for a majority of the members to agree.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// A new node that has not begun to join by then waits for something else, such as disk space.
const JOINS_WITHIN: Duration = Duration::from_secs(75);

/// Add or decommission nodes, or change weights, zones or the replication factor
#[derive(Args, Debug)]
#[command(after_help = "\
Describe the change with the flags of `coterie plan`, or pass the output of `coterie plan -o
json`. The command plans the change again, prints the plan and applies it. If the ring has changed
since the plan was made, nothing is applied. The cluster serves reads and writes during the
change.

Exit codes: 0 started (with --wait: finished), 1 rejected, 2 usage error, 4 no node is available
or --wait timed out, 5 unknown whether the change started.

Examples:
  coterie apply --join node-3,node-4
  coterie plan --join node-3 -o json > plan.json && coterie apply plan.json
  coterie apply --replicas 5 --wait --timeout 2h
  coterie apply --weight node-1=200 --on 2:9f86d081884c7d65      only on this placement version")]
pub struct ApplyArgs {
    /// Plan file from `coterie plan -o json`, or `-` for standard input
    #[arg(value_name = "PLAN.json")]
    plan: Option<std::path::PathBuf>,
    #[command(flatten)]
    change: ChangeArgs,
    /// Apply only if this is the current placement version (the `parent` of a plan)
    #[arg(long, value_name = "NUMBER:HASH", conflicts_with = "plan")]
    on: Option<String>,
    /// Wait until these nodes run, and add those that need a command to join; safe to repeat
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        requires = "wait",
        conflicts_with_all = ["plan", "on", "ChangeArgs"],
    )]
    rejoin: Vec<String>,
    #[command(flatten)]
    space: SpaceArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    show: Show,
}

/// Move a live node's data to the other nodes and remove it from the cluster
#[derive(Args, Debug)]
#[command(after_help = "\
The node keeps serving requests while it transfers its data, and then exits with code 0. If you
start it again, it waits for `coterie apply --join`. To preview the change, run `coterie plan
--leave NAME`.

Exit codes: 0 started (with --wait: the node has exited), 1 rejected, 3 no such member, 4 no node
is available or --wait timed out, 5 unknown whether the change started.

Examples:
  coterie decommission node-4
  coterie decommission node-4 --wait --timeout 2h
  coterie decommission coterie-3 --and-above --wait && kubectl scale sts coterie --replicas 3")]
pub struct DecommissionArgs {
    /// Name of the node
    name: String,
    /// Also decommission the nodes whose names end in a higher number; safe to repeat
    #[arg(long, requires = "wait")]
    and_above: bool,
    #[command(flatten)]
    space: SpaceArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    show: Show,
}

/// Permanently remove a dead node from the cluster
#[derive(Args, Debug)]
#[command(after_help = "\
Writes that were stored only on this node are lost. A write that a majority of its replicas stored
survives, as long as a majority of those replicas is alive. If a zone is lost, remove each of its
nodes, and wait only after the last. Writes that the zone accepted while it was cut off are lost.

For a live node, use `coterie decommission`. If only the node's disk is lost, do not remove it:
restart it with an empty data directory, and it is rebuilt from the other replicas. If a removed
node comes back, it quarantines its old data and joins as a new member.

Exit codes: 0 removed (with --wait: the ring change has finished), 1 rejected, 3 no such member, 4
a majority of members is unavailable or --wait timed out, 5 unknown whether the node was removed.

Examples:
  coterie remove node-4 --force
  coterie remove node-4 --force --wait --timeout 2h
  coterie remove node-3 --force --accept-loss      although it may hold the only copy")]
pub struct RemoveArgs {
    /// Name of the node
    name: String,
    /// Confirm that the node is permanently dead, and give up the writes that only it holds
    #[arg(long)]
    force: bool,
    /// Proceed although the node may hold the only copy of some data: during another removal or a
    /// rebuild, or while it holds hints
    #[arg(long, requires = "force")]
    accept_loss: bool,
    #[command(flatten)]
    space: SpaceArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    show: Show,
}

#[derive(Serialize)]
struct CommandDocument<'a> {
    told_by: &'a str,
    /// The new placement version. It is empty for a removal, whose version is created later.
    #[serde(skip_serializing_if = "str::is_empty")]
    tag: &'a str,
    /// Whether it was waited for.
    done: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<PlanDocument<'a>>,
}

/// Runs `apply`.
///
/// # Errors
/// If it is refused, no node takes it, it is not done in time, or standard output is closed.
pub async fn apply(args: ApplyArgs) -> anyhow::Result<Exit> {
    if !args.rejoin.is_empty() {
        return Box::pin(scale_up(&args)).await;
    }
    let mut planned = Planned::read(args.plan.as_deref(), &args.change, args.on)?;
    let (client, taker) = taker(&args.show, "").await?;
    args.change.add_configured_zones(&mut planned.change, &taker.knows.members)?;
    let asked = PlanRequest {
        change: Some(planned.change.clone()),
        parent: planned.parent.unwrap_or_default(),
        ..PlanRequest::default()
    };
    let plan = client.plan(&taker.address, asked).await?;
    let proposal = planned.change.clone().into();
    let space = args.space.ask(&client, &taker.address, proposal).await?;
    if args.show.output == Output::Text {
        print_plan(&plan, &space, &running_change(&client, &taker.address, &plan).await)?;
    }
    args.space.check(&space)?;
    // The node applies the change only on this parent, and only if it yields this tag, so the operator gets the plan
    // that was shown or saved.
    let asked = ApplyRequest {
        change: Some(planned.change),
        parent: plan.parent.clone(),
        tag: planned.tag.unwrap_or_else(|| plan.tag.clone()),
    };
    let agreed = taker.advised(&client, &[], client.apply(&taker.address, asked).await).await?;
    let document = Some(PlanDocument::new(&plan, &space));
    let command =
        BegunCommand { show: &args.show, wait: &args.wait, taker: &taker, agreed: &agreed };
    command.follow(document, &Goal::version(&agreed.tag)).await
}

/// Runs `decommission`.
///
/// # Errors
/// If it is refused, no node takes it, it is not done in time, or standard output is closed.
pub async fn decommission(args: DecommissionArgs) -> anyhow::Result<Exit> {
    if args.and_above {
        return Box::pin(scale_down(&args)).await;
    }
    let (client, taker) = taker(&args.show, &args.name).await?;
    // The node rejects an unknown or unreachable member, and gives the better reason.
    if taker.member(&args.name).is_some_and(|member| member.reachable) {
        let change = RingChange { leaves: vec![args.name.clone()], ..RingChange::default() };
        let space = args.space.ask(&client, &taker.address, change.into()).await?;
        args.space.check(&space)?;
    }
    let agreed = client.decommission(&taker.address, &args.name).await.map_err(unless_unknown);
    let agreed = taker.advised(&client, &[], agreed).await?;
    let goal = Goal::version(&agreed.tag).without(&args.name, taker.member(&args.name));
    let command =
        BegunCommand { show: &args.show, wait: &args.wait, taker: &taker, agreed: &agreed };
    command.follow(None, &goal).await
}

/// Adds the nodes of `--rejoin` that wait for a command, in one ring change.
async fn scale_up(args: &ApplyArgs) -> anyhow::Result<Exit> {
    let (began, output) = (Instant::now(), args.show.output);
    let mut told = String::new();
    let (client, taker, change) = loop {
        let (client, taker) = taker(&args.show, "").await?;
        let request = CollectRequest { ring: true, ..CollectRequest::default() };
        let view = client.collect(&taker.address, request).await?;
        let awaited = match rejoin::change(&view, &args.rejoin) {
            Ok(change) => break (client, taker, change),
            Err(awaited) => awaited,
        };
        if args.wait.remaining(began).has_expired() {
            let message = format!("timed out, and no node was added: {awaited}");
            return Err(Coded::error(Exit::Degraded, message));
        }
        if output == Output::Text && awaited != told {
            term::note(format_args!("waiting: {awaited}"));
            told = awaited;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let mut tag = String::new();
    if !change.joins.is_empty() {
        let listed = change.joins.join(", ");
        tag = taker.start_change(&client, &args.space, change).await?;
        if output == Output::Text {
            term::line(format_args!("adding {listed}"))?;
        }
        let watchers = taker.watchers(&args.show)?;
        args.wait.remaining(began).until(&watchers, &Goal::version(&tag), output).await?;
    }
    taker.report_done(&tag, output)
}

/// Decommissions all surplus nodes in one ring change, so that no data moves twice.
async fn scale_down(args: &DecommissionArgs) -> anyhow::Result<Exit> {
    let began = Instant::now();
    let (client, taker, leavers) = settled_surplus(args, began).await?;
    let mut tag = String::new();
    if !leavers.is_empty() {
        let names: Vec<_> = leavers.iter().map(|member| member.name.clone()).collect();
        let listed = names.join(", ");
        let change = RingChange { leaves: names, ..RingChange::default() };
        tag = taker.start_change(&client, &args.space, change).await?;
        if args.show.output == Output::Text {
            term::line(format_args!("decommissioning {listed}"))?;
        }
    }
    let watchers = taker.watchers(&args.show)?;
    for member in &leavers {
        let goal = Goal::version(&tag).without(&member.name, Some(member.clone()));
        args.wait.remaining(began).until(&watchers, &goal, args.show.output).await?;
    }
    taker.report_done(&tag, args.show.output)
}

/// Returns the surplus members once the ring is stable and no surplus node is about to join. Such a
/// node could join just before its pod is deleted, and would remain as a dead member.
async fn settled_surplus(
    args: &DecommissionArgs,
    began: Instant,
) -> anyhow::Result<(Client, Taker, Vec<MemberStatus>)> {
    let surplus = Surplus::starting_at(&args.name)?;
    let mut stable_since = began;
    let mut is_silent = args.show.output == Output::Json;
    loop {
        let (client, taker) = taker(&args.show, &args.name).await?;
        let mut nodes = surplus.nodes(&taker.knows)?;
        let wait = args.wait.remaining(began);
        if taker.knows.change.as_ref().is_some_and(|change| change.live.len() > 1) {
            if can_leave_stalled_ring(&client, &taker, &nodes).await {
                return Ok((client, taker, nodes));
            }
            wait.until(&taker.watchers(&args.show)?, &Goal::version(""), args.show.output).await?;
            stable_since = Instant::now();
        } else if stable_since.elapsed() >= JOINS_WITHIN || !may_join(&client, &taker, &nodes).await
        {
            nodes.retain(|node| node.home);
            return Ok((client, taker, nodes));
        } else if !is_silent {
            term::note("waiting: a surplus node is running, and may be about to join");
            is_silent = true;
        }
        if wait.has_expired() {
            let message = "timed out waiting for a stable ring; nothing was decommissioned";
            return Err(Coded::error(Exit::Degraded, message));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Whether one of `nodes` is no member, and may become one without a command.
async fn may_join(client: &Client, taker: &Taker, nodes: &[MemberStatus]) -> bool {
    if nodes.iter().all(|node| node.home) {
        return false;
    }
    let Ok(view) = client.collect(&taker.address, CollectRequest::default()).await else {
        return true;
    };
    nodes.iter().any(|node| !node.home && rejoin::awaiting_command(&view, &node.name).is_none())
}

/// Whether the current change is short of disk space, and `nodes` may leave before it ends. That
/// change may never end otherwise.
async fn can_leave_stalled_ring(client: &Client, taker: &Taker, nodes: &[MemberStatus]) -> bool {
    let Ok(ring) = client.ring(&taker.address).await else { return false };
    let stays = |node: &MemberStatus| ring.members.iter().any(|it| it.name == node.name);
    !nodes.is_empty()
        && nodes.iter().all(|node| node.home && stays(node))
        && space::capacity(client, &taker.address).await.allows_further_change()
}

/// Runs `remove`.
///
/// # Errors
/// If it is refused, no node takes it, it is not done in time, or standard output is closed.
pub async fn remove(args: RemoveArgs) -> anyhow::Result<Exit> {
    // `asking` gives up after a short time, so a check cannot hang on the dead node. `client` waits for a majority.
    let asking = client(&args.show.target)?;
    let (client, taker) = taker(&args.show, &args.name).await?;
    let RemoveArgs { name, force, accept_loss, .. } = &args;
    let (force, accept_loss) = (*force, *accept_loss);
    // The node rejects a live or unknown member, and gives the better reason.
    if let Some(dead) = taker.member(name).filter(|member| force && !member.reachable) {
        if !accept_loss {
            let safe = is_elsewhere(&asking, &taker.knows, &dead, args.show.target.pinned).await;
            taker.advised(&client, &[Act::Remove], safe).await?;
        }
        let proposal = OutlookRequest { change: None, removal: dead.name };
        let space = args.space.ask(&client, &taker.address, proposal).await?;
        taker.advised(&client, &[Act::Remove], args.space.check(&space)).await?;
    }
    let asked = RemoveRequest { name: name.clone(), force, accept_loss };
    let agreed = client.remove(&taker.address, asked).await.map_err(unless_unknown);
    let agreed = taker.advised(&client, &[], agreed).await?;
    if taker.member(name).is_some() && taker.is_removal_running() {
        term::note(format_args!(
            "warning: if {name} and another removed node kept running while cut off, they may have \
             acknowledged unchecked writes on a sloppy quorum; those are lost, and the remaining \
             nodes cannot detect that"
        ));
    }
    // The removed node is dead or cut off, so there is no process whose exit could be awaited.
    let goal = Goal::version(&agreed.tag).without(name, None);
    let command =
        BegunCommand { show: &args.show, wait: &args.wait, taker: &taker, agreed: &agreed };
    command.follow(None, &goal).await
}

/// Gives the refusal of an unknown member the exit code for "not found".
fn unless_unknown(error: Error) -> anyhow::Error {
    if error.reason() == "NO_SUCH_MEMBER" {
        return Coded::error(Exit::NotFound, error.message());
    }
    error.into()
}

/// The node that an admin command is sent to, with its status from before the command.
struct Taker {
    address: String,
    knows: StatusResponse,
}

impl Taker {
    fn member(&self, name: &str) -> Option<MemberStatus> {
        self.knows.members.iter().find(|member| member.home && member.name == name).cloned()
    }

    /// Starts a change that fits the disks, and returns its placement version.
    async fn start_change(
        &self,
        client: &Client,
        space: &SpaceArgs,
        change: RingChange,
    ) -> anyhow::Result<String> {
        let (proposal, change) = (change.clone().into(), Some(change));
        let request = PlanRequest { change: change.clone(), ..PlanRequest::default() };
        let plan = client.plan(&self.address, request).await?;
        space.check(&space.ask(client, &self.address, proposal).await?)?;
        let request = ApplyRequest { change, parent: plan.parent, tag: plan.tag };
        Ok(client.apply(&self.address, request).await?.tag)
    }

    fn report_done(&self, tag: &str, output: Output) -> anyhow::Result<Exit> {
        let document = CommandDocument { told_by: &self.knows.name, tag, done: true, plan: None };
        match output {
            Output::Json => term::json(&document)?,
            Output::Text => term::line("done")?,
        }
        Ok(Exit::Ok)
    }

    /// Adds the ways out of the cluster's problems to a refusal, except the acts that it has just `refused`.
    async fn advised<T>(
        &self,
        client: &Client,
        refused: &[Act],
        result: Result<T, impl Into<anyhow::Error>>,
    ) -> anyhow::Result<T> {
        let error = match result {
            Ok(value) => return Ok(value),
            Err(error) => error.into(),
        };
        if !matches!(exit::of_error(&error), Exit::Error | Exit::Degraded) || is_denial(&error) {
            return Err(error);
        }
        let mut advice = Box::pin(space::capacity(client, &self.address)).await.advice;
        // A problem that lets commands pass cannot explain the refusal.
        advice.retain(|it| !it.problem().can_wait() && it.problem() != Problem::Joining);
        advice.iter_mut().for_each(|it| it.ways_out.retain(|way| !refused.contains(&way.act())));
        Err(Advised::add(error, &advice))
    }

    /// A removed member still counts in the ring change, but is no longer listed.
    fn is_removal_running(&self) -> bool {
        let listed = self.knows.members.iter().filter(|member| member.home).count();
        self.knows.change.as_ref().is_some_and(|change| change.members as usize > listed)
    }

    /// Another ready member, if one responds at its advertised address with the expected identity.
    async fn substitute(&self, client: &Client, leaving: &str) -> Option<Self> {
        let is_other = |name: &str| name != leaving && name != self.knows.name;
        let mut calls = JoinSet::new();
        for member in &self.knows.members {
            if member.home && member.reachable && is_other(&member.name) {
                let (client, member) = (client.clone(), member.clone());
                calls.spawn(async move { (client.status(&member.client_address).await, member) });
            }
        }
        let mut answers = calls.join_all().await;
        answers.cold_sort_by(|a, b| a.1.name.cmp(&b.1.name));
        answers.into_iter().find_map(|(status, member)| {
            let knows = status.ok().filter(|status| status.ready)?;
            check_identity(&member, &self.knows.cluster_id, &knows).ok()?;
            Some(Self { address: member.client_address, knows })
        })
    }

    /// A client of all members, because the nodes that the user named may be the ones that leave.
    fn watchers(&self, show: &Show) -> anyhow::Result<Watchers> {
        let target = &show.target;
        let mut addresses = target.addresses()?;
        let mut learned = Vec::new();
        let members = self.knows.members.iter().filter(|_| !target.pinned);
        for member in members.filter(|member| member.home && !member.client_address.is_empty()) {
            if !addresses.contains(&member.client_address) {
                addresses.push(member.client_address.clone());
                learned.push(member.clone());
            }
        }
        let cluster_id = self.knows.cluster_id.clone();
        let client = Client::dial(target.dialer()?, addresses, impatient())?;
        Ok(Watchers { client, cluster_id, learned })
    }
}

/// Chooses a member that is ready and is not `leaving`, which is empty if no node leaves. Without one, it keeps the
/// node that answered first. The client that it returns waits long enough for a majority to agree.
async fn taker(show: &Show, leaving: &str) -> anyhow::Result<(Client, Taker)> {
    let ask = |client: Client, address: String| async move {
        client.status(&address).await.map(|knows| Taker { address, knows })
    };
    let asking = client(&show.target)?;
    let mut taker = ask_any(&asking, ask).await?;
    if !taker.knows.ready || taker.knows.name == leaving {
        taker = taker.substitute(&asking, leaving).await.unwrap_or(taker);
    }
    let options = Options { timeout: ANSWER_WITHIN, pinned: true, ..Options::default() };
    Ok((show.target.client(options)?, taker))
}

/// An admin command that has begun.
struct BegunCommand<'a> {
    show: &'a Show,
    wait: &'a WaitArgs,
    taker: &'a Taker,
    agreed: &'a OrderResponse,
}

impl BegunCommand<'_> {
    /// Tells that it has begun, or waits until it is done.
    async fn follow(&self, plan: Option<PlanDocument<'_>>, goal: &Goal) -> anyhow::Result<Exit> {
        let OrderResponse { name, tag } = self.agreed;
        let done = self.wait.is_asked();
        if self.show.output == Output::Text {
            let what = match tag.as_str() {
                "" => "confirmed the removal; a new placement version will follow".to_owned(),
                tag => format!("started the ring change to placement version {tag}"),
            };
            term::line(format_args!("{name} {what}"))?;
            let blocks = |it: &&MemberStatus| it.home && !it.reachable && !goal.removes(&it.name);
            let down: Vec<_> =
                self.taker.knows.members.iter().filter(blocks).map(|it| &*it.name).collect();
            if !down.is_empty() {
                term::note(format_args!(
                    "The ring change cannot finish until you start, replace or remove {}.",
                    down.join(", ")
                ));
            } else if !done {
                term::note("To wait until it finishes, run `coterie status --exit-when-healthy`.");
            }
        }
        if done {
            self.wait.until(&self.taker.watchers(self.show)?, goal, self.show.output).await?;
        }
        match self.show.output {
            Output::Json => term::json(&CommandDocument { told_by: name, tag, done, plan })?,
            Output::Text if done => term::line("done")?,
            Output::Text => {}
        }
        Ok(Exit::Ok)
    }
}

/// Checks that all data of a dead node also exists elsewhere, as far as the members know.
///
/// # Errors
/// If the node holds hints, or some member lacks what the node held, or does not say.
async fn is_elsewhere(
    client: &Client,
    knows: &StatusResponse,
    dead: &MemberStatus,
    is_pinned: bool,
) -> anyhow::Result<()> {
    let name = &dead.name;
    let view = crate::support::nodes::collect(client, CollectRequest::default()).await?;
    let hints = hints_held(client, &view, dead, is_pinned).await;
    if hints > 0 {
        let message = format!(
            "{name} is cut off but running, and holds {}: it may have the only copy of those \
             writes. Reconnect it so that it delivers them, or pass --accept-loss",
            count(hints, "hint")
        );
        return Err(Coded::error(Exit::Error, message));
    }
    let wanted = removal_risks(&view, knows, name);
    if wanted.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{}: {name} may hold the only copy of some data. Restart it, or pass --accept-loss if you \
         cannot",
        wanted.join("; ")
    );
    Err(Coded::error(Exit::Error, message))
}

/// The hints on a member that its peers cannot reach, or 0 if it does not answer. A secured node
/// does not query a peer's client port, so the CLI tries that too.
async fn hints_held(
    client: &Client,
    view: &ClusterView,
    member: &MemberStatus,
    is_pinned: bool,
) -> u64 {
    let mut status = view.ring_member(&member.name).and_then(|node| node.status().cloned());
    if status.is_none() && !is_pinned {
        let is_it =
            |it: &StatusResponse| check_identity(member, &view.asked().cluster_id, it).is_ok();
        status = client.status(&member.client_address).await.ok().filter(is_it);
    }
    status.and_then(|status| status.counters).map_or(0, |counters| counters.hints_held)
}
