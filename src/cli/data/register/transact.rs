//! `register transact`.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::process::ExitCode;

use anyhow::Context as _;
use coterie_base::text::{some_of, text_or_base64};
use coterie_client::Error as CallError;
use coterie_client::registers::{StepOutcome, TransactionOutcome};
use serde::Serialize;

use super::args::TransactArgs;
use super::output::{CONDITION_FAILED, Document, Verb, version_of};
use super::steps::{self, ParsedStep};
use crate::data::name::shown_bytes;
use crate::data::transfer::syntax::tsv;
use crate::support::exit::{Coded, Exit};
use crate::support::term::Output;
use crate::support::{exit, term};

/// The largest transaction fits, even if JSON spends six characters on each of its bytes.
const INPUT_BYTES_MAX: u64 = 64 << 20;

#[derive(Serialize)]
struct TransactionDocument {
    succeeded: bool,
    steps: Vec<StepDocument>,
}

#[derive(Serialize)]
struct StepDocument {
    #[serde(skip_serializing_if = "Option::is_none")]
    sort: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_b64: Option<String>,
    condition_failed: bool,
    #[serde(flatten)]
    register: Option<Document>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted_items: Option<u64>,
}

pub(super) async fn transact(args: &TransactArgs) -> anyhow::Result<ExitCode> {
    let group = args.group.open()?;
    let json = input(args.steps.as_ref())?;
    let steps = steps::parse(group.name(), &json).map_err(|why| Coded::error(Exit::Usage, why))?;
    let sent = group.transact(steps.iter().map(|it| it.step.clone())).await;
    let outcome = sent.map_err(|error| failed(error, &steps, &args.group.name()))?;
    // Scripts rely on the exit code, even if nobody reads the output.
    exit::told(match args.output {
        Output::Json => term::json(&document(&steps, &outcome)),
        Output::Text => print(&steps, &outcome).map_err(Into::into),
    })?;
    Ok(if outcome.succeeded { Exit::Ok.into() } else { CONDITION_FAILED.into() })
}

fn input(argument: Option<&OsString>) -> anyhow::Result<Vec<u8>> {
    match argument {
        Some(json) if json != "-" => return Ok(json.as_encoded_bytes().to_vec()),
        None if io::stdin().is_terminal() => {
            let why = "give the steps as an argument, or on standard input";
            return Err(Coded::error(Exit::Usage, why));
        }
        Some(_) | None => {}
    }
    let mut json = Vec::new();
    let read = io::stdin().lock().take(INPUT_BYTES_MAX + 1).read_to_end(&mut json);
    read.context("cannot read the steps from standard input")?;
    if json.len() as u64 > INPUT_BYTES_MAX {
        let why = format!("the steps are limited to {} MiB of JSON", INPUT_BYTES_MAX >> 20);
        return Err(Coded::error(Exit::Usage, why));
    }
    Ok(json)
}

fn failed(error: CallError, steps: &[ParsedStep], group: &str) -> anyhow::Error {
    let tried = format!("cannot run the transaction on register group {group}");
    let message = match error.step().and_then(|index| steps.get(index)) {
        _ if !error.outcome_is_known() => format!(
            "{tried}: the outcome is unknown, and all of its steps may still be applied. Repeating \
             it may apply them twice"
        ),
        Some(step) => {
            let sort = shown_bytes(&step.sort);
            format!("{tried}: the step for {sort} failed, and nothing was changed")
        }
        None => tried,
    };
    anyhow::Error::from(error).context(message)
}

fn document(steps: &[ParsedStep], outcome: &TransactionOutcome) -> TransactionDocument {
    let step_document = |(step, result): (&ParsedStep, &StepOutcome)| {
        let mut register = Document::of(result.register.as_ref());
        register.deleted = (step.verb == Some(Verb::Delete)).then_some(result.deleted);
        if !shows_value(step, outcome) {
            register.value = None;
            register.value_b64 = None;
        }
        let (sort, sort_b64) =
            if step.is_on_range { (None, None) } else { text_or_base64(&step.sort) };
        let deleted_items =
            (step.is_on_range && step.verb.is_some()).then_some(result.deleted_items);
        let register = (!step.is_on_range).then_some(register);
        StepDocument {
            sort,
            sort_b64,
            condition_failed: result.condition_failed,
            register,
            deleted_items,
        }
    };
    let steps = steps.iter().zip(&outcome.steps).map(step_document).collect();
    TransactionDocument { succeeded: outcome.succeeded, steps }
}

fn print(steps: &[ParsedStep], outcome: &TransactionOutcome) -> io::Result<()> {
    let mut lines = Vec::new();
    for (step, result) in steps.iter().zip(&outcome.steps) {
        let status = match (outcome.succeeded, result.condition_failed) {
            (true, _) => "ok",
            (false, true) => "failed",
            (false, false) => "skipped",
        };
        // A range has no version, so its line has the number of deleted items in that column.
        let version = if step.is_on_range {
            result.deleted_items
        } else {
            version_of(result.register.as_ref())
        }
        .to_string();
        let mut columns = vec![&step.sort[..], status.as_bytes(), version.as_bytes()];
        let shown = result.register.as_ref().filter(|_| shows_value(step, outcome));
        columns.extend(shown.map(|register| &register.value[..]));
        tsv::row(&columns, &mut lines);
    }
    if !outcome.succeeded {
        term::note(format_args!("nothing was changed: {}", causes(steps, outcome)));
    }
    let mut out = term::Escaping::new(io::stdout().lock());
    out.write_all(&lines)?;
    out.flush()
}

/// Why a transaction did not succeed. Nodes report an expire without an item as a failed condition.
fn causes(steps: &[ParsedStep], outcome: &TransactionOutcome) -> String {
    let mut unmet = Vec::new();
    let mut absent = Vec::new();
    for (step, result) in steps.iter().zip(&outcome.steps).filter(|it| it.1.condition_failed) {
        let lacks_item = step.verb == Some(Verb::Expire) && result.register.is_none();
        let list = if lacks_item { &mut absent } else { &mut unmet };
        list.push(shown_bytes(&step.sort));
    }
    let mut causes = Vec::new();
    if !unmet.is_empty() {
        causes.push(format!("a condition did not hold for {}", some_of(&unmet, ", ")));
    }
    if !absent.is_empty() {
        causes.push(format!("there is no item to expire for {}", some_of(&absent, ", ")));
    }
    causes.join("; ")
}

/// A set or an expire that took effect does not return the value.
fn shows_value(step: &ParsedStep, outcome: &TransactionOutcome) -> bool {
    !outcome.succeeded || !matches!(step.verb, Some(Verb::Set | Verb::Expire))
}
