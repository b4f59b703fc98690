//! Collects what an import finds in its input, and decides whether that makes it fail.

use coterie_base::SmallMap;

use super::doubt::Doubt;
use super::options::InputOptions;
use super::record::{LISTED_MAX, SourcePosition, list};
use super::sort_order::SortColumns;
use super::source::Remarks;
use crate::support::term;

pub const ACCEPT_GAP: &str = "to accept that, use --allow-incomplete";
const ACCEPT_LOSS: &str = "to accept the loss, use --allow-repeated-keys";

/// The findings about the input as a whole, and a count for each [`Doubt`] that no flag has settled.
#[derive(Default)]
pub struct Findings {
    options: InputOptions,
    remarks: Remarks,
    /// How the input shows that it lacks a part of its source.
    gaps: Vec<String>,
    /// The first sign that distinct rows of the source get one key, so that all but the last would be lost.
    ambiguous_key: Option<String>,
    /// The first number that was encoded for a sort key, and its encoding.
    encoded_number: Option<[String; 2]>,
    doubts: SmallMap<Doubt, Counted>,
    pub sort_columns: SortColumns,
}

struct Counted {
    first: SourcePosition,
    last: SourcePosition,
    records: u64,
    /// The first few columns that raised the doubt, and one more if there are others.
    columns: Vec<String>,
}

impl Findings {
    pub fn new(options: &InputOptions) -> Self {
        Self { options: options.clone(), ..Self::default() }
    }

    pub fn options(&self) -> &InputOptions {
        &self.options
    }

    /// The input could be changed or dropped. The sentence names the flags that choose a reading.
    pub fn fail(&mut self, sentence: impl Into<String>) {
        self.remarks.errors.push(sentence.into());
    }

    /// The data is stored exactly, but may not serve its purpose.
    pub fn warn(&mut self, sentence: String) {
        self.remarks.warnings.push(sentence);
    }

    pub fn note(&mut self, sentence: impl Into<String>) {
        self.remarks.notes.push(sentence.into());
    }

    /// Whether the records from the last one on must not be written. A gap does not count: the records that the input
    /// does have are right, so it fails the import only at the end.
    pub fn is_in_doubt(&self) -> bool {
        !self.remarks.errors.is_empty()
            || (self.ambiguous_key.is_some() && !self.options.allow_repeated_keys)
            || self.doubts.keys().any(|doubt| !doubt.is_harmless())
    }

    pub fn add_gap(&mut self, why: impl std::fmt::Display) {
        if self.gaps.len() < LISTED_MAX {
            self.gaps.push(format!("the input is incomplete: {why}"));
        }
    }

    pub fn gaps(&self) -> &[String] {
        &self.gaps
    }

    /// Distinct rows get one key. Only the first reason is kept.
    pub fn lose_rows(&mut self, why: &dyn Fn() -> String) {
        self.ambiguous_key.get_or_insert_with(why);
    }

    pub fn observe_encoded_number(&mut self, text: &[u8], sort_key: &str) {
        self.encoded_number.get_or_insert_with(|| [term::shown(text), sort_key.to_owned()]);
    }

    /// Counts a record once, however many of its fields raise the doubt.
    pub fn count(&mut self, doubt: Doubt, place: SourcePosition) {
        self.counted(doubt, place);
    }

    pub fn count_each(&mut self, doubts: Vec<Doubt>, place: SourcePosition) {
        for doubt in doubts {
            self.count(doubt, place);
        }
    }

    /// Counts a record, and names the column that raises the doubt.
    pub fn count_column(&mut self, doubt: Doubt, name: &str, place: SourcePosition) {
        if let Some(Counted { columns, .. }) = self.counted(doubt, place)
            && columns.len() <= LISTED_MAX
            && !columns.iter().any(|known| known == name)
        {
            columns.push(name.to_owned());
        }
    }

    /// Counts a record that has a value in a column which is not imported.
    pub fn count_ignored(&mut self, name: &str, value: &[u8], place: SourcePosition) {
        self.count_column(Doubt::of_ignored(name, value), name, place);
    }

    fn counted(&mut self, doubt: Doubt, place: SourcePosition) -> Option<&mut Counted> {
        if doubt.is_settled(&self.options) {
            return None;
        }
        let first = Counted { first: place, last: place, records: 1, columns: Vec::new() };
        let counted = self.doubts.entry(doubt).or_insert(first);
        counted.records += u64::from(std::mem::replace(&mut counted.last, place) != place);
        Some(counted)
    }

    pub fn into_remarks(self) -> Remarks {
        let Self { options, mut remarks, .. } = self;
        for (doubt, Counted { first, records, columns, .. }) in self.doubts {
            let (what, advice) = doubt.words();
            let at = if records > 1 { "first at " } else { "" };
            let mut names = list(columns.iter().map(String::as_bytes));
            names.push_str(if columns.is_empty() { "" } else { ", " });
            let records = term::count(records, "record");
            let kind = if doubt.is_harmless() { &mut remarks.notes } else { &mut remarks.errors };
            kind.push(format!("{records} {what} ({names}{at}{first}): {advice}"));
        }
        for gap in self.gaps {
            remarks.fail_unless(options.allow_incomplete, gap, ACCEPT_GAP);
        }
        if let Some(loss) = self.ambiguous_key {
            remarks.fail_unless(options.allow_repeated_keys, loss, ACCEPT_LOSS);
        }
        remarks.warnings.extend(self.sort_columns.into_sentences());
        remarks.notes.extend(self.encoded_number.map(|[number, sort_key]| {
            format!(
                "numbers in sort keys are encoded to keep their order, so {number} is stored as \
                 `{sort_key}`; encode yours with `numeric_sort_key` in the clients, or as in \
                 `coterie query GROUP --gte {number} --numeric`"
            )
        }));
        remarks
    }
}
