//! The output, errors and exit codes that the register commands share.

use coterie_base::text::text_or_base64;
use coterie_client::Error as CallError;
use coterie_client::registers::{Outcome, Register};
use serde::Serialize;

use super::args::Subject;
use crate::support::term;

/// The exit code if a condition did not hold, a lock stayed taken or a watch saw no change.
pub(super) const CONDITION_FAILED: u8 = 6;

/// The exit code if a lock was lost while its command ran.
pub(super) const LOCK_LOST: u8 = 7;

/// A register, and what a write did to it.
#[derive(Serialize)]
pub(super) struct Document {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) succeeded: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deleted: Option<bool>,
    pub(super) found: bool,
    /// A string, because versions exceed 2^53.
    pub(super) version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ttl_ms: Option<u128>,
}

impl Document {
    pub(super) fn of(register: Option<&Register>) -> Self {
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

    pub(super) fn of_write(verb: Verb, outcome: &Outcome) -> Self {
        let mut document = Self::of(outcome.register.as_ref());
        document.succeeded = Some(outcome.succeeded);
        document.deleted = (verb == Verb::Delete).then_some(outcome.deleted);
        if outcome.succeeded && verb != Verb::Increment {
            (document.value, document.value_b64) = (None, None);
        }
        document
    }
}

pub(super) fn print_written(register: Option<&Register>) -> std::io::Result<()> {
    match register {
        Some(register) => term::line(format_args!("OK version {}", register.version)),
        None => term::line("OK"),
    }
}

pub(super) fn version_of(register: Option<&Register>) -> u64 {
    register.map_or(0, |register| register.version)
}

pub(super) fn cannot(verb: &str, subject: &Subject) -> String {
    format!("cannot {verb} register {}", subject.name())
}

pub(super) fn write_failed(error: anyhow::Error, verb: &str, subject: &Subject) -> anyhow::Error {
    let tried = cannot(verb, subject);
    if error.downcast_ref::<CallError>().is_none_or(CallError::outcome_is_known) {
        return error.context(tried);
    }
    error.context(format!(
        "{tried}: the outcome is unknown, and the write may still be applied. Repeating it may \
         apply it twice"
    ))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Set,
    Delete,
    Increment,
    Expire,
}

impl Verb {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Set => "write",
            Self::Delete => "delete",
            Self::Increment => "increment",
            Self::Expire => "change the TTL of",
        }
    }
}
