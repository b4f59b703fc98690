//! Formats numbers, ages and bytes for messages.

use std::fmt::Write as _;

/// Ends the message of an operation on a register that has had no effect, on every port.
pub const NOTHING_CHANGED: &str = "; nothing was changed";

/// Two lower-case hexadecimal digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// How long, to the precision that an operator needs: `45s`, `12m`, `3h`, `9d`.
pub fn coarse(millis: u64) -> String {
    match millis / 1000 {
        seconds @ 0..120 => format!("{seconds}s"),
        seconds @ 120..7_200 => format!("{}m", seconds / 60),
        seconds @ 7_200..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// `n` with its digits in groups of three.
#[must_use]
pub fn grouped(n: u64) -> String {
    if n < 1000 { n.to_string() } else { format!("{},{:03}", grouped(n / 1000), n % 1000) }
}

/// The bytes as text if they are UTF-8, else in base64.
pub fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}

/// Sets the JSON field `name` to the bytes if they are UTF-8, or else `name_b64` to their base64.
pub fn put_bytes(object: &mut serde_json::Value, name: &str, bytes: &[u8]) {
    match text_or_base64(bytes) {
        (Some(text), _) => object[name] = text.into(),
        (None, base64) => object[format!("{name}_b64")] = base64.into(),
    }
}

/// The start of a name that a client has chosen, with `?` for each byte that is not printable ASCII.
pub fn printable(text: &[u8], bytes_max: usize) -> String {
    let shown = |byte: &u8| if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '?' };
    text.iter().take(bytes_max).map(shown).collect()
}

/// `1 record`, `2 records`.
#[must_use]
pub fn count(n: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(n), if n == 1 { "" } else { "s" })
}

/// The first ten items, and the number of the others.
pub fn some_of(items: &[String], separator: &str) -> String {
    match items.split_at_checked(10) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{}{separator}and {} more", first.join(separator), rest.len())
        }
        Some(_) | None => items.join(separator),
    }
}
