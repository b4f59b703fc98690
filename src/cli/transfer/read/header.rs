//! Finds the names of all columns of a table, for a [`Mapping`].

use std::cmp::Reverse;

use anyhow::bail;

use super::layout::{self, DELIMITERS};
use super::rows::{Dialect, Row};
use super::table::sep_line;
use crate::base::collections::ColdSort as _;
use crate::cli::transfer::findings::Findings;
use crate::cli::transfer::input::Sample;
use crate::cli::transfer::mapping::{Mapping, position};
use crate::cli::transfer::options::{InputFormat, InputOptions};
use crate::cli::transfer::record::list;

const ADVICE: &str = "name the key with --key-column, or --group-column and --sort-column, once for \
                      each column, and the value with --value-column or --value-json";

/// The first rows, as one dialect splits them.
type Candidate = (Dialect, Vec<Row>);

pub struct Header {
    pub dialect: Dialect,
    pub names: Vec<String>,
    /// Rows that start on or before this line are not records.
    pub line: u64,
}

impl Header {
    /// Tries each delimiter that the format allows.
    ///
    /// # Errors
    /// If no row has the columns that the flags need.
    pub fn find(
        sample: Sample,
        dialect: Dialect,
        format: InputFormat,
        options: &InputOptions,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let hint = sep_line(sample.bytes);
        let delimiters = match options.delimiter.or(hint) {
            _ if !format.has_delimiter() => vec![b'\t'],
            Some(delimiter) => vec![delimiter],
            None => DELIMITERS.to_vec(),
        };
        let candidate = |delimiter| {
            let dialect = Dialect { delimiter, ..dialect };
            let mut rows = layout::first_rows(sample, dialect);
            rows.retain(|row| hint.is_none() || row.line > 1);
            (dialect, rows)
        };
        let mut candidates: Vec<_> = delimiters.into_iter().map(candidate).collect();
        if options.columns.is_empty() && !options.no_header {
            if let Some(header) =
                candidates.iter().find_map(|it| Self::named(it, options, findings))
            {
                return Ok(header);
            }
            candidates
                .iter()
                .flat_map(|(_, rows)| rows)
                .try_for_each(|it| check_described(it, options))?;
        }
        let width = if options.columns.is_empty() { 2 } else { options.columns.len() };
        let (dialect, rows) = best_fit(&mut candidates, width)?;
        let Some(first) = rows.first() else {
            return Ok(Self {
                dialect: *dialect,
                names: options.columns.clone(),
                line: hint.is_some().into(),
            });
        };
        let names = given_names(rows, options)?;
        let is_header = is_header(first, &names, options)?;
        Ok(Self { dialect: *dialect, names, line: first.line - u64::from(!is_header) })
    }

    /// The first row that has every column that the flags name.
    fn named(
        (dialect, rows): &Candidate,
        options: &InputOptions,
        findings: &mut Findings,
    ) -> Option<Self> {
        let index = rows.iter().position(|row| missing(&cell_names(row), options).is_empty())?;
        let row = &rows[index];
        layout::check_skipped(&rows[..index], row, options, findings);
        let trim = dialect.trim || (row.is_padded() && !options.literal);
        let dialect = Dialect { trim, ..*dialect };
        Some(Self { dialect, names: cell_names(row), line: row.line })
    }
}

/// The delimiter with which the sample has the columns that the flags describe.
pub fn delimiter(sample: Sample, dialect: Dialect, options: &InputOptions) -> Option<u8> {
    DELIMITERS.into_iter().find(|&delimiter| {
        let rows = layout::first_rows(sample, Dialect { delimiter, ..dialect });
        match options.columns.len() {
            0 => rows.iter().any(|row| missing(&cell_names(row), options).is_empty()),
            width => 2 * count_of_width(&rows, width) > rows.len(),
        }
    })
}

/// The candidate with the most rows of this width, or else the one whose first row is the widest.
fn best_fit(candidates: &mut [Candidate], width: usize) -> anyhow::Result<&Candidate> {
    // A row of one cell fits every delimiter that it does not contain.
    let fitting = |rows: &[Row]| if width > 1 { count_of_width(rows, width) } else { 0 };
    candidates.cold_sort_by_key(|(_, rows)| Reverse((fitting(rows), rows.first().map(Row::width))));
    if let [(one, best), (other, next), ..] = &*candidates
        && fitting(best) > 0
        && fitting(best) == fitting(next)
    {
        return Err(layout::ambiguous_delimiter(one.delimiter, other.delimiter));
    }
    Ok(&candidates[0])
}

fn count_of_width(rows: &[Row], width: usize) -> usize {
    rows.iter().filter(|row| row.width() == width).count()
}

/// Refuses a header row that has the key and the value, but not a column that another flag names.
fn check_described(row: &Row, options: &InputOptions) -> anyhow::Result<()> {
    let (names, mapping) = (cell_names(row), Mapping::new(options));
    let cells = names.iter().map(String::as_str);
    let is_present = |name: &str| position(cells.clone(), name).is_some();
    if mapping.required(cells.clone()).into_iter().all(is_present) {
        bail!(
            "the header row in line {} has no column {} (found: {}); check --column-type and \
             --expires-column",
            row.line,
            missing(&names, options),
            list(row.cells())
        );
    }
    Ok(())
}

/// Whether to skip the first row of a table whose columns have these names.
fn is_header(first: &Row, names: &[String], options: &InputOptions) -> anyhow::Result<bool> {
    if options.no_header {
        return Ok(false);
    }
    let cells = cell_names(first);
    let places = cells.iter().map(|cell| position(names.iter().map(String::as_str), cell));
    if first.width() == names.len() && places.clone().eq((0..names.len()).map(Some)) {
        return Ok(true);
    }
    let (line, found) = (first.line, list(first.cells()));
    if options.columns.is_empty() || 2 * places.clone().flatten().count() <= names.len() {
        return Ok(options.header);
    }
    if !options.header {
        bail!(
            "line {line} looks like a header row ({found}), but differs from --columns; omit \
             --columns to use its names, or use --header to skip it, or --no-header to import it"
        );
    }
    if places
        .enumerate()
        .any(|(at, place)| place.is_some_and(|place| cells.get(place) != cells.get(at)))
    {
        bail!(
            "--columns has another order than the header row in line {line} ({found}); omit \
             --columns to use the row's names"
        );
    }
    Ok(true)
}

/// The names of a table whose rows do not give them: those of `--columns`, or `key` and `value`.
fn given_names(rows: &[Row], options: &InputOptions) -> anyhow::Result<Vec<String>> {
    let first = &rows[0];
    let (line, cells) = (first.line, list(first.cells()));
    if !options.columns.is_empty() {
        let missing = missing(&options.columns, options);
        if !missing.is_empty() {
            bail!("--columns lacks {missing}; {ADVICE}");
        }
        return Ok(options.columns.clone());
    }
    let pair = vec!["key".to_owned(), "value".to_owned()];
    if first.width() != 2 || !missing(&pair, options).is_empty() {
        bail!(
            "found no header row with {}; line {line} has {cells}. Without a header row, as cqlsh \
             writes by default, list all columns with --columns. Then {ADVICE}",
            missing(&cell_names(first), options)
        );
    }
    if !options.header && !options.no_header {
        layout::refuse_names(rows, true)?;
    }
    Ok(pair)
}

fn cell_names(row: &Row) -> Vec<String> {
    let cells = row.cells().take(row.used_width());
    cells.map(|cell| String::from_utf8_lossy(cell.trim_ascii()).into_owned()).collect()
}

/// The list of columns that the flags need, and that are not among these names.
fn missing(names: &[String], options: &InputOptions) -> String {
    let mapping = Mapping::new(options);
    let names = names.iter().map(String::as_str);
    let mut needed = mapping.required(names.clone());
    needed.extend(options.described_columns());
    needed.retain(|name| position(names.clone(), name).is_none());
    list(needed.into_iter().map(str::as_bytes))
}
