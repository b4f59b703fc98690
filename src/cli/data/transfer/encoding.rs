//! Turns bytes into UTF-8, by their byte order mark or `--encoding`.

use std::io::{self, BufRead as _, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

use super::input::Input;

pub const BOM: &[u8] = b"\xef\xbb\xbf";

/// The value of `--encoding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No conversion, and no byte order mark.
    Bytes,
    /// Converted to UTF-8.
    Text(&'static encoding_rs::Encoding),
}

impl Encoding {
    /// Parses `bytes` or the label of an encoding.
    ///
    /// # Errors
    /// If the label is unknown.
    pub fn parse(label: &str) -> Result<Self, String> {
        if label.eq_ignore_ascii_case("bytes") {
            return Ok(Self::Bytes);
        }
        let known = encoding_rs::Encoding::for_label_no_replacement(label.as_bytes());
        known.map(Self::Text).ok_or_else(|| {
            "unknown encoding; use bytes, or a name such as utf-8, utf-16le or windows-1252".into()
        })
    }
}

/// The text of a stream. Without a byte order mark and `asked`, the bytes are unchanged, and the reader of
/// each format checks that they are UTF-8.
pub fn decode(mut input: Input, asked: Option<Encoding>) -> Input {
    let marked = encoding_rs::Encoding::for_bom(input.head().bytes);
    match asked.or(marked.map(|(encoding, _)| Encoding::Text(encoding))) {
        Some(Encoding::Text(name)) => Transcoder::input(input, name),
        Some(Encoding::Bytes) | None => input,
    }
}

/// Converts to UTF-8. Invalid input is an error, never a replacement character.
struct Transcoder {
    input: Input,
    decoder: Decoder,
    state: DecoderResult,
    ended: bool,
}

impl Transcoder {
    fn input(input: Input, encoding: &'static encoding_rs::Encoding) -> Input {
        // A byte order mark overrides the encoding, and is removed.
        let decoder = encoding.new_decoder();
        Input::new(Self { input, decoder, state: DecoderResult::InputEmpty, ended: false })
    }
}

impl Read for Transcoder {
    /// `out` must have room for a character, as the buffer of an [`Input`] always has.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            if let DecoderResult::Malformed(..) = self.state {
                let encoding = self.decoder.encoding();
                let cause = if encoding == UTF_8 { "" } else { "is truncated, or " };
                return Err(io::Error::other(format!(
                    "the input {cause}is not valid {}; see --encoding",
                    encoding.name()
                )));
            }
            if self.ended {
                return Ok(0);
            }
            let bytes = self.input.fill_buf()?;
            self.ended = bytes.is_empty();
            let (state, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, out, self.ended);
            self.state = state;
            self.input.consume(read);
            if written > 0 {
                return Ok(written);
            }
        }
    }
}
