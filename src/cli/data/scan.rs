//! `scan`: keys under a prefix, as they come.

use std::ffi::OsString;
use std::io::{self, BufWriter, IsTerminal as _};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use coterie_base::item::item_of;
use coterie_client::{Entry, Options, Scan, ScanOptions};
use serde::Serialize;

use super::conflict::{self, ConflictDocument, Conflicts, SiblingDocument};
use super::key_order::OrderArgs;
use super::key_space::KeySpace;
use super::namesakes::{not_found, note_on_prefix};
use crate::data::transfer::syntax::ndjson::Line;
use crate::data::transfer::syntax::tsv;
use crate::support::args::{Consistency, Target};
use crate::support::exit::{Coded, Exit};
use crate::support::term::ProgressMeter;
use crate::support::{args, term};

/// How entries are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Default)]
pub(crate) enum ScanOutput {
    /// Key, tab, value. Tab, newline, carriage return and backslash are escaped as \t \n \r \\.
    /// A backslash also precedes a formula or an opening quote, as in \=1+1.
    #[default]
    Tsv,
    /// One JSON object per line.
    Json,
}

/// List the keys that start with a prefix, and their values
#[derive(Args, Debug)]
#[command(after_help = "\
Keys are sorted byte by byte. Without a prefix, --limit or --sorted, they are listed partition by
partition instead. Each key is read with the same consistency as a get; the scan is not a snapshot.
To write the records to a file, use `coterie export`. For registers, see `coterie register scan`.

A scan also lists the items of every group whose name starts with the prefix, so give groups a
prefix of their own. An item's line has its group, a tab and its sort key in place of the key, and
ends with a tab and `(item)`. To list one group, use `coterie query`.

A key in conflict has a line for each sibling, which ends with a tab and `(conflict…)`. In JSON, it
has `conflict` instead of a value. The scan goes on to its end.

Exit codes: 0 found, 3 no keys match, 4 too few replicas responded, 9 some keys are in conflict.

Examples:
  coterie scan users/
  coterie scan orders/ --gte orders/2027 --reverse --limit 10
  coterie scan inbox/ --groups
  coterie scan cart/ -o json --contexts | jq -r .key")]
#[expect(clippy::struct_excessive_bools, reason = "command-line flags")]
pub struct ScanArgs {
    /// Key prefix; by default, all keys match
    #[arg(default_value = "")]
    prefix: OsString,
    /// Stop after this many keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print only the keys
    #[arg(long)]
    keys: bool,
    /// Print all concurrent values (siblings), each on its own line, and report no conflict
    #[arg(long, conflicts_with = "keys")]
    all_siblings: bool,
    /// Print the latest value of a key in conflict, and ignore the other updates
    #[arg(long, conflicts_with = "all_siblings")]
    latest: bool,
    /// Include each key's context, for `coterie set --causal-context`; requires -o json
    #[arg(long)]
    contexts: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: ScanOutput,
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum")]
    consistency: Consistency,
    /// Timeout for each page
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::some_time)]
    timeout: Duration,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    order: OrderArgs,
}

/// What is printed of an entry.
#[derive(Clone, Copy)]
pub(crate) struct Printer {
    pub(crate) output: ScanOutput,
    pub(crate) keys: bool,
}

/// What is printed of a scan.
#[derive(Clone, Copy)]
struct Listing {
    printer: Printer,
    /// Whether an entry stands for its group.
    groups: bool,
    limit: u64,
}

/// What was printed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Shown {
    pub(crate) keys: u64,
    /// Those of which only the latest value was printed.
    with_siblings: u64,
    with_deletes: u64,
    conflicts: Conflicts,
}

#[derive(Serialize)]
struct EntryDocument {
    #[serde(flatten)]
    record: Line,
    siblings: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    all: Vec<SiblingDocument>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    concurrent_delete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflict: Option<ConflictDocument>,
}

/// Runs the command.
///
/// # Errors
/// If the cluster cannot be read, or standard output is closed.
pub async fn scan(args: ScanArgs) -> anyhow::Result<Exit> {
    if args.contexts && args.output != ScanOutput::Json {
        return Err(Coded::error(Exit::Usage, "--contexts requires -o json"));
    }
    let client = args.target.client(Options { timeout: args.timeout, ..Options::default() })?;
    let prefix = Bytes::from(args.prefix.into_encoded_bytes());
    let OrderArgs { groups, unsorted, .. } = args.order;
    let limit = args.limit.unwrap_or(u64::MAX);
    // A node rejects a limit on an unsorted scan, so `run` also applies the limit itself.
    let mut scan = client.clone().throttled(args.timeout).scan(ScanOptions {
        prefix: prefix.clone(),
        key_order: args.order.key_order(),
        limit: u32::try_from(limit).ok().filter(|_| !unsorted).unwrap_or(0),
        unsorted,
        page_token: args.order.page_token.clone().unwrap_or_default(),
        consistency: Some(args.consistency.into()),
        contexts: args.contexts,
        keys_only: args.keys || groups,
        all_siblings: args.all_siblings,
        latest: args.latest,
        ..ScanOptions::default()
    });
    let printer = Printer { output: args.output, keys: args.keys || groups };
    let out = io::stdout();
    // Lines on a terminal are progress enough, and would run through the bar; without a terminal
    // nobody watches.
    let bar = !out.is_terminal() && io::stderr().is_terminal();
    let mut out = BufWriter::with_capacity(1 << 16, term::Escaping::new(out.lock()));
    let listing = Listing { printer, groups, limit };
    let (shown, page_token) = run(&mut scan, listing, &mut out, bar).await?;
    // The note on the other key space checks only the prefix, so it is left out if flags may have narrowed the scan.
    if shown.keys == 0 && args.order.key_order().is_some() {
        return Err(not_found(if groups { "no groups found" } else { "no keys found" }, None));
    } else if shown.keys == 0 {
        let note = note_on_prefix(KeySpace::Keys, &prefix, &client, &args.target).await;
        return Err(not_found("no keys found", note));
    }
    note_page_token(page_token, if groups { "group" } else { "key" }, args.output);
    Ok(shown.report(printer, "key"))
}

/// Tells on standard error how to continue a listing that `--limit` has ended.
pub(crate) fn note_page_token(token: Option<Bytes>, noun: &str, output: ScanOutput) {
    let Some(token) = token.map(|token| args::to_base64(&token)) else { return };
    match output {
        ScanOutput::Tsv => term::note(format_args!(
            "note: more {noun}s may follow; continue with --page-token {token}"
        )),
        ScanOutput::Json => term::note(serde_json::json!({ "page_token": token })),
    }
}

/// Prints the name of a group.
pub(crate) fn print_group(
    name: &[u8],
    output: ScanOutput,
    out: &mut Vec<u8>,
) -> serde_json::Result<()> {
    match output {
        ScanOutput::Tsv => tsv::row(&[name], out),
        ScanOutput::Json => {
            serde_json::to_writer(&mut *out, &Line::of_group(name))?;
            out.push(b'\n');
        }
    }
    Ok(())
}

/// Prints entries as they come. Also returns a page token, if the node has ended the scan at the limit.
async fn run(
    scan: &mut Scan,
    Listing { printer, groups, limit }: Listing,
    out: &mut impl io::Write,
    bar: bool,
) -> anyhow::Result<(Shown, Option<Bytes>)> {
    let (mut shown, mut line) = (Shown::default(), Vec::new());
    let (mut progress, mut page_token) = (None, None);
    while shown.keys < limit
        && let Some(page) = scan.next().await.context("the scan failed")?
    {
        for (entry, _) in page.entries.iter().zip(shown.keys..limit) {
            line.clear();
            match groups.then(|| entry.item()).flatten() {
                Some((group, _)) => print_group(&group, printer.output, &mut line)?,
                None => printer.print(entry, &mut line)?,
            }
            out.write_all(&line)?;
            shown.add(entry, printer);
        }
        // Whoever watches sees each page when it has come.
        out.flush()?;
        if page.in_key_order {
            page_token = Some(page.page_token).filter(|it| !it.is_empty());
        } else if bar {
            let total = page.partitions_total.into();
            let progress =
                progress.get_or_insert_with(|| ProgressMeter::start("scan", Some(total), ""));
            let keys = term::count(shown.keys, "key");
            progress.show(page.partitions_done.into(), &format!("partitions, {keys}"));
        }
    }
    if let Some(progress) = progress {
        progress.finish();
    }
    Ok((shown, page_token))
}

impl Printer {
    fn print(self, entry: &Entry, out: &mut Vec<u8>) -> anyhow::Result<()> {
        match item_of(&entry.key) {
            // Without the mark, `import` would take an item with an empty value for a key and its value.
            Some(item) => self.print_as(entry, &[&item.group, &item.sort], &[b"(item)"], out),
            None => self.print_as(entry, &[&entry.key], &[], out),
        }
    }

    /// In TSV, a row has the cells of `name`, a value, and `marks`.
    pub(crate) fn print_as(
        self,
        entry: &Entry,
        name: &[&[u8]],
        marks: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        let mut row = |value: &[u8]| tsv::row(&[name, &[value], marks].concat(), out);
        match (self.output, &entry.conflict) {
            (ScanOutput::Json, _) => {
                serde_json::to_writer(&mut *out, &EntryDocument::new(entry, self.keys))?;
                out.push(b'\n');
            }
            (ScanOutput::Tsv, _) if self.keys => tsv::row(&[name, marks].concat(), out),
            (ScanOutput::Tsv, Some(found)) => conflict::rows(found, name, marks, out),
            (ScanOutput::Tsv, None) if entry.all.is_empty() => row(&entry.value),
            (ScanOutput::Tsv, None) => entry.all.iter().for_each(|sibling| row(&sibling.value)),
        }
        Ok(())
    }
}

impl Shown {
    pub(crate) fn add(&mut self, entry: &Entry, printer: Printer) {
        self.keys += 1;
        self.conflicts.add(entry.conflict.as_ref(), printer.keys);
        if entry.conflict.is_none() {
            self.with_siblings += u64::from(entry.siblings > 0 && entry.all.is_empty());
            self.with_deletes += u64::from(entry.concurrent_delete);
        }
    }

    /// Notes what the lines do not show, and returns the exit code.
    pub(crate) fn report(&self, printer: Printer, noun: &str) -> Exit {
        if printer.output == ScanOutput::Tsv && !printer.keys {
            if self.with_siblings > 0 {
                term::note(format_args!(
                    "note: {} with concurrent values; only the latest value is shown (see all \
                     with --all-siblings)",
                    term::count(self.with_siblings, noun)
                ));
            }
            conflict::note_deletes(self.with_deletes, noun);
        }
        self.conflicts.report(noun)
    }
}

impl EntryDocument {
    fn new(entry: &Entry, keys_only: bool) -> Self {
        let value = (!keys_only && entry.conflict.is_none()).then_some(&entry.value[..]);
        Self {
            record: Line::of_key_or_item(&entry.key, value),
            siblings: entry.siblings,
            expires_ms: (entry.expires_ms != 0).then_some(entry.expires_ms),
            context: (!entry.context.is_empty()).then(|| args::to_base64(&entry.context)),
            all: entry.all.iter().map(SiblingDocument::new).collect(),
            concurrent_delete: entry.concurrent_delete && !entry.all.is_empty(),
            conflict: entry.conflict.as_ref().map(ConflictDocument::new),
        }
    }
}

#[cfg(test)]
mod tests {
    use coterie_client::Client;

    use super::*;
    use crate::harness::fake::FakeCluster;

    async fn printed(
        fake: &FakeCluster,
        prefix: &str,
        printer: Printer,
        limit: u64,
    ) -> (u64, String) {
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        let prefix = Bytes::from(prefix.to_owned());
        let mut scan = client.scan(ScanOptions { prefix, ..ScanOptions::default() });
        let (listing, mut out) = (Listing { printer, groups: false, limit }, Vec::new());
        let (shown, _) = run(&mut scan, listing, &mut out, false).await.unwrap();
        (shown.keys, String::from_utf8(out).unwrap())
    }

    #[tokio::test]
    async fn a_scan_outlasts_more_refusals_than_it_has_attempts() {
        let fake = FakeCluster::start(2).await;
        fake.put(b"k", "v".into());
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        let scan = |patience| client.clone().throttled(patience).scan(ScanOptions::default());
        fake.overload(10);
        let page = scan(Duration::from_secs(60)).next().await.unwrap();
        assert_eq!(page.unwrap().entries.len(), 1);
        fake.overload(usize::MAX);
        let error = scan(Duration::from_millis(50)).next().await.unwrap_err();
        assert!(error.message().starts_with("the cluster stayed overloaded"), "{error}");
    }

    #[tokio::test]
    async fn entries_are_lines_and_the_limit_ends_them() {
        let fake = FakeCluster::start(1).await;
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        for i in 0..250 {
            client.set(format!("a{i:03}"), format!("{i}\t")).await.unwrap();
        }
        client.set("b", vec![0xff]).await.unwrap();
        let tsv = Printer { output: ScanOutput::Tsv, keys: false };
        let (shown, text) = printed(&fake, "a", tsv, u64::MAX).await;
        assert_eq!((shown, text.lines().count()), (250, 250));
        assert!(text.starts_with("a000\t0\\t\na001\t1\\t\n"), "{text}");
        let keys = Printer { keys: true, ..tsv };
        let (shown, text) = printed(&fake, "", keys, 120).await;
        assert_eq!((shown, text.lines().last()), (120, Some("a119")));
        let json = Printer { output: ScanOutput::Json, keys: false };
        let (_, text) = printed(&fake, "b", json, 9).await;
        assert_eq!(text, "{\"key\":\"b\",\"value_b64\":\"/w==\",\"siblings\":0}\n");
        assert_eq!(printed(&fake, "c", json, 9).await, (0, String::new()));
    }
}
