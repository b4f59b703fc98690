//! Decodes the cells of CSV and TSV, and notes what may have been meant differently.

use super::rows::Row;
use crate::cli::transfer::doubt::Doubt;
use crate::cli::transfer::options::{InputFormat, InputOptions};
use crate::cli::transfer::record::LineError;
use crate::cli::transfer::syntax::{cqlsh, csv, tsv};

/// The bytes in a column.
///
/// # Errors
/// If TSV has an unknown escape.
pub fn field(
    row: &Row,
    column: usize,
    format: InputFormat,
    options: &InputOptions,
    doubts: &mut Vec<Doubt>,
) -> Result<Vec<u8>, LineError> {
    let (cell, is_tsv) = (row.cell(column), format == InputFormat::Tsv);
    let decodes_csv = format == InputFormat::Csv && !options.literal;
    let is_escaped = is_tsv && !options.literal && cell.contains(&b'\\');
    let decoded = if is_escaped {
        Some(tsv::unescape(cell)?)
    } else {
        decodes_csv.then(|| csv::unprotect(cell)).flatten()
    };
    let is_path =
        matches!(cell, [drive, b':', b'\\', b't' | b'n' | b'r', ..] if drive.is_ascii_alphabetic());
    let is_padded = cell.starts_with(b" ") || cell.ends_with(b" ");
    doubts.extend(applying([
        (if is_path { Doubt::WindowsPath } else { Doubt::Escapes }, is_escaped),
        (Doubt::Apostrophe, !is_tsv && decoded.is_some()),
        (
            if cell.ends_with(b"\"") { Doubt::Quotes } else { Doubt::OpenQuote },
            is_tsv && cell.starts_with(b"\""),
        ),
        (Doubt::Spaces, is_padded && !row.is_quoted(column)),
        (Doubt::NotUtf8, str::from_utf8(cell).is_err()),
        (Doubt::CqlshEscapes, decodes_csv && cqlsh::looks_escaped(written(row, column))),
    ]));
    Ok(decoded.unwrap_or_else(|| cell.to_vec()))
}

pub fn written(row: &Row, column: usize) -> cqlsh::Cell<'_> {
    cqlsh::Cell { text: row.cell(column), is_quoted: row.is_quoted(column) }
}

pub fn applying<const N: usize>(doubts: [(Doubt, bool); N]) -> impl Iterator<Item = Doubt> {
    doubts.into_iter().filter_map(|(doubt, applies)| applies.then_some(doubt))
}
