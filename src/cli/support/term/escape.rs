//! Keeps stored bytes from controlling a terminal.
//!
//! Keys and values are arbitrary bytes, and a terminal obeys some of them: it moves the cursor, sets
//! the clipboard, or reverses the text. The escapes used here are valid inside JSON and TOML strings,
//! so an escaped document keeps its meaning.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};

/// What happens to tabs and line feeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// They lay out the output, and stay.
    Keep,
    /// They belong to a key or value inside one line, and are escaped.
    Escape,
}

/// A writer that escapes control characters for a terminal, except tabs and line feeds. Any other
/// destination gets the bytes unchanged.
pub struct Escaping<W> {
    out: W,
    is_terminal: bool,
    /// The start of a character that the next write may complete.
    pending: Vec<u8>,
}

impl<W: Write + IsTerminal> Escaping<W> {
    /// Wraps a stream or a file.
    pub fn new(out: W) -> Self {
        Self { is_terminal: out.is_terminal(), out, pending: Vec::new() }
    }
}

impl<W: Write> Escaping<W> {
    fn write_pending(&mut self, length: usize) -> io::Result<()> {
        let text = escape(&self.pending[..length], Layout::Keep);
        self.pending.drain(..length);
        self.out.write_all(text.as_bytes())
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.out.write(bytes);
        }
        self.pending.extend_from_slice(bytes);
        let tail = self.pending.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        let is_incomplete = str::from_utf8(tail).is_err_and(|error| error.error_len().is_none());
        self.write_pending(self.pending.len() - if is_incomplete { tail.len() } else { 0 })?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_pending(self.pending.len())?;
        self.out.flush()
    }
}

/// Replaces C0, DEL, C1 and bidirectional controls with escapes such as `\r` and `\u001b`, and bytes
/// that are not UTF-8 with escapes such as `\xff`.
pub fn escape(bytes: &[u8], layout: Layout) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\t' | '\n' if layout == Layout::Keep => text.push(c),
                '\t' | '\n' | '\r' => text.extend(c.escape_default()),
                c if c.is_control() || is_bidi_control(c) => {
                    let _ = write!(text, "\\u{:04x}", u32::from(c));
                }
                c => text.push(c),
            }
        }
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

/// Unicode's `Bidi_Control` property.
fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(is_terminal: bool, bytes: &[u8], piece: usize) -> Vec<u8> {
        let mut writer = Escaping { out: Vec::new(), is_terminal, pending: Vec::new() };
        for piece in bytes.chunks(piece) {
            writer.write_all(piece).unwrap();
        }
        writer.flush().unwrap();
        writer.out
    }

    #[test]
    fn controls_and_invalid_bytes_are_escaped_and_text_is_not() {
        let controls = "\0\x1b[2J\r\x7f\u{9b}\u{202e}\u{2066}";
        let expected = r"\u0000\u001b[2J\r\u007f\u009b\u202e\u2066";
        assert_eq!(escape(controls.as_bytes(), Layout::Keep), expected);
        assert_eq!(escape(b"\x9b2J\xff", Layout::Keep), r"\x9b2J\xff");
        assert_eq!(escape(b"a\tb\n", Layout::Keep), "a\tb\n");
        assert_eq!(escape(b"a\tb\n", Layout::Escape), r"a\tb\n");
        let text = "C:\\temp \"ä\" e\u{301} 日本 שלום 👩\u{200d}💻";
        assert_eq!(escape(text.as_bytes(), Layout::Escape), text);
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = "\\\x1b\x7f\\\u{85}\u{202e}\n";
        let shown = escape(serde_json::to_string(value).unwrap().as_bytes(), Layout::Keep);
        assert!(shown.is_ascii(), "{shown}");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), value);
    }

    proptest! {
        #[test]
        fn a_terminal_gets_no_controls_however_writes_are_split_and_a_pipe_gets_every_byte(
            text in "(?s).{0,20}", raw: Vec<u8>, piece in 1..8_usize,
        ) {
            let bytes = [text.as_bytes(), "\u{202e}\u{9b}".as_bytes(), &raw].concat();
            let shown = String::from_utf8(written(true, &bytes, piece)).unwrap();
            prop_assert_eq!(&shown, &escape(&bytes, Layout::Keep));
            let is_control = |c: char| c.is_control() && c != '\t' && c != '\n';
            prop_assert!(!shown.contains(is_control) && !shown.contains(is_bidi_control));
            prop_assert_eq!(written(false, &bytes, piece), bytes);
        }
    }
}
