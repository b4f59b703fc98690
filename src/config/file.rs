//! Reads the text of a configuration file.

use std::io;
use std::path::Path;

use crate::security::secrets::{if_ordinary, redact_setting};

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

/// What is wrong with `text`. The parser's own message quotes the line, which may hold a secret.
pub(crate) fn describe(error: &config::ConfigError, text: &str) -> String {
    let cause = match error {
        config::ConfigError::FileParse { cause, .. } => cause.downcast_ref::<toml::de::Error>(),
        _ => None,
    };
    let Some((span, message)) = cause.and_then(|cause| Some((cause.span()?, cause.message())))
    else {
        let message = error.to_string();
        // Every second part is a quoted value.
        let parts = message.split('"').enumerate();
        let parts: Vec<_> =
            parts.map(|(at, it)| if at % 2 == 1 { if_ordinary(it) } else { it }).collect();
        return redact_setting(&parts.join("\"")).into_owned();
    };
    let before = text.get(..span.start).unwrap_or(text);
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!("line {}, column {column}: {}", before.split('\n').count(), redact_setting(message))
}
