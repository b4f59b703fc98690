//! Chooses between the line formats.

use std::path::Path;

use clap::ValueEnum;

use super::record::{LineError, Record};
use super::{ndjson, tsv};

/// How records are written in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One JSON object per line.
    Ndjson,
    /// Key, tab, value.
    Tsv,
}

impl Format {
    /// The format that was asked for, else the one that the file's name ends in, else NDJSON.
    #[must_use]
    pub fn choose(asked: Option<Self>, file: &Path) -> Self {
        let tsv = || file.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("tsv"));
        asked.unwrap_or_else(|| if tsv() { Self::Tsv } else { Self::Ndjson })
    }

    /// Appends the record's line, line feed included.
    pub fn encode(self, record: &Record, out: &mut Vec<u8>) {
        match self {
            Self::Ndjson => ndjson::encode(record, out),
            Self::Tsv => tsv::encode(record, out),
        }
    }

    /// Reads a line, given without its line feed.
    ///
    /// # Errors
    /// [`LineError`] if it is not a record.
    pub fn decode(self, line: &[u8]) -> Result<Record, LineError> {
        match self {
            Self::Ndjson => ndjson::decode(line),
            Self::Tsv => tsv::decode(line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_follows_the_files_name_unless_asked_otherwise() {
        assert_eq!(Format::choose(None, Path::new("a.TSV")), Format::Tsv);
        assert_eq!(Format::choose(None, Path::new("a.json")), Format::Ndjson);
        assert_eq!(Format::choose(None, Path::new("-")), Format::Ndjson);
        assert_eq!(Format::choose(Some(Format::Ndjson), Path::new("a.tsv")), Format::Ndjson);
    }
}
