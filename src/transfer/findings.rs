//! What an import tells the user about input that has more than one reading.

use super::record::{LISTED_MAX, Place, list};
use super::sort_order::SortColumns;
use crate::collections::{ColdSort as _, SmallMap};
use crate::term;

/// A reason to doubt that a record was stored as its author meant it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    Header,
    SwappedHeader,
    Escapes,
    Quotes,
    Apostrophe,
    Spaces,
    NotUtf8,
    Bom,
    Siblings,
    OtherFields,
    NoKeyColumn,
    NoValueColumn,
    NoGroup,
    KeyAndGroup,
    CqlshEscapes,
    Backslashes,
    Blob,
    NullOrEmpty,
    EtcdBase64,
    ConsulBase64,
    Lease,
    Flags,
    TtlType,
    TtlRange,
    TtlBeyondLimit,
    Register,
}

impl Doubt {
    /// What the records have, and what was done with them.
    #[expect(clippy::too_many_lines, reason = "a table of messages")]
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Header => (
                "with column names",
                "imported as data; use --header to skip a header row, or --no-header if it is data",
            ),
            Self::SwappedHeader => (
                "with column names that put the value first",
                "imported as data, and every key was taken from the first column; use --header for \
                 a header row, or --no-header if it is data",
            ),
            Self::OtherFields => ("with other fields", "ignored"),
            Self::NoKeyColumn => ("without the field that --key-column names", "used `key`"),
            Self::NoValueColumn => ("without the field that --value-column names", "used `value`"),
            Self::NoGroup => ("without a group", "used `key`"),
            Self::KeyAndGroup => (
                "with both an ordinary key and a group or sort key",
                "used `key`; to import items, use --group-column group",
            ),
            Self::Escapes => (
                "with backslash escapes",
                "\\t, \\n, \\r and \\\\ were decoded; use --literal to keep backslashes",
            ),
            Self::Quotes => (
                "with a quoted field",
                "the quotes were stored; use --format tsv-quoted for TSV from a spreadsheet, or \
                 --format csv if commas or semicolons separate the fields",
            ),
            Self::Apostrophe => (
                "with a protective apostrophe",
                "decoded as `coterie export` writes it; use --literal to keep the text",
            ),
            Self::Spaces => {
                ("with spaces around a field", "the spaces were stored; use --trim to remove them")
            }
            Self::NotUtf8 => (
                "with bytes that are not UTF-8",
                "stored unchanged; to convert text, use --encoding, such as --encoding windows-1252",
            ),
            Self::Bom => (
                "with a byte order mark in the key",
                "the mark was stored; if files were concatenated, import them one by one",
            ),
            Self::Siblings => (
                "with concurrent values",
                "the input holds only the latest value; `coterie backup` keeps all siblings",
            ),
            Self::CqlshEscapes => (
                "with backslashes that look like cqlsh's escapes",
                "the backslashes were stored; if cqlsh wrote the file, use --format cqlsh",
            ),
            Self::Backslashes => (
                "with backslashes that depend on cqlsh's version of Python",
                "read as under Python 3.10 or later, where \\\\n is a line feed; use \
                 --cqlsh-backslashes 4 to confirm, or 2 if \\\\ is one backslash",
            ),
            Self::Blob => (
                "with hexadecimal text that may be a blob",
                "stored as text; use --column-type NAME=blob for its bytes, or NAME=text to confirm",
            ),
            Self::NullOrEmpty => (
                "with an empty field, which cqlsh also writes for null",
                "stored as empty text; use --column-type NAME=text to confirm",
            ),
            Self::EtcdBase64 => (
                "with etcd's fields",
                "keys and values were stored in base64; use --format etcd to decode them",
            ),
            Self::ConsulBase64 => (
                "with Consul's fields",
                "values were stored in base64; use --format consul to decode them",
            ),
            Self::Lease => (
                "with a lease or a session",
                "stored without expiry, because the input does not say when it ends",
            ),
            Self::Flags => ("with Consul flags other than 0", "only the values were stored"),
            Self::TtlType => (
                "with a TTL attribute that is not a number",
                "stored without expiry, because DynamoDB keeps such items",
            ),
            Self::TtlRange => (
                "with a TTL that is over five years in the past, or not in Unix seconds",
                "stored without expiry, because DynamoDB keeps such items",
            ),
            Self::TtlBeyondLimit => {
                ("with an expiry that is over 100 years away", "stored without expiry")
            }
            Self::Register => (
                "with a register",
                "stored as written; --column-type, --expires-column and joined columns do not \
                 apply to registers",
            ),
        }
    }
}

/// Warnings about the file as a whole, and a count for each [`Doubt`].
#[derive(Debug, Default)]
pub struct Warnings {
    file: Vec<String>,
    /// How the input shows that it lacks a part of its source.
    gaps: Vec<String>,
    /// Why distinct rows of the source may have got one key, if no repeat needs to show that.
    pub ambiguous_key: Option<String>,
    /// The first number that was encoded for a sort key, and its encoding.
    encoded_number: Option<[String; 2]>,
    /// The first place, and the number of records.
    records: SmallMap<Doubt, (Place, u64)>,
    /// The first few names, and one more if there are others.
    ignored_fields: Vec<String>,
    /// The headers of a table's other columns, and whether each is the group or the sort column.
    other_columns: Vec<(Vec<u8>, bool)>,
    /// Whether a row had the key of an item. If not, columns named `group` and `sort` mean something else.
    has_items: bool,
    sort_columns: SortColumns,
}

impl Warnings {
    pub fn add(&mut self, sentence: impl Into<String>) {
        self.file.push(sentence.into());
    }

    pub fn add_gap(&mut self, why: impl std::fmt::Display) {
        if self.gaps.len() < LISTED_MAX {
            self.gaps.push(format!("the input is incomplete: {why}"));
        }
    }

    pub fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }

    pub fn take_gaps(&mut self) -> Vec<String> {
        std::mem::take(&mut self.gaps)
    }

    pub fn observe_encoded_number(&mut self, text: &[u8], sort_key: &str) {
        self.encoded_number.get_or_insert_with(|| [crate::term::shown(text), sort_key.to_owned()]);
    }

    /// How to read the items, if their sort keys are not what the input has.
    pub fn encoding_note(&self) -> Option<String> {
        let [number, sort_key] = self.encoded_number.as_ref()?;
        Some(format!(
            "numbers in sort keys are encoded to keep their order, so {number} is stored as \
             `{sort_key}`; encode yours with `numeric_sort_key` in the clients, or as in `coterie \
             query GROUP --gte {number} --numeric`"
        ))
    }

    pub fn count(&mut self, doubt: Doubt, place: Place) {
        self.records.entry(doubt).or_insert((place, 0)).1 += 1;
    }

    /// Counts one record, however many of its fields raise the same doubt.
    pub fn count_each(&mut self, mut doubts: Vec<Doubt>, place: Place) {
        doubts.cold_sort();
        doubts.dedup();
        for doubt in doubts {
            self.count(doubt, place);
        }
    }

    /// Forgets a doubt that later input has settled.
    pub fn dismiss(&mut self, doubt: Doubt) {
        self.records.remove(&doubt);
    }

    /// Notes a value that is stored in a sort key as it is.
    pub fn observe_sort_column(&mut self, name: &str, text: &[u8]) {
        self.sort_columns.observe(name, text);
    }

    pub fn add_other_column(&mut self, header: &[u8], names_items: bool) {
        self.other_columns.push((header.to_vec(), names_items));
    }

    pub fn note_item(&mut self) {
        self.has_items = true;
    }

    /// Counts a JSON record, if it has fields that were not imported.
    pub fn count_ignored_fields<'a>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'a str>,
        place: Place,
    ) {
        if names.len() > 0 {
            self.count(Doubt::OtherFields, place);
        }
        for name in names {
            let known = &mut self.ignored_fields;
            if known.len() <= LISTED_MAX && !known.iter().any(|known| known == name) {
                known.push(name.to_owned());
            }
        }
    }

    pub fn into_sentences(mut self) -> Vec<String> {
        if self.has_items {
            self.other_columns.retain(|(_, names_items)| !names_items);
        } else {
            self.records.remove(&Doubt::KeyAndGroup);
        }
        if !self.other_columns.is_empty() {
            let count = term::count(self.other_columns.len() as u64, "other column");
            let headers = list(self.other_columns.iter().map(|(header, _)| &header[..]));
            self.add(format!("ignored {count}: {headers}"));
        }
        let fields = list(self.ignored_fields.iter().map(String::as_bytes));
        let counted = self.records.into_iter().map(|(doubt, (place, count))| {
            let ((what, done), records) = (doubt.words(), term::count(count, "record"));
            let first = if count > 1 { "first at " } else { "" };
            let sentence = format!("{records} {what} ({first}{place}): {done}");
            if doubt == Doubt::OtherFields { format!("{sentence} {fields}") } else { sentence }
        });
        self.file.into_iter().chain(counted).chain(self.sort_columns.into_warnings()).collect()
    }
}
