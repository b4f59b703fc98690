//! `get`, `set` and `delete`: one key, or one item of a group.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use coterie_base::text::text_or_base64;
use coterie_client::{Client, Options, ReadOptions, Reading, UpdateOptions, WriteOptions, Written};
use coterie_proto::{EMPTY_CONTEXT, Sibling};
use serde::Serialize;

use super::conflict::{self, SiblingDocument};
use super::delete_prefix::PrefixArgs;
use super::key_space::KeySpace;
use super::name::{Name, NameArgs};
use super::namesakes::{Holder, Intent, Sought};
use super::value::value_of;
use crate::data::transfer::syntax::tsv;
use crate::support::args::{Consistency, Target};
use crate::support::exit::Exit;
use crate::support::failure::Tried;
use crate::support::term::Output;
use crate::support::{args, term};

const UNCHECKED_WARNING: &str = "warning: this write is unchecked: a majority of the key's replicas \
    did not confirm it, so an earlier value may reappear. Write the key again when `coterie status` \
    reports a healthy cluster.";

/// `delete --prefix` cannot honour these.
const FLAGS_OF_ONE_WRITE: [&str; 5] =
    ["causal_context", "context_from_get", "allow_stale", "request_id", "strict"];

/// How a value is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Default)]
enum ValueOutput {
    /// The raw bytes of the value, followed by a newline on a terminal.
    #[default]
    Raw,
    /// A JSON document with the value, context and siblings.
    Json,
}

/// What the three commands have in common.
#[derive(Args, Debug)]
struct Common {
    #[command(flatten)]
    target: Target,
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum")]
    consistency: Consistency,
    /// Guarantee read-your-writes and monotonic reads, if both reads and writes use this flag
    ///
    /// A strict request may take an extra round trip, and fails if a majority of the key's replicas
    /// is unavailable.
    #[arg(long)]
    strict: bool,
    /// Count hints in place of replicas that are down (a sloppy quorum)
    ///
    /// The request can then succeed without a majority of the key's replicas. A sloppy read can miss
    /// acknowledged writes, and any read can miss a sloppy write until its hints are delivered.
    #[arg(long, conflicts_with = "strict")]
    sloppy: bool,
    /// Timeout for the request, including retries
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::some_time)]
    timeout: Duration,
}

/// Read a key or an item
#[derive(Args, Debug)]
#[command(after_help = "\
Among concurrent writes without a context, the latest wins. If a write with a context has left
siblings that differ, the key is in conflict: the command shows them on standard error, and fails.

Registers are a separate key space: read those with `coterie register get`. If the key is not
found, a note says whether a group or a register has its name.

Exit codes: 0 found, 3 key not found, 4 too few replicas responded, 9 the key is in conflict.

Examples:
  coterie get greeting
  coterie get cart/7 --sort milk                   an item of the group cart/7
  coterie get greeting -o json | jq -r .context    the context for `coterie set --causal-context`
  coterie get cart --all-siblings -o json          all concurrent values")]
pub struct GetArgs {
    #[command(flatten)]
    name: NameArgs,
    /// Print all concurrent values (siblings), and report no conflict
    ///
    /// Each value is printed on its own line. Tab, newline, carriage return and backslash are
    /// escaped as \t \n \r \\.
    #[arg(long)]
    all_siblings: bool,
    /// If the key is in conflict, print the latest value and ignore the other updates
    #[arg(long, conflicts_with = "all_siblings")]
    latest: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: ValueOutput,
    #[command(flatten)]
    common: Common,
}

/// Write a key or an item
#[derive(Args, Debug)]
#[command(after_help = "\
Without a context, a write at quorum or all replaces every earlier write that a majority of the
key's replicas stored. If that majority is unavailable, the write fails. With --sloppy it can still
succeed, but it is then reported as unchecked, with a warning, and an earlier value may reappear.

With the context of a read, the write replaces only the values that the read returned. A
concurrent write is kept as a sibling, and reads report a conflict until a write merges the two.
A write that ends a conflict, or has --context-from-get, keeps the expiry unless it names another.
For a compare-and-set, a counter or a lock, use `coterie register`.

Exit codes: 0 written, 4 too few replicas responded and nothing was written, 5 the outcome is
unknown. If it is unknown, retry with the same --request-id.

Examples:
  coterie set greeting hello
  coterie set cart/7 --sort milk 2
  coterie set thumbnail/7 - --ttl 30m < thumbnail.png
  context=$(coterie get cart --all-siblings -o json | jq -r .context)
  coterie set cart \"$MERGED\" --causal-context \"$context\"")]
pub struct SetArgs {
    #[command(flatten)]
    name: NameArgs,
    /// The value, or `-` to read it from standard input
    #[arg(allow_hyphen_values = true)]
    value: OsString,
    /// Time to live: the value expires after this duration
    #[arg(long, value_name = "DURATION", value_parser = args::some_time)]
    ttl: Option<Duration>,
    /// Expire the value at this time by the cluster's clock, such as 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = unix_ms, conflicts_with = "ttl")]
    expires_at: Option<u64>,
    /// Keep the key's expiry; --ttl or --expires-at then applies only if the key is absent
    #[arg(long)]
    keep_ttl: bool,
    #[command(flatten)]
    write: Write,
}

/// Delete a key, an item, or everything with a prefix
#[derive(Args, Debug)]
#[command(mut_arg("key", PrefixArgs::replace_key))]
#[command(mut_arg("prefix", |prefix| prefix.conflicts_with_all(FLAGS_OF_ONE_WRITE)))]
#[command(after_help = "\
A delete writes a tombstone, and follows the same rules as `coterie set`. Deleting a key that does
not exist succeeds. A group or a register with the same name stays, and a note says so.

--prefix counts the matching keys and items, asks for confirmation, and then deletes the values that
it has counted. Later writes survive. It does not restore values that an import has overwritten.
After a failure or an interruption, run it again.

Exit codes: the same as for `coterie set`.

Examples:
  coterie delete greeting
  coterie delete cart/7 --sort milk         one item; for several, use `coterie delete-range`
  coterie delete cart --context-from-get    keep a value that is written concurrently
  coterie delete --prefix users/            undo an import of users/1, users/2 and so on")]
pub struct DeleteArgs {
    #[command(flatten)]
    name: NameArgs,
    #[command(flatten)]
    many: PrefixArgs,
    #[command(flatten)]
    write: Write,
}

/// What the two writes have in common.
#[derive(Args, Debug)]
struct Write {
    /// Causal context from an earlier read, as printed by `coterie get -o json`
    #[arg(
        long,
        value_name = "BASE64",
        value_parser = args::context,
        conflicts_with = "context_from_get",
    )]
    causal_context: Option<Bytes>,
    /// Read the key first, and use the context of that read
    #[arg(long)]
    context_from_get: bool,
    /// If the read of --context-from-get lacks a quorum, use one replica's context, or an empty one
    ///
    /// Values that the read did not see are kept as siblings. A read that times out is also
    /// repeated on one replica. A delete fails if no replica answers. Without --strict, this flag
    /// implies --sloppy.
    #[arg(long, requires = "context_from_get", conflicts_with = "causal_context")]
    allow_stale: bool,
    /// Request ID, as 32 hexadecimal digits; reuse it to retry a write whose outcome is unknown
    #[arg(long, value_name = "HEX", value_parser = request_id)]
    request_id: Option<u128>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    common: Common,
}

#[derive(Serialize)]
struct GetDocument {
    found: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    context: String,
    siblings: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    all: Vec<SiblingDocument>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    in_conflict: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    concurrent_delete: bool,
}

#[derive(Serialize)]
struct WrittenDocument {
    context: String,
    dot: String,
    homes: Vec<String>,
    hints: Vec<String>,
    placement: u32,
    request_id: String,
    unchecked: bool,
}

/// Runs `get`.
///
/// # Errors
/// If the key is no key, or the read fails, or standard output is closed.
pub async fn get(args: GetArgs) -> anyhow::Result<Exit> {
    let name = args.name.parse()?;
    let client = args.common.client()?;
    let GetArgs { all_siblings, latest, .. } = args;
    let options = ReadOptions { all_siblings, latest, ..ReadOptions::default() };
    let (kind, label) = (if name.sort.is_some() { "" } else { "key " }, &name.label);
    let read = name.target().get(&client, &options).await;
    let reading = read.map_err(|error| {
        let tried = format!("cannot read {label}{}", sloppy_hint(&error));
        anyhow::Error::from(error).context(tried)
    })?;
    match args.output {
        ValueOutput::Json => term::json(&GetDocument::new(&reading))?,
        ValueOutput::Raw => print_values(&reading, args.all_siblings)?,
    }
    if reading.value.is_none() {
        if args.output == ValueOutput::Raw {
            term::note(format_args!("{kind}{label} not found"));
        }
        args.common.sought(&name, Intent::Read).print_notes(&client).await;
        return Ok(Exit::NotFound);
    }
    if reading.siblings > 0 && !args.all_siblings && args.output == ValueOutput::Raw {
        let others = term::count(reading.siblings.into(), "other concurrent value");
        let verb = if reading.siblings == 1 { "exists" } else { "exist" };
        term::note(format_args!("note: {others} {verb} (see all with --all-siblings)"));
    }
    if args.output == ValueOutput::Raw {
        conflict::note_deletes(reading.concurrent_delete.into(), "key");
    }
    Ok(Exit::Ok)
}

/// Runs `set`.
///
/// # Errors
/// If the key is no key, or the value cannot be read, or the write fails.
pub async fn set(args: SetArgs) -> anyhow::Result<Exit> {
    let name = args.name.parse()?;
    let value = value_of(args.value, &args.write.common.target).await?;
    let client = args.write.common.client()?;
    let (mut options, id) = args.write.options(&client, &name, false).await?;
    // The flags replace the expiry that `--context-from-get` has taken from the current value.
    if args.ttl.is_some() || args.expires_at.is_some() {
        (options.ttl, options.expires_ms, options.keep_ttl) = (args.ttl, args.expires_at, None);
    }
    options.keep_ttl = args.keep_ttl.then_some(true).or(options.keep_ttl);
    let written = name.target().write(&client, Some(value.into()), &options).await;
    args.write.report(written, &format!("cannot write {}", name.label), id)
}

/// Runs `delete`.
///
/// # Errors
/// If the key is no key, or the write fails.
pub async fn delete(args: DeleteArgs) -> anyhow::Result<Exit> {
    let common = &args.write.common;
    if args.many.is_given() {
        let output = args.write.output;
        return args.many.delete(KeySpace::Keys, &common.target, common.options(), output).await;
    }
    let name = args.name.parse()?;
    let client = common.client()?;
    let (options, id) = args.write.options(&client, &name, true).await?;
    let written = name.target().write(&client, None, &options).await;
    let exit = args.write.report(written, &format!("cannot delete {}", name.label), id)?;
    common.sought(&name, Intent::Delete).print_notes(&client).await;
    Ok(exit)
}

/// Parses a time in UTC, as RFC 3339 writes it.
fn unix_ms(text: &str) -> Result<u64, String> {
    let time = humantime::parse_rfc3339(text)
        .map_err(|error| format!("{error}; give a time in UTC, such as 2030-01-31T12:00:00Z"))?;
    let since = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Ok(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Common {
    fn client(&self) -> anyhow::Result<Client> {
        self.target.client(self.options())
    }

    fn options(&self) -> Options {
        Options {
            timeout: self.timeout,
            consistency: self.consistency.into(),
            strict: self.strict,
            sloppy: self.sloppy,
            ..Options::default()
        }
    }

    fn sought(&self, name: &Name, intent: Intent) -> Sought<'_> {
        Sought {
            holder: if name.sort.is_some() { Holder::Group } else { Holder::Key },
            name: name.key.clone(),
            sort: name.sort.clone(),
            intent,
            target: &self.target,
        }
    }
}

impl Write {
    /// The options of a write, and its request ID. With `--context-from-get`, it first reads the key. Unless
    /// `is_delete`, the write then keeps the expiry that was read, and `--allow-stale` lets it go on after a failed
    /// read.
    async fn options(
        &self,
        client: &Client,
        name: &Name,
        is_delete: bool,
    ) -> anyhow::Result<(WriteOptions, u128)> {
        let mut options = UpdateOptions::default();
        options.allow_stale = self.allow_stale;
        let mut expiry = WriteOptions::default();
        let context = match &self.causal_context {
            Some(context) => context.clone(),
            None if self.context_from_get => match name.target().read(client, &options).await {
                // A write with the empty context replaces no value, so a delete with it would do nothing.
                Err(error) if !is_delete && options.may_go_on(&error) => {
                    term::note(
                        "warning: no replica answered the read, so every earlier value is kept",
                    );
                    Bytes::from_static(EMPTY_CONTEXT)
                }
                read => {
                    let read = read.context("cannot read the key's context")?;
                    if !is_delete {
                        expiry = read.keeping_expiry();
                    }
                    read.context
                }
            },
            None => Bytes::new(),
        };
        // The ID is chosen here, so that it can be printed for a retry after an unknown outcome.
        let id = self.request_id.unwrap_or_else(rand::random);
        let (request_id, sloppy) = (Some(id.to_be_bytes()), options.sloppy(client));
        Ok((WriteOptions { sloppy, context, request_id, ..expiry }, id))
    }

    fn report(
        &self,
        written: Result<Written, coterie_client::Error>,
        tried: &str,
        id: u128,
    ) -> anyhow::Result<Exit> {
        let written = written.map_err(|error| {
            let message = if error.outcome_is_known() {
                format!("{tried}{}", sloppy_hint(&error))
            } else {
                format!(
                    "{tried}: the outcome is unknown, and the write may still be applied. Retry \
                     with --request-id {id:032x}, or read the key"
                )
            };
            anyhow::Error::from(error).context(Tried { message, request_id: id })
        })?;
        // A write is unchecked if no majority has confirmed that it replaces every earlier value, as on a sloppy
        // quorum.
        if written.receipt.unchecked {
            term::note(UNCHECKED_WARNING);
        }
        match self.output {
            Output::Json => term::json(&WrittenDocument::new(&written, id))?,
            Output::Text => {
                let receipt = &written.receipt;
                let replicas = if receipt.homes.is_empty() {
                    "no replica".to_owned()
                } else {
                    receipt.homes.join(", ")
                };
                let hints = if receipt.hints.is_empty() {
                    String::new()
                } else {
                    format!(", hints on {}", receipt.hints.join(", "))
                };
                term::line(format_args!("OK {} on {replicas}{hints}", receipt.dot))?;
            }
        }
        Ok(Exit::Ok)
    }
}

impl GetDocument {
    fn new(reading: &Reading) -> Self {
        let (value, value_b64) = reading.value.as_deref().map_or((None, None), text_or_base64);
        Self {
            found: reading.value.is_some(),
            value,
            value_b64,
            expires_ms: reading.expires_ms,
            context: args::to_base64(&reading.context),
            siblings: reading.siblings,
            all: reading.all.iter().map(SiblingDocument::new).collect(),
            in_conflict: reading.in_conflict,
            concurrent_delete: reading.concurrent_delete,
        }
    }
}

impl WrittenDocument {
    fn new(written: &Written, id: u128) -> Self {
        let receipt = written.receipt.clone();
        Self {
            context: args::to_base64(&written.context),
            dot: receipt.dot,
            homes: receipt.homes,
            hints: receipt.hints,
            placement: receipt.placement,
            request_id: format!("{id:032x}"),
            unchecked: receipt.unchecked,
        }
    }
}

/// The node's message says what a sloppy quorum costs. This names the flag.
fn sloppy_hint(error: &coterie_client::Error) -> &'static str {
    if error.sloppy_would_help() { " without --sloppy" } else { "" }
}

fn print_values(reading: &Reading, all_siblings: bool) -> std::io::Result<()> {
    match &reading.value {
        None => Ok(()),
        Some(_) if all_siblings => term::raw(&lines(&reading.all)),
        Some(value) => term::raw(value),
    }
}

/// Puts each value on its own line, escaped as in `scan`, so that a line feed cannot pass for the end of a value.
fn lines(siblings: &[Sibling]) -> Vec<u8> {
    let mut out = Vec::new();
    for sibling in siblings {
        tsv::escape(&sibling.value, &mut out);
        out.push(b'\n');
    }
    out
}

fn request_id(text: &str) -> Result<u128, String> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    id.ok_or_else(|| "a request ID must be 32 hexadecimal digits".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siblings_are_lines_that_keep_every_byte() {
        let sibling = |value: &'static [u8]| Sibling { value: value.into(), ..Sibling::default() };
        let siblings = [sibling(b"\xff\0\n"), sibling(b""), sibling("ä b".as_bytes())];
        assert_eq!(lines(&siblings), b"\xff\0\\n\n\n\xc3\xa4 b\n");
    }

    #[test]
    fn request_ids_have_32_hexadecimal_digits() {
        assert_eq!(request_id("000102030405060708090a0b0c0d0e0f").unwrap() >> 120, 0);
        assert!(request_id("1").is_err());
        assert!(request_id(&"g".repeat(32)).is_err());
    }
}
