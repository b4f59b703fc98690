//! Splits JSON into objects, also where one huge object holds all records in an array.

use std::io::{self, BufRead as _};

use super::json::{Extent, read_extent, truncated};
use super::lines;
use crate::data::transfer::encoding::BOM;
use crate::data::transfer::input::Input;
use crate::data::transfer::record::{SourcePosition, excerpt};

/// The objects at the top level, in arrays there, and in the array of one field. An object with that
/// field follows its elements, and has an empty array in their place.
pub struct Objects {
    input: Input,
    /// The name of that field, in quotes.
    array_field: Option<String>,
    line_end: u8,
    /// Lines that have been read to their end.
    lines: u64,
    /// The number of elements so far, while inside an array.
    elements: Option<u64>,
    /// How many the array of the last top-level object had.
    elements_of_object: u64,
    /// The start of the object around that array.
    outer: Option<Vec<u8>>,
    place: SourcePosition,
    text: Vec<u8>,
}

impl Objects {
    pub fn new(mut input: Input, array_field: Option<&str>) -> Self {
        Self {
            line_end: lines::line_end(&mut input),
            input,
            array_field: array_field.map(|name| format!("\"{name}\"")),
            lines: 0,
            elements: None,
            elements_of_object: 0,
            outer: None,
            place: SourcePosition::default(),
            text: lines::buffer(),
        }
    }

    pub fn place(&self) -> SourcePosition {
        self.place
    }

    /// The number of records that the object which [`Self::advance`] has found had in its array.
    pub fn elements_of_object(&self) -> u64 {
        self.elements_of_object
    }

    /// The text of the object that [`Self::advance`] has found. It may be invalid JSON.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Reads the next object. Returns false at the end.
    ///
    /// # Errors
    /// If the input is not JSON, is truncated, or has an object that is too long.
    pub fn advance(&mut self) -> io::Result<bool> {
        loop {
            let next = self.skip()?;
            self.place = SourcePosition::line(self.lines + 1);
            self.text.clear();
            match (next, self.elements) {
                (None, None) => return Ok(false),
                (None, Some(_)) => return Err(truncated()),
                (Some(b'['), None) => self.start_array(),
                (Some(b'{'), None) => {
                    self.take(b'{')?;
                    self.elements_of_object = 0;
                    if self.read_fields()? {
                        return Ok(true);
                    }
                }
                (Some(b'{'), Some(elements)) => {
                    self.elements = Some(elements + 1);
                    self.place.element = self.elements;
                    self.read(Extent::default())?;
                    return Ok(true);
                }
                (Some(b']'), Some(elements)) => {
                    self.input.consume(1);
                    (self.elements, self.elements_of_object) = (None, elements);
                    if let Some(outer) = self.outer.take() {
                        self.text.extend(outer);
                        if self.read_fields()? {
                            return Ok(true);
                        }
                    }
                }
                (Some(_), _) => return Err(self.unexpected("a JSON object")),
            }
        }
    }

    /// Reads to the end of the object and returns true, or stops inside the array of records.
    fn read_fields(&mut self) -> io::Result<bool> {
        while self.skip()? != Some(b'}') {
            self.text.extend((self.text.len() > 1).then_some(b','));
            let start = self.text.len();
            self.read(Extent::of_name())?;
            let name = self.text[start..].trim_ascii();
            let holds_records = self.array_field.as_ref().is_some_and(|it| it.as_bytes() == name);
            self.take(b':')?;
            if self.skip()? == Some(b'[') && holds_records {
                self.text.extend_from_slice(b"[]");
                self.outer = Some(self.text.clone());
                self.start_array();
                return Ok(false);
            }
            self.read(Extent::default())?;
        }
        self.take(b'}')?;
        Ok(true)
    }

    fn start_array(&mut self) {
        self.input.consume(1);
        self.elements = Some(0);
    }

    fn read(&mut self, extent: Extent) -> io::Result<()> {
        let start = self.text.len();
        read_extent(&mut self.input, extent, &mut self.text)?;
        self.lines += lines::count(&self.text[start..], self.line_end);
        Ok(())
    }

    fn take(&mut self, byte: u8) -> io::Result<()> {
        match self.skip()? {
            None => return Err(truncated()),
            Some(next) if next != byte => {
                return Err(self.unexpected(&format!("`{}`", char::from(byte))));
            }
            Some(_) => self.input.consume(1),
        }
        self.text.push(byte);
        Ok(())
    }

    /// Returns the next byte that matters. Concatenated files have a byte order mark each.
    fn skip(&mut self) -> io::Result<Option<u8>> {
        let between = |byte: u8| byte.is_ascii_whitespace() || byte == b',' || BOM.contains(&byte);
        let (lines, next) = lines::skip(&mut self.input, self.line_end, between)?;
        self.lines += lines;
        Ok(next)
    }

    fn unexpected(&mut self, expected: &str) -> io::Error {
        let found = excerpt(self.input.head().bytes.trim_ascii());
        io::Error::other(format!(
            "expected {expected}, but found {found}; this --format needs the tool's JSON output"
        ))
    }
}
