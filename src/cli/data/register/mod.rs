//! `register`: atomic operations on registers, the linearizable keys that have a key space of their own.
//!
//! A *register group* holds *items*, which are registers that share a *hash tag*: the text in braces in their names.
//! Registers with one tag can change in one transaction. A result is *torn* if it may show half of a transaction.

mod args;
mod descendants;
mod listing;
mod lock;
mod output;
mod query;
mod reopen;
mod scan;
mod steps;
mod supervise;
mod transact;
mod update;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use coterie_client::registers::{Outcome, Register, Write};

pub use self::args::RegisterArgs;
use self::args::{Command, Common, ConditionArgs, Subject};
use self::output::{
    CONDITION_FAILED, Document, Verb, cannot, print_written, version_of, write_failed,
};
use super::key_space::KeySpace;
use super::namesakes::Intent;
use super::value::value_of;
use crate::support::exit::Exit;
use crate::support::term::Output;
use crate::support::{exit, term};

/// Runs the command.
///
/// # Errors
/// If an argument is invalid, a call fails, or standard output is closed.
pub async fn register(args: RegisterArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Get { common } => {
            let (registers, key) = common.subject.open()?;
            let read = registers.get(key).await;
            let register = read.with_context(|| cannot("read", &common.subject))?;
            let exit = print(register.as_ref(), &common)?;
            if register.is_none() {
                common.subject.sought(Intent::Read).print_notes(registers.client()).await;
            }
            Ok(exit)
        }
        Command::Set { common, value, ttl, keep_ttl, condition } => {
            let (registers, key) = common.subject.open()?;
            let value = value_of(value, &common.subject.target).await?;
            let set = with_ttl(registers.set(key, value), ttl);
            write(Verb::Set, if keep_ttl { set.keep_ttl() } else { set }, condition, &common).await
        }
        Command::Delete { common: Common { subject, output }, many, .. } if many.is_given() => {
            let deleted =
                many.delete(KeySpace::REGISTERS, &subject.target, subject.options(), output);
            Ok(deleted.await?.into())
        }
        Command::Delete { common, condition, .. } => {
            let (registers, key) = common.subject.open()?;
            write(Verb::Delete, registers.delete(key), condition, &common).await
        }
        Command::Increment { common, delta, ttl, condition } => {
            let (registers, key) = common.subject.open()?;
            let increment = with_ttl(registers.increment(key, delta), ttl);
            write(Verb::Increment, increment, condition, &common).await
        }
        Command::Expire { common, ttl, never, condition } => {
            let (registers, key) = common.subject.open()?;
            write(Verb::Expire, registers.expire(key, ttl.filter(|_| !never)), condition, &common)
                .await
        }
        Command::Watch { common, after, wait } => watch(&common, after, wait).await,
        Command::Transact(args) => transact::transact(&args).await,
        Command::Query(args) => query::query(&args).await,
        Command::DeleteRange(args) => query::delete_range(&args).await,
        Command::Reopen(args) => reopen::reopen(&args).await,
        Command::Scan(args) => scan::scan(args).await,
        Command::Update(args) => update::update(&args).await,
        Command::Lock(args) => lock::lock(&args).await,
        Command::Supervise(args) => supervise::supervise(&args).await,
    }
}

async fn watch(
    common: &Common,
    after: Option<u64>,
    wait: Option<Duration>,
) -> anyhow::Result<ExitCode> {
    let (registers, key) = common.subject.open()?;
    let watched = registers.watch_from(key, after, wait.unwrap_or(Duration::MAX)).await;
    let (after, register) = watched.with_context(|| cannot("watch", &common.subject))?;
    if version_of(register.as_ref()) != after {
        return print(register.as_ref(), common);
    }
    match common.output {
        Output::Json => exit::told(term::json(&Document::of(register.as_ref())))?,
        Output::Text => {
            term::note(format_args!("register {} did not change", common.subject.name()));
        }
    }
    Ok(CONDITION_FAILED.into())
}

async fn write(
    verb: Verb,
    write: Write,
    condition: ConditionArgs,
    common: &Common,
) -> anyhow::Result<ExitCode> {
    let client = write.registers().client().clone();
    let condition = condition.chosen();
    let is_conditional = condition.is_some();
    let written = condition.into_iter().fold(write, Write::when).await;
    let outcome =
        written.map_err(|error| write_failed(error.into(), verb.name(), &common.subject))?;
    // Scripts rely on the exit code, even if nobody reads the output.
    exit::told(match common.output {
        Output::Json => term::json(&Document::of_write(verb, &outcome)),
        Output::Text => describe(verb, &outcome, &common.subject).map_err(Into::into),
    })?;
    // The user may have meant other data of this name, if the write found no register or was a delete.
    if outcome.register.is_none() && (verb == Verb::Delete || !outcome.deleted) {
        let intent = if verb == Verb::Delete { Intent::Delete } else { Intent::Read };
        common.subject.sought(intent).print_notes(&client).await;
    }
    // Without a condition, only an `expire` of an absent register does not succeed.
    Ok(match (outcome.succeeded, is_conditional) {
        (true, _) => Exit::Ok.into(),
        (false, true) => CONDITION_FAILED.into(),
        (false, false) => Exit::NotFound.into(),
    })
}

fn describe(verb: Verb, outcome: &Outcome, subject: &Subject) -> std::io::Result<()> {
    if !outcome.succeeded {
        let state = match &outcome.register {
            Some(register) => format!("has version {}", register.version),
            None => "does not exist".to_owned(),
        };
        term::note(format_args!("nothing was changed: register {} {state}", subject.name()));
        return Ok(());
    }
    match outcome.integer().filter(|_| verb == Verb::Increment) {
        Some(sum) => term::line(sum),
        None => print_written(outcome.register.as_ref()),
    }
}

fn print(register: Option<&Register>, common: &Common) -> anyhow::Result<ExitCode> {
    exit::told(match (common.output, register) {
        (Output::Json, _) => term::json(&Document::of(register)),
        (Output::Text, Some(register)) => term::raw(&register.value).map_err(Into::into),
        (Output::Text, None) => {
            term::note(format_args!("register {} not found", common.subject.name()));
            Ok(())
        }
    })?;
    Ok(if register.is_some() { Exit::Ok } else { Exit::NotFound }.into())
}

fn with_ttl(write: Write, ttl: Option<Duration>) -> Write {
    ttl.into_iter().fold(write, Write::ttl)
}
