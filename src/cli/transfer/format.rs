//! The formats that export writes, and what a file's name says about its format.

use std::path::Path;

use clap::ValueEnum;

use super::record::Record;
use super::syntax::csv;
use super::syntax::ndjson;
use super::syntax::tsv;
use crate::base::item::item_of;

/// How records are written in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One JSON object per line. Keeps expiry and registers.
    Ndjson,
    /// Key, tab, value, with backslash escapes.
    Tsv,
    /// Comma-separated, with a header row. No cell runs as a formula in a spreadsheet.
    Csv,
    /// TSV with a header row, and with the group and the sort key of each item.
    #[value(skip)]
    GroupedTsv,
    /// CSV with the group and the sort key of each item.
    #[value(skip)]
    GroupedCsv,
}

impl Format {
    /// The format that was asked for, else the one that the file's name ends in, else NDJSON.
    #[must_use]
    pub fn choose(asked: Option<Self>, file: &Path) -> Self {
        asked.or_else(|| Self::of_name(file)).unwrap_or(Self::Ndjson)
    }

    /// The format that the file's extension names, before any `.gz`.
    #[must_use]
    pub fn of_name(file: &Path) -> Option<Self> {
        let name = if is_gzip_name(file) { Path::new(file.file_stem()?) } else { file };
        match name.extension()?.to_ascii_lowercase().to_str()? {
            "ndjson" | "jsonl" | "json" => Some(Self::Ndjson),
            "tsv" => Some(Self::Tsv),
            "csv" => Some(Self::Csv),
            _ => None,
        }
    }

    /// The same format with a group and a sort column. NDJSON always has these fields.
    #[must_use]
    pub fn with_group_columns(self) -> Self {
        match self {
            Self::Ndjson => self,
            Self::Tsv | Self::GroupedTsv => Self::GroupedTsv,
            Self::Csv | Self::GroupedCsv => Self::GroupedCsv,
        }
    }

    /// Appends the record's line, line feed included.
    pub fn encode(self, record: &Record, out: &mut Vec<u8>) {
        match self {
            Self::Ndjson => ndjson::encode(record, out),
            Self::Tsv => tsv::encode(record, out),
            Self::Csv => csv::row(&[&record.key, &record.value], out),
            Self::GroupedTsv | Self::GroupedCsv => {
                // The key stays, so that a release without groups imports the file too.
                let item = item_of(&record.key);
                let (group, sort) = item.map_or_default(|it| (it.group, it.sort));
                let row = if self == Self::GroupedTsv { tsv::row } else { csv::row };
                row(&[&record.key, &record.value, &group, &sort], out);
            }
        }
    }
}

/// Whether the file's name ends in `.gz`.
pub fn is_gzip_name(file: &Path) -> bool {
    file.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("gz"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_follows_the_files_name_unless_asked_otherwise() {
        assert_eq!(Format::choose(None, Path::new("a.TSV")), Format::Tsv);
        assert_eq!(Format::choose(None, Path::new("a.json")), Format::Ndjson);
        assert_eq!(Format::choose(None, Path::new("a.Csv.GZ")), Format::Csv);
        assert_eq!(Format::choose(None, Path::new("a.gz")), Format::Ndjson);
        assert_eq!(Format::choose(None, Path::new("-")), Format::Ndjson);
        assert_eq!(Format::choose(Some(Format::Ndjson), Path::new("a.tsv")), Format::Ndjson);
    }
}
