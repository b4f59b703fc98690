//! How `get`, `scan` and `query` show a key that is in conflict.

use coterie_base::item::printable;
use coterie_base::text::text_or_base64;
use coterie_client::Conflict;
use coterie_proto::Sibling;
use serde::Serialize;

use crate::data::transfer::syntax::tsv;
use crate::support::exit::Exit;
use crate::support::{args, term};

/// How much of a conflict an error message quotes.
const QUOTED_VALUES_MAX: usize = 5;
const QUOTED_BYTES_MAX: usize = 60;

#[derive(Serialize)]
pub(crate) struct SiblingDocument {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    written_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

#[derive(Serialize)]
pub(crate) struct ConflictDocument {
    siblings: Vec<SiblingDocument>,
    deleted: bool,
    context: String,
    omitted: bool,
}

/// Counts the entries of a listing that hide an update or have no value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Conflicts(u64);

impl SiblingDocument {
    pub(crate) fn new(sibling: &Sibling) -> Self {
        let (value, value_b64) = text_or_base64(&sibling.value);
        let expires_ms = (sibling.expires_ms != 0).then_some(sibling.expires_ms);
        Self { value, value_b64, written_ms: sibling.written_ms, expires_ms }
    }
}

impl ConflictDocument {
    pub(crate) fn new(conflict: &Conflict) -> Self {
        Self {
            siblings: conflict.siblings.iter().map(SiblingDocument::new).collect(),
            deleted: conflict.deleted,
            context: args::to_base64(&conflict.context),
            omitted: conflict.omitted,
        }
    }
}

impl Conflicts {
    /// A listing of only keys is right whichever value wins, so there a conflict counts only if a delete is among the
    /// siblings.
    pub(crate) fn add(&mut self, conflict: Option<&Conflict>, keys_only: bool) {
        self.0 += u64::from(conflict.is_some_and(|it| it.deleted || !keys_only));
    }

    /// Says how to resolve them, and returns the command's exit code.
    pub(crate) fn report(&self, noun: &str) -> Exit {
        if self.0 == 0 {
            return Exit::Ok;
        }
        term::note(format_args!(
            "warning: {} in conflict after concurrent updates. `coterie get` shows a conflict and \
             how to end it. --latest ignores all updates but the latest.",
            term::count(self.0, noun)
        ));
        Exit::Conflict
    }
}

/// The siblings and the ways out, for the error of a `get`.
pub(crate) fn advice(conflict: &Conflict) -> String {
    let quote = |sibling: &Sibling| {
        let start = &sibling.value[..sibling.value.len().min(QUOTED_BYTES_MAX)];
        let more = if start.len() < sibling.value.len() { "…" } else { "" };
        format!("sibling: `{}{more}`", printable(start))
    };
    let mut lines: Vec<_> = conflict.siblings.iter().take(QUOTED_VALUES_MAX).map(quote).collect();
    let others = conflict.siblings.len() - lines.len();
    lines
        .extend((others > 0).then(|| format!("and {}", term::count(others as u64, "other value"))));
    lines.extend(conflict.deleted.then(|| "sibling: a delete".to_owned()));
    lines.push(
        "To merge them, read with --all-siblings -o json, and pass its context to `coterie set` or \
         `coterie delete` as --causal-context.\n\
         To print only the latest value, use --latest."
            .to_owned(),
    );
    lines.join("\n")
}

/// Appends a row for each sibling: `name`, the value, `marks` and a last cell that says what it is.
/// That cell keeps `import` from taking the row for a key and its value.
pub(crate) fn rows(conflict: &Conflict, name: &[&[u8]], marks: &[&[u8]], out: &mut Vec<u8>) {
    let values = conflict.siblings.iter().map(|it| (&it.value[..], "(conflict)"));
    let omitted = conflict.omitted.then_some((&b""[..], "(conflict: values too large)"));
    let deleted = conflict.deleted.then_some((&b""[..], "(conflict: deleted)"));
    for (value, what) in values.chain(omitted).chain(deleted) {
        tsv::row(&[name, &[value], marks, &[what.as_bytes()]].concat(), out);
    }
}

/// Mentions a delete that the values of `--all-siblings` cannot show.
pub(crate) fn note_deletes(count: u64, noun: &str) {
    if count > 0 {
        let which = term::count(count, noun);
        term::note(format_args!("note: {which} with a delete among the siblings"));
    }
}
