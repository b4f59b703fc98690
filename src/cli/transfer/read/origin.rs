//! Recognizes the CSV and TSV that `coterie export` writes, whose cells have only one reading.
//!
//! These formats have no signature. An export shows in its exact form, and in the order of its keys:
//! by partition, then by key. Another file of n rows has that order with a chance of about 1 in n!.

use xxhash_rust::xxh3::xxh3_64;

use super::layout::{self, first_rows};
use super::rows::{Dialect, Row};
use crate::base::types::Partition;
use crate::cli::transfer::doubt::Doubt;
use crate::cli::transfer::encoding;
use crate::cli::transfer::findings::Findings;
use crate::cli::transfer::input::Sample;
use crate::cli::transfer::record::Place;
use crate::cli::transfer::syntax::{csv, tsv};

/// The largest `replication.partitions`.
const PARTITIONS_MAX: u16 = 16_384;
/// Keys that are few or sorted often fit a smaller ring by chance.
const USUAL_PARTITIONS_MIN: u16 = 64;
/// The order of this many keys proves little.
const FEW_KEYS: usize = 5;
/// The keys whose order is checked.
const CHECKED_KEYS_MAX: usize = 50;
/// As a header, this line would leave the file without records.
const LONE_PAIR: &[u8] = b"key\tvalue\n";
const COLUMNS: [&[u8]; 4] = [b"key", b"value", b"group", b"sort"];

/// Who wrote a table, by rising evidence for export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Other,
    /// Another program has saved it again.
    EditedExport,
    /// It has the form and the order of an export, but too few keys to rule out chance.
    ShortExport,
    Export,
}

impl Origin {
    pub fn of_tsv(sample: Sample) -> Self {
        let dialect = Dialect::tabs(false, b'\n');
        Self::of(sample, &first_rows(sample, dialect), dialect)
    }

    /// `rows` are the first rows of the sample.
    pub fn of(sample: Sample, rows: &[Row], dialect: Dialect) -> Self {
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
        let is_csv_with_header = dialect.quoted && has_header;
        if !is_exact && !is_csv_with_header {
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
            return Self::Other;
        }
        if !is_exact {
            Self::EditedExport
        } else if keys.len() > FEW_KEYS
            || sample.bytes.starts_with(b"\n")
            || sample.bytes == LONE_PAIR
        {
            Self::Export
        } else if !has_header && keys.first().is_some_and(|key| key.ends_with(b"\0")) {
            // In UTF-16BE, a NUL precedes every tab.
            Self::Other
        } else {
            Self::ShortExport
        }
    }

    /// Whether export's reading of a cell stands, although other programs could mean another.
    fn explains(self, doubt: Doubt, is_csv: bool) -> bool {
        self >= match doubt {
            Doubt::Escapes | Doubt::Apostrophe => Self::EditedExport,
            Doubt::OpenQuote | Doubt::Bom | Doubt::CqlshEscapes => Self::ShortExport,
            // Export's CSV has quotes or base64 for these.
            Doubt::Spaces | Doubt::NotUtf8 if !is_csv => Self::ShortExport,
            Doubt::Quotes | Doubt::WindowsPath => Self::Export,
            _ => return false,
        }
    }
}

/// The origin of a table that is being read. A sample may hold only one large row, so later keys can
/// still show that the table is no export.
pub struct Provenance {
    origin: Origin,
    is_csv: bool,
    /// The key of the last record.
    previous_key: Option<Vec<u8>>,
    /// The first keys.
    keys: Vec<Vec<u8>>,
    /// The doubts among those keys that the origin has explained.
    explained: Vec<(Doubt, Place)>,
}

impl Provenance {
    pub fn new(origin: Origin, is_csv: bool) -> Self {
        Self { origin, is_csv, previous_key: None, keys: Vec::new(), explained: Vec::new() }
    }

    pub fn has_records(&self) -> bool {
        self.previous_key.is_some()
    }

    /// Whether a row that looks like a header stands where export would have put its key. The header of a
    /// second export that was appended to the file does not.
    pub fn is_exported(&self, key: &[u8], is_first: bool) -> bool {
        let keys: Vec<Vec<u8>> = self.previous_key.iter().cloned().chain([key.to_vec()]).collect();
        self.origin >= (if is_first { Origin::Export } else { Origin::ShortExport })
            && has_ring_order(&keys)
    }

    /// Takes the next record, and counts the doubts that stand.
    pub fn observe(
        &mut self,
        key: &[u8],
        doubts: Vec<Doubt>,
        place: Place,
        findings: &mut Findings,
    ) {
        key.clone_into(self.previous_key.get_or_insert_default());
        let is_on_trial = self.origin != Origin::Other && self.keys.len() < CHECKED_KEYS_MAX;
        if is_on_trial {
            self.keys.push(key.to_vec());
            if !fits_a_ring(&self.keys, 2) {
                self.origin = Origin::Other;
                self.explained.drain(..).for_each(|(doubt, place)| findings.count(doubt, place));
            }
        }
        for doubt in doubts {
            if !self.origin.explains(doubt, self.is_csv) {
                findings.count(doubt, place);
            } else if is_on_trial {
                self.explained.push((doubt, place));
            }
        }
    }
}

/// Whether a TSV export with this first line needs a blank line before it, which makes a
/// [`Origin::ShortExport`] an [`Origin::Export`].
pub fn needs_blank_line(line: &[u8], is_alone: bool) -> bool {
    let mut cells = line.trim_ascii_end().split(|&byte| byte == b'\t');
    let (key, value) = (cells.next().unwrap_or_default(), cells.next().unwrap_or_default());
    encoding::is_marked(line)
        || key.ends_with(b"\0")
        || (layout::looks_like_header(key, value, true) && !(is_alone && line == LONE_PAIR))
        || layout::looks_swapped(key, value, true)
}

/// Whether some ring would list these keys in this order.
fn has_ring_order(keys: &[Vec<u8>]) -> bool {
    let is_telling = keys.len() > 2 * FEW_KEYS && !keys.is_sorted();
    fits_a_ring(keys, if is_telling { 2 } else { USUAL_PARTITIONS_MIN })
}

fn fits_a_ring(keys: &[Vec<u8>], partitions_min: u16) -> bool {
    let hashed: Vec<(u64, &Vec<u8>)> = keys.iter().map(|key| (xxh3_64(key), key)).collect();
    (partitions_min..=PARTITIONS_MAX)
        .any(|count| hashed.is_sorted_by_key(|&(hash, key)| (Partition::of_hash(hash, count), key)))
}
