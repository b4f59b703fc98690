//! `delete --prefix` and `register delete --prefix`: count, ask, delete, and look again.
//!
//! Nothing is deleted until a complete scan has been confirmed. The deletes then cover only the values
//! that this scan saw, however long the user took to answer.

mod batch;
mod spool;
mod tally;

use std::ffi::OsString;
use std::io::{IsTerminal as _, stdin};

use anyhow::Context as _;
use bytes::Bytes;
use clap::builder::ArgPredicate;
use clap::{Arg, Args};
use coterie_client::{Client, Error as CallError, Options};
use coterie_protocol::model::register::RegisterKey;
use serde::Serialize;

use self::spool::{Spool, Spooled};
use self::tally::Tally;
use super::key_space::{KeySpace, Seen};
use super::name::{bytes_of, shown_whole};
use crate::support::args::Target;
use crate::support::confirm::confirm;
use crate::support::exit::{Coded, Exit};
use crate::support::shutdown::Signals;
use crate::support::suggestion::Suggestion;
use crate::support::term::{Output, ProgressMeter};
use crate::support::{exit, term};

/// The deletes that share one timeout.
const BATCH_KEYS: usize = 1024;
/// A bulk command outlasts the restart of a node.
const ATTEMPTS: u32 = 10;
const SPOOL_FAILED: &str = "cannot keep the list of names in a temporary file; set TMPDIR to a \
    directory with free space, or use a longer prefix";

// The flags that turn a delete of one name into a delete of many.
#[derive(Args, Debug)]
pub(crate) struct PrefixArgs {
    /// Instead of KEY, delete every name that starts with this, and the items of such groups
    #[arg(long, conflicts_with_all = ["key", "sort"])]
    prefix: Option<OsString>,
    /// With --prefix, do not ask for confirmation; required without a terminal
    #[arg(short, long, requires = "prefix", conflicts_with = "key")]
    yes: bool,
}

/// One run of the command.
struct Deletion<'a> {
    space: KeySpace,
    prefix: Bytes,
    client: Client,
    target: &'a Target,
}

#[derive(Serialize)]
struct Summary {
    matched: u64,
    deleted: u64,
    /// What has the prefix afterwards. It is `null` if that scan failed.
    remaining: Option<u64>,
}

impl PrefixArgs {
    /// Lets `--prefix` stand in for a command's KEY, which is then empty.
    pub(crate) fn replace_key(key: Arg) -> Arg {
        let optional = key.required(false).required_unless_present_any(["prefix", "yes"]);
        optional.default_value_if("prefix", ArgPredicate::IsPresent, "")
    }

    pub(crate) fn is_given(&self) -> bool {
        self.prefix.is_some()
    }

    /// Runs the command.
    pub(crate) async fn delete(
        &self,
        space: KeySpace,
        target: &Target,
        options: Options,
        output: Output,
    ) -> anyhow::Result<Exit> {
        // An unset shell variable must not select everything.
        let Some(prefix) = self.prefix.as_ref().map(bytes_of).filter(|it| !it.is_empty()) else {
            return Err(Coded::error(Exit::Usage, "--prefix must not be empty"));
        };
        let patience = options.timeout;
        let client = target.client(Options { attempts: ATTEMPTS, ..options })?;
        // Only batches and scans use a throttle. A register's delete retries by itself.
        let client = if space == KeySpace::Keys { client.throttled(patience) } else { client };
        let deletion = Deletion { space, prefix, client, target };

        let (tally, spooled) = deletion.count().await.context("nothing was deleted")?;
        deletion.describe(&tally).await;
        let mut summary = Summary { matched: tally.total(), deleted: 0, remaining: Some(0) };
        if summary.matched > 0 {
            self.ask()?;
            summary.deleted = deletion.delete(spooled, summary.matched).await?;
            summary.remaining = deletion.count_remaining().await;
        }
        exit::told(match output {
            Output::Json => term::json(&summary),
            Output::Text => print(&summary, &tally),
        })?;
        Ok(Exit::Ok)
    }

    fn ask(&self) -> anyhow::Result<()> {
        if self.yes {
            return Ok(());
        }
        if !term::is_watched() || !stdin().is_terminal() {
            let why = "nothing was deleted; to confirm without a terminal, pass --yes";
            return Err(Coded::error(Exit::Usage, why));
        }
        anyhow::ensure!(confirm("Delete permanently?")?, "nothing was deleted");
        Ok(())
    }
}

impl Deletion<'_> {
    async fn count(&self) -> anyhow::Result<(Tally, Spooled)> {
        let mut spool = Spool::new();
        let tally = self.scan("count", |seen| spool.push(seen).context(SPOOL_FAILED)).await?;
        Ok((tally, spool.finish().context(SPOOL_FAILED)?))
    }

    async fn scan(
        &self,
        title: &str,
        mut visit: impl FnMut(&Seen) -> anyhow::Result<()>,
    ) -> anyhow::Result<Tally> {
        let progress = ProgressMeter::start(title, None, "found");
        let mut listing = self.space.list(&self.client, &self.prefix);
        let mut tally = Tally::new(self.space);
        while let Some(page) = listing.next().await.context("the scan failed")? {
            for seen in &page {
                tally.add(&seen.key);
                visit(seen)?;
            }
            progress.set(tally.total());
        }
        progress.finish();
        Ok(tally)
    }

    /// Says what will be deleted, and what has the prefix too but will stay.
    async fn describe(&self, tally: &Tally) {
        let prefix = shown_whole(&self.prefix);
        if tally.total() > 0 {
            let examples = tally.examples();
            term::note(format_args!("the prefix {prefix} matches {tally}, such as {examples}"));
        }
        let databases =
            (0..RegisterKey::DATABASES).map(|database| KeySpace::Registers { database });
        for other in [KeySpace::Keys].into_iter().chain(databases).filter(|it| *it != self.space) {
            match other.has_prefix(&self.client, &self.prefix).await {
                Ok(true) => term::note(self.note_on(other)),
                Ok(false) => {}
                Err(_) => {
                    return term::note(format_args!(
                        "note: could not check whether other data has the prefix {prefix}"
                    ));
                }
            }
        }
    }

    fn note_on(&self, other: KeySpace) -> String {
        let run = |command| {
            let command = Suggestion::new(command, self.target).option("--prefix", &self.prefix);
            format!("run: {command}")
        };
        let (what, how) = match other {
            KeySpace::Keys => ("ordinary keys or groups".to_owned(), run("delete")),
            KeySpace::Registers { database: 0 } => {
                ("registers or Redis keys".to_owned(), run("register delete"))
            }
            KeySpace::Registers { database } => (
                format!("keys of Redis database {database}"),
                format!("use a Redis client, after SELECT {database}"),
            ),
        };
        format!("note: some {what} have this prefix, and will stay. To delete them, {how}")
    }

    /// Returns how many were deleted.
    async fn delete(&self, mut spooled: Spooled, total: u64) -> anyhow::Result<u64> {
        let mut signals = Signals::install()?;
        let progress = ProgressMeter::start("delete", Some(total), "deleted");
        let mut done = 0;
        let work = async {
            loop {
                let entries = spooled.take(BATCH_KEYS).context("cannot read the temporary file")?;
                if entries.is_empty() {
                    return anyhow::Ok(());
                }
                batch::delete(self.space, &self.client, entries, &mut done).await?;
                progress.set(done);
            }
        };
        let result = tokio::select! {
            result = work => result,
            signal = signals.next() => Err(anyhow::anyhow!(signal)),
        };
        progress.finish();
        result.map_err(|error| stopped(error, done, total))?;
        Ok(done)
    }

    /// A delete succeeds even if a newer value survives it, so only another scan can tell.
    async fn count_remaining(&self) -> Option<u64> {
        let scanned = async {
            let mut signals = Signals::install()?;
            tokio::select! {
                tally = self.scan("check", |_| Ok(())) => tally,
                signal = signals.next() => Err(anyhow::anyhow!(signal)),
            }
        };
        match scanned.await {
            Ok(tally) if tally.total() == 0 => Some(0),
            Ok(tally) => {
                term::note(format_args!(
                    "warning: the prefix still matches {tally}, such as {}; values that are written \
                     after the count are not deleted",
                    tally.examples()
                ));
                Some(tally.total())
            }
            Err(error) => {
                term::note(format_args!("warning: could not check what remains: {error:#}"));
                None
            }
        }
    }
}

/// Exit code 4 promises that nothing was written, so a partial delete has code 5.
fn stopped(error: anyhow::Error, done: u64, total: u64) -> anyhow::Error {
    let is_known = error.downcast_ref::<CallError>().is_some_and(CallError::outcome_is_known);
    if done == 0 && is_known {
        return error.context("nothing was deleted");
    }
    let message = format!(
        "stopped after deleting at least {} of {}; run the command again to delete the rest",
        term::grouped(done),
        term::grouped(total)
    );
    let source = match error.downcast::<CallError>() {
        Ok(call) => call.into(),
        Err(other) => other.into(),
    };
    Coded { exit: Exit::Unknown, message, source: Some(source) }.into()
}

fn print(summary: &Summary, tally: &Tally) -> anyhow::Result<()> {
    let deleted = term::grouped(summary.deleted);
    if summary.deleted < summary.matched {
        term::line(format_args!("deleted {deleted} of {tally}"))?;
    } else if summary.remaining == Some(0) {
        term::line(format_args!("deleted {tally}"))?;
    } else {
        term::line(format_args!("deleted the counted values of {tally}"))?;
    }
    Ok(())
}
