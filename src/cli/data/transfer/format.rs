//! The formats that export writes, and what a file's name says about its format.

use std::path::Path;

use clap::ValueEnum;
use coterie_base::item::item_of;

use super::record::Record;
use super::syntax::{csv, ndjson, tsv};

/// How records are written in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One JSON object per line. Keeps expiry and registers.
    Ndjson,
    /// Tab-separated, with a header row and backslash escapes.
    Tsv,
    /// Comma-separated, with a header row. No cell runs as a formula in a spreadsheet.
    Csv,
    /// TSV with the group and the sort key of each item.
    #[value(skip)]
    GroupedTsv,
    /// CSV with the group and the sort key of each item.
    #[value(skip)]
    GroupedCsv,
}

/// How the cells of a table are escaped. An export says so after the name of its value column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escapes {
    /// As in [`csv`].
    Apostrophes,
    /// As in [`tsv`].
    Backslashes,
}

impl Escapes {
    /// A header cell without its declaration, and what that declares.
    pub fn split(cell: &[u8]) -> (&[u8], Option<Self>) {
        let declared = |escapes: Self| {
            let mark = escapes.mark().as_bytes();
            let (name, end) = cell.split_at(cell.len().checked_sub(mark.len())?);
            end.eq_ignore_ascii_case(mark).then_some((name, Some(escapes)))
        };
        [Self::Apostrophes, Self::Backslashes]
            .into_iter()
            .find_map(declared)
            .unwrap_or((cell, None))
    }

    /// Release 0.2.0 does not know these marks, but refuses both headers instead of storing them as records: it takes
    /// plain words in CSV for a possible header, and `\)` is an invalid escape in TSV.
    fn mark(self) -> &'static str {
        match self {
            Self::Apostrophes => " (escaped with apostrophes)",
            Self::Backslashes => r" (escaped with \)",
        }
    }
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

    /// The first line of an export, if it has a header.
    pub fn header(self) -> String {
        let [csv, tsv] = [Escapes::Apostrophes, Escapes::Backslashes].map(Escapes::mark);
        match self {
            Self::Ndjson => String::new(),
            Self::Tsv => format!("key\tvalue{tsv}\n"),
            Self::Csv => format!("key,value{csv}\n"),
            Self::GroupedTsv => format!("key\tvalue{tsv}\tgroup\tsort\n"),
            Self::GroupedCsv => format!("key,value{csv},group,sort\n"),
        }
    }

    /// Appends the record's line, line feed included.
    pub fn encode(self, record: &Record, out: &mut Vec<u8>) {
        match self {
            Self::Ndjson => ndjson::encode(record, out),
            Self::Tsv => tsv::text_row(&[&record.key, &record.value], out),
            Self::Csv => csv::row(&[&record.key, &record.value], out),
            Self::GroupedTsv | Self::GroupedCsv => {
                let item = item_of(&record.key);
                let (group, sort) = item.map_or_default(|it| (it.group, it.sort));
                let row = if self == Self::GroupedTsv { tsv::text_row } else { csv::row };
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
