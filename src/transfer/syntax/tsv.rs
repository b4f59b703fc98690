//! One record a line: `key TAB value`.
//!
//! ```text
//! bytes:    TAB   LF   CR    \
//! written:  \t    \n   \r    \\      everything else stands for itself
//! ```
//!
//! Every record has exactly one encoding: a sorted export of what was imported equals the sorted
//! input, byte for byte. That is why a needless escape is refused and not tolerated.

use crate::transfer::input::Sample;
use crate::transfer::record::{LineError, Record};
use crate::types::Key;

pub const GROUPED_HEADER: &[u8] = b"key\tvalue\tgroup\tsort\n";

/// The largest `replication.partitions`.
const PARTITIONS_MAX: u16 = 16_384;
/// This many keys often fit the order of some small ring by chance.
const FEW_KEYS: usize = 5;
/// They are therefore compared only with rings of at least this size.
const USUAL_PARTITIONS_MIN: u16 = 64;
/// Keys whose order is checked.
const ORDERED_KEYS_MAX: usize = 50;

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

/// Whether the sample could be an export by its order too: by partition, then by key. Other files
/// have that order only by chance, which is negligible beyond a few lines.
pub fn has_export_order(sample: Sample) -> bool {
    let lines = sample.bytes.split(|&byte| byte == b'\n');
    let keys = lines.filter_map(|line| {
        let tab = line.iter().position(|&byte| byte == b'\t')?;
        Key::new(unescape(&line[..tab]).ok()?).ok()
    });
    let keys: Vec<Key> = keys.take(ORDERED_KEYS_MAX).collect();
    let is_sorted =
        |count| keys.is_sorted_by_key(|key| (key.partition(count), key.bytes().clone()));
    let fewest = if keys.len() > FEW_KEYS { 2 } else { USUAL_PARTITIONS_MIN };
    // One partition gives the order of `sort`.
    could_be_export(sample) && (fewest..=PARTITIONS_MAX).chain([1]).any(is_sorted)
}

/// Appends a field as it is written.
pub fn escape(field: &[u8], out: &mut Vec<u8>) {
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

    proptest! {
        #[test]
        fn an_accepted_field_is_the_encoding_of_its_bytes(field in r"[\\tnrx]{0,12}") {
            if let Ok(bytes) = unescape(field.as_bytes()) {
                let mut again = Vec::new();
                escape(&bytes, &mut again);
                prop_assert_eq!(again, field.into_bytes());
            }
        }
    }
}
