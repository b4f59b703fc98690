//! `top`: the busiest and largest keys, and the slow requests.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use clap::builder::RangedU64ValueParser;
use comfy_table::Table;
use coterie_base::item::item_of;
use coterie_client::{Client, FullPage, FullScan, Options, ScanOptions};
use coterie_health::top::report::{DEFAULT_ROWS, ROWS_MAX};
use coterie_health::top::{document, keys, merge};
use coterie_proto::request_details::Scope;
use coterie_proto::top_key::Kind;
use coterie_proto::{LargeKey, RequestDetails, SlowRequest, TopKey, TopResponse};
use indicatif::HumanBytes;
use serde_json::json;

use crate::data::name::bytes_of;
use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::nodes::{ask_any, client};
use crate::support::term::{Output, ProgressMeter, table};
use crate::support::{exit, term};

/// A longer name loses its middle in a table, because long keys often share their start.
const NAME_CHARS_MAX: usize = 60;
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Show the busiest and largest keys, and recent slow requests
#[derive(Args, Debug)]
#[command(after_help = "\
The node that you ask collects the figures of all nodes. Rates are estimated from a sample of the
last 10 s. An item counts for its group or register group. Sizes are measured now, but only of the
keys that the nodes have read or written since they started; --scan finds the others. A key that you
may not read is shown as (hidden). Long names are cut, but never in JSON.

Exit codes: 0 every node responded, 4 a node is missing.

Examples:
  coterie top
  coterie top -o json | jq '.busiest[0]'
  coterie top --scan --prefix cart/      measure every key and group under a prefix")]
pub struct TopArgs {
    /// The rows of each list, up to 30; large keys and large groups count separately
    #[arg(long, value_name = "N", default_value_t = DEFAULT_ROWS)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=ROWS_MAX as u64))]
    limit: usize,
    /// Read every key and value, like an export, and show only the largest
    #[arg(long)]
    scan: bool,
    /// Scan only the keys, groups and registers that start with this
    #[arg(long, requires = "scan")]
    prefix: Option<OsString>,
    #[command(flatten)]
    show: Show,
}

/// Runs the command.
///
/// # Errors
/// If no node answers, or standard output is closed.
pub async fn top(args: TopArgs) -> anyhow::Result<Exit> {
    if args.scan {
        return scan(&args).await;
    }
    let limit = u32::try_from(args.limit)?;
    let ask = |client: Client, address: String| async move { client.top(&address, limit).await };
    let top = ask_any(&client(&args.show.target)?, ask).await?;
    exit::told(match args.show.output {
        Output::Json => term::json(&document::document(&top)),
        Output::Text => print(&top),
    })?;
    Ok(if top.missing.is_empty() { Exit::Ok } else { Exit::Degraded })
}

async fn scan(args: &TopArgs) -> anyhow::Result<Exit> {
    let client =
        args.show.target.client(Options { timeout: PAGE_TIMEOUT, ..Options::default() })?;
    let prefix = args.prefix.as_ref().map_or_default(bytes_of);
    let options = ScanOptions { prefix, all_siblings: true, ..ScanOptions::default() };
    let mut scan = FullScan::new(&client.throttled(PAGE_TIMEOUT), options);
    let (progress, limit) = (ProgressMeter::start("scan", None, "keys"), args.limit);
    let row = |kind, name: &[u8], database, bytes| {
        // A slice would keep the whole page in memory.
        let key = TopKey::new(kind, name.to_vec().into(), database);
        LargeKey { key: Some(key), bytes, ..LargeKey::default() }
    };
    // The items of a group follow each other, but can span pages.
    let (mut largest, mut group, mut scanned) = (Vec::new(), None::<LargeKey>, 0);
    while let Some(page) = scan.next().await.context("the scan failed")? {
        match page {
            FullPage::Keys(page) => page.entries.into_iter().for_each(|entry| {
                scanned += 1;
                let bytes = entry.all.iter().map(|it| it.value.len() as u64).sum();
                let Some(item) = item_of(&entry.key) else {
                    return largest.push(row(Kind::Key, &entry.key, 0, bytes));
                };
                let is_other = |it: &mut LargeKey| it.key.iter().any(|key| key.name != item.group);
                largest.extend(group.take_if(is_other));
                keys::add_item(group.get_or_insert_default(), item, bytes);
            }),
            FullPage::Registers(page) => page.entries.into_iter().for_each(|entry| {
                scanned += 1;
                let bytes = entry.value.len() as u64;
                let Some(key) = keys::of_register_group(entry.database, &entry.key) else {
                    return largest.push(row(Kind::Register, &entry.key, entry.database, bytes));
                };
                largest.extend(group.take_if(|it| it.key.as_ref() != Some(&key)));
                keys::add_register_item(group.get_or_insert_default(), key, &entry.key, bytes);
            }),
        }
        largest = merge::largest(largest, limit);
        progress.set(scanned);
    }
    progress.finish();
    largest.extend(group);
    let largest = merge::largest(largest, limit);
    match args.show.output {
        Output::Json => {
            let largest: Vec<_> = largest.iter().map(document::large).collect();
            term::json(&json!({"scanned": scanned, "largest": largest}))?;
        }
        Output::Text => {
            let title = format!("Largest keys and groups, of {}", term::count(scanned, "record"));
            term::line(section(&title, &sizes(&largest, false), "none"))?;
        }
    }
    Ok(Exit::Ok)
}

fn print(top: &TopResponse) -> anyhow::Result<()> {
    term::line(document::summary(top))?;
    for warning in document::warnings(top) {
        term::line(format_args!("warning: {warning}"))?;
    }
    let mut busiest = table(&["KEY", "KIND", "SHARE", "READS/S", "WRITES/S", "REPLICAS"]);
    for row in &top.busiest {
        let [name, kind, replicas] = key_cells(row.key.as_ref());
        let rate = |rate: f64| format!("{rate:.*}", usize::from(rate > 0.0 && rate < 100.0));
        let (reads, writes) = (rate(row.reads_per_second), rate(row.writes_per_second));
        busiest.add_row([
            name,
            kind,
            format!("{:.1}%", row.share * 100.0),
            reads,
            writes,
            replicas,
        ]);
    }
    let mut slow = table(&[
        "KEY",
        "KIND",
        "OPERATION",
        "TOOK",
        "OUTCOME",
        "COORDINATOR",
        "WAITED FOR",
        "AGO",
        "CLIENT",
    ]);
    slow.add_rows(top.slow.iter().map(slow_cells));
    let large = "Largest keys and groups that the nodes have read or written (--scan reads all)";
    let threshold = term::span(Duration::from_micros(top.slow_threshold_micros));
    let late = format!("Recent requests that took over {threshold} or timed out");
    for text in [
        section("Busiest keys and groups", &busiest, "no key stands out"),
        section(large, &sizes(&top.largest, true), "none found of 1 KiB or more"),
        section(&late, &slow, "none in the last 10 minutes"),
    ] {
        term::line(format_args!("\n{text}"))?;
    }
    Ok(())
}

fn section(title: &str, rows: &Table, if_empty: &str) -> String {
    if rows.is_empty() { format!("{title}: {if_empty}") } else { format!("{title}:\n{rows}") }
}

/// The table of the largest keys. A scan does not learn their replicas, so it leaves that column out.
fn sizes(rows: &[LargeKey], with_replicas: bool) -> Table {
    let columns = 4 + usize::from(with_replicas);
    let mut all = table(&["KEY", "KIND", "SIZE", "ITEMS", "REPLICAS"][..columns]);
    for row in rows {
        let [name, kind, replicas] = key_cells(row.key.as_ref());
        let least = if row.at_least { "at least " } else { "" };
        let items = match row.items {
            0 => "-".to_owned(),
            items => format!("{least}{}", term::grouped(items)),
        };
        let size = format!("{least}{}", HumanBytes(row.bytes));
        all.add_row([name, kind, size, items, replicas].into_iter().take(columns));
    }
    all
}

fn slow_cells(row: &SlowRequest) -> [String; 9] {
    let details = row.details.clone().unwrap_or_default();
    let [name, kind] = subject_cells(row.key.as_ref(), details.scope());
    let coordinator = match row.forwarded_to.as_str() {
        "" => row.coordinator.clone(),
        replica => format!("{} via {replica}", row.coordinator),
    };
    let took = term::span(Duration::from_micros(row.duration_micros));
    let operation = match details.batch_size {
        0 | 1 => row.operation.clone(),
        size => format!("{} (batch of {})", row.operation, term::grouped(size)),
    };
    let (waited_for, ago) = (list(&row.waited_for), term::coarse(row.age_ms));
    [
        name,
        kind,
        operation,
        took,
        row.outcome.clone(),
        coordinator,
        waited_for,
        ago,
        client_cell(&details),
    ]
}

/// The name and the kind of what a slow request is about.
fn subject_cells(key: Option<&TopKey>, scope: Scope) -> [String; 2] {
    match (key, scope) {
        (_, Scope::None) => ["-", "-"].map(str::to_owned),
        (None, _) | (_, Scope::Key) => {
            let [name, kind, _] = key_cells(key);
            [name, kind]
        }
        (Some(key), Scope::Channel) => [name_cell(&key.name), scope.label()],
        (Some(key), Scope::Prefix | Scope::Pattern) => {
            let name = if key.name.is_empty() { "(all)".to_owned() } else { name_cell(&key.name) };
            let kind = format!("{} {}", document::kind(Some(key)), scope.label());
            match key.database {
                0 => [name, kind],
                database => [name, format!("{kind} in database {database}")],
            }
        }
    }
}

fn client_cell(details: &RequestDetails) -> String {
    let RequestDetails { client, client_name, library, user, .. } = details;
    let parts = [("", client), ("name ", client_name), ("library ", library), ("user ", user)];
    let known = parts.iter().filter(|(_, text)| !text.is_empty());
    let known = known.map(|(label, text)| format!("{label}{}", term::cell(text.as_bytes())));
    list(&known.collect::<Vec<_>>())
}

/// The name, the kind and the replicas.
fn key_cells(key: Option<&TopKey>) -> [String; 3] {
    let Some(key) = key else { return ["(hidden)", "-", "-"].map(str::to_owned) };
    let (name, kind) = match (keys::register_item(key), key.database) {
        (Some(item), _) if item.sort.is_empty() => {
            (name_cell(&item.group), "register group".into())
        }
        (Some(item), _) => {
            let name = format!("{}, sort {}", name_cell(&item.group), name_cell(&item.sort));
            (name, "register item".into())
        }
        (None, 0) => (name_cell(&key.name), document::kind(Some(key)).into()),
        (None, database) => (name_cell(&key.name), format!("register in database {database}")),
    };
    [name, kind, list(&key.replicas)]
}

fn name_cell(name: &[u8]) -> String {
    let mut name = term::cell(name);
    let starts: Vec<usize> = name.char_indices().map(|it| it.0).collect();
    if starts.len() > NAME_CHARS_MAX {
        let kept = NAME_CHARS_MAX / 2;
        name.replace_range(starts[kept]..starts[starts.len() - kept], "…");
    }
    name
}

fn list(names: &[String]) -> String {
    if names.is_empty() { "-".to_owned() } else { names.join(", ") }
}
