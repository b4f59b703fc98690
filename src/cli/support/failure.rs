//! How a command that has failed says so, on standard error.
//!
//! For people, a sentence with what was tried and what to do, then the causes, a line each. For
//! programs, if they have asked for JSON, one object on one line: standard output holds documents
//! of the described form only, so that a `jq` behind it meets none that is not.

use std::borrow::Cow;
use std::ffi::OsString;

use coterie_client::{
    Error as CallError, ErrorKind, TLS_HANDSHAKE_FAILED, TLS_NOT_OFFERED,
    TLS_UNTRUSTED_CERTIFICATE, TLS_WRONG_NAME,
};
use coterie_proto::Advice;
use serde::Serialize;

use super::exit::{self, Exit};
use crate::data::conflict;
use crate::data::conflict::ConflictDocument;

/// What was tried with a request that has a name, as the context of its failure.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Tried {
    /// What, and what to do.
    pub message: String,
    /// The request's name, to send it again.
    pub request_id: u128,
}

/// The ways out of a refusal, as its context. It repeats the refusal's message.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Advised {
    message: String,
    lines: Vec<String>,
}

impl Advised {
    pub(crate) fn add(error: anyhow::Error, advice: &[Advice]) -> anyhow::Error {
        if advice.is_empty() {
            return error;
        }
        let lines = advice.iter().flat_map(Advice::lines).collect();
        let message = error.to_string();
        error.context(Self { message, lines })
    }
}

/// A failure for programs. What it does not apply to is left out.
#[derive(Serialize)]
struct Document<'a> {
    /// What was tried, and what to do.
    error: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    because: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    advice: Option<String>,
    /// What the process ends with.
    exit: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<String>,
    #[serde(flatten)]
    call: Option<CallDocument<'a>>,
}

/// What a call that failed tells beyond its message.
#[derive(Serialize)]
struct CallDocument<'a> {
    /// If not, what was asked may have been done, or may yet be.
    outcome_known: bool,
    /// Whether the same request, with the same id, may be sent again.
    retry_safe: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    needed: u32,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    reached: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    missing: &'a [String],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    sloppy_would_help: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflict: Option<ConflictDocument>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde calls")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Whether these words of a command line ask for JSON. Read from the words, for they may be wrong.
pub fn asks_for_json(words: &[OsString]) -> bool {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let words = words.split(|word| word == "--").next().unwrap_or_default();
    let is_json = |value: &str| value.eq_ignore_ascii_case("json");
    let joined = ["-o", "-o=", "--output="];
    let one = |word: &str| joined.iter().any(|flag| word.strip_prefix(flag).is_some_and(is_json));
    let two = |pair: &[Cow<str>]| (pair[0] == "-o" || pair[0] == "--output") && is_json(&pair[1]);
    words.iter().any(|word| one(word)) || words.windows(2).any(two)
}

/// The failure for programs, on one line.
pub fn json(error: &anyhow::Error) -> String {
    let call = call_of(error);
    let tried = error.downcast_ref::<Tried>();
    written(&Document {
        error: error.to_string(),
        because: causes(error),
        advice: all_advice(error),
        exit: exit::of_error(error) as u8,
        request_id: tried.map(|tried| format!("{:032x}", tried.request_id)),
        call: call.map(|call| CallDocument {
            outcome_known: call.outcome_is_known(),
            retry_safe: call.retry_is_safe(),
            reason: call.reason(),
            needed: call.needed(),
            reached: call.reached(),
            missing: call.missing(),
            sloppy_would_help: call.sloppy_would_help(),
            conflict: call.conflict().map(ConflictDocument::new),
        }),
    })
}

/// Words that make no command, for programs: what is wrong, without how to learn more.
pub fn usage_json(error: &clap::Error) -> String {
    let text = error.to_string();
    let wrong = text.split("\n\n").next().unwrap_or_default();
    let wrong = wrong.split_whitespace().collect::<Vec<_>>().join(" ");
    let error = wrong.trim_start_matches("error: ").to_owned();
    let exit = Exit::Usage as u8;
    written(&Document { error, because: vec![], advice: None, exit, request_id: None, call: None })
}

fn written(document: &Document) -> String {
    // Texts and numbers under fixed names always serialise.
    serde_json::to_string(document).unwrap_or_default()
}

/// The failure for people.
pub fn text(error: &anyhow::Error) -> String {
    let mut text = match exit::of_error(error) {
        // Nothing went wrong: it is not there.
        Exit::NotFound => error.to_string(),
        _ => format!("error: {error}"),
    };
    for cause in causes(error) {
        text.push_str("\n  because: ");
        text.push_str(&cause);
    }
    if let Some(advice) = all_advice(error) {
        text.push_str("\n  ");
        text.push_str(&advice.replace('\n', "\n  "));
    }
    text
}

/// Whether credentials were rejected, so that a command need not wait or try again.
pub fn is_denial(error: &anyhow::Error) -> bool {
    call_of(error).is_some_and(CallError::is_denial)
}

fn all_advice(error: &anyhow::Error) -> Option<String> {
    let ways = error.downcast_ref::<Advised>().map(|it| it.lines.join("\n"));
    let siblings = || call_of(error)?.conflict().map(conflict::advice);
    ways.or_else(siblings).or_else(|| call_of(error).and_then(advice))
}

fn call_of(error: &anyhow::Error) -> Option<&CallError> {
    error.chain().find_map(|cause| cause.downcast_ref::<CallError>())
}

/// The causes, outermost first, without those that only repeat what was said. A failed call tells
/// its root cause itself, and what lies between is the transport's own affair.
fn causes(error: &anyhow::Error) -> Vec<String> {
    let mut told = vec![error.to_string()];
    let call = error.chain().position(<dyn std::error::Error>::is::<CallError>);
    let shown = call.map_or(usize::MAX, |at| at + 1);
    for cause in error.chain().take(shown).skip(1) {
        let cause = cause.to_string();
        if !cause.is_empty() && !told.iter().any(|before| before.contains(&cause)) {
            told.push(cause);
        }
    }
    told.split_off(1)
}

/// Advice on credentials, or on a failed connection. A node's client, internal and admin ports usually end in 0, 1 and
/// 2, and using the wrong one is the most common mistake.
fn advice(call: &CallError) -> Option<String> {
    let about_credentials = credentials_advice(call.reason()).map(str::to_owned);
    if call.kind() != ErrorKind::Unreachable {
        return about_credentials;
    }
    let port = call.node().rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let kind = match port.map(|port| port % 10) {
        Some(1) => Some(("internal", 1)),
        Some(2) => Some(("admin", 2)),
        _ => None,
    };
    let may_be_wrong_port =
        call.was_hung_up_on() || [TLS_NOT_OFFERED, TLS_HANDSHAKE_FAILED].contains(&call.reason());
    Some(match (port, kind.filter(|_| may_be_wrong_port)) {
        (Some(port), Some((kind, behind))) => format!(
            "{port} is probably a node's {kind} port. Its client port is usually {}.",
            port - behind
        ),
        _ => about_credentials.unwrap_or_else(|| {
            let check = "Check that the cluster is running and that this is a node's client port.";
            let full = " A node at its connection limit also hangs up: see /cluster/status on its \
                        admin port.";
            [check, if call.was_hung_up_on() { full } else { "" }].concat()
        }),
    })
}

fn credentials_advice(reason: &str) -> Option<&'static str> {
    Some(match reason {
        "TLS_REQUIRED" => {
            "The cluster is secured. Pass --ca-file, and --token-file or --cert-file."
        }
        "NO_CREDENTIALS" => "Pass --token-file, or --cert-file and --key-file.",
        TLS_UNTRUSTED_CERTIFICATE => {
            "Check that --ca-file is this cluster's CA, and that the node's certificate is valid."
        }
        TLS_WRONG_NAME => "Pass one of the certificate's names as the address or as --server-name.",
        TLS_NOT_OFFERED => {
            "Credentials need TLS. If the cluster is not secured, remove them from the flags, the \
             environment and the context, or pass --allow-plaintext."
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn causes_are_listed_and_repetitions_are_not() {
        let inner = io::Error::other("disk on fire");
        let error = anyhow::Error::from(inner).context("cannot read: disk on fire").context("top");
        assert_eq!(text(&error), "error: top\n  because: cannot read: disk on fire");
        assert_eq!(
            json(&error),
            r#"{"error":"top","because":["cannot read: disk on fire"],"exit":1}"#
        );
    }

    #[test]
    fn what_is_not_there_is_no_error() {
        let error = exit::Coded::error(Exit::NotFound, "there is no such key");
        assert_eq!(text(&error), "there is no such key");
        assert_eq!(json(&error), r#"{"error":"there is no such key","exit":3}"#);
    }

    #[test]
    fn json_is_asked_for_in_any_spelling_of_the_flag() {
        let of = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            asks_for_json(&words)
        };
        for line in ["get k -o json", "get k -ojson", "get --output=json", "get --output json k"] {
            assert!(of(line), "{line}");
        }
        assert!(of("get k -o JSON") && of("get k -o=Json"));
        for line in ["get k", "get json -o raw", "get -- -o json", "get -o", "scan -o tsv json"] {
            assert!(!of(line), "{line}");
        }
    }

    #[test]
    fn a_failed_call_tells_programs_whether_to_send_it_again() {
        let mut status = tonic::Status::unavailable("gone");
        status.set_source(std::sync::Arc::new(io::Error::from(io::ErrorKind::ConnectionReset)));
        let failed = CallError::from_status(status, "node:7401", true);
        let context = Tried { message: "cannot write".to_owned(), request_id: 7 };
        let told = json(&anyhow::Error::from(failed).context(context));
        let told: serde_json::Value = serde_json::from_str(&told).unwrap();
        assert_eq!((&told["exit"], &told["outcome_known"]), (&5.into(), &false.into()));
        assert_eq!(told["retry_safe"], true);
        let because = told["because"][0].as_str().unwrap();
        assert!(because.contains("reset") && because.contains("node: node:7401"), "{because}");
        assert_eq!(told["request_id"], format!("{:032x}", 7));
        let advice = told["advice"].as_str().unwrap();
        assert!(advice.contains("a node's internal port. Its client port is usually 7400"));
    }
}
