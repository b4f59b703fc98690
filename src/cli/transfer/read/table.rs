//! Reads the rows of CSV and TSV as records.

use std::io;

use super::cells::{self, applying};
use super::layout::{self, Layout, Naming};
use super::lines;
use super::origin::{Origin, Provenance};
use super::records::Records;
use super::rows::{Dialect, Fault, Row, Rows};
use crate::base::item::item_of;
use crate::cli::transfer::doubt::Doubt;
use crate::cli::transfer::encoding::{BOM, Encoding};
use crate::cli::transfer::findings::Findings;
use crate::cli::transfer::input::Input;
use crate::cli::transfer::options::{InputFormat, InputOptions};
use crate::cli::transfer::record::{LineError, Parsed, Place, Record, check_item, item_key};
use crate::cli::transfer::syntax::tsv;

pub const BAD_QUOTE: &str = "a quoted field does not end with a quote; write a quote inside a field \
                             as \"\", or use --format cqlsh if it is written as \\\"";

/// The records of a table.
pub struct Table {
    rows: Rows<Input>,
    row: Row,
    format: InputFormat,
    layout: Layout,
    options: InputOptions,
    provenance: Provenance,
}

impl Table {
    /// Inspects the start of the table.
    ///
    /// # Errors
    /// If the table is ambiguous.
    pub fn open(
        mut input: Input,
        format: InputFormat,
        options: &InputOptions,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let (quoted, line_end) = (format != InputFormat::Tsv, lines::line_end(&mut input));
        let mut dialect = Dialect { trim: options.trim, ..Dialect::tabs(quoted, line_end) };
        let hint = sep_line(input.head().bytes).filter(|_| format == InputFormat::Csv);
        if format == InputFormat::Csv {
            let sample = input.sample();
            let known = options.delimiter.or(hint);
            dialect.delimiter =
                match known.or_else(|| layout::header_delimiter(sample, dialect, options)) {
                    Some(delimiter) => delimiter,
                    None => layout::guess_delimiter(sample, dialect)?,
                };
            dialect.trim |= !options.no_header
                && !options.literal
                && layout::is_padded(sample, dialect, options);
        }
        let sample = input.sample();
        let mut rows = layout::first_rows(sample, dialect);
        let mut origin = Origin::of(sample, &rows, dialect);
        if matches!(options.encoding, Some(Encoding::Text(_))) {
            origin = origin.min(Origin::EditedExport);
        }
        rows.retain(|row| hint.is_none() || row.line > 1);
        // `key` and `value` are a valid record, and a TSV export has a header only with group columns.
        let is_pairs = origin >= Origin::ShortExport && !quoted && tsv::could_be_export(sample);
        let mut layout = if is_pairs && !options.has_header() {
            Layout::PAIRS
        } else {
            Layout::find(&rows, dialect, options, findings)?
        };
        layout.header_line = layout.header_line.max(hint.is_some().into());
        let provenance = Provenance::new(origin, quoted);
        let (rows, row) = (Rows::new(input, dialect), Row::for_records());
        Ok(Self { rows, row, format, layout, options: options.clone(), provenance })
    }

    fn check(&self) -> Result<(), LineError> {
        let (row, &Layout { header_line, columns: [key, value], naming, width, .. }) =
            (&self.row, &self.layout);
        let last = match naming {
            Naming::Key { .. } => key.max(value),
            Naming::Item { sort, .. } => key.max(value).max(sort),
        };
        let found = row.width();
        Err(LineError(match row.fault {
            Some(Fault::LineBreak) => {
                "a line break inside a field; write it as \\r or \\n, or use \
                                       --format tsv-quoted if the field is quoted"
                    .to_owned()
            }
            Some(Fault::Quote | Fault::RunawayQuote) => BAD_QUOTE.to_owned(),
            Some(Fault::TooManyCells) => format!("the row has more than {found} fields"),
            None if found > last && row.used_width() <= width => return Ok(()),
            None if self.format != InputFormat::Tsv => format!(
                "expected {width} fields, but found {found}; {}",
                if row.cells().any(|cell| cell.ends_with(b"\\")) {
                    "if a backslash escapes each quote, use --format cqlsh"
                } else if found > width {
                    "put quotes around a field that contains the delimiter"
                } else {
                    "if the delimiter was not detected, use --delimiter"
                }
            ),
            None if header_line > 0 => format!("expected {width} fields, but found {found}"),
            None => format!(
                "expected one tab between key and value, but found {}; {}",
                found - 1,
                if found > width {
                    "write a tab inside a field as \\t, use --format tsv-quoted if the field is \
                     quoted, or choose columns with --key-column and --value-column"
                } else {
                    "for commas or semicolons, use --format csv"
                }
            ),
        }))
    }

    fn record(&mut self, findings: &mut Findings) -> Parsed {
        let (row, [first, value]) = (&self.row, self.layout.columns);
        let is_empty = |column| row.cell(column).is_empty();
        let mut doubts = Vec::new();
        let key = match self.layout.naming {
            Naming::Key { item } => self.key(first, item, &mut doubts)?,
            Naming::Item { sort, key: Some(key) } if is_empty(first) && is_empty(sort) => {
                self.key(key, [None; 2], &mut doubts)?
            }
            Naming::Item { sort, .. } => {
                doubts.extend(layout::columns_of(row, &self.options).map(|_| Doubt::Header));
                let (group, sort) =
                    (self.field(first, &mut doubts)?, self.field(sort, &mut doubts)?);
                findings.sort_columns.observe(self.options.item_column_names()[1], &sort);
                item_key(&group, &sort)?
            }
        };
        let record = Record::new(key, self.field(value, &mut doubts)?);
        self.provenance.observe(&record.key, doubts, Place::line(row.line), findings);
        for (column, name) in self.layout.others.iter().filter(|it| !is_empty(it.0)) {
            let names_item =
                matches!(self.layout.naming, Naming::Key { item } if item.contains(&Some(*column)));
            if !names_item || item_of(&record.key).is_none() {
                findings.count_ignored(name, self.place());
            }
        }
        Ok(record)
    }

    /// The key in `column`. `item` has the group column and the sort column beside it.
    fn key(
        &self,
        column: usize,
        item: [Option<usize>; 2],
        doubts: &mut Vec<Doubt>,
    ) -> Result<Vec<u8>, LineError> {
        let (row, doubts_before) = (&self.row, doubts.len());
        let key = self.field(column, doubts)?;
        let has_name = item.iter().flatten().any(|&column| !row.cell(column).is_empty());
        if let Some(name) = item_of(&key) {
            // A misread key would not decode.
            doubts.truncate(doubts_before);
            if has_name {
                let [group, sort] = item.map(|it| it.map(|column| self.field(column, &mut vec![])));
                check_item(&name, &[group.transpose()?, sort.transpose()?])?;
            }
            return Ok(key);
        }
        if key.is_empty() && has_name && !item.contains(&None) {
            return Err(LineError::new(
                "the key is empty; to go by `group` and `sort`, use --group-column group",
            ));
        }
        let (cell, value) = (row.cell(column), row.cell(self.layout.columns[1]));
        let is_first = !self.provenance.has_records() && self.layout.header_line == 0;
        let header = applying([
            (Doubt::Header, layout::looks_like_header(cell, value, is_first)),
            (Doubt::SwappedHeader, layout::looks_swapped(cell, value, is_first)),
        ]);
        doubts.extend(header.filter(|_| !self.provenance.is_exported(&key, is_first)));
        doubts.extend(cell.starts_with(BOM).then_some(Doubt::Bom));
        Ok(key)
    }

    /// The bytes in a column.
    fn field(&self, column: usize, doubts: &mut Vec<Doubt>) -> Result<Vec<u8>, LineError> {
        cells::field(&self.row, column, self.format, &self.options, doubts)
    }
}

impl Records for Table {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        while self.rows.read(&mut self.row)? {
            if self.row.fault == Some(Fault::RunawayQuote) {
                return Err(io::Error::other(BAD_QUOTE));
            }
            if self.row.line > self.layout.header_line {
                return Ok(Some(self.check().and_then(|()| self.record(findings))));
            }
        }
        Ok(None)
    }

    fn place(&self) -> Place {
        Place::line(self.row.line)
    }
}

/// The delimiter that a first line such as `sep=;` announces to Excel.
pub fn sep_line(head: &[u8]) -> Option<u8> {
    match *head.strip_prefix(b"sep=")? {
        [delimiter, b'\r' | b'\n', ..] => Some(delimiter),
        _ => None,
    }
}
