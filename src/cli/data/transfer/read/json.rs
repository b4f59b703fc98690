//! Splits JSON input into the texts of its records, holding one at a time.

use std::io::{self, BufRead as _};

use serde::de::IgnoredAny;

use super::lines::{self, RECORD_BYTES_MAX};
use super::records::Records;
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::encoding::BOM;
use crate::data::transfer::findings::Findings;
use crate::data::transfer::input::Input;
use crate::data::transfer::mapping::Mapping;
use crate::data::transfer::options::InputOptions;
use crate::data::transfer::record::{Parsed, Record, SourcePosition};
use crate::data::transfer::syntax::ndjson;
use crate::data::transfer::syntax::ndjson::Decoded;

/// The records of NDJSON, of JSON arrays, or of objects that span lines.
pub struct Json {
    input: Input,
    options: InputOptions,
    mapping: Option<Mapping>,
    /// Whether each line is a record. Only then can reading continue after a syntax error.
    by_line: bool,
    line_end: u8,
    /// Lines that have been read to their end.
    lines: u64,
    /// The number of elements so far, while inside an array.
    elements: Option<u64>,
    place: SourcePosition,
    text: Vec<u8>,
}

impl Json {
    pub fn open(mut input: Input, options: &InputOptions) -> Self {
        let line_end = lines::line_end(&mut input);
        let head = input.head().bytes.trim_ascii();
        // An array, or a first line that only opens an object, shows that records are not one to a line.
        let by_line = !matches!(head, [b'[', ..] | [b'{'] | [b'{', b'\r', ..]);
        let (place, options) = (SourcePosition::default(), options.clone());
        Self {
            input,
            mapping: options.needs_mapping().then(|| Mapping::for_json(&options)),
            options,
            by_line,
            line_end,
            lines: 0,
            elements: None,
            place,
            text: lines::buffer(),
        }
    }

    fn decode(&mut self, findings: &mut Findings) -> Parsed {
        let text = without_bom(&self.text);
        // A mapping cannot describe a register. Such a record is decoded as it is, and raises a doubt, because the
        // flags that asked for the mapping have no effect on it.
        let skips_mapping = self.mapping.is_some() && ndjson::holds_register(text, &self.options);
        if let Some(mapping) = self.mapping.as_mut().filter(|_| !skips_mapping) {
            let row = ndjson::row(text, &self.options)?;
            let record = mapping.record(row.columns, self.place, findings)?;
            findings.count_each(row.doubts, self.place);
            return Ok(Record { expires_ms: record.expires_ms.or(row.expires_ms), ..record });
        }
        let Decoded { record, mut doubts, ignored, sort } = ndjson::decode(text, &self.options)?;
        doubts.extend(skips_mapping.then_some(Doubt::Register));
        findings.count_each(doubts, self.place);
        for (name, json) in ignored {
            findings.count_ignored(&name, json.as_bytes(), self.place);
        }
        if let Some(sort) = sort {
            findings.sort_columns.observe(self.options.item_column_names()[1], &sort);
        }
        Ok(record)
    }

    fn read_line(&mut self) -> io::Result<bool> {
        loop {
            self.lines += 1;
            self.place = SourcePosition::line(self.lines);
            if !lines::read(&mut self.input, self.line_end, &mut self.text)? {
                return Ok(false);
            }
            if !self.text.trim_ascii().is_empty() {
                return Ok(true);
            }
        }
    }

    fn read_value(&mut self) -> io::Result<bool> {
        loop {
            let between = |byte: u8| byte.is_ascii_whitespace() || byte == b',';
            let (skipped, next) = lines::skip(&mut self.input, self.line_end, between)?;
            self.lines += skipped;
            self.place = SourcePosition::line(self.lines + 1);
            self.elements = match (next, self.elements) {
                (None, None) => return Ok(false),
                (None, Some(_)) => return Err(truncated()),
                (Some(b'['), None) => Some(0),
                (Some(b']'), Some(_)) => None,
                (Some(_), _) => break,
            };
            self.input.consume(1);
        }
        self.elements = self.elements.map(|elements| elements + 1);
        self.place.element = self.elements;
        self.text.clear();
        read_extent(&mut self.input, Extent::default(), &mut self.text)?;
        self.lines += lines::count(&self.text, self.line_end);
        Ok(true)
    }
}

impl Records for Json {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        if !(if self.by_line { self.read_line()? } else { self.read_value()? }) {
            return Ok(None);
        }
        let parsed = self.decode(findings);
        if self.by_line { Ok(Some(parsed)) } else { stop_if_invalid(parsed, &self.text).map(Some) }
    }

    fn place(&self) -> SourcePosition {
        self.place
    }

    fn finish(&self, findings: &mut Findings) {
        self.mapping.iter().for_each(|mapping| mapping.finish(findings));
    }
}

/// Concatenated files have a byte order mark each.
fn without_bom(text: &[u8]) -> &[u8] {
    text.trim_prefix(BOM)
}

/// After invalid JSON, the split may be wrong, and take part of a value for a record.
pub fn stop_if_invalid(parsed: Parsed, text: &[u8]) -> io::Result<Parsed> {
    match parsed {
        Err(error) if serde_json::from_slice::<IgnoredAny>(text).is_err() => {
            Err(io::Error::other(error))
        }
        parsed => Ok(parsed),
    }
}

/// Moves one JSON value from the input to the end of `text`.
pub fn read_extent(input: &mut Input, mut extent: Extent, text: &mut Vec<u8>) -> io::Result<()> {
    loop {
        let bytes = input.fill_buf()?;
        if bytes.is_empty() {
            return Err(truncated());
        }
        let end = extent.find_end(bytes);
        let length = end.unwrap_or(bytes.len());
        if text.len() + length > RECORD_BYTES_MAX {
            return Err(lines::too_long("record"));
        }
        text.extend_from_slice(&bytes[..length]);
        input.consume(length);
        if end.is_some() {
            return Ok(());
        }
    }
}

pub fn truncated() -> io::Error {
    io::Error::other("the JSON ends inside an array or a record; the input may be truncated")
}

/// Finds where a JSON value ends, without validating it.
#[derive(Default)]
pub struct Extent {
    is_name: bool,
    depth: u64,
    in_string: bool,
    escaped: bool,
}

impl Extent {
    /// For the name of a field, which ends at its colon.
    pub fn of_name() -> Self {
        Self { is_name: true, ..Self::default() }
    }

    /// How many of these bytes complete the value.
    fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        for (at, &byte) in bytes.iter().enumerate() {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                // No valid string holds a line break, so a missing quote is found on its own line.
                b'\n' if self.in_string => return Some(at),
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b':' if self.is_name => return Some(at),
                b'{' | b'[' => self.depth += 1,
                b',' | b']' | b'}' | b'\n' if self.depth == 0 => return Some(at),
                b']' | b'}' if self.depth == 1 => return Some(at + 1),
                b']' | b'}' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}
