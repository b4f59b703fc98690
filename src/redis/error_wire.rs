//! Errors on their way from a proposer to the port.
//!
//! ```text
//!   0 ‖ kind ‖ reason ‖ says unchanged ‖ has a command ‖ [unsupported command] ‖ text
//! ```

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_protocol::codec::{DecodeError, Reader, Write as _};

use super::error::{Error, ErrorKind};

const FORMAT: u8 = 0;
// A code is a position in one of these tables, so they can only grow. The first row stands for all
// that are not listed.
const KIND_CODES: [ErrorKind; 5] = [
    ErrorKind::Refused,
    ErrorKind::Stopped,
    // Code 2 is retired.
    ErrorKind::Refused,
    ErrorKind::NeedsOrder,
    ErrorKind::Busy,
];
const REASON_CODES: [Option<Reason>; 8] = [
    Some(Reason::Other),
    None,
    Some(Reason::SeveralKeys),
    Some(Reason::Unsupported),
    Some(Reason::ValueSize),
    Some(Reason::ScriptTime),
    Some(Reason::Upgrade),
    Some(Reason::Memory),
];

/// Encodes the error of a failed block.
pub(super) fn encode(error: &Error) -> Vec<u8> {
    let mut out = vec![FORMAT];
    out.varint(code_of(&KIND_CODES, &error.kind));
    out.varint(code_of(&REASON_CODES, &error.reason()));
    out.bool(error.says_unchanged());
    out.bool(error.unsupported().is_some());
    if let Some(command) = error.unsupported() {
        out.bytes(command.as_bytes());
    }
    out.bytes(error.why().as_bytes());
    out
}

/// Decodes the error of a failed block. It is always a refusal.
pub(super) fn decode(encoded: Bytes) -> Result<Error, DecodeError> {
    let mut reader = Reader::new(encoded);
    if reader.u8()? != FORMAT {
        return Err(DecodeError::Malformed("error"));
    }
    let kind = with_code(&KIND_CODES, reader.varint()?);
    let reason = with_code(&REASON_CODES, reader.varint()?);
    let says_unchanged = reader.bool()?;
    let unsupported = reader.bool()?.then(|| reader.text()).transpose()?;
    let mut error = Error::new(kind, reader.text()?).because(reason);
    if let Some(command) = unsupported {
        error = error.with_unsupported(command);
    }
    Ok(if says_unchanged { error.unchanged() } else { error })
}

fn code_of<T: PartialEq>(table: &[T], value: &T) -> u64 {
    table.iter().position(|row| row == value).unwrap_or(0) as u64
}

fn with_code<T: Copy>(table: &[T], code: u64) -> T {
    *usize::try_from(code).ok().and_then(|code| table.get(code)).unwrap_or(&table[0])
}

/// Decodes the error reply of a built-in command, after its `-`.
pub fn decode_reply(line: &[u8]) -> Error {
    let text = String::from_utf8_lossy(line.trim_ascii_end());
    let of = |kind: ErrorKind| Some(Error::new(kind, text.strip_prefix(kind.prefix())?));
    let known = of(ErrorKind::Generic).or_else(|| of(ErrorKind::WrongType));
    known.unwrap_or_else(|| Error::verbatim(text.into_owned()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::unsupported::unknown_command;

    #[test]
    fn the_text_of_an_error_decides_nothing() {
        for error in [
            Error::out_of_memory(1 << 20),
            Error::stopped(Duration::from_millis(20)),
            unknown_command(b"xadd").unchanged(),
            Error::of(ErrorKind::NeedsOrder, "later"),
            Error::of(ErrorKind::Busy, "later"),
            Error::refusal("reworded").because(Reason::ValueSize),
            Error::refusal("a script can access only one key"),
        ] {
            let decoded = decode(encode(&error).into()).unwrap();
            assert_eq!(decoded.kind, error.kind);
            assert_eq!(decoded.reason(), error.reason());
            assert_eq!(decoded.unsupported(), error.unsupported());
            assert_eq!(decoded.text(), error.text());
        }
    }
}
