//! The flags that describe an import's input.

use clap::{Args, ValueEnum};

use super::encoding::Encoding;

/// How the records of an input file are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    /// One JSON object per line, or a JSON array of objects.
    #[value(alias = "json", alias = "jsonl")]
    Ndjson,
    /// Key, tab, value, with backslash escapes.
    Tsv,
    /// Tab-separated, with quotes as spreadsheets write them, and without escapes.
    TsvQuoted,
    /// Separated by commas, semicolons or tabs, with quotes.
    Csv,
}

impl InputFormat {
    /// Its name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ndjson => "JSON",
            Self::Tsv => "TSV",
            Self::TsvQuoted => "quoted TSV",
            Self::Csv => "CSV",
        }
    }
}

/// What the user says about the input. The reader detects the rest.
#[derive(Args, Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "command-line switches")]
pub struct InputOptions {
    /// File format; by default, detected from the file's name and content
    #[arg(long, value_enum)]
    pub format: Option<InputFormat>,
    /// Convert the text from this encoding, such as windows-1252; `bytes` turns detection off
    ///
    /// By default, UTF-16 is converted, a byte order mark is skipped, and other bytes are kept.
    #[arg(long, value_name = "NAME", value_parser = Encoding::parse)]
    pub encoding: Option<Encoding>,
    /// Do not decode backslash escapes in TSV, or protective apostrophes in CSV
    #[arg(long)]
    pub literal: bool,
    /// The CSV or TSV file has a header row; skip it
    #[arg(long)]
    pub header: bool,
    /// The CSV or TSV file has no header row; import every row
    #[arg(long, conflicts_with_all = ["header", "key_column", "value_column"])]
    pub no_header: bool,
    /// Take keys from the column or JSON field with this name, instead of `key`
    #[arg(long, value_name = "NAME")]
    pub key_column: Option<String>,
    /// Import items: take groups from the column or JSON field with this name, instead of `group`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["key_column", "no_header"])]
    pub group_column: Option<String>,
    /// Import items: take sort keys from the column or JSON field with this name, instead of `sort`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["key_column", "no_header"])]
    pub sort_column: Option<String>,
    /// Take values from the column or JSON field with this name, instead of `value`
    #[arg(long, value_name = "NAME")]
    pub value_column: Option<String>,
    /// The character between CSV fields, or `tab`; by default, detected
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub delimiter: Option<u8>,
    /// Remove spaces around CSV and TSV fields, except inside quotes
    #[arg(long)]
    pub trim: bool,
}

impl InputOptions {
    /// Whether the user named a column.
    pub fn names_columns(&self) -> bool {
        self.key_column.is_some() || self.value_column.is_some() || self.names_items()
    }

    /// Whether the user named the group column or the sort column.
    pub fn names_items(&self) -> bool {
        self.group_column.is_some() || self.sort_column.is_some()
    }

    /// The headers of the group column and the sort column.
    pub fn item_column_names(&self) -> [&str; 2] {
        let (group, sort) = (self.group_column.as_deref(), self.sort_column.as_deref());
        [group.unwrap_or("group"), sort.unwrap_or("sort")]
    }

    /// Whether the user said that there is a header row.
    pub fn has_header(&self) -> bool {
        self.header || self.names_columns()
    }

    /// The flags that were given but have no effect on `format`.
    pub fn unused_flags(&self, format: InputFormat) -> impl Iterator<Item = &'static str> {
        let is_json = format == InputFormat::Ndjson;
        let flags = [
            ("--literal", self.literal && (is_json || format == InputFormat::TsvQuoted)),
            ("--header", self.header && is_json),
            ("--no-header", self.no_header && is_json),
            ("--delimiter", self.delimiter.is_some() && format != InputFormat::Csv),
            ("--trim", self.trim && is_json),
        ];
        flags.into_iter().filter_map(|(flag, is_unused)| is_unused.then_some(flag))
    }

    /// The headers of the key column and the value column.
    pub fn column_names(&self) -> [&str; 2] {
        let (key, value) = (self.key_column.as_deref(), self.value_column.as_deref());
        [key.unwrap_or("key"), value.unwrap_or("value")]
    }
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.to_ascii_lowercase().as_bytes() {
        b"tab" | b"\\t" | b"\t" => Ok(b'\t'),
        &[byte] if byte.is_ascii_punctuation() && byte != b'"' => Ok(byte),
        _ => Err("expected `tab`, or one punctuation character other than a quote".to_owned()),
    }
}
