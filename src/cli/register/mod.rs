//! `register`: atomic operations on the second key space.

mod args;
mod lock;
mod scan;
mod update;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use serde::Serialize;

pub use self::args::RegisterArgs;
use self::args::{Command, Common, ConditionArgs, Subject};
use super::exit::{self, Exit};
use super::kv::value_of;
use super::transfer::ndjson::text_or_base64;
use crate::client::Error as CallError;
use crate::client::registers::{Outcome, Register, Write};
use crate::term::{self, Output};

/// The exit code if a condition did not hold, a lock stayed taken or a watch saw no change.
const CONDITION_FAILED: u8 = 6;
/// The exit code if a lock was lost while its command ran.
const LOCK_LOST: u8 = 7;

/// A register, and what a write did to it.
#[derive(Serialize)]
struct Document {
    #[serde(skip_serializing_if = "Option::is_none")]
    succeeded: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    found: bool,
    /// A string, because versions exceed 2^53.
    version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u128>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Set,
    Delete,
    Increment,
    Expire,
}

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
            print(register.as_ref(), &common)
        }
        Command::Set { common, value, ttl, keep_ttl, condition } => {
            let (registers, key) = common.subject.open()?;
            let set = with_ttl(registers.set(key, value_of(value)?), ttl);
            write(Verb::Set, if keep_ttl { set.keep_ttl() } else { set }, condition, &common).await
        }
        Command::Delete { common, condition } => {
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
        Command::Scan(args) => scan::scan(args).await,
        Command::Update(args) => update::update(&args).await,
        Command::Lock(args) => lock::lock(&args).await,
    }
}

async fn watch(
    common: &Common,
    after: Option<u64>,
    wait: Option<Duration>,
) -> anyhow::Result<ExitCode> {
    let (registers, key) = common.subject.open()?;
    let failed = || cannot("watch", &common.subject);
    let after = match after {
        Some(version) => version,
        None => version_of(registers.get(key.clone()).await.with_context(failed)?.as_ref()),
    };
    let watched = registers.watch(key, after, wait.unwrap_or(Duration::MAX)).await;
    let register = watched.with_context(failed)?;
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

fn print_written(register: Option<&Register>) -> std::io::Result<()> {
    match register {
        Some(register) => term::line(format_args!("OK version {}", register.version)),
        None => term::line("OK"),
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

fn version_of(register: Option<&Register>) -> u64 {
    register.map_or(0, |register| register.version)
}

fn cannot(verb: &str, subject: &Subject) -> String {
    format!("cannot {verb} register {}", subject.name())
}

fn write_failed(error: anyhow::Error, verb: &str, subject: &Subject) -> anyhow::Error {
    let tried = cannot(verb, subject);
    if error.downcast_ref::<CallError>().is_none_or(CallError::outcome_is_known) {
        return error.context(tried);
    }
    error.context(format!(
        "{tried}: the outcome is unknown, and the write may still be applied. Repeating it may \
         apply it twice"
    ))
}

impl Verb {
    fn name(self) -> &'static str {
        match self {
            Self::Set => "write",
            Self::Delete => "delete",
            Self::Increment => "increment",
            Self::Expire => "change the TTL of",
        }
    }
}

impl Document {
    fn of(register: Option<&Register>) -> Self {
        let (value, value_b64) = register.map_or((None, None), |it| text_or_base64(&it.value));
        Self {
            succeeded: None,
            deleted: None,
            found: register.is_some(),
            version: version_of(register).to_string(),
            value,
            value_b64,
            ttl_ms: register.and_then(|it| it.ttl).map(|ttl| ttl.as_millis()),
        }
    }

    fn of_write(verb: Verb, outcome: &Outcome) -> Self {
        let mut document = Self::of(outcome.register.as_ref());
        document.succeeded = Some(outcome.succeeded);
        document.deleted = (verb == Verb::Delete).then_some(outcome.deleted);
        if outcome.succeeded && verb != Verb::Increment {
            (document.value, document.value_b64) = (None, None);
        }
        document
    }
}
