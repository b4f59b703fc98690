//! Splits CSV and TSV into rows of cells.

use std::io::{self, BufRead, Read as _};
use std::ops::Range;

use csv_core::{ReadFieldResult, ReaderBuilder};

use super::lines::{self, RECORD_BYTES_MAX};
use crate::data::transfer::input::Sample;

/// As many columns as a spreadsheet has. This bounds the memory for a line of delimiters.
const CELLS_MAX: usize = 16_384;
/// Rows that are inspected. A title block is shorter than this.
const FIRST_ROWS_MAX: usize = 50;

/// How a table is written.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    pub delimiter: u8,
    /// Whether quotes enclose cells. Without them, a row is a line.
    pub quoted: bool,
    /// Whether a backslash precedes each quote in a cell, as cqlsh writes it. Cells keep their escapes.
    pub escaped: bool,
    /// Whether spaces around a cell are padding.
    pub trim: bool,
    /// The byte by which lines are counted.
    pub line_end: u8,
}

impl Dialect {
    /// Tabs between cells, and no padding.
    pub fn tabs(quoted: bool, line_end: u8) -> Self {
        Self { delimiter: b'\t', quoted, escaped: false, trim: false, line_end }
    }
}

/// Why the cells of a row cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A CR or LF inside a line of unquoted cells.
    LineBreak,
    /// A quoted cell does not end with its closing quote.
    Quote,
    /// The same across lines, so the start of the next row is unknown.
    RunawayQuote,
    TooManyCells,
}

#[derive(Clone, Debug)]
struct Cell {
    range: Range<usize>,
    quoted: bool,
}

/// One row. Reading into the same row again reuses its memory.
#[derive(Clone, Debug, Default)]
pub struct Row {
    /// Where the row starts.
    pub line: u64,
    pub fault: Option<Fault>,
    /// The line of a row of empty cells, such as `,`, that was skipped just before this row.
    pub empty_row_above: Option<u64>,
    /// Whether the input ends in this row, although its dialect ends every row with a line break.
    pub is_cut: bool,
    text: Vec<u8>,
    cells: Vec<Cell>,
}

impl Row {
    /// One for reading a whole input, whose rows may be long.
    pub fn for_records() -> Self {
        Self { text: lines::buffer(), ..Self::default() }
    }

    /// The number of cells.
    pub fn width(&self) -> usize {
        self.cells.len()
    }

    /// The number of cells up to the last one that is not empty.
    pub fn used_width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.range.is_empty()).map_or(0, |last| last + 1)
    }

    /// A cell's content, which is empty beyond the end of the row.
    pub fn cell(&self, index: usize) -> &[u8] {
        self.cells.get(index).map_or(&[], |cell| &self.text[cell.range.clone()])
    }

    pub fn cells(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.width()).map(|index| self.cell(index))
    }

    /// Whether a cell was enclosed in quotes.
    pub fn is_quoted(&self, index: usize) -> bool {
        self.cells.get(index).is_some_and(|cell| cell.quoted)
    }

    /// Whether a space follows each delimiter. In a header row, that makes such spaces padding.
    pub fn is_padded(&self) -> bool {
        let width = self.used_width();
        width > 1 && (1..width).all(|at| self.cell(at).starts_with(b" "))
    }

    /// Spaces next to a delimiter are a key or a value, so only a line without one can be padded.
    fn is_blank(&self) -> bool {
        self.used_width() == 0 || (self.width() == 1 && self.cell(0).trim_ascii().is_empty())
    }

    fn split_escaped(&mut self, delimiter: u8, trim: bool) {
        let mut start = 0;
        while start <= self.text.len() && self.fault.is_none() {
            let quoted = self.text.get(start) == Some(&b'"');
            let first = start + usize::from(quoted);
            let rest = &self.text[first..];
            let length = unescaped(rest, if quoted { b'"' } else { delimiter }).next();
            let cell = &rest[..length.unwrap_or(rest.len())];
            let (last, end) = (first + cell.len(), first + cell.len() + usize::from(quoted));
            let is_valid = if quoted {
                length.is_some() && self.text.get(end).is_none_or(|&byte| byte == delimiter)
            } else {
                unescaped(cell, b'"').next().is_none()
            };
            self.fault = (!is_valid).then_some(Fault::Quote);
            self.push(first..last, quoted, trim);
            start = end + 1;
        }
    }

    fn push(&mut self, mut range: Range<usize>, quoted: bool, trim: bool) {
        if trim && !quoted {
            let is_space = |byte: &&u8| **byte == b' ';
            range.start += self.text[range.clone()].iter().take_while(is_space).count();
            range.end -= self.text[range.clone()].iter().rev().take_while(is_space).count();
        }
        if self.cells.len() < CELLS_MAX {
            self.cells.push(Cell { range, quoted });
        } else {
            self.fault.get_or_insert(Fault::TooManyCells);
        }
    }
}

/// The positions of `wanted` where no backslash escapes it.
fn unescaped(text: &[u8], wanted: u8) -> impl Iterator<Item = usize> {
    let mut is_escaped = false;
    text.iter().enumerate().filter_map(move |(at, &byte)| {
        let is_found = byte == wanted && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_found.then_some(at)
    })
}

/// The first rows of a sample.
pub fn first_rows(sample: Sample, dialect: Dialect) -> Vec<Row> {
    let (mut source, mut row, mut rows) =
        (Rows::new(sample.bytes, dialect), Row::default(), vec![]);
    while rows.len() < FIRST_ROWS_MAX && source.read(&mut row).unwrap_or(false) {
        rows.push(row.clone());
    }
    // The end of the sample may have cut the last row short.
    if !sample.whole && rows.len() < FIRST_ROWS_MAX {
        match &mut rows[..] {
            [only] => only.fault = None,
            _ => drop(rows.pop()),
        }
    }
    rows
}

/// The rows of a stream.
pub struct Rows<R> {
    input: R,
    dialect: Dialect,
    parser: Box<csv_core::Reader>,
    scratch: Box<[u8]>,
    /// Lines that have been read to their end.
    lines: u64,
}

impl<R: BufRead> Rows<R> {
    pub fn new(input: R, dialect: Dialect) -> Self {
        let mut parser = Box::new(ReaderBuilder::new().delimiter(dialect.delimiter).build());
        // The parser would strip a byte order mark from its first input, but decoding has already decided on that. An
        // empty line serves as the first input instead.
        parser.read_field(b"\n", &mut [0]);
        Self { input, dialect, parser, scratch: vec![0; 4096].into(), lines: 0 }
    }

    /// Reads the next row that is not blank. Returns false at the end.
    ///
    /// # Errors
    /// If reading fails, or the row is too long.
    pub fn read(&mut self, row: &mut Row) -> io::Result<bool> {
        row.empty_row_above = None;
        loop {
            row.cells.clear();
            (row.line, row.fault) = (self.lines + 1, None);
            let found = match self.dialect {
                Dialect { escaped: true, .. } => self.read_escaped(row),
                Dialect { quoted: true, .. } => self.read_quoted(row),
                Dialect { .. } => self.split(row),
            };
            if !found? {
                return Ok(false);
            }
            if row.fault.is_some() || !row.is_blank() {
                return Ok(true);
            }
            if row.width() > 1 {
                row.empty_row_above = Some(row.line);
            }
        }
    }

    fn split(&mut self, row: &mut Row) -> io::Result<bool> {
        let Dialect { delimiter, trim, line_end, .. } = self.dialect;
        if !lines::read(&mut self.input, line_end, &mut row.text)? {
            return Ok(false);
        }
        self.lines += 1;
        if row.text.contains(if line_end == b'\n' { &b'\r' } else { &b'\n' }) {
            row.fault = Some(Fault::LineBreak);
        }
        let mut start = 0;
        while let Some(length) = row.text[start..].iter().position(|&byte| byte == delimiter) {
            row.push(start..start + length, false, trim);
            start += length + 1;
        }
        row.push(start..row.text.len(), false, trim);
        Ok(true)
    }

    fn read_escaped(&mut self, row: &mut Row) -> io::Result<bool> {
        let Dialect { delimiter, trim, line_end, .. } = self.dialect;
        row.text.clear();
        let mut is_open = false;
        loop {
            let start = row.text.len();
            let room = (RECORD_BYTES_MAX - start) as u64;
            let read = self.input.by_ref().take(room).read_until(line_end, &mut row.text)?;
            if row.text.len() == RECORD_BYTES_MAX {
                return Err(lines::too_long("row"));
            }
            self.lines += u64::from(read > 0);
            is_open ^= unescaped(&row.text[start..], b'"').count() % 2 == 1;
            if read == 0 || !is_open {
                break;
            }
        }
        let found = !row.text.is_empty();
        row.is_cut = !matches!(row.text.last(), Some(b'\r' | b'\n'));
        while row.text.pop_if(|byte| matches!(*byte, b'\r' | b'\n')).is_some() {}
        row.split_escaped(delimiter, trim);
        if row.fault == Some(Fault::Quote) && row.text.contains(&line_end) {
            row.fault = Some(Fault::RunawayQuote);
        }
        Ok(found)
    }

    fn read_quoted(&mut self, row: &mut Row) -> io::Result<bool> {
        let Dialect { trim, line_end, .. } = self.dialect;
        let blank = |byte| matches!(byte, b'\r' | b'\n') || (trim && byte == b' ');
        let (skipped, next) = lines::skip(&mut self.input, line_end, blank)?;
        self.lines += skipped;
        row.line = self.lines + 1;
        row.text.clear();
        let (mut left, mut more) = (RECORD_BYTES_MAX, next.is_some());
        while more {
            more = self.read_cell(row, &mut left)?;
        }
        Ok(next.is_some())
    }

    /// Reads a cell of at most `left` bytes. Returns whether the row has another.
    fn read_cell(&mut self, row: &mut Row, left: &mut usize) -> io::Result<bool> {
        let Dialect { trim, line_end, .. } = self.dialect;
        let (_, first) = lines::skip(&mut self.input, line_end, |byte| trim && byte == b' ')?;
        let (start, quoted) = (row.text.len(), first == Some(b'"'));
        // The length and last byte of the cell as it is written.
        let (mut length, mut last) = (0, None);
        let more = loop {
            let input = self.input.fill_buf()?;
            let (result, read, written) = self.parser.read_field(input, &mut self.scratch);
            let more = match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => None,
                ReadFieldResult::Field { record_end } => Some(!record_end),
                ReadFieldResult::End => Some(false),
            };
            let raw = &input[..read.saturating_sub(usize::from(more.is_some()))];
            (length, last) = (length + raw.len() as u64, raw.last().copied().or(last));
            self.lines += lines::count(&input[..read], line_end);
            self.input.consume(read);
            *left = left.checked_sub(read).ok_or_else(|| lines::too_long("row"))?;
            row.text.extend_from_slice(&self.scratch[..written]);
            if let Some(more) = more {
                break more;
            }
        };
        // The parser accepts any quoting, and would drop quotes or swallow the following rows. A valid quoted cell is
        // as long as its content with each quote doubled, plus the two quotes around it.
        let cell = &row.text[start..];
        let written_length = || cell.len() as u64 + lines::count(cell, b'"') + 2;
        if quoted && (last != Some(b'"') || length != written_length()) {
            if cell.contains(&line_end) {
                row.fault = Some(Fault::RunawayQuote);
            }
            row.fault.get_or_insert(Fault::Quote);
        }
        row.push(start..row.text.len(), quoted, trim);
        Ok(more)
    }
}
