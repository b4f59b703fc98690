//! `query` and `delete-range`: the items of one group.

use std::ffi::OsString;
use std::io::{self, BufWriter, Write as _};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use coterie_client::{Client, Entry, Item, Options, Query};
use serde_json::json;

use super::name::{bytes_of, item_key, shown};
use super::namesakes::{Holder, Intent, Sought, not_found};
use super::range::{Bound, Paging, SortRange, print_count};
use super::scan::{Printer, ScanOutput, Shown, note_page_token};
use crate::support::args::{Consistency, Target};
use crate::support::exit::Exit;
use crate::support::term::Output;
use crate::support::{args, term};

/// List the items of a group, in the order of their sort keys
#[derive(Args, Debug)]
#[command(after_help = "\
Each line has an item's sort key, a tab and its value. Sort keys are compared byte by byte, so `10`
comes before `9`. An item must meet every condition, in either direction. A query reads only the
group's replicas, and is not a snapshot.

If --limit leaves items out, standard error has a token for --page-token. With -o json, that line
is {\"page_token\":\"…\"}.

An item in conflict has a line for each sibling, as in `coterie scan`.

Exit codes: 0 found, 3 no items match, 4 too few replicas responded, 9 some items are in conflict.

Examples:
  coterie query cart/7
  coterie query inbox/7 --reverse --limit 20          the 20 greatest sort keys
  coterie query inbox/7 --gte 2026-03 --lt 2026-06
  coterie query inbox/7 --count
  coterie query orders/7 --gte 40 --numeric           numbers that were encoded to keep their order
  coterie query cart/7 --all-siblings -o json")]
pub struct QueryArgs {
    /// The group's name, 1 to 219 bytes
    group: OsString,
    #[command(flatten)]
    range: SortRange,
    #[command(flatten)]
    paging: Paging,
    /// Print all concurrent values (siblings), each on its own line, and report no conflict
    #[arg(long, conflicts_with_all = ["keys_only", "count"])]
    all_siblings: bool,
    /// Print the latest value of an item in conflict, and ignore the other updates
    #[arg(long, conflicts_with_all = ["all_siblings", "count"])]
    latest: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: ScanOutput,
    #[command(flatten)]
    common: Common,
}

/// Delete a range of a group's items, or all of them
#[derive(Args, Debug)]
#[command(after_help = "\
The delete is not atomic. It reads the range page by page, and deletes the values that it read, so
concurrent writes survive. To see what it would delete, run `coterie query` with the same range.

Exit codes: 0 the range was deleted, or was empty. After a failure, some items may already be
deleted, and you can run the command again.

Examples:
  coterie delete-range inbox/7 --lt 2026-01
  coterie delete-range cart/7 --all")]
pub struct DeleteRangeArgs {
    /// The group's name, 1 to 219 bytes
    group: OsString,
    #[command(flatten)]
    range: SortRange,
    /// Delete every item of the group
    #[arg(long, conflicts_with_all = ["prefix", "gte", "gt", "lte", "lt"])]
    all: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    common: Common,
}

/// How both commands reach the cluster.
#[derive(Args, Debug)]
struct Common {
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum")]
    consistency: Consistency,
    /// Timeout for each page
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::some_time)]
    timeout: Duration,
    #[command(flatten)]
    target: Target,
}

/// Runs `query`.
///
/// # Errors
/// If the group's name is invalid, the query fails, or standard output is closed.
pub async fn query(args: QueryArgs) -> anyhow::Result<Exit> {
    let client = args.common.client_for(&args.group)?;
    let group = client.group(bytes_of(&args.group));
    let sought = args.common.sought(&args.group, Intent::Read);
    let failed = || format!("cannot query group {}", shown(&args.group));
    if args.paging.count {
        let count = group.count(query_of(args.range.bounds()?)).await.with_context(failed)?;
        print_count(count, args.output)?;
        if count == 0 {
            sought.print_notes(&client).await;
        }
        return Ok(Exit::Ok);
    }
    let mut items = group.query(args.query()?);
    let mut out = BufWriter::with_capacity(1 << 16, term::Escaping::new(io::stdout().lock()));
    let printer = Printer { output: args.output, keys: args.paging.keys_only };
    let (mut listed, mut lines) = (Shown::default(), Vec::new());
    while let Some(item) = items.next().await.with_context(failed)? {
        let sort = item.sort.clone();
        let entry = entry_of(group.name(), item)?;
        lines.clear();
        printer.print_as(&entry, &[&sort], &[], &mut lines)?;
        out.write_all(&lines)?;
        listed.add(&entry, printer);
    }
    out.flush()?;
    if listed.keys == 0 {
        return Err(not_found("no items found", sought.notes(&client).await));
    }
    let exit = listed.report(printer, "item");
    note_page_token(items.page_token(), "item", args.output);
    Ok(exit)
}

/// Runs `delete-range`.
///
/// # Errors
/// If the group's name is invalid, no range is given, or a delete fails.
pub async fn delete_range(args: DeleteRangeArgs) -> anyhow::Result<Exit> {
    let range = query_of(args.range.bounds_to_delete(args.all)?);
    let client = args.common.client_for(&args.group)?;
    let group = client.group(bytes_of(&args.group));
    let deleted = group.delete_range(range).await.with_context(|| {
        let group = shown(&args.group);
        format!(
            "cannot delete the range of group {group}; some of its items may already be deleted"
        )
    })?;
    match args.output {
        Output::Json => term::json(&json!({ "deleted": deleted }))?,
        Output::Text => term::line(format_args!("deleted {}", term::count(deleted, "item")))?,
    }
    args.common.sought(&args.group, Intent::Delete).print_notes(&client).await;
    Ok(Exit::Ok)
}

impl QueryArgs {
    fn query(&self) -> anyhow::Result<Query> {
        let token = self.paging.page_token.clone().unwrap_or_default();
        let mut query = query_of(self.range.bounds()?).page_token(token);
        if let Some(limit) = self.paging.limit {
            query = query.limit(limit);
        }
        if self.paging.reverse {
            query = query.reverse();
        }
        if self.paging.keys_only {
            query = query.keys_only();
        }
        if self.latest {
            query = query.latest();
        }
        Ok(if self.all_siblings { query.all_siblings() } else { query })
    }
}

impl Common {
    /// An invalid name of a group is a usage error.
    fn client_for(&self, group: &OsString) -> anyhow::Result<Client> {
        item_key(&bytes_of(group), b"")?;
        let consistency = self.consistency.into();
        self.target.client(Options { timeout: self.timeout, consistency, ..Options::default() })
    }

    fn sought(&self, group: &OsString, intent: Intent) -> Sought<'_> {
        let name = bytes_of(group);
        Sought { holder: Holder::Group, name, sort: None, intent, target: &self.target }
    }
}

fn entry_of(group: &[u8], item: Item) -> anyhow::Result<Entry> {
    Ok(Entry {
        key: item_key(group, &item.sort)?,
        value: item.value,
        siblings: item.siblings,
        context: item.context,
        expires_ms: item.expires_ms,
        all: item.all,
        in_conflict: item.in_conflict,
        concurrent_delete: item.concurrent_delete,
        conflict: item.conflict,
    })
}

fn query_of(bounds: Vec<(Bound, Bytes)>) -> Query {
    bounds.into_iter().fold(Query::all(), |query, (bound, sort)| match bound {
        Bound::Prefix => query.prefix(sort),
        Bound::Gte => query.gte(sort),
        Bound::Gt => query.gt(sort),
        Bound::Lte => query.lte(sort),
        Bound::Lt => query.lt(sort),
    })
}
