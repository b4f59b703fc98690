//! The cells that cqlsh's `COPY TO` writes.
//!
//! cqlsh first formats text as for a terminal: it doubles backslashes, and writes control characters as
//! `\n`, `\r`, `\t` or `\xNN`. Python's CSV writer then puts a backslash before each quote. From
//! Python 3.10, it also doubles every backslash again. Before, it quoted such a cell instead.
//!
//! ```text
//! text          Python 3.10 and later     earlier
//! say "hi"      say \"hi\"                say \"hi\"
//! C:\temp       C:\\\\temp                "C:\\temp"
//! a LF b        a\\nb                     "a\nb"
//! ```
//!
//! A file does not say which one wrote it, so [`Unescaper`] goes by the cells that only one could write.

use crate::data::transfer::mapping::value::hex_byte;
use crate::data::transfer::options::Backslashes;
use crate::data::transfer::record::{LineError, excerpt};

/// A cell as it is written, without the quotes around it.
#[derive(Clone, Copy)]
pub struct Cell<'a> {
    pub text: &'a [u8],
    pub is_quoted: bool,
}

/// Decodes the cells of one file.
pub struct Unescaper {
    delimiter: u8,
    given: Option<Backslashes>,
    /// What the first unambiguous cell proved. Later cells do not change it.
    proven: Option<Backslashes>,
    is_contradicted: bool,
    /// Whether another program has quoted cells that cqlsh would not. Quotes then prove nothing.
    is_requoted: bool,
}

impl Unescaper {
    pub fn new(delimiter: u8, given: Option<Backslashes>) -> Self {
        Self { delimiter, given, proven: None, is_contradicted: false, is_requoted: false }
    }

    /// The number of backslashes that stand for one, if it is known.
    fn known(&self) -> Option<Backslashes> {
        self.given.or(self.proven)
    }

    /// Takes note if only one version writes this cell.
    pub fn learn(&mut self, Cell { text, is_quoted }: Cell) {
        let needs_quotes = |byte: &u8| [self.delimiter, b'\n', b'\r'].contains(byte);
        let has_spare_quotes = is_quoted && !text.iter().any(needs_quotes);
        if !text.contains(&b'\\') {
            self.is_requoted |= has_spare_quotes;
            return;
        }
        // Three things are proof. A cell that is valid only with one layer of escapes is from an earlier Python. So is
        // one with backslashes that is quoted for no other reason. An unquoted cell with four backslashes is from 3.10
        // or later, because an earlier one would have quoted it.
        let proof = if unescape(text, Backslashes::Four).is_none() {
            unescape(text, Backslashes::Two).map(|_| Backslashes::Two)
        } else if has_spare_quotes && !self.is_requoted && contains(text, br"\\") {
            Some(Backslashes::Two)
        } else {
            (!is_quoted && contains(text, br"\\\\")).then_some(Backslashes::Four)
        };
        self.proven = self.proven.or(proof);
        self.is_contradicted |= proof.is_some() && proof != self.proven;
    }

    /// The error for a file that has cells of both versions, unless the user has chosen one.
    pub fn contradiction(&self) -> Option<String> {
        let error = "the cells disagree on how many backslashes stand for one; use \
                     --cqlsh-backslashes 2 or 4";
        (self.is_contradicted && self.given.is_none()).then(|| error.to_owned())
    }

    /// The text of a cell, and whether the other version could have meant another.
    ///
    /// # Errors
    /// If cqlsh does not write such a cell.
    pub fn decode(&mut self, cell: Cell) -> Result<(Vec<u8>, bool), LineError> {
        self.learn(cell);
        let Some(text) = unescape(cell.text, self.known().unwrap_or(Backslashes::Four)) else {
            return Err(LineError(format!(
                "{} has an escape that cqlsh does not write; check --cqlsh-backslashes, or use \
                 --format csv",
                excerpt(cell.text)
            )));
        };
        Ok((text, self.known().is_none() && contains(cell.text, br"\\")))
    }
}

/// Whether a cell that was read as ordinary CSV has cqlsh's escapes.
pub fn looks_escaped(Cell { text, is_quoted }: Cell) -> bool {
    if !text.contains(&b'\\') {
        return false;
    }
    // A quote inside a quoted cell was doubled, which cqlsh does not do.
    let fits_quoting = if is_quoted {
        !text.contains(&b'"')
    } else {
        contains(text, br#"\""#) || contains(text, br"\\")
    };
    fits_quoting && unescape(text, Backslashes::Two).is_some()
}

fn unescape(text: &[u8], backslashes: Backslashes) -> Option<Vec<u8>> {
    match backslashes {
        Backslashes::Two => remove_layer(text, br#"\"nrtx"#),
        Backslashes::Four => remove_layer(&remove_layer(text, br#"\""#)?, br"\nrtx"),
    }
}

/// `None` unless each backslash is followed by one of `escapes`.
fn remove_layer(text: &[u8], escapes: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        match bytes.next().filter(|it| escapes.contains(it))? {
            escaped @ (b'\\' | b'"') => out.push(escaped),
            b'n' => out.push(b'\n'),
            b'r' => out.push(b'\r'),
            b't' => out.push(b'\t'),
            // A code point, such as the no-break space, and not a byte.
            b'x' => {
                let character = char::from(hex_byte([bytes.next()?, bytes.next()?])?);
                out.extend_from_slice(character.encode_utf8(&mut [0; 2]).as_bytes());
            }
            _ => return None,
        }
    }
    Some(out)
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
