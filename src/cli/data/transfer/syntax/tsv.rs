//! One record a line: `key TAB value`.
//!
//! ```text
//! bytes:    TAB   LF   CR    \     =1+1    a;@b    "quoted"
//! written:  \t    \n   \r    \\    \=1+1   a;\@b   \"quoted"
//! ```
//!
//! The last three keep a spreadsheet from running a formula, or from taking the next rows for a quotation.
//! An export also writes each byte that is not UTF-8 as `\xNN`, so that the file is text.

use super::spreadsheet::{FORMULA_STARTS, formula_start};
use crate::data::transfer::mapping::value::hex_byte;
use crate::data::transfer::record::LineError;

/// Like [`row`], but the line is UTF-8.
pub fn text_row(fields: &[&[u8]], out: &mut Vec<u8>) {
    let start = out.len();
    row(fields, out);
    if str::from_utf8(&out[start..]).is_err() {
        for chunk in out.split_off(start).utf8_chunks() {
            out.extend(chunk.valid().bytes().chain(chunk.invalid().escape_ascii()));
        }
    }
}

/// Appends a line with these fields, line feed included.
pub fn row(fields: &[&[u8]], out: &mut Vec<u8>) {
    for (at, field) in fields.iter().enumerate() {
        out.extend((at > 0).then_some(b'\t'));
        escape(field, out);
    }
    out.push(b'\n');
}

/// Appends a field as it is written.
pub fn escape(field: &[u8], out: &mut Vec<u8>) {
    // Some locales split cells at semicolons.
    for (index, part) in field.split_inclusive(|&byte| byte == b';').enumerate() {
        let opens_quotation = index == 0 && part.starts_with(b"\"");
        let active = formula_start(part).or(opens_quotation.then_some(0));
        let (before, rest) = part.split_at(active.unwrap_or(0));
        escape_controls(before, out);
        out.extend(active.map(|_| b'\\'));
        escape_controls(rest, out);
    }
}

fn escape_controls(field: &[u8], out: &mut Vec<u8>) {
    for &byte in field {
        match byte {
            b'\t' => out.extend_from_slice(b"\\t"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\\' => out.extend_from_slice(b"\\\\"),
            plain => out.push(plain),
        }
    }
}

/// The bytes of a field.
///
/// # Errors
/// [`LineError`] for an escape that [`text_row`] does not write.
pub fn unescape(field: &[u8]) -> Result<Vec<u8>, LineError> {
    let (mut out, mut rest) = (Vec::with_capacity(field.len()), field);
    while let Some(at) = rest.iter().position(|&byte| byte == b'\\') {
        out.extend_from_slice(&rest[..at]);
        let escape = &rest[at + 1..];
        let starts_with = |c: char| escape.starts_with(c.encode_utf8(&mut [0; 4]).as_bytes());
        let (byte, length) = match *escape {
            [b't', ..] => (Some(b'\t'), 1),
            [b'n', ..] => (Some(b'\n'), 1),
            [b'r', ..] => (Some(b'\r'), 1),
            [b'\\', ..] => (Some(b'\\'), 1),
            [b'x', high, low, ..] if hex_byte([high, low]) >= Some(0x80) => {
                (hex_byte([high, low]), 3)
            }
            _ if starts_with('"') || FORMULA_STARTS.into_iter().any(starts_with) => (None, 0),
            _ => {
                return Err(LineError(format!(
                    "unknown escape sequence \\{}; write a backslash as \\\\, or use --literal to \
                     keep backslashes",
                    escape[..escape.len().min(1)].escape_ascii()
                )));
            }
        };
        out.extend(byte);
        rest = &escape[length..];
    }
    out.extend_from_slice(rest);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_an_export_escapes_bytes_that_are_not_utf8() {
        let fields: [&[u8]; 2] = [b"a\tb", b"\\ \r\n \xff\0"];
        let (mut line, mut text) = (Vec::new(), Vec::new());
        row(&fields, &mut line);
        text_row(&fields, &mut text);
        assert_eq!(line, b"a\\tb\t\\\\ \\r\\n \xff\0\n");
        assert_eq!(text, b"a\\tb\t\\\\ \\r\\n \\xff\0\n");
    }

    #[test]
    fn a_backslash_precedes_what_a_spreadsheet_would_run() {
        for (field, cell) in [
            ("=1+1", r"\=1+1"),
            (" @SUM(A1)", r" \@SUM(A1)"),
            ("+4930123", r"\+4930123"),
            ("-1+2", r"\-1+2"),
            ("a;＝1", r"a;\＝1"),
            ("\"open", "\\\"open"),
            ("-5", "-5"),
            ("a=1", "a=1"),
            (r#"{"a":"b;"}"#, r#"{"a":"b;"}"#),
        ] {
            let mut written = Vec::new();
            escape(field.as_bytes(), &mut written);
            assert_eq!(String::from_utf8(written).unwrap(), cell);
        }
    }

    proptest! {
        #[test]
        fn no_part_of_a_cell_starts_a_formula(field in "[-=+@\" ;\t\n\\\\tna＝]{0,8}") {
            let mut cell = Vec::new();
            escape(field.as_bytes(), &mut cell);
            prop_assert_eq!(unescape(&cell), Ok(field.into_bytes()));
            let cell = String::from_utf8(cell).unwrap();
            prop_assert!(!cell.starts_with('"'));
            for part in cell.split(';') {
                prop_assert!(!part.trim_start_matches([' ', '"']).starts_with(FORMULA_STARTS));
            }
        }
    }
}
