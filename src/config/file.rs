//! Reads the text of a configuration file.

use std::io;
use std::path::Path;

/// The text of a TOML file. If it is not UTF-8, the error says what it is instead.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    let invalid = |what: &str| {
        let message = format!("{what}, but TOML must be UTF-8: save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    match bytes[..] {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(invalid("the file is UTF-32")),
        // A byte order mark, or an ASCII character in two bytes.
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=0x7f, 0, ..] | [0, 1..=0x7f, ..] => {
            Err(invalid("the file is UTF-16"))
        }
        _ => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.split(|byte| *byte == b'\n').count();
            invalid(&format!("line {line} uses another encoding, such as Windows-1252"))
        }),
    }
}
