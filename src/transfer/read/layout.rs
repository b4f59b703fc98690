//! Finds a table's delimiter, header row and columns from its first rows.
//!
//! A choice that could change the data is either reported or refused with the flag that settles it.

use anyhow::{anyhow, bail};

use super::rows::{Dialect, Row, Rows};
use crate::collections::ColdSort as _;
use crate::term;
use crate::transfer::input::Sample;
use crate::transfer::options::InputOptions;
use crate::transfer::record::{excerpt, list};
use crate::transfer::syntax::tsv;
use crate::transfer::warnings::Warnings;

/// Rows that are inspected. A title block is shorter than this.
const ROWS_MAX: usize = 50;
/// Delimiters that are recognized by a header row. The first three are also guessed without one.
pub const DELIMITERS: [u8; 4] = *b",;\t|";
pub const NO_HEADER: &str = "found no header row with `key` and `value`, so every row was read as a \
                             record; use --header to skip the first row, or --no-header to confirm";
/// Common headers of a key column and of a value column.
const USUAL_NAMES: [&[&str]; 2] = [
    &["key", "keys", "id", "name", "setting", "property", "parameter"],
    &["value", "values", "val", "data", "name", "content", "text"],
];

/// Where the records are in a table.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// Rows that start on or before this line are not records.
    pub header_line: u64,
    /// The key's or the group's column, and the value's column.
    pub columns: [usize; 2],
    pub naming: Naming,
    /// Cells beyond this many must be empty.
    pub width: usize,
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
    pub const PAIRS: Self =
        Self { header_line: 0, columns: [0, 1], naming: Naming::Key { item: [None; 2] }, width: 2 };

    /// The layout of the table that starts with `rows`, which are those of `sample`.
    ///
    /// # Errors
    /// If the table is ambiguous, or lacks a column that the user named.
    pub fn find(
        sample: Sample,
        rows: &[Row],
        dialect: Dialect,
        options: &InputOptions,
        warnings: &mut Warnings,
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
            // `key` and `value` are valid keys, and a TSV export has no header. A header that puts
            // the value first is followed if it can be, because every record would be reversed.
            Some((index, columns))
                if !dialect.quoted
                    && rows[..=index].iter().all(is_pair)
                    && (columns == [0, 1] || index > first || tsv::has_export_order(sample)) =>
            {
                return Ok(Self::PAIRS);
            }
            Some((index, _)) if index > first => bail!(
                "line {} looks like a header row, but line {} above it looks like a record; use \
                 --header to skip everything above the header, or --no-header to import every row",
                rows[index].line,
                rows[first].line
            ),
            Some(header) => header,
            None if !options.has_header() => {
                if first > 0 && is_pair(&rows[0]) && filled(&rows[0]) == 1 && !options.no_header {
                    warnings.add(format!(
                        "line {} has no value and may be a title, but was read as a record; use \
                         --header to skip a title and a header row, or --no-header to confirm",
                        rows[0].line
                    ));
                }
                return headerless(&rows[first], dialect, options, warnings);
            }
            None if !options.names_columns()
                && rows[first].width() > 1
                && rows[first].used_width() <= 2 =>
            {
                return Ok(unnamed_header(rows, first, warnings));
            }
            None => bail!(missing_columns(&rows[first], options)),
        };
        let header = &rows[index];
        let naming = columns_of(header, options).map_or(Self::PAIRS.naming, |(_, naming)| naming);
        let (mut used, mut beside) = (columns.to_vec(), [None; 2]);
        match naming {
            Naming::Key { item } => beside = item,
            Naming::Item { sort, .. } => used.push(sort),
        }
        for &column in &used {
            let name = header.cell(column).trim_ascii();
            if header.cells().filter(|cell| is_named(cell, name)).count() > 1 {
                bail!("line {}: several columns are named {}", header.line, excerpt(name));
            }
        }
        let (skipped, line) = (term::count(index as u64, "row"), header.line);
        if index > 0 {
            warnings.add(format!(
                "skipped {skipped} above the header row in line {line}; use --no-header to import \
                 every row"
            ));
        } else if !dialect.quoted && is_pair(header) && !options.has_header() {
            warnings.add(format!(
                "took line {line} ({}) as the header row; use --header to confirm, or --no-header \
                 to import every row",
                list(header.cells())
            ));
        }
        if !options.names_columns() {
            for column in (0..header.used_width()).filter(|column| !used.contains(column)) {
                warnings.add_other_column(header.cell(column), beside.contains(&Some(column)));
            }
        }
        Ok(Self { header_line: header.line, columns, naming, width: header.used_width().max(2) })
    }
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

/// Whether the header row has a space after each delimiter, which makes such spaces padding.
pub fn is_padded(sample: Sample, dialect: Dialect, options: &InputOptions) -> bool {
    let trimmed = first_rows(sample, Dialect { trim: true, ..dialect });
    let Some((index, _)) = find_header(&trimmed, options) else { return false };
    let rows = first_rows(sample, dialect);
    let header = rows.iter().find(|row| row.line == trimmed[index].line);
    header.is_some_and(|row| (1..row.used_width().max(2)).all(|at| row.cell(at).starts_with(b" ")))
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
pub fn is_pair(row: &Row) -> bool {
    row.width() == 2 && !row.cell(0).is_empty()
}

/// Whether a row could be a title or a comment above a table.
pub fn is_title(row: &Row) -> bool {
    filled(row) < 2 || row.cell(0).starts_with(b"#")
}

fn filled(row: &Row) -> usize {
    row.cells().filter(|cell| !cell.is_empty()).count()
}

/// The layout of two columns whose header, which the user has announced, does not name them.
/// `rows[first]` is the first row with several cells that is not empty.
fn unnamed_header(rows: &[Row], first: usize, warnings: &mut Warnings) -> Layout {
    let row = &rows[first];
    let (left, right) = (row.cell(0), row.cell(1));
    let has_names = looks_like_header(left, right, true) || looks_swapped(left, right, true);
    // An empty row is either the header or padding above it. Only the second guess can lose a record.
    let empty_row = row.empty_row_above.filter(|_| !has_names);
    let (header_line, cells) = (empty_row.unwrap_or(row.line), list(row.cells()));
    let skipped = term::count(first as u64, "row");
    let above = if first > 0 { format!(" and skipped {skipped} above it") } else { String::new() };
    if empty_row.is_some() {
        warnings.add(format!(
            "took the empty line {header_line} as the header row{above}, and line {} ({cells}) as \
             a record; if that is the header, name its columns with --key-column and --value-column",
            row.line
        ));
    } else if is_named(left, b"value")
        || is_named(right, b"key")
        || looks_swapped(left, right, true)
    {
        warnings.add(format!(
            "took line {header_line} ({cells}) as the header row{above}, and keys from its first \
             column; to swap the columns, name them with --key-column and --value-column"
        ));
    } else if header_line > 1 || filled(row) < 2 {
        warnings.add(format!(
            "took line {header_line} ({cells}) as the header row{above}; use --no-header to import \
             every row"
        ));
    }
    Layout { header_line, ..Layout::PAIRS }
}

fn headerless(
    row: &Row,
    dialect: Dialect,
    options: &InputOptions,
    warnings: &mut Warnings,
) -> anyhow::Result<Layout> {
    if !dialect.quoted || options.no_header {
        return Ok(Layout::PAIRS);
    }
    if row.used_width() > 2 {
        bail!(missing_columns(row, options));
    }
    if looks_like_header(row.cell(0), row.cell(1), true) {
        bail!(
            "line {} looks like a header row ({}); use --header to skip it, or --no-header to \
             import it",
            row.line,
            list(row.cells())
        );
    }
    warnings.add(NO_HEADER);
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
