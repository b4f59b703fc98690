//! Recognizes the CSV and TSV that `coterie export` writes, whose cells have only one reading.
//!
//! These formats have no signature. An export shows in its exact form, and in the order of its keys:
//! by partition, then by key. Another file of n rows has that order with a chance of about 1 in n!.

use xxhash_rust::xxh3::xxh3_64;

use super::layout::{self, first_rows};
use super::rows::{Dialect, Row};
use crate::transfer::doubt::Doubt;
use crate::transfer::encoding;
use crate::transfer::input::Sample;
use crate::transfer::syntax::{csv, tsv};
use crate::types::Partition;

/// The largest `replication.partitions`.
const PARTITIONS_MAX: u16 = 16_384;
/// Sorted keys often fit a smaller ring by chance, unless there are [`MANY_KEYS`].
const USUAL_PARTITIONS_MIN: u16 = 64;
const MANY_KEYS: usize = 24;
/// The order of this many keys proves little.
const FEW_KEYS: usize = 5;
const COLUMNS: [&[u8]; 4] = [b"key", b"value", b"group", b"sort"];

/// Who wrote a table, by rising evidence for export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Other,
    /// TSV that went through `sort`, or CSV that another program has saved again.
    EditedExport,
    /// It has the form and the order of an export, but too few keys to rule out chance.
    ShortExport,
    Export,
}

impl Origin {
    pub fn of_tsv(sample: Sample) -> Self {
        let dialect = Dialect {
            delimiter: b'\t',
            quoted: false,
            escaped: false,
            trim: false,
            line_end: b'\n',
        };
        Self::of(sample, dialect)
    }

    pub fn of(sample: Sample, dialect: Dialect) -> Self {
        let rows = first_rows(sample, dialect);
        let is_header = |row: &Row| {
            row.cells().eq(COLUMNS)
                || (dialect.quoted && row.cells().eq(COLUMNS.into_iter().take(2)))
        };
        let has_header = rows.first().is_some_and(is_header);
        let is_exact = match (dialect.quoted, has_header) {
            (true, _) => {
                [csv::HEADER, csv::GROUPED_HEADER].iter().any(|it| sample.bytes.starts_with(it))
            }
            (false, true) => sample.bytes.starts_with(tsv::GROUPED_HEADER),
            (false, false) => tsv::could_be_export(sample),
        };
        if !is_exact && !(dialect.quoted && has_header) {
            return Self::Other;
        }
        let key = |row: &Row| {
            let cell = row.cell(0);
            let decoded =
                if dialect.quoted { csv::unprotect(cell) } else { tsv::unescape(cell).ok() };
            decoded.unwrap_or_else(|| cell.to_vec())
        };
        let keys: Vec<Vec<u8>> = rows.iter().skip(has_header.into()).map(key).collect();
        if !has_ring_order(&keys) {
            let cells = rows.iter().map(|row| row.cell(0));
            let is_sorted = !dialect.quoted && !has_header && cells.is_sorted();
            return if is_sorted { Self::EditedExport } else { Self::Other };
        }
        if !is_exact {
            Self::EditedExport
        } else if keys.len() > FEW_KEYS || sample.bytes.starts_with(b"\n") {
            Self::Export
        } else if !has_header && keys.first().is_some_and(|key| key.ends_with(b"\0")) {
            // In UTF-16BE, a NUL precedes every tab.
            Self::Other
        } else {
            Self::ShortExport
        }
    }

    /// Whether export's reading of a cell stands, although other programs could mean another.
    pub fn explains(self, doubt: Doubt) -> bool {
        self >= match doubt {
            Doubt::Escapes | Doubt::Apostrophe => Self::EditedExport,
            Doubt::Quotes | Doubt::Spaces | Doubt::NotUtf8 | Doubt::Bom | Doubt::CqlshEscapes => {
                Self::ShortExport
            }
            Doubt::WindowsPath => Self::Export,
            _ => return false,
        }
    }
}

/// Whether a TSV export with this first line needs a blank line before it, which makes a
/// [`Origin::ShortExport`] an [`Origin::Export`].
pub fn needs_blank_line(line: &[u8]) -> bool {
    let mut cells = line.trim_ascii_end().split(|&byte| byte == b'\t');
    let (key, value) = (cells.next().unwrap_or_default(), cells.next().unwrap_or_default());
    encoding::is_marked(line)
        || key.ends_with(b"\0")
        || layout::looks_like_header(key, value, true)
        || layout::looks_swapped(key, value, true)
}

/// Whether some ring would list these keys in this order.
pub fn has_ring_order(keys: &[Vec<u8>]) -> bool {
    let hashed: Vec<(u64, &Vec<u8>)> = keys.iter().map(|key| (xxh3_64(key), key)).collect();
    let fewest = if keys.len() >= MANY_KEYS { 2 } else { USUAL_PARTITIONS_MIN };
    (fewest..=PARTITIONS_MAX)
        .any(|count| hashed.is_sorted_by_key(|&(hash, key)| (Partition::of_hash(hash, count), key)))
}
