//! Reads the text of a configuration file.

use std::io;
use std::path::Path;

use coterie_client::security::secrets::{if_ordinary, redact_setting};

/// The text of a file: UTF-8, unless its byte order mark says UTF-16.
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        let message = format!("the file is not valid {}: save it as UTF-8", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.into_owned())
}

/// What is wrong with `text`. The parser's own message quotes the line, which may hold a secret.
pub fn describe(error: &config::ConfigError, text: &str) -> String {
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
