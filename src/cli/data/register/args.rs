//! The flags of `register`.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use coterie_client::Options;
use coterie_client::registers::{Condition, Group, Registers};

use crate::data::delete_prefix::PrefixArgs;
use crate::data::key_order::OrderArgs;
use crate::data::name;
use crate::data::namesakes::{Holder, Intent, Sought};
use crate::data::range::{Paging, SortRange};
use crate::data::register_name::{item_key, register_key};
use crate::data::scan::ScanOutput;
use crate::support::args;
use crate::support::args::Target;
use crate::support::term::Output;

/// The conditions that exclude all others.
const CONDITION: &str = "one-condition";

/// Use registers: compare-and-set, counters, locks, watches and transactions
#[derive(Args, Debug)]
#[command(after_help = "\
Registers are a second key space, in which every operation is linearizable and needs a majority of
the key's replicas. `coterie get`, `set`, `delete` and `scan` do not see registers, and these
commands do not see ordinary keys.

A register group holds registers that are named by sort keys. `transact` changes several of them
atomically, and `query` lists them in order. With --sort, the other commands work on one of them.

Exit codes: 0 success, 1 error, 2 usage error, 3 not found, 4 unavailable and nothing was changed,
5 the outcome of a write is unknown, 6 a condition did not hold, 7 a lock was lost.

A write has no request ID. If you repeat it after exit code 5, it may be applied twice.

Examples:
  coterie register increment visits
  coterie register set order/17 worker-1 --if-absent --ttl 1d
  coterie register update config -- jq -cj '.replicas += 1'
  coterie register lock nightly -- ./report.sh
  coterie register get inbox/7 --sort unread")]
pub struct RegisterArgs {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand, Debug)]
pub(super) enum Command {
    /// Read a register
    #[command(after_help = "\
Prints the raw bytes of the value. With -o json, it also prints the version and the TTL. To read an
ordinary key, use `coterie get`.

Exit codes: 0 found, 3 not found. `coterie register --help` lists the others.

Examples:
  coterie register get config
  coterie register get config -o json | jq -r .version    the version for --if-version")]
    Get {
        #[command(flatten)]
        common: Common,
    },
    /// Write a register, optionally only if a condition holds
    #[command(after_help = "\
If the condition does not hold, nothing is written, and -o json prints the current state.

Exit codes: 0 written, 6 the condition did not hold. `coterie register --help` lists the others.

Examples:
  coterie register set order/17 worker-1 --if-absent --ttl 1d    only one caller succeeds
  coterie register set config - --if-version \"$version\" < config.json")]
    Set {
        #[command(flatten)]
        common: Common,
        /// The value, or `-` to read it from standard input
        #[arg(allow_hyphen_values = true)]
        value: OsString,
        /// Time to live: the register expires after this duration
        #[arg(long, value_name = "DURATION", value_parser = args::some_time)]
        ttl: Option<Duration>,
        /// Keep the expiry of an existing register; --ttl then applies only to a new one
        #[arg(long)]
        keep_ttl: bool,
        #[command(flatten)]
        condition: ConditionArgs,
    },
    /// Delete a register, optionally only if a condition holds
    #[command(mut_arg("key", PrefixArgs::replace_key))]
    #[command(mut_arg("prefix", |prefix| prefix.conflicts_with("ConditionArgs")))]
    #[command(after_help = "\
Deleting a register that does not exist succeeds, unless you pass --if-present.

--prefix counts the matching registers, including Redis keys of database 0, and asks for
confirmation. It then deletes them one by one, except those that have changed since the count. After
a failure or an interruption, run it again.

Exit codes: 0 deleted, 6 the condition did not hold. `coterie register --help` lists the others.

Examples:
  coterie register delete config
  coterie register delete order/17 --if-value worker-1
  coterie register delete --prefix session:
  coterie register delete --prefix 'inbox/7{inbox/7}'    only the register group inbox/7")]
    Delete {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        many: PrefixArgs,
        #[command(flatten)]
        condition: ConditionArgs,
    },
    /// Add to a counter, and print the sum
    #[command(after_help = "\
The register must hold a decimal 64-bit integer. One that does not exist counts as zero.

Exit codes: 0 added, 1 not an integer or overflow, 6 the condition did not hold.
`coterie register --help` lists the others.

Examples:
  coterie register increment visits
  coterie register increment stock/42 -3 --if-present
  coterie register increment requests/alice --ttl 1m    counts for a minute, then starts again")]
    Increment {
        #[command(flatten)]
        common: Common,
        /// The number to add, which may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        delta: i64,
        /// Time to live, if the register does not exist yet
        #[arg(long, value_name = "DURATION", value_parser = args::some_time)]
        ttl: Option<Duration>,
        #[command(flatten)]
        condition: ConditionArgs,
    },
    /// Set or remove a register's TTL
    #[command(after_help = "\
Exit codes: 0 changed, 3 not found, 6 the condition did not hold. `coterie register --help` lists
the others.

Examples:
  coterie register expire session/7 30m
  coterie register expire session/7 --never")]
    Expire {
        #[command(flatten)]
        common: Common,
        /// The new time to live
        #[arg(value_parser = args::some_time, required_unless_present = "never")]
        ttl: Option<Duration>,
        /// Remove the TTL
        #[arg(long, conflicts_with = "ttl")]
        never: bool,
        #[command(flatten)]
        condition: ConditionArgs,
    },
    /// Wait until a register changes, and print it
    #[command(after_help = "\
If the register changes several times in quick succession, only the latest state may be printed.

Exit codes: 0 written, 3 deleted or expired, 6 unchanged after --wait. `coterie register --help`
lists the others.

Examples:
  coterie register watch config                        wait for the next change
  coterie register watch job/7 --after 0 --wait 1m     wait until it exists
  coterie register watch config --after \"$version\" -o json")]
    Watch {
        #[command(flatten)]
        common: Common,
        /// The version that you know, where 0 means absent; by default, the current version
        #[arg(long, value_name = "VERSION")]
        after: Option<u64>,
        /// Give up after this duration; by default, keep waiting
        #[arg(long, value_name = "DURATION", value_parser = args::duration)]
        wait: Option<Duration>,
    },
    /// Read and change several items of a register group atomically
    #[command(
        after_help = r#"STEPS is a JSON array of 1 to 256 objects, each for a different item. A step has `op` and `sort`:

  op         Other fields
  get
  set        value; optionally ttl, such as "30m", and "keep_ttl": true
  delete
  increment  optionally delta (by default 1) and ttl
  expire     ttl, or "never": true

Any step can have one condition: "if_absent": true, "if_present": true, "if_version": "VERSION",
"if_value": "VALUE", or the numbers if_at_least and if_at_most. The fields work like the flags of
the commands with the same names. For bytes that are not text, give base64 in sort_b64, value_b64
and so on.

Up to 16 steps can be on ranges instead, and have no `sort`:

  require_empty, delete_range  any of prefix, gte, gt, lte and lt, or "all": true
  require_unchanged            range_version, from `register query --range-version`

Each line of output has a step's sort key, `ok`, the item's version (0 if it does not exist), and
the value after a get or an increment. If a condition does not hold, or an item to expire does not
exist, nothing is changed. The lines then have `failed` or `skipped`, and the current states.

To make a transaction safe to repeat after exit code 5, add a step that sets a marker item with
a unique sort key, if_absent and a ttl.

Exit codes: 0 applied, 1 a step cannot run, 2 the steps are invalid, 6 a condition did not hold.
`coterie register --help` lists the others.

Examples:
  coterie register transact inbox/7 '[
    {"op": "set", "sort": "msg/42", "value": "hello", "if_absent": true},
    {"op": "increment", "sort": "unread"}]'
  coterie register transact inbox/7 -o json < steps.json"#
    )]
    Transact(TransactArgs),
    /// List the items of a register group, in the order of their sort keys
    #[command(after_help = "\
Each line has an item's sort key, a tab and its value. With -o json, it also has the version and the
TTL. Sort keys are compared byte by byte, so `10` comes before `9`.

The result shows one instant, however large it is. If that snapshot is lost, for example because
nothing has read the output for a minute, the command fails if items may have changed since.

If --limit leaves items out, standard error has a token for --page-token. With -o json, that line
is {\"page_token\":\"…\"}.

Exit codes: 0 found, 3 no items match. `coterie register --help` lists the others.

Examples:
  coterie register query inbox/7
  coterie register query inbox/7 --prefix msg/ --reverse --limit 20
  coterie register query inbox/7 --prefix msg/ --count
  coterie register query inbox/7 --gte msg/40 --lt msg/50 -o json")]
    Query(QueryArgs),
    /// Delete a range of a register group, or all of it, atomically
    #[command(after_help = "\
The range can have up to 10,000 items and 4 MiB. To delete more, though not atomically, use
`register delete --prefix`.

Exit codes: 0 deleted or already empty. `coterie register --help` lists the others.

Examples:
  coterie register delete-range inbox/7 --prefix msg/ --lt msg/40
  coterie register delete-range inbox/7 --all")]
    DeleteRange(DeleteRangeArgs),
    /// Reopen a register group whose restore will not be finished
    #[command(after_help = "\
A restore closes a large group or hash tag while it writes it. After an interruption, the group stays
closed until the same restore has run again. Use this command only if that is impossible. The group
then keeps whatever mixture of saved and other items it has.

Exit codes: 0 reopened or not closed. `coterie register --help` lists the others.

Examples:
  coterie register reopen inbox/7 --allow-torn
  coterie register reopen app --tag --allow-torn")]
    Reopen(ReopenArgs),
    /// List the registers that start with a prefix, and their values
    #[command(after_help = "\
Registers without a hash tag come first, sorted byte by byte. Those with one, and the items of
groups, follow partition by partition, as all registers do without a prefix. Each group and hash tag
is shown as of one instant, or the scan fails. With --sorted, --limit also gives a page token. To
sort groups and hash tags too, add --allow-torn, because that can show half of a transaction.

A scan is not linearizable: it can show a write with an unknown outcome that never takes effect.
Only its JSON names an item by group and sort key. To list one group, use `register query`.

Exit codes: 0 found, 3 no registers match, 8 the output may show half of a transaction.
`coterie register --help` lists the others.

Examples:
  coterie register scan order/
  coterie register scan order/ --reverse --limit 10
  coterie register scan inbox/ --groups
  coterie register scan -o json | jq -r .version")]
    Scan(ScanArgs),
    /// Filter a register's value through a command, atomically
    #[command(after_help = "\
The command reads the value on standard input. Its standard output becomes the new value, byte for
byte, including a final newline. The register keeps its expiry. If the command fails, nothing is
written. If another write comes first, the command runs again, so it should have no side effects.

For a register that does not exist, the input is empty and COTERIE_REGISTER_VERSION is 0.

Exit codes: 0 updated, 1 the command failed. `coterie register --help` lists the others.

Examples:
  coterie register update config -- jq -cj '.replicas += 1'
  coterie register update queue --delete-if-empty -- tail -n +2")]
    Update(UpdateArgs),
    /// Run a command while holding a lock
    #[command(after_help = "\
Waits for the lock, runs the command, renews the lock meanwhile, and then releases it. The command
gets a fencing token in COTERIE_FENCING_TOKEN, which is higher than that of every earlier holder.

If the lock cannot be renewed, the command and all of its descendants get SIGTERM shortly before the
lock expires, and SIGKILL when it does. SIGINT and SIGTERM are forwarded to all of them. Whatever
still runs when the command ends, or when coterie is killed, gets SIGKILL. This needs Linux.

Exit codes: that of the command, 6 the lock was still taken after --wait, 7 the lock was lost.
`coterie register --help` lists the others.

Examples:
  coterie register lock nightly -- ./report.sh
  coterie register lock nightly --wait 0s -- ./report.sh    skip it if it is already running")]
    Lock(LockArgs),
    #[command(hide = true)]
    Supervise(SuperviseArgs),
}

/// One register, and how to reach it.
#[derive(Args, Debug)]
pub(super) struct Subject {
    /// The register's key, at most 4095 bytes; with --sort, the register group
    key: OsString,
    #[command(flatten)]
    item: name::SortArgs,
    #[command(flatten)]
    pub(super) target: Target,
    /// Timeout for each request, including retries
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::some_time)]
    timeout: Duration,
}

#[derive(Args, Debug)]
pub(super) struct Common {
    #[command(flatten)]
    pub(super) subject: Subject,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: Output,
}

#[derive(Args, Debug)]
pub(super) struct ConditionArgs {
    /// Only if the register does not exist
    #[arg(long = "if-absent", group = CONDITION)]
    absent: bool,
    /// Only if the register exists
    #[arg(long = "if-present", group = CONDITION)]
    present: bool,
    /// Only if the register has this version; 0 means that it does not exist
    #[arg(long, value_name = "VERSION", group = CONDITION)]
    if_version: Option<u64>,
    /// Only if the register has this value
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true, group = CONDITION)]
    if_value: Option<OsString>,
    /// Only if the register is a counter of at least this; an absent one counts as 0
    #[arg(long, value_name = "N", allow_negative_numbers = true, conflicts_with = CONDITION)]
    if_at_least: Option<i64>,
    /// Only if the register is a counter of at most this
    #[arg(long, value_name = "N", allow_negative_numbers = true, conflicts_with = CONDITION)]
    if_at_most: Option<i64>,
}

/// One register group, and how to reach it.
#[derive(Args, Debug)]
pub(super) struct GroupArgs {
    /// The register group's name, which cannot be empty or contain braces
    group: OsString,
    #[command(flatten)]
    target: Target,
    /// Timeout for each request, including retries
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::some_time)]
    timeout: Duration,
}

#[derive(Args, Debug)]
pub(super) struct TransactArgs {
    #[command(flatten)]
    pub(super) group: GroupArgs,
    /// The steps, as a JSON array; by default or with `-`, they are read from standard input
    pub(super) steps: Option<OsString>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: Output,
}

#[derive(Args, Debug)]
pub(super) struct QueryArgs {
    #[command(flatten)]
    pub(super) range: SortRange,
    #[command(flatten)]
    pub(super) paging: Paging,
    /// Fail if the snapshot is lost; this is the default
    #[arg(long, overrides_with = "allow_torn")]
    snapshot: bool,
    /// Succeed even if the result may show half of a transaction
    #[arg(long)]
    pub(super) allow_torn: bool,
    /// Print the result's range version on standard error, for a `require_unchanged` step
    #[arg(long, conflicts_with = "count")]
    pub(super) range_version: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: ScanOutput,
    #[command(flatten)]
    pub(super) group: GroupArgs,
}

#[derive(Args, Debug)]
pub(super) struct DeleteRangeArgs {
    #[command(flatten)]
    pub(super) range: SortRange,
    /// Delete the whole group
    #[arg(long, conflicts_with = "SortRange", required_unless_present = "SortRange")]
    pub(super) all: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: Output,
    #[command(flatten)]
    pub(super) group: GroupArgs,
}

#[derive(Args, Debug)]
pub(super) struct ReopenArgs {
    /// The register group's name
    pub(super) group: OsString,
    /// The name is that of a Redis hash tag, without its braces
    #[arg(long)]
    pub(super) tag: bool,
    /// Accept that the group may be in a state that it never had
    #[arg(long, required = true)]
    allow_torn: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: Output,
    #[command(flatten)]
    pub(super) target: Target,
    /// Timeout for each request, including retries
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::some_time)]
    pub(super) timeout: Duration,
}

#[derive(Args, Debug)]
pub(super) struct ScanArgs {
    /// Key prefix; by default, all registers match
    #[arg(default_value = "")]
    pub(super) prefix: OsString,
    /// Stop after this many registers
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) limit: Option<u64>,
    /// Print only the keys
    #[arg(long)]
    pub(super) keys: bool,
    /// Succeed even if the result may show half of a transaction
    #[arg(long)]
    pub(super) allow_torn: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(super) output: ScanOutput,
    /// Timeout for each page
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::some_time)]
    pub(super) timeout: Duration,
    #[command(flatten)]
    pub(super) target: Target,
    #[command(flatten)]
    pub(super) order: OrderArgs,
}

#[derive(Args, Debug)]
pub(super) struct UpdateArgs {
    #[command(flatten)]
    pub(super) common: Common,
    /// Time to live, if the register does not exist yet
    #[arg(long, value_name = "DURATION", value_parser = args::some_time)]
    pub(super) ttl: Option<Duration>,
    /// Delete the register if the command prints nothing
    #[arg(long)]
    pub(super) delete_if_empty: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(super) struct LockArgs {
    #[command(flatten)]
    pub(super) subject: Subject,
    /// The lock expires this long after its last renewal
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = args::some_time)]
    pub(super) ttl: Duration,
    /// Give up if the lock is still taken after this duration; by default, keep waiting
    #[arg(long, value_name = "DURATION", value_parser = args::duration)]
    pub(super) wait: Option<Duration>,
    /// Let the command read from the terminal
    #[arg(long)]
    pub(super) foreground: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(super) struct SuperviseArgs {
    /// The process that holds the lock
    #[arg(long)]
    pub(super) holder: i32,
    /// The process group that may read the terminal; by default, the command gets a new one
    #[arg(long)]
    pub(super) foreground: Option<i32>,
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

impl Subject {
    /// The cluster's registers, and the key.
    pub(super) fn open(&self) -> anyhow::Result<(Registers, Bytes)> {
        let key = register_key(&self.key, self.item.parse()?)?;
        Ok((self.target.client(self.options())?.registers(), key))
    }

    pub(super) fn options(&self) -> Options {
        Options { timeout: self.timeout, ..Options::default() }
    }

    pub(super) fn sought(&self, intent: Intent) -> Sought<'_> {
        Sought {
            holder: if self.item.sort.is_some() { Holder::RegisterGroup } else { Holder::Register },
            name: name::bytes_of(&self.key),
            sort: self.item.parse().unwrap_or_default(),
            intent,
            target: &self.target,
        }
    }

    /// The key, for a message.
    pub(super) fn name(&self) -> String {
        let key = name::shown(&self.key);
        match &self.item.sort {
            Some(sort) => format!("{} of group {key}", name::shown(sort)),
            None => key,
        }
    }
}

impl GroupArgs {
    pub(super) fn open(&self) -> anyhow::Result<Group> {
        let group = name::bytes_of(&self.group);
        item_key(&group, b"")?;
        let client = self.target.client(Options { timeout: self.timeout, ..Options::default() })?;
        Ok(client.registers().group(group))
    }

    pub(super) fn sought(&self) -> Sought<'_> {
        Sought {
            holder: Holder::RegisterGroup,
            name: name::bytes_of(&self.group),
            sort: None,
            intent: Intent::Read,
            target: &self.target,
        }
    }

    /// The group's name, for a message.
    pub(super) fn name(&self) -> String {
        name::shown(&self.group)
    }
}

impl ConditionArgs {
    pub(super) fn chosen(self) -> Option<Condition> {
        let value = self.if_value.map(|value| Condition::Value(value.into_encoded_bytes().into()));
        value
            .or(self.if_version.map(Condition::Version))
            .or(self.absent.then_some(Condition::Absent))
            .or(self.present.then_some(Condition::Present))
            .or(bounds(self.if_at_least, self.if_at_most))
    }
}

pub(super) fn bounds(least: Option<i64>, most: Option<i64>) -> Option<Condition> {
    let between = least.zip(most).map(|(least, most)| Condition::Between(least, most));
    between.or(least.map(Condition::AtLeast)).or(most.map(Condition::AtMost))
}
