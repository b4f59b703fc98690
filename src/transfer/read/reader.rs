//! The reader for every kind of import input. It holds one record at a time.

use std::io::{self, Read};
use std::path::Path;

use super::json::Json;
use super::rows::Dialect;
use super::table::{self, Table};
use super::{layout, lines};
use crate::transfer::encoding;
use crate::transfer::format::Format;
use crate::transfer::input::Input;
use crate::transfer::options::{InputFormat, InputOptions};
use crate::transfer::record::{Parsed, Place};
use crate::transfer::source::{Remarks, Source};
use crate::transfer::syntax::tsv;
use crate::transfer::warnings::Warnings;

enum Records {
    Json(Box<Json>),
    Table(Box<Table>),
}

/// The records of a file or a pipe.
pub struct Reader {
    records: Records,
    warnings: Warnings,
}

impl Reader {
    /// Reads the start of `source` to find out what it holds. `name` is only a hint.
    ///
    /// # Errors
    /// If the input is ambiguous, or a kind of file that import cannot read.
    pub fn open(
        source: impl Read + Send + 'static,
        name: &Path,
        options: &InputOptions,
    ) -> anyhow::Result<Self> {
        let mut warnings = Warnings::default();
        let mut input = encoding::decode(Input::new(source), options.encoding, &mut warnings)?;
        let format = options.format.unwrap_or_else(|| detect(&mut input, name, options));
        for flag in options.unused_flags(format) {
            warnings.add(format!("ignored {flag}, which does not apply to {}", format.name()));
        }
        let records = match format {
            InputFormat::Ndjson => Records::Json(Json::open(input, options).into()),
            format => Records::Table(Table::open(input, format, options, &mut warnings)?.into()),
        };
        Ok(Self { records, warnings })
    }
}

impl Source for Reader {
    fn next(&mut self) -> io::Result<Option<Parsed>> {
        match &mut self.records {
            Records::Json(json) => json.next(&mut self.warnings),
            Records::Table(table) => table.next(&mut self.warnings),
        }
    }

    fn place(&self) -> Place {
        match &self.records {
            Records::Json(json) => json.place(),
            Records::Table(table) => table.place(),
        }
    }

    fn finish(self) -> Remarks {
        Remarks { warnings: self.warnings.into_sentences(), ..Remarks::default() }
    }
}

fn detect(input: &mut Input, name: &Path, options: &InputOptions) -> InputFormat {
    let head = input.head().bytes;
    let (has_tab, is_json) = (head.contains(&b'\t'), starts_like_json(head));
    let has_bracket = matches!(head.trim_ascii_start(), [b'{' | b'[', ..]);
    match Format::of_name(name) {
        Some(Format::Ndjson) if is_json => InputFormat::Ndjson,
        _ if options.delimiter.is_some() => InputFormat::Csv,
        Some(Format::Ndjson) => InputFormat::Ndjson,
        Some(Format::Tsv) if has_tab || !is_json => InputFormat::Tsv,
        // Earlier releases exported NDJSON to every name but *.tsv, also to *.csv and *.tsv.gz.
        _ if is_json => InputFormat::Ndjson,
        Some(_) => InputFormat::Csv,
        None if has_bracket && !has_tab => InputFormat::Ndjson,
        None => detect_by_rows(input, options),
    }
}

fn detect_by_rows(input: &mut Input, options: &InputOptions) -> InputFormat {
    let line_end = lines::line_end(input);
    let dialect = Dialect { delimiter: b'\t', quoted: true, trim: false, line_end };
    let sample = input.sample();
    if tsv::could_be_export(sample) {
        return InputFormat::Tsv;
    }
    let plain = layout::first_rows(sample, Dialect { quoted: false, ..dialect });
    let with_tabs = plain.iter().filter(|row| row.width() > 1).count();
    let has_pairs = |delimiter| {
        let rows = layout::first_rows(sample, Dialect { delimiter, ..dialect });
        let pairs = rows.iter().filter(|row| row.width() > 1 && row.used_width() <= 2).count();
        let wide = rows.iter().filter(|row| row.width() > 2).count();
        !rows.is_empty() && (pairs == rows.len() || wide == rows.len())
    };
    match layout::header_delimiter(sample, dialect, options) {
        Some(b'\t') => InputFormat::Tsv,
        Some(_) => InputFormat::Csv,
        None if table::sep_line(sample.bytes).is_some() => InputFormat::Csv,
        None if plain.iter().any(|row| row.width() == 1 && starts_like_json(row.cell(0))) => {
            InputFormat::Ndjson
        }
        None if 2 * with_tabs >= plain.len() => InputFormat::Tsv,
        None if has_pairs(b',') || has_pairs(b';') => InputFormat::Csv,
        // Its errors name `--format`.
        None => InputFormat::Ndjson,
    }
}

/// A key such as `{user}:1` or `[draft]` does not start like JSON.
fn starts_like_json(text: &[u8]) -> bool {
    let [b'{' | b'[', rest @ ..] = text.trim_ascii_start() else { return false };
    rest.trim_ascii_start().first().is_none_or(|next| b"\"{}[]".contains(next))
}
