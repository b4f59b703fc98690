//! `status` and `members`: how a cluster is.

mod layout;
mod rebuild;

use std::time::{Duration, Instant};

use clap::Args;
use coterie_base::text::some_of;
use coterie_client::Client;
use coterie_health::{Build, Grade, Health, LISTED_MAX, Row, capacity, headline, skew_label};
use coterie_proto::{Advice, ClusterHealth, GaveWay, MemberStatus, RedisRefusal, StatusResponse};
use indicatif::HumanBytes;
use rebuild::Rebuild;
use serde::Serialize;

use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::nodes::{ask_any, client};
use crate::support::term::{Output, coarse, table, yes_no};
use crate::support::{args, exit, nodes, term};

/// Between two looks, where someone waits for the cluster to be well.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Each look queries every node, so a large cluster gets a longer pause.
const PAUSE_PER_NODE: Duration = Duration::from_millis(20);

/// Show cluster health, and whether the cluster can tolerate a node failure
#[derive(Args, Debug)]
#[command(after_help = "\
The first line gives the verdict, and counts the under-replicated and the unavailable partitions.
UNAVAILABLE means that some live node cannot reach a quorum. DEGRADED means that every key is still
served. The second line gives the fault tolerance. The table lists each node, unhealthy nodes first,
and their warnings follow. With more than 20 nodes, it lists only those that need attention.

During a ring change, the output shows its progress and the nodes that it waits for. During an
upgrade, it shows why the feature level has not risen. It also shows what healing is doing, what
would stop it, and the ways out of each problem.

Exit codes: 0 if the cluster is healthy, 4 if it is not or the ring is changing.

Examples:
  coterie status
  coterie status --exit-when-healthy --timeout 2m        wait until the cluster is healthy
  coterie status --addr node-0:7400,node-1:7400 -o json")]
pub struct StatusArgs {
    /// Keep checking until the cluster is healthy
    #[arg(long)]
    exit_when_healthy: bool,
    /// Stop checking after this long, and report the current state
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "60s",
        value_parser = args::duration,
        requires = "exit_when_healthy",
    )]
    timeout: Duration,
    /// List every node, also in a large cluster
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    show: Show,
}

/// List the members as one node sees them
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  coterie members
  coterie members --addr 127.0.0.1:7420 -o json")]
pub struct MembersArgs {
    #[command(flatten)]
    show: Show,
}

#[derive(Serialize)]
struct MemberDocument<'a> {
    name: &'a str,
    node_id: &'a str,
    state: &'a str,
    reachable: bool,
    since_ms: u64,
    home: bool,
    generation: u64,
    incarnation: u64,
    client_address: &'a str,
    internal_address: &'a str,
    admin_address: &'a str,
}

/// Runs `status`.
///
/// # Errors
/// If no node answers, or standard output is closed.
pub async fn status(args: StatusArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    let until = Instant::now() + args.timeout;
    let (mut told, mut rebuild) = (String::new(), Rebuild::default());
    let health = loop {
        let seen = nodes::health(&client).await;
        let fine = seen.as_ref().is_ok_and(|health| health.healthy);
        let is_denied = seen.as_ref().is_err_and(crate::support::failure::is_denial);
        if fine || is_denied || !args.exit_when_healthy || Instant::now() >= until {
            break seen?;
        }
        if args.show.output == Output::Text && term::is_watched() {
            rebuild.show(seen.iter().flat_map(|health| health.view().statuses()));
        }
        let nodes = seen.as_ref().map_or(0, |health| health.nodes.len());
        let summary = match seen {
            Ok(health) => headline(&health),
            Err(error) => error.to_string(),
        };
        if summary != told && args.show.output == Output::Text {
            rebuild.note(format_args!("waiting: {summary}"));
            told = summary;
        }
        tokio::time::sleep(LOOK_EVERY.max(PAUSE_PER_NODE.mul_f64(nodes as f64))).await;
    };
    rebuild.finish();
    exit::told(match args.show.output {
        Output::Json => term::json(&Health::new(&health)),
        Output::Text => print_status(&health, args.all),
    })?;
    Ok(if health.healthy { Exit::Ok } else { Exit::Degraded })
}

/// Runs `members`.
///
/// # Errors
/// If no node answers, or standard output is closed.
pub async fn members(args: MembersArgs) -> anyhow::Result<Exit> {
    let ask = |client: Client, address: String| async move { client.members(&address).await };
    let asked = ask_any(&client(&args.show.target)?, ask).await?;
    match args.show.output {
        Output::Json => {
            let documents: Vec<_> = asked.members.iter().map(MemberDocument::new).collect();
            term::json(&documents)?;
        }
        Output::Text => {
            let mut table = table(&[
                "NAME",
                "STATE",
                "REACHABLE",
                "FOR",
                "HOME",
                "GENERATION",
                "CLIENTS",
                "INTERNAL",
                "ADMIN",
                "ID",
            ]);
            for member in &asked.members {
                table.add_row([
                    member.name.clone(),
                    member.state.clone(),
                    yes_no(member.reachable).to_owned(),
                    coarse(member.since_ms),
                    yes_no(member.home).to_owned(),
                    member.generation.to_string(),
                    member.client_address.clone(),
                    member.internal_address.clone(),
                    member.admin_address.clone(),
                    member.node_id.chars().take(8).collect(),
                ]);
            }
            term::line(format_args!("Members as seen by {}:\n{table}", asked.name))?;
        }
    }
    Ok(Exit::Ok)
}

fn say(paragraph: &str) -> std::io::Result<()> {
    term::line(layout::wrapped(paragraph))
}

fn print_status(verdict: &ClusterHealth, all: bool) -> anyhow::Result<()> {
    let health = &Health::new(verdict);
    let level = &health.level;
    let identity = health.cluster_fingerprint.as_ref().unwrap_or(&health.cluster_id);
    say(&headline(verdict))?;
    say(&format!("Can the cluster tolerate a node failure? {}", health.tolerance))?;
    if let Some(zones) = &health.zones {
        say(&format!("Can it tolerate a zone failure? {}", zones.availability))?;
        say(&format!("Must quorum writes reach two zones? {}", zones.durability))?;
    }
    term::line("")?;
    say(&format!(
        "cluster {} ({})  placement {}  N = {}  Q = {}  durability {}  feature level {}",
        health.cluster_name,
        identity.chars().take(8).collect::<String>(),
        health.placement_number,
        health.replicas,
        health.partitions,
        health.durability,
        level.label(),
    ))?;
    for warning in &health.security_warnings {
        say(&format!("Warning on {}: {}", some_of(&warning.nodes, ", "), warning.message))?;
    }
    if verdict.capacity.is_none() {
        say("The node runs an older release. For disks, zones and advice, ask an upgraded node.")?;
    }
    let advice = verdict.capacity().advice.iter().flat_map(Advice::lines);
    capacity::notes(verdict).into_iter().chain(advice).try_for_each(|note| say(&note))?;
    if !level.blockers().is_empty() {
        term::line("\nThe feature level cannot rise yet:")?;
        for blocker in layout::first_few(level.blockers().to_vec()) {
            say(&format!("  {blocker}"))?;
        }
        term::line("")?;
    }
    print_change(health)?;
    print_nodes(&health.members, all)?;
    print_refusals(&health.redis_refusals)
}

fn print_change(health: &Health) -> std::io::Result<()> {
    if let Some(change) = &health.change {
        term::line("")?;
        say(&format!("Ring change {}: {}", change.way(), change.stage()))?;
        say(&format!("  left: {}", change.left()))?;
        for held in layout::first_few(change.waits_beside_advice()) {
            say(&format!("  waiting for {held}"))?;
        }
        for line in change.meanwhile() {
            say(&format!("  {line}"))?;
        }
        term::line("")?;
    }
    for (name, GaveWay { version, given_up, .. }) in given_up(health) {
        term::line("")?;
        say(&format!(
            "version {version}, requested through {name}, conflicted with another change and was \
             abandoned: {given_up}"
        ))?;
    }
    Ok(())
}

fn print_nodes(members: &[Row], all: bool) -> std::io::Result<()> {
    let mut table = table(&[
        "NODE", "", "BUILD", "UP", "GETS", "PUTS", "FAILED", "HINTS", "SKEW", "DATA", "DISK",
    ]);
    let (rows, rest) = layout::rows(members, all);
    if !rows.is_empty() {
        term::line(table.add_rows(rows.iter().copied().map(cells)).trim_fmt())?;
    }
    for row in rows {
        let remarks = [&row.note].into_iter().chain(&row.troubles).filter(|it| !it.is_empty());
        let remarks: Vec<&str> = remarks.map(String::as_str).collect();
        if !remarks.is_empty() {
            say(&format!("{}: {}", row.name, remarks.join("; ")))?;
        }
    }
    rest.map_or(Ok(()), |rest| say(&rest))
}

fn print_refusals(refusals: &[RedisRefusal]) -> anyhow::Result<()> {
    // A probe is a command that client libraries send routinely, so its refusal needs no attention.
    let refusals: Vec<&RedisRefusal> = refusals.iter().filter(|it| !it.is_probe).collect();
    let is_full = refusals.len() >= LISTED_MAX;
    if !refusals.is_empty() {
        term::line(
            "\nRecently refused Redis commands (a count restarts after an hour without a refusal):",
        )?;
    }
    for RedisRefusal {
        reason,
        command,
        count,
        age_ms,
        message,
        setting,
        client,
        name,
        library,
        user,
        ..
    } in refusals
    {
        let known = [("name", name), ("library", library), ("user", user)];
        let known = known.iter().filter(|it| !it.1.is_empty());
        let who: Vec<String> = known.map(|(what, text)| format!(", {what} {text}")).collect();
        let advice = setting.as_ref().filter(|it| !message.contains(it.as_str()));
        let what = match (command.as_str(), count) {
            ("", 1) => "request".to_owned(),
            ("", _) => "requests".to_owned(),
            _ => command.to_uppercase(),
        };
        let (count, age) = (term::grouped(*count), coarse(*age_ms));
        say(&format!("  {count} {what} ({reason}), last {age} ago from {client}{}", who.concat()))?;
        say(&format!("    {message}{}", advice.map_or_default(|it| format!(" (see {it})"))))?;
    }
    if is_full {
        say(&format!(
            "  Only {LISTED_MAX} kinds are listed. For any others, see the nodes' logs and the metric \
             coterie_redis_refusals_total."
        ))?;
    }
    Ok(())
}

/// The ring changes that lost a conflict with a concurrent one and were abandoned, each with the node that accepted it.
fn given_up(health: &Health) -> impl Iterator<Item = (&str, &GaveWay)> {
    health.members.iter().filter_map(|row| {
        let gave_way = row.status.as_ref()?.change.as_ref()?.gave_way.as_ref()?;
        (!gave_way.given_up.is_empty()).then_some((row.name.as_str(), gave_way))
    })
}

fn cells(row: &Row) -> Vec<String> {
    let grade = match row.grade {
        Grade::Down => "DOWN",
        Grade::Impaired => "WARN",
        Grade::Fine => "ok",
    };
    let told = |of: &dyn Fn(&StatusResponse) -> String| {
        row.status.as_ref().map_or_else(|| "-".to_owned(), of)
    };
    let counted = |of: &dyn Fn(coterie_proto::Counters) -> u64| {
        told(&|status| term::grouped(of(status.counters.unwrap_or_default())))
    };
    vec![
        row.name.clone(),
        grade.to_owned(),
        row.build.as_ref().map_or_else(|| "-".to_owned(), Build::label),
        told(&|status| coarse(status.uptime_ms)),
        counted(&|counters| counters.gets),
        counted(&|counters| counters.puts),
        counted(&|counters| counters.failures),
        counted(&|counters| counters.hints_held),
        row.clock_skew_ms.map_or_else(|| "-".to_owned(), skew_label),
        row.disk.map_or_else(|| "-".to_owned(), |it| HumanBytes(it.data_bytes).to_string()),
        row.disk.map_or_else(|| "-".to_owned(), |it| it.percent(it.used_bytes)),
    ]
}

impl<'a> MemberDocument<'a> {
    fn new(member: &'a MemberStatus) -> Self {
        Self {
            name: &member.name,
            node_id: &member.node_id,
            state: &member.state,
            reachable: member.reachable,
            since_ms: member.since_ms,
            home: member.home,
            generation: member.generation,
            incarnation: member.incarnation,
            client_address: &member.client_address,
            internal_address: &member.internal_address,
            admin_address: &member.admin_address,
        }
    }
}
