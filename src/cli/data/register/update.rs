//! `register update`: a compare-and-set loop around a command.

use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, ensure};
use coterie_client::registers::{Change, Register};
use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use super::args::UpdateArgs;
use super::output::{Document, print_written, version_of, write_failed};
use crate::data::name::shown;
use crate::data::value;
use crate::support::exit::Exit;
use crate::support::term;
use crate::support::term::Output;

pub(super) async fn update(args: &UpdateArgs) -> anyhow::Result<ExitCode> {
    let subject = &args.common.subject;
    let (registers, key) = subject.open()?;
    let updated = registers.try_update(key, |current| change(current, args)).await;
    let register = updated.map_err(|error| write_failed(error, "update", subject))?;
    match args.common.output {
        Output::Json => term::json(&Document::of(register.as_ref()))?,
        Output::Text => print_written(register.as_ref())?,
    }
    Ok(Exit::Ok.into())
}

async fn change(current: Option<Register>, args: &UpdateArgs) -> anyhow::Result<Change> {
    let value = filter(current.as_ref(), args).await?;
    Ok(match args.ttl.filter(|_| current.is_none()) {
        _ if value.is_empty() && args.delete_if_empty => Change::Delete,
        Some(ttl) => Change::SetWithTtl(value.into(), ttl),
        None => Change::set(value),
    })
}

/// Runs the command, and returns its output.
async fn filter(current: Option<&Register>, args: &UpdateArgs) -> anyhow::Result<Vec<u8>> {
    let (program, arguments) = args.command.split_first().context("no command was given")?;
    let name = shown(program);
    let mut child = Command::new(program)
        .args(arguments)
        .env("COTERIE_REGISTER_VERSION", version_of(current).to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {name}"))?;
    let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
    let input = current.map_or_default(|register| register.value.clone());
    // The command need not read its input, so a failed write is no error.
    tokio::spawn(async move { drop(stdin.write_all(&input).await) }.boxed());
    let mut output = Vec::new();
    let unreadable = || format!("cannot read the output of {name}");
    // The cluster's limit costs a round trip, so it is fetched only if the output exceeds a small size. One byte beyond
    // a limit is read, to show that the output exceeds it.
    let mut stdout = stdout.take(value::SMALL_BYTES + 1);
    stdout.read_to_end(&mut output).await.with_context(unreadable)?;
    if stdout.limit() == 0 {
        let limit = value::limit(&args.common.subject.target).await?;
        stdout.set_limit(limit.saturating_sub(value::SMALL_BYTES));
        stdout.read_to_end(&mut output).await.with_context(unreadable)?;
        value::check(&output, limit)
            .with_context(|| format!("the output of {name} is too large for a value"))?;
    }
    let status = child.wait().await?;
    ensure!(status.success(), "{name} failed ({status}); nothing was changed");
    Ok(output)
}
