//! `plan`: previews a ring change. A `tag` names the placement version that it would create, and `parent` the version
//! that it is based on.

use std::collections::BTreeMap;

use clap::Args;
use coterie_base::{InsertAll as _, SmallMap};
use coterie_client::Client;
use coterie_health::capacity;
use coterie_proto::{
    Advice, CanRestartRequest, Capacity, MemberStatus, Move, NewWeight, NewZone, PlanRequest,
    PlanResponse, RingChange, Stage,
};
use serde::{Deserialize, Serialize};

use super::admin_commands::space::{self, OutlookDocument, Space};
use crate::support::args::Show;
use crate::support::exit::{Coded, Exit};
use crate::support::nodes::{ask_any, client};
use crate::support::term::{Output, table};
use crate::support::{exit, term};

/// A change of the ring, in flags.
#[derive(Args, Clone, Debug, Default)]
pub struct ChangeArgs {
    /// Nodes to add; comma-separated or repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    join: Vec<String>,
    /// Members to decommission; comma-separated or repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    leave: Vec<String>,
    /// Set a member's weight, or override the configured weight of a joining node
    #[arg(long, value_name = "NAME=WEIGHT", value_delimiter = ',', value_parser = weight)]
    weight: Vec<(String, u32)>,
    /// Set a member's zone, or override the configured zone of a joining node
    #[arg(long, value_name = "NAME=ZONE", value_delimiter = ',', value_parser = zone)]
    zone: Vec<(String, String)>,
    /// Change the replication factor
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    replicas: Option<u8>,
    /// Allow a zone that has no members yet; otherwise it is rejected as a possible typo
    #[arg(long, value_name = "ZONE", value_delimiter = ',')]
    new_zone: Vec<String>,
    /// Move every member to the zone that it is configured with, unless --zone names it
    #[arg(long)]
    configured_zones: bool,
}

/// Preview a ring change: the data it moves and the redundancy while it runs
#[derive(Args, Debug)]
#[command(after_help = "\
This command changes nothing. COPIES is the smallest number of live, in-sync replicas that any
partition has, assuming that no other node fails or recovers. An old replica deletes its copy only
after all new replicas are in sync. The last table estimates the disk use of each node that
responds.

Exit codes: 0 the plan is valid, 1 the change is not possible, 4 a partition would have fewer
copies than --at-least.

Examples:
  coterie plan --join node-3,node-4
  coterie plan --join node-3 --leave node-0                  replace a node in one change
  coterie plan --leave node-2 --at-least 2 -o json           for scripts
  coterie plan --join node-3 -o json > plan.json && coterie apply plan.json
  coterie plan --join node-3 --partition-bytes 50000000 --rate 20000000
  coterie plan --replicas 5                                  change the replication factor
  coterie plan --weight node-1=200 --zone node-1=east")]
pub struct PlanArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// Exit with code 4 if any partition would ever have fewer live copies than this
    #[arg(long, value_name = "COPIES")]
    at_least: Option<u32>,
    /// Size of one partition; by default, estimated from the data on the node that responds
    #[arg(long, value_name = "BYTES")]
    partition_bytes: Option<u64>,
    /// Transfer rate of each node per second; by default, `anti_entropy.bytes_per_second`
    #[arg(long, value_name = "BYTES")]
    rate: Option<u64>,
    #[command(flatten)]
    show: Show,
}

/// A plan for programs.
#[derive(Serialize)]
pub struct PlanDocument<'a> {
    told_by: &'a str,
    parent: &'a str,
    tag: &'a str,
    replicas: u32,
    members: u32,
    under_way: bool,
    /// Joining nodes that the responding node has not discovered.
    unheard: &'a [String],
    /// Leaving members that are unreachable, and so would make `apply` fail.
    unreachable: &'a [String],
    partitions_moved: u64,
    /// None if there is too little data to tell; then the time is unknown, too.
    bytes_moved: Option<u64>,
    bytes_are_estimated: bool,
    takes_ms: Option<u64>,
    before: Stage,
    during: Stage,
    after: Stage,
    moves: &'a [Move],
    disks: Vec<OutlookDocument>,
}

/// What `-o json` prints, and `coterie apply` takes.
#[derive(Serialize)]
struct PlanFile<'a> {
    #[serde(flatten)]
    plan: PlanDocument<'a>,
    change: ChangeDocument,
}

/// What is asked for, so that a plan's file says what it is a plan of.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ChangeDocument {
    join: Vec<String>,
    leave: Vec<String>,
    weight: SmallMap<String, u32>,
    zone: BTreeMap<String, String>,
    replicas: u32,
    new_zone: Vec<String>,
}

impl From<RingChange> for ChangeDocument {
    fn from(change: RingChange) -> Self {
        Self {
            join: change.joins,
            leave: change.leaves,
            weight: change.weights.into_iter().map(|new| (new.name, new.weight)).collect(),
            zone: change.zones.into_iter().map(|new| (new.name, new.zone)).insert_all(),
            replicas: change.replicas,
            new_zone: change.new_zones,
        }
    }
}

impl From<ChangeDocument> for RingChange {
    fn from(change: ChangeDocument) -> Self {
        let weights = change.weight.into_iter();
        let zones = change.zone.into_iter();
        Self {
            joins: change.join,
            leaves: change.leave,
            weights: weights.map(|(name, weight)| NewWeight { name, weight }).collect(),
            zones: zones.map(|(name, zone)| NewZone { name, zone }).collect(),
            replicas: change.replicas,
            new_zones: change.new_zone,
        }
    }
}

/// `NAME=WEIGHT`.
fn weight(text: &str) -> Result<(String, u32), String> {
    let wrong = || format!("`{text}` is not NAME=WEIGHT (such as node-1=200)");
    let (name, weight) = text.split_once('=').ok_or_else(wrong)?;
    Ok((name.to_owned(), weight.parse().map_err(|_| wrong())?))
}

/// `NAME=ZONE`; the zone may be empty.
fn zone(text: &str) -> Result<(String, String), String> {
    let wrong = || format!("`{text}` is not NAME=ZONE (such as node-1=east)");
    let (name, zone) = text.split_once('=').ok_or_else(wrong)?;
    Ok((name.to_owned(), zone.to_owned()))
}

impl ChangeArgs {
    /// Whether any flag is given.
    pub(crate) fn is_given(&self) -> bool {
        self.configured_zones || self.change() != RingChange::default()
    }

    /// With `--configured-zones`, adds the zones that the nodes report to `change`.
    pub(crate) fn add_configured_zones(
        &self,
        change: &mut RingChange,
        nodes: &[MemberStatus],
    ) -> anyhow::Result<()> {
        if !self.configured_zones {
            return Ok(());
        }
        for MemberStatus { name, zone, home: replica, .. } in nodes {
            let stays = (*replica || change.joins.contains(name)) && !change.leaves.contains(name);
            if !stays || change.zones.iter().any(|it| it.name == *name) {
                continue;
            }
            if zone.is_empty() {
                let why = format!(
                    "{name} reports no zone: restart it with one, or add --zone {name}=ZONE"
                );
                return Err(Coded::error(Exit::Error, why));
            }
            change.zones.push(NewZone { name: name.clone(), zone: zone.clone() });
            if !change.new_zones.contains(zone) {
                change.new_zones.push(zone.clone());
            }
        }
        Ok(())
    }

    /// The change that the flags describe. A replication factor of 0 leaves it unchanged.
    pub fn change(&self) -> RingChange {
        let weights = self.weight.iter().cloned();
        let zones = self.zone.iter().cloned();
        RingChange {
            joins: self.join.clone(),
            leaves: self.leave.clone(),
            weights: weights.map(|(name, weight)| NewWeight { name, weight }).collect(),
            zones: zones.map(|(name, zone)| NewZone { name, zone }).collect(),
            replicas: self.replicas.unwrap_or(0).into(),
            new_zones: self.new_zone.clone(),
        }
    }
}

/// Runs the command.
///
/// # Errors
/// If there is no such version, no node answers, or standard output is closed.
pub async fn plan(args: PlanArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    // Without a name, this call only finds the members that are not in sync, whose copies the plan must not count.
    let now = crate::support::nodes::can_stop(&client, CanRestartRequest::default()).await?;
    let (view, mut change) = (now.view.unwrap_or_default(), args.change.change());
    args.change.add_configured_zones(&mut change, &view.asked().members)?;
    let asked = PlanRequest {
        change: Some(change),
        not_whole: now.not_counted.into_keys().collect(),
        partition_bytes: args.partition_bytes.unwrap_or_default(),
        bytes_per_second: args.rate.unwrap_or_default(),
        parent: String::new(),
    };
    let ask = |client: Client, address: String| {
        let asked = asked.clone();
        async move {
            let proposal = asked.change.clone().unwrap_or_default().into();
            let plan = client.plan(&address, asked).await?;
            let running = running_change(&client, &address, &plan).await;
            match Space::ask(&client, &address, proposal).await {
                Err(error) if Space::is_unsupported(&error) => Ok((plan, running, None)),
                space => Ok((plan, running, Some(space?))),
            }
        }
    };
    let (plan, running, space) = ask_any(&client, ask).await?;
    let space = space.unwrap_or_else(|| {
        term::note("warning: disk space was not checked, because the node runs an older release");
        Space::default()
    });
    exit::told(match args.show.output {
        Output::Json => {
            let change = asked.change.unwrap_or_default().into();
            term::json(&PlanFile { plan: PlanDocument::new(&plan, &space), change })
        }
        Output::Text => print(&plan, &space, &running),
    })?;
    if let Some(refusal) = space.refusal().filter(|_| args.show.output == Output::Text) {
        term::note(format_args!("`coterie apply` would be rejected, because {refusal}"));
        space.advice().iter().flat_map(Advice::lines).for_each(term::note);
    }
    let fewest = stages(&plan).into_iter().map(|stage| stage.copies_min).min().unwrap_or(0);
    Ok(if args.at_least.is_some_and(|least| fewest < least) { Exit::Degraded } else { Exit::Ok })
}

/// What holds up the ring change that must precede the plan, if there is one.
pub(crate) async fn running_change(
    client: &Client,
    address: &str,
    plan: &PlanResponse,
) -> Capacity {
    if plan.under_way { space::capacity(client, address).await } else { Capacity::default() }
}

fn stages(plan: &PlanResponse) -> [Stage; 3] {
    [plan.before, plan.during, plan.after].map(Option::unwrap_or_default)
}

fn moved(plan: &PlanResponse) -> (u64, u64) {
    let add = |(partitions, bytes): (u64, u64), moved: &Move| {
        (partitions + u64::from(moved.partitions), bytes.saturating_add(moved.bytes))
    };
    plan.moves.iter().fold((0, 0), add)
}

/// What a change would come to, for people.
///
/// # Errors
/// If standard output is closed.
pub(crate) fn print(plan: &PlanResponse, space: &Space, running: &Capacity) -> anyhow::Result<()> {
    let members = term::count(plan.members.into(), "member");
    term::line(format_args!(
        "new placement version {}: {members}, N = {} (based on {}, reported by {})",
        plan.tag, plan.replicas, plan.parent, plan.name
    ))?;
    let (partitions, bytes) = moved(plan);
    let mut sum = match partitions {
        0 => "no data moves".to_owned(),
        1 => "1 partition replica moves".to_owned(),
        more => format!("{} partition replicas move", term::grouped(more)),
    };
    if bytes > 0 {
        let about = if plan.estimated { "about " } else { "" };
        sum = format!("{sum}, {about}{} bytes", term::grouped(bytes));
    }
    if partitions > 0 && bytes == 0 {
        sum = format!("{sum} (too little data to estimate the size)");
    }
    if plan.takes_ms > 0 {
        let least = term::span(std::time::Duration::from_millis(plan.takes_ms));
        sum = format!("{sum}, taking at least {least}");
    }
    term::line(sum)?;
    if !plan.moves.is_empty() {
        let mut rows = table(&["FROM", "TO", "PARTITIONS"]);
        for Move { from, to, partitions, .. } in &plan.moves {
            rows.add_row([from.clone(), to.clone(), partitions.to_string()]);
        }
        term::line(format_args!("\n{rows}"))?;
    }
    let mut rows = table(&["WHEN", "COPIES", "NOT WRITABLE"]);
    for (when, stage) in ["now", "during", "after"].into_iter().zip(stages(plan)) {
        let not_writable = term::count(stage.unwritable.into(), "partition");
        rows.add_row([when.to_owned(), stage.copies_min.to_string(), not_writable]);
    }
    term::line(format_args!("\n{rows}"))?;
    space.print()?;
    for name in &plan.unheard {
        term::note(format_args!(
            "{} has not discovered {name}: start it with bootstrap.seeds pointing to this cluster \
             before it joins",
            plan.name
        ));
    }
    for name in &plan.unreachable {
        term::note(format_args!(
            "{name} is unreachable and cannot transfer its data, so this change would be \
             rejected. Start it, or run `coterie remove {name} --force`"
        ));
    }
    if plan.under_way && running.allows_further_change() {
        term::note(
            "another ring change is short of disk space; this one may start before it ends. The \
             moves above are relative to that unfinished version. If you apply this change now, \
             its moves and version hash can differ",
        );
    } else if let Some(stall) = capacity::stall(running).filter(|_| plan.under_way) {
        term::note(format_args!("another ring change must finish before this one, and {stall}"));
    } else if plan.under_way {
        term::note("another ring change is in progress; this one can be applied after it finishes");
    }
    Ok(())
}

impl<'a> PlanDocument<'a> {
    /// The document for a node's plan and its estimate of disk use.
    pub(crate) fn new(plan: &'a PlanResponse, space: &Space) -> Self {
        let [before, during, after] = stages(plan);
        let (partitions_moved, bytes_moved) = moved(plan);
        Self {
            told_by: &plan.name,
            parent: &plan.parent,
            tag: &plan.tag,
            replicas: plan.replicas,
            members: plan.members,
            under_way: plan.under_way,
            unheard: &plan.unheard,
            unreachable: &plan.unreachable,
            partitions_moved,
            bytes_moved: Some(bytes_moved).filter(|bytes| *bytes > 0 || partitions_moved == 0),
            bytes_are_estimated: plan.estimated,
            takes_ms: Some(plan.takes_ms).filter(|ms| *ms > 0 || partitions_moved == 0),
            before,
            during,
            after,
            moves: &plan.moves,
            disks: space.documents(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_zones_cover_every_member_that_stays() {
        let nodes = [("a", "east"), ("b", "east"), ("c", "")].map(|(name, zone)| MemberStatus {
            name: name.into(),
            zone: zone.into(),
            home: true,
            ..MemberStatus::default()
        });
        let flags = ChangeArgs { configured_zones: true, ..ChangeArgs::default() };
        let mut change = RingChange { leaves: vec!["c".into()], ..RingChange::default() };
        flags.add_configured_zones(&mut change, &nodes).unwrap();
        assert_eq!((change.zones.len(), change.new_zones), (2, vec!["east".to_owned()]));
        let error = flags.add_configured_zones(&mut RingChange::default(), &nodes).unwrap_err();
        assert!(error.to_string().starts_with("c reports no zone"), "{error}");
    }

    #[test]
    fn weights_and_zones_are_given_by_name() {
        assert_eq!(weight("node-1=200"), Ok(("node-1".to_owned(), 200)));
        assert_eq!(zone("node-1=a=b"), Ok(("node-1".to_owned(), "a=b".to_owned())));
        assert_eq!(zone("node-1="), Ok(("node-1".to_owned(), String::new())));
        for wrong in ["node-1", "node-1=", "node-1=-1", "node-1=x", "node-1=4294967296"] {
            assert!(weight(wrong).is_err(), "accepted {wrong}");
        }
        assert!(zone("node-1").is_err());
    }
}
