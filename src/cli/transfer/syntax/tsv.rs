//! One record a line: `key TAB value`.
//!
//! ```text
//! bytes:    TAB   LF   CR    \     =1+1    a;@b    "quoted"
//! written:  \t    \n   \r    \\    \=1+1   a;\@b   \"quoted"
//! ```
//!
//! The last three keep a spreadsheet from running a formula, or from taking the next rows for a quotation.

use super::spreadsheet::{FORMULA_STARTS, formula_start};
use crate::cli::transfer::input::Sample;
use crate::cli::transfer::record::{LineError, Record};

pub const GROUPED_HEADER: &[u8] = b"key\tvalue\tgroup\tsort\n";

/// Appends the record's line, line feed included.
pub fn encode(record: &Record, out: &mut Vec<u8>) {
    row(&[&record.key, &record.value], out);
}

/// Appends a line with these fields, line feed included.
pub fn row(fields: &[&[u8]], out: &mut Vec<u8>) {
    for (at, field) in fields.iter().enumerate() {
        out.extend((at > 0).then_some(b'\t'));
        escape(field, out);
    }
    out.push(b'\n');
}

/// Whether the sample has the exact shape of the lines that [`encode`] writes.
pub fn could_be_export(sample: Sample) -> bool {
    let bytes = sample.bytes.strip_prefix(b"\n").unwrap_or(sample.bytes);
    let mut lines = bytes.split(|&byte| byte == b'\n');
    let rest = lines.next_back().unwrap_or_default();
    let tabs = |line: &[u8]| line.split(|&byte| byte == b'\t').count() - 1;
    bytes.contains(&b'\t')
        && !bytes.contains(&b'\r')
        && (if sample.whole { rest.is_empty() } else { tabs(rest) <= 1 })
        && lines.all(|line| tabs(line) == 1 && unescape(line).is_ok())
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
/// [`LineError`] for an escape that [`escape`] does not write.
pub fn unescape(field: &[u8]) -> Result<Vec<u8>, LineError> {
    if field == b"\\N" {
        return Err(LineError::new(
            "\\N is an SQL NULL, which cannot be stored; leave out such rows, or replace NULL in the \
             query with COALESCE",
        ));
    }
    let mut out = Vec::with_capacity(field.len());
    let mut bytes = field.iter();
    while let Some(&byte) = bytes.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        let starts_with =
            |c: char| bytes.as_slice().starts_with(c.encode_utf8(&mut [0; 4]).as_bytes());
        if starts_with('"') || FORMULA_STARTS.into_iter().any(starts_with) {
            continue;
        }
        out.push(match bytes.next() {
            Some(b't') => b'\t',
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b'\\') => b'\\',
            Some(&other) => {
                let shown = other.escape_ascii();
                return Err(LineError(format!(
                    "unknown escape sequence \\{shown}; write a backslash as \\\\, or use --literal \
                     to keep backslashes"
                )));
            }
            None => {
                return Err(LineError::new(
                    "a field ends with an unescaped backslash; write a backslash as \\\\, or use \
                     --literal to keep backslashes",
                ));
            }
        });
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_four_special_bytes_are_escaped_and_others_are_not() {
        let record = Record::new(b"a\tb", b"\\ \r\n \xff\0");
        let mut line = Vec::new();
        encode(&record, &mut line);
        assert_eq!(line, b"a\\tb\t\\\\ \\r\\n \xff\0\n");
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
