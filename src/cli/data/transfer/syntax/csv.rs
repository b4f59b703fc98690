//! CSV cells that a spreadsheet does not run as formulas, and that import decodes exactly.
//!
//! ```text
//! bytes        cell             why
//! =1+1         '=1+1            an apostrophe protects a formula
//! '=1+1        ''=1+1           one more, so that import can always remove one
//! 'tis         'tis             other apostrophes are data
//! a;=1+1       a;'=1+1          some locales split cells at semicolons
//! 00 FF        'base64:AP8=     a spreadsheet would drop or replace these bytes
//! ```

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::spreadsheet::FORMULA_STARTS;

const BASE64: &str = "'base64:";
/// Where a spreadsheet that expects another delimiter starts a new cell, regardless of our quotes.
const BREAKS: [char; 4] = [';', '\t', '\r', '\n'];

/// Appends a row, line feed included.
pub fn row(fields: &[&[u8]], out: &mut Vec<u8>) {
    for (at, field) in fields.iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        quote(&protect(field), out);
    }
    out.push(b'\n');
}

/// The bytes that an unquoted cell stands for, if export would write them as this cell and they
/// differ from it.
pub fn unprotect(cell: &[u8]) -> Option<Vec<u8>> {
    if !cell.contains(&b'\'') {
        return None;
    }
    let text = std::str::from_utf8(cell).ok()?;
    let bytes = match text.strip_prefix(BASE64) {
        Some(base64) => STANDARD.decode(base64).ok()?,
        None => {
            let bare = parts(text)
                .map(|(part, risky)| if risky { part.strip_prefix('\'') } else { Some(part) });
            bare.collect::<Option<String>>()?.into_bytes()
        }
    };
    (bytes != cell && protect(&bytes) == text).then_some(bytes)
}

fn protect(field: &[u8]) -> Cow<'_, str> {
    let is_binary = |text: &str| text.chars().any(|c| c.is_control() && !BREAKS.contains(&c));
    match std::str::from_utf8(field).ok().filter(|text| !is_binary(text)) {
        None => format!("{BASE64}{}", STANDARD.encode(field)).into(),
        Some(text) if parts(text).any(|(_, risky)| risky) => {
            parts(text).flat_map(|(part, risky)| [if risky { "'" } else { "" }, part]).collect()
        }
        Some(text) => text.into(),
    }
}

/// Each part of a cell that could become a cell itself, and whether it needs an apostrophe. A part
/// that needs one also needs one after it was added, which makes the encoding reversible.
fn parts(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.split_inclusive(BREAKS).enumerate().map(|(index, part)| {
        let ignored = |c: char| c.is_whitespace() || matches!(c, '\'' | '"' | '\u{feff}');
        let bare = part.trim_start_matches('\'');
        let special = bare.starts_with(['\t', '\r', '\n'])
            || (bare.len() < part.len() && bare.starts_with(&BASE64[1..]));
        let formula = part.trim_start_matches(ignored).starts_with(FORMULA_STARTS);
        (part, formula || (index == 0 && special))
    })
}

fn quote(cell: &str, out: &mut Vec<u8>) {
    let padded = cell.starts_with(' ') || cell.ends_with(' ');
    if padded || cell.contains([',', '"']) || cell.contains(BREAKS) {
        out.push(b'"');
        out.extend_from_slice(cell.replace('"', "\"\"").as_bytes());
        out.push(b'"');
    } else {
        out.extend_from_slice(cell.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_formulas_and_binary_data_are_changed() {
        for (field, cell) in [
            ("plain, \"text\"\nmore", "plain, \"text\"\nmore"),
            ("'tis", "'tis"),
            ("base64:AA==", "base64:AA=="),
            ("=1+1", "'=1+1"),
            (" @SUM(A1)", "' @SUM(A1)"),
            ("\tx", "'\tx"),
            ("'-1", "''-1"),
            ("a;=1\n+2", "a;'=1\n'+2"),
            ("\0=1", "'base64:AD0x"),
            ("'base64:AA==", "''base64:AA=="),
        ] {
            assert_eq!(protect(field.as_bytes()), cell);
            let decoded = (field != cell).then(|| field.as_bytes().to_vec());
            assert_eq!(unprotect(cell.as_bytes()), decoded, "{cell}");
        }
    }

    proptest! {
        #[test]
        fn no_part_of_a_cell_starts_a_formula(field in "(base64:|[-=+@'\" ;\t\r\n\0a＝]){0,8}") {
            let cell = protect(field.as_bytes());
            prop_assert!(!cell.starts_with(['\t', '\r', '\n']));
            for part in cell.split(BREAKS) {
                prop_assert!(!part.trim_start_matches([' ', '"']).starts_with(FORMULA_STARTS));
            }
            let decoded = unprotect(cell.as_bytes()).unwrap_or_else(|| cell.as_bytes().to_vec());
            prop_assert_eq!(&decoded[..], field.as_bytes());
        }
    }
}
