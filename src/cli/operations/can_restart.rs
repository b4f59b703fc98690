//! `can-restart`: tells whether a node or a zone can stop now without any partition losing its quorum. A node makes the
//! decision, and this command only adds the case of a member that healing has removed.

use std::collections::BTreeMap;

use clap::Args;
use coterie_base::SmallSet;
use coterie_client::Client;
use coterie_proto::{CanRestartRequest, RingResponse};
use serde::Serialize;

use crate::support::args::Show;
use crate::support::exit::{Coded, Exit};
use crate::support::nodes::{ask_any, can_stop, client};
use crate::support::term::Output;
use crate::support::{exit, term};

/// Check whether a node or zone can stop without any partition losing its quorum
#[derive(Args, Debug)]
#[command(after_help = "\
The command queries every member. The answer is yes if, without this node, every other live node
still reaches a majority of in-sync replicas for every partition. A replica counts only if its node
responds, is ready, has a working disk with free space, is not slow, is not rebuilding it, has no
pending hints, has caught up on missed writes, and has the same placement version as the others.
During a ring change the answer is no, unless a member is unreachable and holds the change up. Then
the rule applies to the old and the new replicas. With --zone, most members must also remain.
For a member that healing has removed, and that is still down, the answer is yes.

Exit codes: 0 it can be stopped, 3 no such member or zone, 4 it cannot be stopped, or too few nodes
responded to decide.

Examples:
  coterie can-restart node-1 && systemctl restart coterie
  until coterie can-restart $POD; do sleep 5; done
  coterie can-restart --zone eu-west-1a
  coterie can-restart node-1 -o json")]
pub struct CanRestartArgs {
    /// Name of the node
    #[arg(required_unless_present = "zone")]
    name: Option<String>,
    /// Check all nodes of this zone together
    #[arg(long, conflicts_with = "name", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    zone: Option<String>,
    #[command(flatten)]
    show: Show,
}

/// The answer.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct RestartVerdict {
    name: String,
    can_restart: bool,
    /// Whether most members would remain. Only for a zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    keeps_majority: Option<bool>,
    /// The change of the ring that is under way, if one is.
    changing: Option<String>,
    /// Partitions that would be left without a majority of live, in-sync replicas.
    short: u32,
    partitions: u32,
    /// Members whose copies do not count, each with why.
    not_counted: BTreeMap<String, String>,
}

/// Runs the command.
///
/// # Errors
/// If no node answers, there is no such member, or standard output is closed.
pub async fn can_restart(args: CanRestartArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    let is_zone = args.zone.is_some();
    let request = CanRestartRequest {
        name: args.name.clone().unwrap_or_default(),
        zone: args.zone.clone().unwrap_or_default(),
    };
    let name = args.zone.or(args.name).unwrap_or_default();
    let answer = can_stop(&client, request).await?;
    let keeps_majority = answer.keeps_majority;
    if is_zone && keeps_majority.is_none() {
        let told = "the node did not say whether the zone can stop, because it runs an older \
                    release; ask an upgraded node with --addr, or check one node at a time";
        return Err(Coded::error(Exit::Degraded, told));
    }
    // Healing removes a member that stays down, and stopping that member is harmless unless it has returned: it may
    // then be delivering writes that only it has.
    let mut nodes = answer.view.iter().flat_map(|view| &view.nodes);
    let is_running = nodes.any(|node| node.member().name == name);
    let ring = &answer.view.and_then(|view| view.ring).unwrap_or_default();
    if !answer.is_member && is_zone {
        let zones = ring.members.iter().map(|it| it.zone.as_str()).filter(|it| !it.is_empty());
        let zones: Vec<&str> = zones.collect::<SmallSet<_>>().into_iter().collect();
        let zones = if zones.is_empty() { "not set".to_owned() } else { zones.join(", ") };
        let told = format!("no member is in zone {name}; the zones are {zones}");
        return Err(Coded::error(Exit::NotFound, told));
    }
    if !answer.is_member && !is_running && was_healed(&client, &name).await {
        exit::told(match args.show.output {
            Output::Json => term::json(&RestartVerdict {
                name,
                can_restart: true,
                partitions: ring.partitions,
                ..RestartVerdict::default()
            }),
            Output::Text => {
                term::line(format_args!("yes: healing has removed {name}, so it holds no replica"))
                    .map_err(Into::into)
            }
        })?;
        return Ok(Exit::Ok);
    }
    if !answer.is_member {
        let names: Vec<&str> = ring.members.iter().map(|member| member.name.as_str()).collect();
        let told = format!("{name} is not a member; the members are {}", names.join(", "));
        return Err(Coded::error(Exit::NotFound, told));
    }
    let verdict = RestartVerdict {
        name,
        keeps_majority,
        can_restart: answer.can_restart,
        changing: Some(answer.changing).filter(|change| !change.is_empty()),
        short: answer.short_partitions,
        partitions: ring.partitions,
        not_counted: answer.not_counted.into_iter().collect(),
    };
    exit::told(match args.show.output {
        Output::Json => term::json(&verdict),
        Output::Text => print(&verdict, ring),
    })?;
    Ok(if verdict.can_restart { Exit::Ok } else { Exit::Degraded })
}

/// Whether healing has removed this member, and no operator has accepted that yet.
async fn was_healed(client: &Client, name: &str) -> bool {
    let ask = |client: Client, address: String| async move { client.healing(&address, None).await };
    ask_any(client, ask).await.is_ok_and(|report| report.removed.iter().any(|it| it == name))
}

fn print(verdict: &RestartVerdict, ring: &RingResponse) -> anyhow::Result<()> {
    let RestartVerdict { name, short, partitions, .. } = verdict;
    let name = if verdict.keeps_majority.is_some() { format!("zone {name}") } else { name.clone() };
    let majority = ring.replicas / 2 + 1;
    if verdict.can_restart {
        term::line(format_args!(
            "yes: without {name}, every partition still has at least {majority} of {} replicas \
             live and in sync",
            ring.replicas
        ))?;
    } else if *short == 0 && verdict.keeps_majority == Some(false) {
        term::line(format_args!("no: without {name}, no majority of the members would remain"))?;
    } else if let Some(from_to) = verdict.changing.as_ref().filter(|_| *short == 0) {
        term::line(format_args!(
            "no: a ring change {from_to} is in progress; see `coterie status`"
        ))?;
    } else {
        let has_zones = ring.members.iter().any(|member| !member.zone.is_empty());
        let rule = if has_zones { ", or too few zones for replication.min_zones" } else { "" };
        term::line(format_args!(
            "no: without {name}, {} of {} would have fewer than {majority} replicas reachable and \
             in sync{rule}",
            term::grouped((*short).into()),
            term::count((*partitions).into(), "partition")
        ))?;
    }
    for (name, why) in &verdict.not_counted {
        term::line(format_args!("  {name} {why}"))?;
    }
    // Waiting helps only if the cause can end: a member that does not count yet, or a ring change.
    let passes = !verdict.not_counted.is_empty() || verdict.changing.is_some();
    if !verdict.can_restart && passes {
        term::line(
            "To wait until the cluster is healthy, run `coterie status --exit-when-healthy`.",
        )?;
    }
    Ok(())
}
