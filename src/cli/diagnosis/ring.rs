//! `ring` and `locate`: who owns what, as one node knows it.

use bytes::Bytes;
use clap::Args;
use coterie_client::Client;
use coterie_proto::{LocateResponse, Place, RingMember, RingResponse};
use serde::Serialize;

use crate::data::name::{Name, NameArgs};
use crate::data::transfer::syntax::ndjson::Line;
use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::nodes::{ask_any, client};
use crate::support::term;
use crate::support::term::{Output, table, yes_no};

/// Show how partitions are distributed across the nodes
#[derive(Args, Debug)]
#[command(after_help = "\
Balance is the largest share of any node divided by the mean share, adjusted for weights; 1.00 is
perfectly even. N is the replication factor and Q is the number of partitions. A node that is down
keeps its partitions until it is removed.

Examples:
  coterie ring
  coterie ring --partitions | grep node-2      the partitions that node-2 replicates
  coterie ring --partitions -o json")]
pub struct RingArgs {
    /// Also list the replicas of every partition
    #[arg(long)]
    partitions: bool,
    #[command(flatten)]
    show: Show,
}

/// Show a key's partition and preference list
#[derive(Args, Debug)]
#[command(after_help = "\
The replicas store the key. While a replica is unavailable, the first reachable fallback stores
hints for it. REACHABLE is the current view of the node that responded. To see what each replica
stores, use `coterie explain KEY`. All items of a group have the same partition.

Examples:
  coterie locate greeting
  coterie locate cart/7 --sort milk
  coterie locate greeting -o json | jq -r '.homes[].client_address'")]
pub struct LocateArgs {
    #[command(flatten)]
    name: NameArgs,
    #[command(flatten)]
    show: Show,
}

#[derive(Serialize)]
struct RingDocument<'a> {
    told_by: &'a str,
    placement_number: u32,
    placement_hash: &'a str,
    replicas: u32,
    partitions: u32,
    balance: f64,
    balance_of_primaries: f64,
    members: &'a [RingMember],
    #[serde(skip_serializing_if = "Vec::is_empty")]
    homes: Vec<Vec<&'a str>>,
}

#[derive(Serialize)]
struct LocateDocument<'a> {
    #[serde(flatten)]
    item: Option<Line>,
    told_by: &'a str,
    partition: u32,
    placement_number: u32,
    homes: &'a [Place],
    fallbacks: &'a [Place],
}

/// Runs `ring`.
///
/// # Errors
/// If no node answers, or standard output is closed.
pub async fn ring(args: RingArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    let ask = |client: Client, address: String| async move { client.ring(&address).await };
    let ring = ask_any(&client, ask).await?;
    match args.show.output {
        Output::Json => term::json(&RingDocument::new(&ring, args.partitions))?,
        Output::Text => print_ring(&ring, args.partitions)?,
    }
    Ok(Exit::Ok)
}

/// Runs `locate`.
///
/// # Errors
/// If the key is none, no node answers, or standard output is closed.
pub async fn locate(args: LocateArgs) -> anyhow::Result<Exit> {
    let name = args.name.parse()?;
    let client = client(&args.show.target)?;
    let located = locate_by(&client, &name.stored).await?;
    let item = name.sort.is_some().then_some(&name);
    match args.show.output {
        Output::Json => term::json(&LocateDocument::new(item, &located))?,
        Output::Text => print_located(item, &located)?,
    }
    Ok(Exit::Ok)
}

/// Where a key belongs, as the first node that answers knows it.
///
/// # Errors
/// If no node answers.
pub async fn locate_by(client: &Client, key: &Bytes) -> anyhow::Result<LocateResponse> {
    let ask = |client: Client, address: String| {
        let key = key.clone();
        async move { client.locate(&address, key).await }
    };
    ask_any(client, ask).await
}

fn print_ring(ring: &RingResponse, partitions: bool) -> anyhow::Result<()> {
    term::line(format_args!(
        "balance (max / mean): partitions {:.2}, primaries {:.2}",
        balance(&ring.members, |member| member.partitions),
        balance(&ring.members, |member| member.primaries),
    ))?;
    term::line(format_args!(
        "\nplacement {} ({})  N = {}  Q = {}  reported by {}",
        ring.number, ring.hash, ring.replicas, ring.partitions, ring.name
    ))?;
    let mut members = table(&["NODE", "ZONE", "WEIGHT", "PARTITIONS", "SHARE", "PRIMARIES"]);
    for member in &ring.members {
        let share = f64::from(member.partitions) / f64::from(ring.partitions.max(1)) * 100.0;
        members.add_row([
            member.name.clone(),
            if member.zone.is_empty() { "-".to_owned() } else { member.zone.clone() },
            member.weight.to_string(),
            member.partitions.to_string(),
            format!("{share:.1} %"),
            member.primaries.to_string(),
        ]);
    }
    term::line(members)?;
    if partitions {
        let mut rows = table(&["PARTITION", "REPLICAS"]);
        for (partition, replicas) in replicas(ring).iter().enumerate() {
            rows.add_row([partition.to_string(), replicas.join(", ")]);
        }
        term::line(format_args!("\n{rows}"))?;
    }
    Ok(())
}

fn print_located(item: Option<&Name>, located: &LocateResponse) -> anyhow::Result<()> {
    let item = item.map_or_default(|it| format!("{}: ", it.label));
    term::line(format_args!(
        "{item}partition {}, placement {}, reported by {}",
        located.partition, located.placement_number, located.name
    ))?;
    let mut rows = table(&["ROLE", "NODE", "CLIENT ADDRESS", "REACHABLE"]);
    for (role, places) in [("replica", &located.homes), ("fallback", &located.fallbacks)] {
        for (number, place) in (1..).zip(places) {
            rows.add_row([
                format!("{role} {number}"),
                place.name.clone(),
                place.client_address.clone(),
                yes_no(place.reachable).to_owned(),
            ]);
        }
    }
    term::line(rows)?;
    Ok(())
}

/// The greatest load over the mean one, each divided by the member's weight.
fn balance(members: &[RingMember], load: impl Fn(&RingMember) -> u32) -> f64 {
    let weight = |member: &RingMember| f64::from(member.weight.max(1));
    let relative = members.iter().map(|member| f64::from(load(member)) / weight(member));
    let most = relative.fold(0.0, f64::max);
    let total: f64 = members.iter().map(|member| f64::from(load(member))).sum();
    let mean = total / members.iter().map(weight).sum::<f64>();
    if total > 0.0 { most / mean } else { 1.0 }
}

/// The names of the replicas of each partition. An index that is no member's is left out: a node
/// that sends one is defective, and the rest of its answer may still help.
fn replicas(ring: &RingResponse) -> Vec<Vec<&str>> {
    let name =
        |replica: &u32| ring.members.get(*replica as usize).map(|member| member.name.as_str());
    let each = ring.homes.chunks(ring.replicas.max(1) as usize);
    each.map(|replicas| replicas.iter().filter_map(name).collect()).collect()
}

impl<'a> RingDocument<'a> {
    fn new(ring: &'a RingResponse, partitions: bool) -> Self {
        Self {
            told_by: &ring.name,
            placement_number: ring.number,
            placement_hash: &ring.hash,
            replicas: ring.replicas,
            partitions: ring.partitions,
            balance: balance(&ring.members, |member| member.partitions),
            balance_of_primaries: balance(&ring.members, |member| member.primaries),
            members: &ring.members,
            homes: if partitions { replicas(ring) } else { vec![] },
        }
    }
}

impl<'a> LocateDocument<'a> {
    fn new(item: Option<&Name>, located: &'a LocateResponse) -> Self {
        Self {
            item: item.map(|it| Line::of_key_or_item(&it.stored, None)),
            told_by: &located.name,
            partition: located.partition,
            placement_number: located.placement_number,
            homes: &located.homes,
            fallbacks: &located.fallbacks,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn balance_is_relative_to_weights() {
        let member = |weight, partitions| RingMember { weight, partitions, ..Default::default() };
        let of = |members: &[RingMember]| balance(members, |member| member.partitions);
        assert!((of(&[member(1, 10), member(1, 10)]) - 1.0).abs() < 1e-9);
        assert!((of(&[member(1, 10), member(3, 30)]) - 1.0).abs() < 1e-9);
        assert!((of(&[member(1, 30), member(1, 10)]) - 1.5).abs() < 1e-9);
        assert!((of(&[member(1, 0)]) - 1.0).abs() < 1e-9);
    }
}
