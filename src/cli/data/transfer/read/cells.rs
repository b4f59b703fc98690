//! Reads the cells of CSV and TSV, and notes what may have been meant differently.
//!
//! A cell is decoded only if the header row or a flag says so. Otherwise it is read as it is written, and
//! raises a doubt if decoding would change it.

use super::header::Header;
use super::rows::Row;
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::encoding::BOM;
use crate::data::transfer::format::Escapes;
use crate::data::transfer::mapping::value::{Value, blob};
use crate::data::transfer::options::{InputFormat, InputOptions};
use crate::data::transfer::record::LineError;
use crate::data::transfer::syntax::cqlsh::Unescaper;
use crate::data::transfer::syntax::{cqlsh, csv, tsv};

/// What becomes of a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Part of the key, the group or the sort key.
    Name,
    Value,
    /// Only in the JSON of the row, described by a flag, or compared with the key.
    Other,
    Unused,
}

pub struct Decoder {
    options: InputOptions,
    /// Those that the header declares, or else those that `--escaped` would decode.
    escapes: Option<Escapes>,
    /// Whether the header or `--escaped` says that the cells have them.
    is_escaped: bool,
    /// Whether quotes enclose cells.
    is_quoted: bool,
    pub cqlsh: Option<Unescaper>,
}

impl Decoder {
    pub fn new(header: &Header, format: InputFormat, options: &InputOptions) -> Self {
        let possible = match format {
            InputFormat::Tsv if !header.dialect.quoted || options.escaped => {
                Some(Escapes::Backslashes)
            }
            InputFormat::Csv => Some(Escapes::Apostrophes),
            _ => None,
        };
        Self {
            escapes: header.escapes.or(possible).filter(|_| !options.literal),
            is_escaped: options.escaped || header.escapes.is_some(),
            is_quoted: header.dialect.quoted,
            cqlsh: (format == InputFormat::Cqlsh)
                .then(|| Unescaper::new(header.dialect.delimiter, options.cqlsh_backslashes)),
            options: options.clone(),
        }
    }

    /// # Errors
    /// If the cell has an unknown escape.
    pub fn value(
        &mut self,
        cell: cqlsh::Cell,
        name: &str,
        role: Role,
        doubts: &mut Vec<Doubt>,
    ) -> Result<Value, LineError> {
        if role == Role::Unused {
            return Ok(Value::Text(cell.text.into()));
        }
        let Some(cqlsh) = &mut self.cqlsh else { return self.plain(cell, role, doubts) };
        let (text, is_guess) = cqlsh.decode(cell)?;
        let is_untyped = !self.options.has_type(name);
        // cqlsh writes null and empty text alike, and a blob as hexadecimal text. Without a declared type, an empty
        // cell of a minor column is taken for null. In a name or the value, both cases raise a doubt instead.
        if text.is_empty() && is_untyped && role == Role::Other {
            return Ok(Value::Null);
        }
        let is_suspect = is_untyped && role != Role::Other;
        doubts.extend(applying([
            (Doubt::Backslashes, is_guess),
            (Doubt::NotUtf8, str::from_utf8(&text).is_err()),
            (Doubt::Blob, is_suspect && text.starts_with(b"0x") && blob(&text).is_some()),
            (Doubt::NullOrEmpty, is_suspect && text.is_empty()),
        ]));
        Ok(Value::Text(text))
    }

    fn plain(
        &self,
        cell: cqlsh::Cell,
        role: Role,
        doubts: &mut Vec<Doubt>,
    ) -> Result<Value, LineError> {
        let text = cell.text;
        let decoded = match self.escapes {
            // SQL databases write this for NULL.
            Some(Escapes::Backslashes) if text == br"\N" => Some(Ok(Value::Null)),
            Some(Escapes::Backslashes) if text.contains(&b'\\') => {
                Some(tsv::unescape(text).map(Value::Text))
            }
            Some(Escapes::Apostrophes) => csv::unprotect(text).map(Value::Text).map(Ok),
            Some(Escapes::Backslashes) | None => None,
        };
        // Releases up to 0.2.0 exported binary data to TSV as it is.
        let may_be_binary = self.options.escaped && !self.is_quoted;
        doubts.extend(applying([
            (Doubt::Quotes, !self.is_quoted && may_be_quoted(text)),
            (Doubt::NotUtf8, !may_be_binary && str::from_utf8(text).is_err()),
        ]));
        if self.is_escaped {
            return decoded.unwrap_or_else(|| Ok(Value::Text(text.into())));
        }
        let is_csv = self.escapes == Some(Escapes::Apostrophes);
        let is_padded = !cell.is_quoted && (text.starts_with(b" ") || text.ends_with(b" "));
        doubts.extend(applying([
            (
                if is_csv { Doubt::Apostrophe } else { Doubt::Escapes },
                matches!(decoded, Some(Ok(_))),
            ),
            (Doubt::CqlshEscapes, is_csv && cqlsh::looks_escaped(cell)),
            (Doubt::Spaces, role == Role::Name && is_padded),
            (Doubt::Bom, role == Role::Name && text.starts_with(BOM)),
        ]));
        Ok(Value::Text(text.into()))
    }
}

pub fn written(row: &Row, column: usize) -> cqlsh::Cell<'_> {
    cqlsh::Cell { text: row.cell(column), is_quoted: row.is_quoted(column) }
}

/// Whether a quoted field could start here. `"Hi" she said` is none.
fn may_be_quoted(text: &[u8]) -> bool {
    let Some(mut rest) = text.strip_prefix(b"\"") else { return false };
    loop {
        rest = match rest {
            [] | [b'"'] | [b'"', b',' | b';', ..] => return true,
            [b'"', b'"', more @ ..] => more,
            [b'"', ..] => return false,
            [_, more @ ..] => more,
        };
    }
}

fn applying<const N: usize>(doubts: [(Doubt, bool); N]) -> impl Iterator<Item = Doubt> {
    doubts.into_iter().filter_map(|(doubt, applies)| applies.then_some(doubt))
}
