//! Finds a table's delimiter, header row and column names from its first rows.
//!
//! A choice that could change the data is refused, with the flag that settles it.

use std::cmp::Reverse;

use anyhow::{bail, ensure};
use coterie_base::ColdSort as _;

use super::rows::{Dialect, Row, first_rows};
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::findings::Findings;
use crate::data::transfer::format::Escapes;
use crate::data::transfer::input::Sample;
use crate::data::transfer::mapping::{Mapping, position};
use crate::data::transfer::options::{InputFormat, InputOptions};
use crate::data::transfer::record::{SourcePosition, list};
use crate::support::term;

const DELIMITERS: [u8; 4] = *b",;\t|";
/// Common headers of a key column and of a value column.
const USUAL_NAMES: [&[&str]; 2] = [
    &["key", "keys", "id", "name", "setting", "property", "parameter"],
    &["value", "values", "val", "data", "name", "content", "text"],
];
const NAME_COLUMNS: &str = "Name the key with --key-column, or --group-column and --sort-column, and \
                            the value with --value-column or --value-json; repeat a flag for several \
                            columns";
const CHOOSE_HEADER: &str = "use --header to skip it, or --no-header to import it";

/// The first rows, as one dialect splits them.
type Candidate = (Dialect, Vec<Row>);

pub struct Header {
    pub dialect: Dialect,
    pub names: Vec<String>,
    /// Rows that start on or before this line are not records.
    pub line: u64,
    /// What the header row says about the cells.
    pub escapes: Option<Escapes>,
}

impl Header {
    /// Tries each delimiter that the format allows.
    ///
    /// # Errors
    /// If the table is ambiguous, or lacks a column that the flags need.
    pub fn find(
        sample: Sample,
        dialect: Dialect,
        format: InputFormat,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let options = &findings.options().clone();
        let hint = sep_line(sample.bytes).filter(|_| format.has_delimiter());
        let delimiters = match options.delimiter.or(hint) {
            _ if !format.has_delimiter() => vec![b'\t'],
            Some(delimiter) => vec![delimiter],
            None => DELIMITERS.to_vec(),
        };
        let mut candidates = candidates(sample, dialect, &delimiters);
        for (_, rows) in &mut candidates {
            // A `sep=` line is no row of the table.
            rows.retain(|row| hint.is_none() || row.line > 1);
            // After `sort`, the header of an export stands among its records, and says nothing about them.
            let first = rows.iter().find(|row| row.width() > 1).map(|row| row.line);
            rows.retain(|row| options.header || Some(row.line) == first || !is_tsv_header(row));
        }
        // A row with every needed name is the surest sign, and also settles the delimiter. Only without one does the
        // shape of the rows choose the delimiter.
        if options.columns.is_empty() && !options.no_header {
            if let Some(((dialect, rows), at, names)) = find_named(&candidates, options) {
                check_old_export(sample, &rows[at], options)?;
                check_skipped(&rows[..at], &rows[at], findings)?;
                return Ok(Self::named(*dialect, &rows[at], names, findings));
            }
            let mut rows = candidates.iter().flat_map(|(_, rows)| rows);
            rows.try_for_each(|row| check_described(row, options))?;
        }
        let (dialect, rows) = best_fit(&mut candidates, options.columns.len())?;
        let (names, row) = if options.columns.is_empty() {
            (vec!["key".to_owned(), "value".to_owned()], header_of_pairs(rows, *dialect, findings)?)
        } else {
            (options.columns.clone(), header_of_listed(rows, options)?)
        };
        // Without a header row, only a `sep=` line, which is line 1, precedes the records.
        let line = row.map_or(hint.is_some().into(), |row| row.line);
        Ok(Self { dialect: *dialect, names, line, escapes: row.and_then(declared_escapes) })
    }

    /// The header row shows whether the cells are padded or quoted.
    fn named(mut dialect: Dialect, row: &Row, names: Vec<String>, findings: &mut Findings) -> Self {
        dialect.trim |= row.is_padded() && !findings.options().literal;
        dialect.quoted |= row.cell(0).starts_with(b"\"");
        if findings.options().value_json && row.cells().any(|it| str::from_utf8(it).is_err()) {
            findings.count(Doubt::NotUtf8, SourcePosition::line(row.line));
        }
        Self { dialect, names, line: row.line, escapes: declared_escapes(row) }
    }

    /// Whether a later row has the names of all columns, as in concatenated files.
    pub fn is_repeated_by(&self, row: &Row) -> bool {
        let has = |name: &String| row.cells().any(|it| is_named(Escapes::split(it).0, name));
        // An export can hold the key `key` with the value `value`.
        self.names.iter().all(has) && (self.escapes.is_none() || declared_escapes(row).is_some())
    }
}

/// Whether the row is the header of a TSV export. No escaped record can look like it.
pub fn is_tsv_header(row: &Row) -> bool {
    row.cell(0) == b"key" && declared_escapes(row) == Some(Escapes::Backslashes)
}

/// The delimiter that a first line such as `sep=;` announces to Excel.
pub fn sep_line(head: &[u8]) -> Option<u8> {
    match *head.strip_prefix(b"sep=")? {
        [delimiter, b'\r' | b'\n', ..] => Some(delimiter),
        _ => None,
    }
}

/// The delimiter with which the sample has the columns that the flags describe.
pub fn delimiter(sample: Sample, dialect: Dialect, options: &InputOptions) -> Option<u8> {
    let candidates = candidates(sample, dialect, &DELIMITERS);
    let found = match options.columns.len() {
        0 => find_named(&candidates, options).map(|(candidate, ..)| candidate),
        width => candidates.iter().find(|(_, rows)| {
            2 * rows.iter().filter(|row| row.width() == width).count() > rows.len()
        }),
    };
    found.map(|(dialect, _)| dialect.delimiter)
}

fn candidates(sample: Sample, dialect: Dialect, delimiters: &[u8]) -> Vec<Candidate> {
    let dialects = delimiters.iter().map(|&delimiter| Dialect { delimiter, ..dialect });
    dialects.map(|dialect| (dialect, first_rows(sample, dialect))).collect()
}

/// The earliest row that has every column that the flags need: its index, and its names.
fn find_named<'a>(
    candidates: &'a [Candidate],
    options: &InputOptions,
) -> Option<(&'a Candidate, usize, Vec<String>)> {
    let names_of = |row| {
        let names = cell_names(row);
        let mut uncommented = names.clone();
        names.first()?.trim_start_matches(['#', ' ']).clone_into(&mut uncommented[0]);
        [names, uncommented].into_iter().find(|names| missing(names, options).is_empty())
    };
    let found = candidates.iter().filter_map(|candidate| {
        candidate.1.iter().enumerate().find_map(|(at, row)| Some((candidate, at, names_of(row)?)))
    });
    found.min_by_key(|(candidate, at, _)| candidate.1[*at].line)
}

/// The candidate that splits the most rows, into `listed` columns unless that is 0.
fn best_fit(candidates: &mut [Candidate], listed: usize) -> anyhow::Result<&Candidate> {
    let splits = |row: &Row| {
        row.fault.is_none() && row.width() > 1 && (listed == 0 || row.width() == listed)
    };
    // Keys and values often contain a bar (`|`), so without known columns it loses to a delimiter that fits.
    let splits_all = |rows: &[Row]| {
        rows.iter().any(splits) && rows.iter().all(|it| splits(it) || it.cell(0).starts_with(b"#"))
    };
    let ignores_bar =
        listed == 0 && candidates.iter().any(|(it, rows)| it.delimiter != b'|' && splits_all(rows));
    let score = |(dialect, rows): &Candidate| {
        let fits = |row: &&Row| splits(row) && !(ignores_bar && dialect.delimiter == b'|');
        // The wrong delimiter leaves quotes in the middle of cells.
        let is_clean = |row: &&Row| {
            row.cells().enumerate().all(|(at, cell)| row.is_quoted(at) || !cell.contains(&b'"'))
        };
        let fitting = rows.iter().filter(fits);
        // A bar never wins a tie.
        (fitting.clone().count(), fitting.filter(is_clean).count(), dialect.delimiter != b'|')
    };
    candidates.cold_sort_by_key(|it| Reverse((score(it), it.1.first().map(Row::width))));
    if let [best, next, ..] = &*candidates
        && score(best).0 > 0
        && score(best) == score(next)
    {
        let [one, other] = [best, next].map(|(dialect, _)| match dialect.delimiter {
            b'\t' => "tab".to_owned(),
            other => format!("'{}'", char::from(other)),
        });
        bail!("the delimiter is ambiguous; use --delimiter {one} or --delimiter {other}");
    }
    Ok(&candidates[0])
}

/// Releases up to 0.2.0 wrote TSV without a header, and put a blank line above a record that looks like one.
fn check_old_export(sample: Sample, row: &Row, options: &InputOptions) -> anyhow::Result<()> {
    let pair = [&b"\n"[..], row.cell(0), b"\t", row.cell(1), b"\n"].concat();
    let may_be_record = sample.bytes.starts_with(&pair) && declared_escapes(row).is_none();
    ensure!(!may_be_record || options.has_header(), "line 2 may be a header row; {CHOOSE_HEADER}");
    Ok(())
}

/// Reports the rows above a header row. One that is as wide as the table may be a record, as after `sort`.
fn check_skipped(above: &[Row], header: &Row, findings: &mut Findings) -> anyhow::Result<()> {
    let is_record = |row: &&Row| !is_title(row) && row.width() >= header.used_width();
    if let Some(record) = above.iter().find(is_record).filter(|_| !findings.options().header) {
        bail!(
            "line {} looks like a header row, but line {} above it looks like a record; use --header \
             to skip everything above the header, or --no-header to import every row",
            header.line,
            record.line
        );
    }
    if !above.is_empty() {
        let rows = term::count(above.len() as u64, "title row");
        findings.note(format!("skipped {rows} above the header row in line {}", header.line));
    }
    Ok(())
}

/// Refuses a header row that has the key and the value, but not a column that another flag names.
fn check_described(row: &Row, options: &InputOptions) -> anyhow::Result<()> {
    let (names, mapping) = (cell_names(row), Mapping::new(options));
    let cells = names.iter().map(String::as_str);
    ensure!(
        mapping.required(cells.clone()).iter().any(|it| position(cells.clone(), it).is_none()),
        "the header row in line {} has no column {} (found: {}); check --column-type and \
         --expires-column",
        row.line,
        missing(&names, options),
        list(row.cells())
    );
    Ok(())
}

/// The header row of a table whose columns `--columns` names, if it has one.
fn header_of_listed<'a>(
    rows: &'a [Row],
    options: &InputOptions,
) -> anyhow::Result<Option<&'a Row>> {
    let (names, missing) = (&options.columns, missing(&options.columns, options));
    ensure!(missing.is_empty(), "--columns lacks {missing}. {NAME_COLUMNS}");
    let Some(first) = rows.first().filter(|_| !options.no_header) else { return Ok(None) };
    let cells = cell_names(first);
    let places = cells.iter().map(|cell| position(names.iter().map(String::as_str), cell));
    if first.width() == names.len() && places.clone().eq((0..names.len()).map(Some)) {
        return Ok(Some(first));
    }
    // Only a row that has more than half of the listed names looks like a header row.
    if 2 * places.clone().flatten().count() <= names.len() {
        return Ok(options.header.then_some(first));
    }
    let (line, found) = (first.line, list(first.cells()));
    ensure!(
        options.header,
        "line {line} looks like a header row ({found}), but differs from --columns; omit --columns \
         to use its names, or {CHOOSE_HEADER}"
    );
    ensure!(
        places.enumerate().all(|(at, it)| it.is_none_or(|it| cells.get(it) == cells.get(at))),
        "--columns has another order than the header row in line {line} ({found}); omit --columns \
         to use the row's names"
    );
    Ok(Some(first))
}

/// For a table of two columns in which no row has the needed names: returns the header row if `--header` announces one.
/// Without that flag or `--no-header`, it refuses a first row that could be a header.
fn header_of_pairs<'a>(
    rows: &'a [Row],
    dialect: Dialect,
    findings: &mut Findings,
) -> anyhow::Result<Option<&'a Row>> {
    let options = findings.options();
    // A header row may start with `#` or have an empty cell, and skipping it as a title would cost a record.
    let starts_table = |row: &Row| if options.header { row.width() > 1 } else { !is_title(row) };
    let at = rows.iter().position(starts_table).unwrap_or(0);
    let Some(row) = rows.get(at) else { return Ok(None) };
    let (line, cells, left, right) = (row.line, list(row.cells()), row.cell(0), row.cell(1));
    let is_pair = row.used_width() <= 2 && (row.width() > 1 || !options.header);
    ensure!(
        missing(&["key".to_owned(), "value".to_owned()], options).is_empty()
            && (is_pair || options.no_header),
        "found no header row with {}; line {line} has {cells}. {NAME_COLUMNS}. Without a header \
         row, also list all columns with --columns",
        missing(&cell_names(row), options)
    );
    if options.no_header {
        return Ok(None);
    }
    if !options.header {
        let top = &rows[0];
        ensure!(
            at == 0 || top.width() != 2 || top.used_width() != 1,
            "line {} has no value and may be a title; use --header to skip a title and a header \
             row, or --no-header to import every row",
            top.line
        );
        let is_suspect = may_be_names(row, &rows[at + 1..], dialect.quoted);
        ensure!(!is_suspect, "line {line} may be a header row ({cells}); {CHOOSE_HEADER}");
        return Ok(None);
    }
    // The columns are taken by position, key first, so a header that suggests the opposite order is refused.
    let is_usual = are_usual_names(left, right);
    ensure!(
        !is_named(left, "value")
            && !is_named(right, "key")
            && (is_usual || !are_usual_names(right, left)),
        "the header row in line {line} ({cells}) may put the value first; name the columns with \
         --key-column and --value-column"
    );
    if let Some(empty) = row.empty_row_above.filter(|_| !is_usual) {
        bail!(
            "the header row is the empty line {empty}, or line {line} ({cells}); use --no-header if \
             it is the empty one, or name the columns with --key-column and --value-column"
        );
    }
    check_skipped(&rows[..at], row, findings)?;
    Ok(Some(row))
}

/// Whether a first row of two cells may be the names of columns, as `sku,price` above `a1,3.50` is.
/// CSV usually has a header, so there any two plain words are suspect.
fn may_be_names(row: &Row, below: &[Row], is_csv: bool) -> bool {
    let (left, right) = (row.cell(0), row.cell(1));
    let texts = [left, right].map(String::from_utf8_lossy);
    let texts = texts.each_ref().map(|text| text.trim_start_matches(['#', '_', ' ']));
    let is_plain = |text: &&str| text.chars().all(|c| c.is_alphanumeric() || " _-.()".contains(c));
    let has_digit = |row: &Row, column| row.cell(column).iter().any(u8::is_ascii_digit);
    let has_digits_below = |column| below.iter().all(|it| has_digit(it, column));
    let stands_out =
        !below.is_empty() && !(0..2).any(|it| has_digit(row, it)) && (0..2).any(has_digits_below);
    let are_words = texts.iter().all(|text| text.starts_with(char::is_alphabetic));
    // A word that fills the whole column is data.
    let names_column = |column, name| {
        let has_name = |row: &Row| is_named(row.cell(column), name);
        has_name(row) && (below.is_empty() || !below.iter().all(has_name))
    };
    are_usual_names(left, right)
        || are_usual_names(right, left)
        || (are_words && ((is_csv && texts.iter().all(is_plain)) || stands_out))
        || (are_words && (names_column(0, "key") || names_column(1, "value")))
}

fn are_usual_names(key: &[u8], value: &[u8]) -> bool {
    let mut columns = [key, value].into_iter().zip(USUAL_NAMES);
    columns.all(|(cell, names)| names.iter().any(|name| is_named(cell, name)))
}

/// Whether a row could be a title or a comment above a table.
fn is_title(row: &Row) -> bool {
    row.cells().filter(|cell| !cell.is_empty()).count() < 2 || row.cell(0).starts_with(b"#")
}

fn is_named(cell: &[u8], name: &str) -> bool {
    cell.trim_prefix(b"#").trim_ascii().eq_ignore_ascii_case(name.as_bytes())
}

fn declared_escapes(row: &Row) -> Option<Escapes> {
    row.cells().find_map(|cell| Escapes::split(unquoted(cell)).1)
}

fn cell_names(row: &Row) -> Vec<String> {
    let names = row.cells().take(row.used_width()).map(|cell| Escapes::split(unquoted(cell)).0);
    names.map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

/// A header row is split before it is known whether cells are padded or quoted.
fn unquoted(cell: &[u8]) -> &[u8] {
    match cell.trim_ascii() {
        [b'"', name @ .., b'"'] | name => name,
    }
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
