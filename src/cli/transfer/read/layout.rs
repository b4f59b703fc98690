//! Finds a table's delimiter, header row and columns from its first rows.
//!
//! A choice that could change the data is refused, with the flag that settles it.

use anyhow::{anyhow, bail, ensure};

use super::rows::{Dialect, Row, Rows};
use crate::base::collections::ColdSort as _;
use crate::cli::term;
use crate::cli::transfer::findings::Findings;
use crate::cli::transfer::input::Sample;
use crate::cli::transfer::options::InputOptions;
use crate::cli::transfer::record::{excerpt, list};

/// Rows that are inspected. A title block is shorter than this.
const ROWS_MAX: usize = 50;
/// Delimiters that are recognized by a header row. The first three are also guessed without one.
pub const DELIMITERS: [u8; 4] = *b",;\t|";
/// Common headers of a key column and of a value column.
const USUAL_NAMES: [&[&str]; 2] = [
    &["key", "keys", "id", "name", "setting", "property", "parameter"],
    &["value", "values", "val", "data", "name", "content", "text"],
];

/// Where the records are in a table.
#[derive(Clone, Debug)]
pub struct Layout {
    /// Rows that start on or before this line are not records.
    pub header_line: u64,
    /// The key's or the group's column, and the value's column.
    pub columns: [usize; 2],
    pub naming: Naming,
    /// Cells beyond this many must be empty.
    pub width: usize,
    /// The columns that are not imported: the index and the header of each.
    pub others: Vec<(usize, String)>,
}

/// What names the record of a row.
#[derive(Clone, Copy, Debug)]
pub enum Naming {
    /// A key. If it is an item's, the group and the sort column must agree with it.
    Key { item: [Option<usize>; 2] },
    /// A group and a sort key, or the key if a row has neither.
    Item { sort: usize, key: Option<usize> },
}

impl Layout {
    /// Key and value, without a header.
    pub const PAIRS: Self = Self {
        header_line: 0,
        columns: [0, 1],
        naming: Naming::Key { item: [None; 2] },
        width: 2,
        others: Vec::new(),
    };

    /// The layout of the table that starts with `rows`.
    ///
    /// # Errors
    /// If the table is ambiguous, or lacks a column that the user named.
    pub fn find(
        rows: &[Row],
        dialect: Dialect,
        options: &InputOptions,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        if rows.is_empty() {
            return Ok(Self::PAIRS);
        }
        let named = find_header(rows, options).filter(|_| !options.no_header);
        // A header row may start with `#` or have an empty cell, and skipping it as a comment or a
        // title would cost a record.
        let starts_table =
            |row: &Row| if options.header { row.width() > 1 } else { !is_title(row) };
        let first = rows.iter().position(starts_table).or(named.map(|(index, _)| index));
        let first = first.unwrap_or(0);
        let (index, columns) = match named {
            Some(header) if options.has_header() => header,
            Some((index, _)) if index > first => bail!(
                "line {} looks like a header row, but line {} above it looks like a record; use \
                 --header to skip everything above the header, or --no-header to import every row",
                rows[index].line,
                rows[first].line
            ),
            Some(header) => header,
            None if !options.has_header() => {
                if first > 0 && is_pair(&rows[0]) && filled(&rows[0]) == 1 && !options.no_header {
                    bail!(
                        "line {} has no value and may be a title; use --header to skip a title and \
                         a header row, or --no-header to import every row",
                        rows[0].line
                    );
                }
                return headerless(&rows[first..], dialect, options);
            }
            None if !options.names_columns()
                && rows[first].width() > 1
                && rows[first].used_width() <= 2 =>
            {
                return unnamed_header(rows, first, options, findings);
            }
            None => bail!(missing_columns(&rows[first], options)),
        };
        let header = &rows[index];
        let naming = columns_of(header, options).map_or(Self::PAIRS.naming, |(_, naming)| naming);
        let mut used = columns.to_vec();
        if let Naming::Item { sort, key } = naming {
            used.push(sort);
            used.extend(key);
        }
        for &column in &used {
            let name = header.cell(column).trim_ascii();
            if header.cells().filter(|cell| is_named(cell, name)).count() > 1 {
                bail!("line {}: several columns are named {}", header.line, excerpt(name));
            }
        }
        check_skipped(&rows[..index], header, options, findings);
        let other = |column| {
            let name = String::from_utf8_lossy(header.cell(column).trim_ascii()).into_owned();
            (!used.contains(&column)).then_some((column, name))
        };
        let (header_line, width) = (header.line, header.used_width().max(2));
        Ok(Self {
            header_line,
            columns,
            naming,
            width,
            others: (0..width).filter_map(other).collect(),
        })
    }
}

/// Reports the rows above a header row. One that is as wide as the table may be a record, as after `sort`.
pub fn check_skipped(above: &[Row], header: &Row, options: &InputOptions, findings: &mut Findings) {
    let is_record = |row: &&Row| !is_title(row) && row.width() >= header.used_width();
    if let Some(record) = above.iter().find(is_record).filter(|_| !options.header) {
        findings.fail(format!(
            "line {} is the header row, but line {} above it looks like a record; use --header to \
             skip everything above the header",
            header.line, record.line
        ));
    } else if !above.is_empty() {
        let rows = term::count(above.len() as u64, "title row");
        findings.note(format!("skipped {rows} above the header row in line {}", header.line));
    }
}

/// Refuses a first row of two cells that may be the names of columns, as `sku,price` above `a1,3.50` is.
/// CSV usually has a header, so there any two plain words are suspect.
///
/// # Errors
/// If the user has to say what the row is.
pub fn refuse_names(rows: &[Row], is_csv: bool) -> anyhow::Result<()> {
    let [row, below @ ..] = rows else { return Ok(()) };
    let texts = [0, 1].map(|column| String::from_utf8_lossy(row.cell(column)));
    let texts = texts.each_ref().map(|text| text.trim_start_matches(['#', '_', ' ']));
    let is_plain = |text: &&str| text.chars().all(|c| c.is_alphanumeric() || " _-.()".contains(c));
    let has_digit = |row: &Row, column| row.cell(column).iter().any(u8::is_ascii_digit);
    let has_digits_below = |column| below.iter().all(|it| has_digit(it, column));
    let stands_out =
        !below.is_empty() && !(0..2).any(|it| has_digit(row, it)) && (0..2).any(has_digits_below);
    let is_suspect = texts.iter().all(|text| text.starts_with(char::is_alphabetic))
        && ((is_csv && texts.iter().all(is_plain)) || stands_out);
    ensure!(
        !is_suspect,
        "line {} may be a header row ({}); use --header to skip it, or --no-header to import it",
        row.line,
        list(row.cells())
    );
    Ok(())
}

/// The first rows of a sample.
pub fn first_rows(sample: Sample, dialect: Dialect) -> Vec<Row> {
    let (mut source, mut row, mut rows) =
        (Rows::new(sample.bytes, dialect), Row::default(), vec![]);
    while rows.len() < ROWS_MAX && source.read(&mut row).unwrap_or(false) {
        rows.push(row.clone());
    }
    // The end of the sample may have cut the last row short.
    if !sample.whole && rows.len() < ROWS_MAX {
        match &mut rows[..] {
            [only] => only.fault = None,
            _ => drop(rows.pop()),
        }
    }
    rows
}

/// The delimiter with which the sample has a header row.
pub fn header_delimiter(sample: Sample, dialect: Dialect, options: &InputOptions) -> Option<u8> {
    let headers = DELIMITERS.into_iter().filter_map(|delimiter| {
        let rows = first_rows(sample, Dialect { delimiter, trim: true, ..dialect });
        find_header(&rows, options).map(|(index, _)| (rows[index].line, delimiter))
    });
    headers.min().map(|(_, delimiter)| delimiter)
}

/// The delimiter that splits the most rows, or a comma if none splits any.
///
/// # Errors
/// If two delimiters fit equally well.
pub fn guess_delimiter(sample: Sample, dialect: Dialect) -> anyhow::Result<u8> {
    let score = |&delimiter: &u8| {
        let mut rows = first_rows(sample, Dialect { delimiter, ..dialect });
        rows.retain(|row| row.fault.is_none() && row.width() > 1);
        // The wrong delimiter leaves quotes in the middle of cells.
        let is_clean = |row: &&Row| {
            row.cells().enumerate().all(|(at, cell)| row.is_quoted(at) || !cell.contains(&b'"'))
        };
        ((rows.len(), rows.iter().filter(is_clean).count()), delimiter)
    };
    let mut scores: Vec<_> = DELIMITERS[..3].iter().map(score).collect();
    scores.cold_sort_by_key(|&(score, _)| std::cmp::Reverse(score));
    let ((best, delimiter), (second, other)) = (scores[0], scores[1]);
    if best.0 > 0 && best == second {
        return Err(ambiguous_delimiter(delimiter, other));
    }
    Ok(delimiter)
}

/// The error for a sample that two delimiters fit equally well.
pub fn ambiguous_delimiter(one: u8, other: u8) -> anyhow::Error {
    anyhow!("the delimiter is ambiguous; use {} or {}", delimiter_flag(one), delimiter_flag(other))
}

/// Whether the sample has a header row that [is padded](Row::is_padded).
pub fn is_padded(sample: Sample, dialect: Dialect, options: &InputOptions) -> bool {
    let trimmed = first_rows(sample, Dialect { trim: true, ..dialect });
    let Some((index, _)) = find_header(&trimmed, options) else { return false };
    let rows = first_rows(sample, dialect);
    let header = rows.iter().find(|row| row.line == trimmed[index].line);
    header.is_some_and(Row::is_padded)
}

/// Whether a record consists of column names. Only a first row is suspected of other names than
/// `key` and `value`.
pub fn looks_like_header(key: &[u8], value: &[u8], first: bool) -> bool {
    let is_among = |cell, names: &[&str]| {
        let names = if first { names } else { &names[..1] };
        names.iter().any(|name| is_named(cell, name.as_bytes()))
    };
    let [keys, values] = USUAL_NAMES;
    is_among(key, keys) && is_among(value, values)
}

/// Whether a record consists of column names, with the value's before the key's.
pub fn looks_swapped(left: &[u8], right: &[u8], first: bool) -> bool {
    looks_like_header(right, left, first) && !looks_like_header(left, right, first)
}

/// Whether a row could be a line of a TSV export.
fn is_pair(row: &Row) -> bool {
    row.width() == 2 && !row.cell(0).is_empty()
}

/// Whether a row could be a title or a comment above a table.
fn is_title(row: &Row) -> bool {
    filled(row) < 2 || row.cell(0).starts_with(b"#")
}

fn filled(row: &Row) -> usize {
    row.cells().filter(|cell| !cell.is_empty()).count()
}

/// The layout of two columns whose header, which the user has announced, does not name them.
/// `rows[first]` is the first row with several cells that is not empty.
fn unnamed_header(
    rows: &[Row],
    first: usize,
    options: &InputOptions,
    findings: &mut Findings,
) -> anyhow::Result<Layout> {
    let row = &rows[first];
    let (left, right, cells) = (row.cell(0), row.cell(1), list(row.cells()));
    ensure!(
        !is_named(left, b"value") && !is_named(right, b"key") && !looks_swapped(left, right, true),
        "the header row in line {} ({cells}) may put the value first; name the columns with \
         --key-column and --value-column",
        row.line
    );
    if let Some(empty) = row.empty_row_above.filter(|_| !looks_like_header(left, right, true)) {
        bail!(
            "the header row is the empty line {empty}, or line {} ({cells}); use --no-header if it is \
             the empty one, or name the columns with --key-column and --value-column",
            row.line
        );
    }
    check_skipped(&rows[..first], row, options, findings);
    Ok(Layout { header_line: row.line, ..Layout::PAIRS })
}

fn headerless(rows: &[Row], dialect: Dialect, options: &InputOptions) -> anyhow::Result<Layout> {
    if !options.no_header {
        ensure!(!dialect.quoted || rows[0].used_width() <= 2, missing_columns(&rows[0], options));
        refuse_names(rows, dialect.quoted)?;
    }
    Ok(Layout::PAIRS)
}

/// The index of the row that names both columns, and those columns.
fn find_header(rows: &[Row], options: &InputOptions) -> Option<(usize, [usize; 2])> {
    rows.iter().enumerate().find_map(|(index, row)| Some((index, columns_of(row, options)?.0)))
}

/// The columns that a row names, if it is a header row. A key column comes before a group column unless the
/// user says otherwise, because other programs' tables can have columns named `group` and `sort` too.
pub fn columns_of(row: &Row, options: &InputOptions) -> Option<([usize; 2], Naming)> {
    let column = |name: &str| row.cells().position(|cell| is_named(cell, name.as_bytes()));
    let [key, value] = options.column_names();
    let value = column(value)?;
    match (column(key), options.item_column_names().map(column)) {
        (Some(key), item) if !options.names_items() => Some(([key, value], Naming::Key { item })),
        (key, [Some(group), Some(sort)]) if options.key_column.is_empty() => {
            Some(([group, value], Naming::Item { sort, key }))
        }
        _ => None,
    }
}

fn is_named(cell: &[u8], name: &[u8]) -> bool {
    let matches = |cell: &[u8]| cell.trim_ascii().eq_ignore_ascii_case(name.trim_ascii());
    matches(cell) || cell.strip_prefix(b"#").is_some_and(matches)
}

fn missing_columns(row: &Row, options: &InputOptions) -> String {
    let ([key, value], [group, sort]) = (options.column_names(), options.item_column_names());
    let hint = if [key, group, sort].iter().any(|name| name.contains(',')) {
        "; repeat a flag for several columns"
    } else {
        "; without a header row, also list all columns with --columns"
    };
    if options.names_items() {
        return format!(
            "found no header row with the columns `{group}`, `{sort}` and `{value}`; line {} has {}. \
             Name three columns with --group-column, --sort-column and --value-column{hint}",
            row.line,
            list(row.cells())
        );
    }
    format!(
        "found no header row with the columns `{key}` and `{value}`; line {} has {}. Name two \
         columns with --key-column and --value-column{hint}",
        row.line,
        list(row.cells())
    )
}

fn delimiter_flag(delimiter: u8) -> String {
    match delimiter {
        b'\t' => "--delimiter tab".to_owned(),
        other => format!("--delimiter '{}'", char::from(other)),
    }
}
